//! What 05e0205 added to `leasehold`.

use std::fmt::Debug;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use leasehold::UrlConnector;
use leasehold::blocking::{
    All, Campaign, Client, Election, Guard, Hierarchy, Mutex, Node, Roles, RwLock, Semaphore, Term,
};
use leasehold_core::route::Route;
use leasehold_core::{Env, Error, Lease, Name, Result, Role, Term as CoreTerm};
use leasehold_tiers::Connector;

// Re-exports

same_items!(in_root: leasehold == leasehold_core::claim { CAPACITY_MAX, PAYLOAD_BYTES_MAX });
same_items!(in_root_2: leasehold == leasehold_core {
    Campaign, DEPTH_MAX, Hierarchy, Node, Pattern, Role, Roles, Term
});
same_items!(in_root_3: leasehold == leasehold_core::engine {
    ClaimView, ClockKind, Durability, QueueView, TokensRise, Validity, Wakeups
});
same_items!(in_root_4: leasehold == leasehold_core::client { Open, TTL_DEFAULT });
same_items!(in_root_5: leasehold == leasehold_core::route { Route });
same_items!(in_engine: leasehold::engine == leasehold_core::engine { SETTING_BYTES_MAX, Swap });
same_items!(in_etcd: leasehold::etcd == leasehold_core::tls { TlsMode = Mode });
same_items!(in_examine: leasehold::examine == leasehold_core::examine { Finding, Severity });
same_items!(in_metrics: leasehold::metrics == leasehold_metrics { BUCKETS, GROUPS_MAX, Metrics, facade });
same_items!(in_metrics_raw: leasehold::metrics::raw == leasehold_metrics::raw {
    Groups, HOLD, LOST, RENEWALS, RequestSeries, WAIT, describe
});
same_items!(in_mysql: leasehold::mysql == leasehold_core::tls { SslMode = Mode });
same_items!(in_observe: leasehold::observe == leasehold_core::observe {
    EngineRequest, OnWaitEnd, Wait, WaitOutcome, fence_refused, on_fence_refusal
});
same_items!(in_postgres: leasehold::postgres == leasehold_postgres { url_from_keywords });
same_items!(in_remote: leasehold::remote == leasehold_remote { Config, Remote, info });
same_items!(in_remote_wire: leasehold::remote::wire == leasehold_remote::wire {
    BATCH_MAX, Batch, Claim, Code, Engine, Hint, Info, Join, Leave, Lock, Locks, Manner, PAGE_MAX, PORT_DEFAULT,
    Problem, Refresh, Remove, Results, Route, State, WAIT_MAX, Watch, millis
});
same_items!(in_route: leasehold::route == leasehold_core::route { Lane, Route, Router, Tier });
same_items!(in_sqlite: leasehold::sqlite == leasehold_sqlite { service_info });
same_items!(in_tiers: leasehold::tiers == leasehold_tiers {
    Config, ConfigFile, Connector, EngineUrl, Location, Move, Phase, Placement, Problem, RouteConfig, guarantee_word,
    open
});
same_items!(in_tls: leasehold::tls == leasehold_core::tls { Mode, Options, advice, client_config });
same_items!(in_tracing: leasehold::tracing == leasehold_tracing { Tracing });
same_items!(in_url: leasehold::url == leasehold_core::url {
    format_address, format_duration, missing_scheme, split_scheme
});

// leasehold

functions!(leasehold {
    fn feature_of(scheme: &str) -> Option<&'static str>;
});

implements!(UrlConnector: Clone + Debug + Connector + Send + Sync + Unpin);
methods!(UrlConnector {
    const fn new(env: Env) -> UrlConnector;
    fn without_local_handoff(self) -> UrlConnector;
});

// leasehold::blocking

methods!(All {
    fn fenced(self) -> All;
});

implements!(Campaign: Debug + Send + Sync + Unpin);
methods!(Campaign {
    fn role(&self) -> Role;
    fn roles(&self) -> Roles;
    fn elected(&self) -> Result<Term>;
    fn resign(&self) -> Result<()>;
    fn stand(&self);
});

methods!(Client {
    fn hierarchy(&self, root: &str) -> Result<Hierarchy>;
    fn route(&self, name: &Name) -> Result<Option<Arc<Route>>>;
    fn connect_route(&self, name: &Name) -> Result<Option<Arc<Route>>>;
});

methods!(Election {
    fn ttl(self, ttl: Duration) -> Election;
    fn grace(self, grace: Duration) -> Election;
    fn fenced(self) -> Election;
    fn campaign(&self, address: &str) -> Result<Campaign>;
    fn follow(&self) -> Roles;
});

implements!(Hierarchy: Clone + Debug + Send + Sync + Unpin);
methods!(Hierarchy {
    fn node(&self, name: &str) -> Result<Node>;
});

methods!(Mutex {
    fn fenced(self) -> Mutex;
});

implements!(Node: Clone + Debug + Send + Sync + Unpin);
methods!(Node {
    fn ttl(self, ttl: Duration) -> Node;
    fn at_least(self, span: Duration) -> Node;
    fn at_most(self, span: Duration) -> Node;
    fn payload(self, payload: &str) -> Node;
    fn fenced(self) -> Node;
    fn lock(&self) -> Result<Guard>;
    fn try_lock(&self) -> Result<Option<Guard>>;
    fn lock_timeout(&self, span: Duration) -> Result<Option<Guard>>;
    fn run[T](&self, work: impl FnOnce(&Lease) -> T) -> Result<T>;
});

implements!(Roles: Debug + Iterator<Item = Result<Role, Error>> + Send + Unpin);
methods!(Roles {
    fn outage(&self) -> Option<&Error>;
});

methods!(RwLock {
    fn fenced(self) -> RwLock;
    fn cached(self, bound: Duration) -> RwLock;
});

methods!(Semaphore {
    fn fenced(self) -> Semaphore;
});

implements!(Term: Clone + Debug + Deref<Target = CoreTerm> + Send + Sync + Unpin);
methods!(Term {
    fn wait_ended(&self);
});
