//! The public API of `leasehold` at 7a9a257.

use std::fmt::Debug;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use leasehold::Connect;
use leasehold::blocking::{All, Client, Election, Guard, Guards, Mutex, Permit, RwLock, Semaphore};
use leasehold_core::{Engine, EngineInfo, Env, Leader, Lease, Page, Query, Result, Token};

// Re-exports

same_items!(in_root: leasehold == leasehold_core {
    All, Batch, Builder, Claim, ClaimId, ClaimRef, Client, Clock, Driver, Election, Engine, EngineInfo, Env, Error,
    ErrorKind, Guarantee, Guard, Guards, Hint, Hints, Leader, Lease, Leave, Manner, Memory, Meta, Mint, Mode, Moment,
    Mutex, NAME_BYTES_MAX, Name, Outcome, Page, Permit, Query, Refresh, Reply, Result, Rng, RwLock, Semaphore,
    Standing, TOKEN_END, Token
});
same_items!(in_root_2: leasehold == leasehold_core::engine { Purpose, Reach });
same_items!(in_claim: leasehold::claim == leasehold_core::claim {
    CAPACITY_MAX, Claim, ClaimId, ClaimRef, Leave, Manner, Meta, PAYLOAD_BYTES_MAX, Refresh, WAITING_TTL_MAX
});
same_items!(in_client: leasehold::client == leasehold_core::client { Builder, Client, Driver, Open, TTL_DEFAULT });
same_items!(in_client_rules: leasehold::client::rules == leasehold_core::client::rules {
    DRIFT_PER_MILLE, DRIFT_REST, Rules, drift
});
same_items!(in_clock: leasehold::clock == leasehold_core::clock {
    BootClock, Clock, Env, InTime, Moment, Rng, Sleep, SystemRng
});
same_items!(in_consul: leasehold::consul == leasehold_consul { Address, Config, Consul, Kv, info, open });
same_items!(in_consul_2: leasehold::consul == leasehold_core::tls { Tls });
same_items!(in_contended: leasehold::contended == leasehold_core::contended { Contended });
same_items!(in_dynamodb: leasehold::dynamodb == leasehold_dynamodb {
    Config, DynamoDb, Layout, create, info, schema
});
same_items!(in_engine: leasehold::engine == leasehold_core::engine {
    Alarms, Batch, ClaimView, ClockKind, Durability, Engine, EngineInfo, Guarantee, Hint, Hints, Page, Purpose, Query,
    QueueView, Reach, Refusal, Reply, Standing, TokensRise, Validity, Wakeups, no_alarms, word
});
same_items!(in_etcd: leasehold::etcd == leasehold_core::tls { Tls });
same_items!(in_etcd_2: leasehold::etcd == leasehold_etcd { Config, Etcd, Leases, info, open });
same_items!(in_gather: leasehold::gather == leasehold_core::gather { Gather, Submitted, Work });
same_items!(in_inbox: leasehold::inbox == leasehold_core::inbox { Inbox });
same_items!(in_insist: leasehold::insist == leasehold_core::insist { Insist, insist });
same_items!(in_ledger: leasehold::ledger == leasehold_core::ledger {
    Entry, HandOver, Ledger, QUEUE_CLAIMS_MAX, Queue
});
same_items!(in_mysql: leasehold::mysql == leasehold_core::tls { Tls });
same_items!(in_mysql_2: leasehold::mysql == leasehold_mysql { Config, MySql, SCHEMA, info });
same_items!(in_mysql_getlock: leasehold::mysql::getlock == leasehold_mysql::getlock { Config, GetLock, info });
same_items!(in_observe: leasehold::observe == leasehold_core::observe { Event, Observer, What });
same_items!(in_ordered: leasehold::ordered == leasehold_core::ordered {
    Contender, Key, Line, Ordered, Owned, Store
});
same_items!(in_ordered_store: leasehold::ordered::store == leasehold_core::ordered::store {
    Contender, Key, LATE_MAX, Line, Owned, Session, SessionId, Store, is_permit
});
same_items!(in_postgres: leasehold::postgres == leasehold_core::tls { Tls });
same_items!(in_postgres_2: leasehold::postgres == leasehold_postgres { Config, Postgres, SCHEMA, info });
same_items!(in_postgres_advisory: leasehold::postgres::advisory == leasehold_postgres::advisory {
    Advisory, Config, Keys, info
});
same_items!(in_quorum: leasehold::quorum == leasehold_quorum { Config, NODES_MAX, Order, Quorum, Tail, info });
same_items!(in_quorum_rules: leasehold::quorum::rules == leasehold_quorum::rules { Rules });
same_items!(in_redis: leasehold::redis == leasehold_core::tls { Tls });
same_items!(in_redis_2: leasehold::redis == leasehold_redis { Access, Address, Config, Redis, Target, info });
same_items!(in_releases: leasehold::releases == leasehold_core::releases { Release, Releases });
same_items!(in_rows: leasehold::rows == leasehold_core::rows { Answer, Op, Pager, Waiting });
same_items!(in_sessions: leasehold::sessions == leasehold_core::sessions {
    KEPT, Keeper, Server, Session, Sessions, Waited
});
same_items!(in_sessions_desk: leasehold::sessions::desk == leasehold_core::sessions::desk {
    Act, Asker, Desk, Grip, Joined, Pursuit, Stand, Taken
});
same_items!(in_sqlite: leasehold::sqlite == leasehold_sqlite { Config, Sqlite, info });
same_items!(in_succession: leasehold::succession == leasehold_core::succession { Behind, Succession });
same_items!(in_tls: leasehold::tls == leasehold_core::tls { Tls, settings });
same_items!(in_url: leasehold::url == leasehold_core::url {
    EngineUrl, decode, host_and_port, parse_duration, suggestion
});
same_items!(in_zookeeper: leasehold::zookeeper == leasehold_zookeeper {
    Acl, Address, Config, Tls, Tree, ZooKeeper, info, open
});

// leasehold

// `Connect` is a `Builder` of a type that has no public path.
implements!(Connect: IntoFuture<Output = leasehold::Result<leasehold::Client>, IntoFuture: Send> + std::fmt::Debug
    + Send);
const _: fn(Connect) -> Connect = |connect| leasehold::Builder::owner(connect, "");
functions!(leasehold {
    fn connect(url: &str) -> Connect;
    fn engines() -> Vec<EngineInfo>;
    async fn open(url: &str) -> Result<Arc<dyn Engine>>;
    async fn open_on(url: &str, env: Env) -> Result<Arc<dyn Engine>>;
    fn schemes() -> impl Iterator<Item = &'static str> + Clone;
    fn url_forms() -> impl Iterator<Item = &'static str>;
});

// leasehold::blocking

functions!(leasehold::blocking {
    fn connect(url: &str) -> Result<Client>;
    fn connect_with(connect: Connect) -> Result<Client>;
});

implements!(All: Clone + Debug + Send + Sync + Unpin);
methods!(All {
    fn ttl(self, ttl: Duration) -> All;
    fn at_least(self, span: Duration) -> All;
    fn at_most(self, span: Duration) -> All;
    fn payload(self, payload: &str) -> All;
    fn lock(&self) -> Result<Guards>;
    fn try_lock(&self) -> Result<Option<Guards>>;
    fn lock_timeout(&self, span: Duration) -> Result<Option<Guards>>;
});

implements!(Client: Clone + Debug + Send + Sync + Unpin);
methods!(Client {
    fn mutex(&self, name: &str) -> Result<Mutex>;
    fn rwlock(&self, name: &str) -> Result<RwLock>;
    fn semaphore(&self, name: &str, permits: u32) -> Result<Semaphore>;
    fn all[N: AsRef<str>](&self, names: impl IntoIterator<Item = N>) -> Result<All>;
    fn election(&self, name: &str) -> Result<Election>;
    fn info(&self) -> &EngineInfo;
    fn inspect(&self, query: Query) -> Result<Page>;
    fn shutdown(&self, patience: Duration) -> Result<()>;
});

implements!(Election: Clone + Debug + Send + Sync + Unpin);
methods!(Election {
    fn candidate(&self, address: &str) -> Mutex;
    fn leader(&self) -> Result<Option<Leader>>;
    fn next_leader(&self, after: Option<Token>) -> Result<Leader>;
});

implements!(Guard: Deref<Target = Lease> + Debug + Send + Sync + Unpin);
methods!(Guard {
    fn release(self) -> Result<()>;
    fn wait_lost(&self);
});

implements!(Guards: Deref<Target = leasehold_core::Guards> + Debug + Send + Sync + Unpin);
methods!(Guards {
    fn release(self) -> Result<()>;
    fn wait_lost(&self);
});

implements!(Mutex: Clone + Debug + Send + Sync + Unpin);
methods!(Mutex {
    fn ttl(self, ttl: Duration) -> Mutex;
    fn at_least(self, span: Duration) -> Mutex;
    fn at_most(self, span: Duration) -> Mutex;
    fn payload(self, payload: &str) -> Mutex;
    fn lock(&self) -> Result<Guard>;
    fn try_lock(&self) -> Result<Option<Guard>>;
    fn lock_timeout(&self, span: Duration) -> Result<Option<Guard>>;
    fn run[T](&self, work: impl FnOnce(&Lease) -> T) -> Result<T>;
});

implements!(Permit: Deref<Target = Lease> + Debug + Send + Sync + Unpin);
methods!(Permit {
    fn release(self) -> Result<()>;
    fn wait_lost(&self);
});

implements!(RwLock: Clone + Debug + Send + Sync + Unpin);
methods!(RwLock {
    fn ttl(self, ttl: Duration) -> RwLock;
    fn at_least(self, span: Duration) -> RwLock;
    fn at_most(self, span: Duration) -> RwLock;
    fn payload(self, payload: &str) -> RwLock;
    fn read(&self) -> Result<Guard>;
    fn try_read(&self) -> Result<Option<Guard>>;
    fn read_timeout(&self, span: Duration) -> Result<Option<Guard>>;
    fn write(&self) -> Result<Guard>;
    fn try_write(&self) -> Result<Option<Guard>>;
    fn write_timeout(&self, span: Duration) -> Result<Option<Guard>>;
});

implements!(Semaphore: Clone + Debug + Send + Sync + Unpin);
methods!(Semaphore {
    fn ttl(self, ttl: Duration) -> Semaphore;
    fn at_least(self, span: Duration) -> Semaphore;
    fn at_most(self, span: Duration) -> Semaphore;
    fn payload(self, payload: &str) -> Semaphore;
    fn acquire(&self) -> Result<Permit>;
    fn try_acquire(&self) -> Result<Option<Permit>>;
    fn acquire_timeout(&self, span: Duration) -> Result<Option<Permit>>;
    fn acquire_many(&self, permits: u32) -> Result<Permit>;
    fn try_acquire_many(&self, permits: u32) -> Result<Option<Permit>>;
    fn acquire_many_timeout(&self, permits: u32, span: Duration) -> Result<Option<Permit>>;
});
