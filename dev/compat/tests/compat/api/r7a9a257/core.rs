//! The public API of `leasehold-core` at 7a9a257.

use std::borrow::Borrow;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::marker::PhantomData;
use std::ops::{Add, Deref, Sub};
use std::os::fd::BorrowedFd;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::PathBuf;
use std::pin::Pin;
use std::str::FromStr;
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::vec::IntoIter;

use leasehold_core::claim::{CAPACITY_MAX, PAYLOAD_BYTES_MAX, WAITING_TTL_MAX};
use leasehold_core::client::rules::{DRIFT_PER_MILLE, DRIFT_REST, Rules};
use leasehold_core::client::{Open, TTL_DEFAULT};
use leasehold_core::clock::{BootClock, InTime, Sleep, SystemRng};
use leasehold_core::contended::Contended;
use leasehold_core::engine::{
    Alarms, ClaimView, ClockKind, Durability, Purpose, QueueView, Reach, Refusal, TokensRise, Validity,
    Wakeups,
};
use leasehold_core::gather::{Gather, Submitted, Work};
use leasehold_core::inbox::Inbox;
use leasehold_core::insist::Insist;
use leasehold_core::ledger::{Entry, HandOver, Ledger, QUEUE_CLAIMS_MAX, Queue};
use leasehold_core::observe::{Event, Observer, What};
use leasehold_core::ordered::store::{LATE_MAX, Session as StoreSession, SessionId};
use leasehold_core::ordered::{Contender, Key, Line, Ordered, Owned, Store};
use leasehold_core::releases::{Release, Releases};
use leasehold_core::rows::{Answer, Op, Pager, Waiting};
use leasehold_core::sessions::desk::{Act, Asker, Desk, Grip, Joined, Pursuit, Stand, Taken};
use leasehold_core::sessions::{KEPT, Keeper, Server, Session, Sessions, Waited};
use leasehold_core::succession::{Behind, Succession};
use leasehold_core::tls::Tls;
use leasehold_core::url::EngineUrl;
use leasehold_core::{
    All, Batch, Builder, Claim, ClaimId, ClaimRef, Client, Clock, Driver, Election, Engine, EngineInfo, Env,
    Error, ErrorKind, Guarantee, Guard, Guards, Hint, Hints, Leader, Lease, Leave, Manner, Memory, Meta,
    Mint, Mode, Moment, Mutex, NAME_BYTES_MAX, Name, Outcome, Page, Permit, Query, Refresh, Reply, Result,
    Rng, RwLock, Semaphore, Standing, TOKEN_END, Token,
};

use super::{AutoTraits, any};

// Re-exports

same_items!(in_claim: leasehold_core::claim == leasehold_core {
    Claim, ClaimId, ClaimRef, Leave, Manner, Meta, Refresh
});
same_items!(in_client: leasehold_core::client == leasehold_core { Builder, Client, Driver });
same_items!(in_clock: leasehold_core::clock == leasehold_core { Clock, Env, Moment, Rng });
same_items!(in_engine: leasehold_core::engine == leasehold_core {
    Batch, Engine, EngineInfo, Guarantee, Hint, Hints, Page, Query, Reply, Standing
});
same_items!(in_ordered_store: leasehold_core::ordered::store == leasehold_core::ordered {
    Contender, Key, Line, Owned, Store
});

// leasehold_core

alias!([T] Batch<T> = smallvec::SmallVec<[T; 1]>);
alias!(Hints = Pin<Box<dyn futures_util::Stream<Item = Hint> + Send>>);
constant!(NAME_BYTES_MAX: usize);
alias!([T, E] Result<T, E> = Result<T, E>);
alias!([T] Result<T> = Result<T, Error>);
constant!(TOKEN_END: u64);

implements!(All: Clone + Debug + Send + Sync + Unpin);
methods!(All {
    fn ttl(self, ttl: Duration) -> All;
    fn at_least(self, span: Duration) -> All;
    fn at_most(self, span: Duration) -> All;
    fn payload(self, payload: &str) -> All;
    async fn lock(&self) -> Result<Guards>;
    async fn try_lock(&self) -> Result<Option<Guards>>;
    async fn lock_timeout(&self, span: Duration) -> Result<Option<Guards>>;
    fn run[T, Fut: Future<Output = T>](&self, work: impl FnOnce(Vec<Lease>) -> Fut)
        -> impl Future<Output = Result<T>>;
    async fn run[T: Send, Fut: Future<Output = T> + Send](&self, work: impl FnOnce(Vec<Lease>) -> Fut + Send)
        -> Result<T>;
});

alias!(Builder = Builder<Arc<dyn Engine>>);
implements!([E: Send] Builder<E>: Send);
implements!([E: Sync] Builder<E>: Sync);
implements!([E: Unpin] Builder<E>: Unpin);
implements!([E: Debug] Builder<E>: Debug);
implements!([E: Open] Builder<E>: IntoFuture<Output = Result<Client, Error>, IntoFuture = Pin<Box<dyn Future<Output = Result<Client, Error>> + Send>>>);
methods!([E] Builder<E> {
    fn new(engine: E) -> Builder<E>;
    fn owner(self, owner: &str) -> Builder<E>;
    fn ttl(self, ttl: Duration) -> Builder<E>;
    fn require(self, guarantees: impl IntoIterator<Item = Guarantee>) -> Builder<E>;
    fn observer(self, observer: Arc<dyn Observer>) -> Builder<E>;
    fn env(self, env: Env) -> Builder<E>;
    fn rules(self, rules: Rules) -> Builder<E>;
});
methods!(Builder {
    fn build(self) -> Result<(Client, Driver)>;
    fn spawn(self) -> Result<Client>;
});

fields!(Claim {
    name: Name, id: ClaimId, capacity: u32, weight: u32, ttl: Duration, at_least: Duration, raise: Option<Token>,
    meta: Meta
});
implements!(Claim: Clone + PartialEq + Eq + Debug + AutoTraits);
methods!(Claim {
    fn waiting_ttl(&self) -> Duration;
    fn into_leave(self) -> Leave;
    fn key(&self) -> ClaimRef;
});

fields!(ClaimId { 0: u128 });
implements!(ClaimId: Clone + Copy + PartialEq + Eq + Hash + PartialOrd + Ord + Display + Debug + FromStr<Err = Error>
    + serde::Serialize + AutoTraits);
methods!(ClaimId {
    const fn of_session(number: u64) -> ClaimId;
    fn session(self) -> Option<u64>;
    fn hex(self) -> [u8; 32];
});

fields!(ClaimRef { name: Name, id: ClaimId });
implements!(ClaimRef: Clone + PartialEq + Eq + Hash + Debug + PartialOrd + Ord + AutoTraits);

implements!(Client: Clone + Debug + Send + Sync + Unpin);
methods!(Client {
    fn builder(engine: impl Engine) -> Builder;
    fn builder_dyn(engine: Arc<dyn Engine>) -> Builder;
    fn new(engine: impl Engine) -> Result<Client>;
    fn info(&self) -> &EngineInfo;
    fn engine(&self) -> &Arc<dyn Engine>;
    fn owner(&self) -> &str;
    fn clock(&self) -> &Arc<dyn Clock>;
    fn require(&self, guarantees: impl IntoIterator<Item = Guarantee>) -> Result<()>;
    async fn inspect(&self, query: Query) -> Result<Page>;
    async fn unlock(&self, claim: ClaimRef, manner: Manner) -> Result<()>;
    async fn shutdown(&self, patience: Duration) -> Result<()>;
    fn all[N: AsRef<str>](&self, names: impl IntoIterator<Item = N>) -> Result<All>;
    fn election(&self, name: &str) -> Result<Election>;
    fn mutex(&self, name: &str) -> Result<Mutex>;
    fn rwlock(&self, name: &str) -> Result<RwLock>;
    fn semaphore(&self, name: &str, permits: u32) -> Result<Semaphore>;
});

#[derive(Debug)]
struct MyClock;
impl Clock for MyClock {
    fn now(&self) -> Moment {
        any()
    }
    fn wall_micros(&self) -> u64 {
        any()
    }
    fn sleep_until(&self, _: Moment) -> Sleep {
        any()
    }
}
methods!(dyn Clock {
    fn in_time[F: Future](&self, until: Moment, event: F) -> InTime<'_, F>;
});
implements!([X: Clock] X: Debug + Send + Sync + 'static);
implements!(&'static dyn Clock: Sized);

implements!(Driver: Debug + Send + Unpin);
methods!(Driver {
    async fn run(self);
});

implements!(Election: Clone + Debug + Send + Sync + Unpin);
methods!(Election {
    fn candidate(&self, address: &str) -> Mutex;
    async fn leader(&self) -> Result<Option<Leader>>;
    async fn next_leader(&self, after: Option<Token>) -> Result<Leader>;
});

#[derive(Debug)]
struct MyEngine;
impl Engine for MyEngine {
    fn info(&self) -> &EngineInfo {
        any()
    }
    fn join(&self, _: &[Claim]) -> Reply<Standing> {
        any()
    }
    fn refresh(&self, _: &[Refresh]) -> Reply<Standing> {
        any()
    }
    fn leave(&self, _: &[Leave]) -> Reply<()> {
        any()
    }
    fn watch(&self, _: &ClaimRef) -> Hints {
        any()
    }
    fn inspect(&self, _: Query) -> Pin<Box<dyn Future<Output = Result<Page>> + Send>> {
        any()
    }
    fn alarms(&self) -> Alarms {
        any()
    }
    fn lifeline(&self) -> Option<BorrowedFd<'_>> {
        any()
    }
}
implements!([X: Engine] X: Debug + Send + Sync + 'static);
implements!(&'static dyn Engine: Sized);

fields!(EngineInfo {
    engine: &'static str, reach: Reach, durability: Durability, clock: ClockKind, wakeups: Wakeups,
    validity: Validity, ttl_min: Duration, ttl_max: Duration, ttl_step: Duration, batch_max: usize, shared: bool,
    at_least: bool, orders_foreign: bool, shared_fate: bool, own_queues: bool, raise: bool, notices_death: bool,
    dead_ttls: u32, tokens_rise: TokensRise, warnings: Vec<String>; ..
});
implements!(EngineInfo: Clone + PartialEq + Eq + Debug + serde::Serialize + AutoTraits);
methods!(EngineInfo {
    const fn least(engine: &'static str) -> EngineInfo;
    const fn purpose(&self) -> Purpose;
    fn lacks(&self, guarantee: Guarantee) -> Option<String>;
});

fields!(Env { clock: Arc<dyn Clock>, rng: Arc<dyn Rng> });
implements!(Env: Clone + Debug + Send + Sync + Unpin);
methods!(Env {
    fn system() -> Env;
    fn now(&self) -> Moment;
});

implements!(Error: Clone + Display + Debug + std::error::Error + Send + Sync + Unpin);
methods!(Error {
    fn new(kind: ErrorKind, operation: &'static str, message: impl Into<String>) -> Error;
    fn with_outcome(self, outcome: Outcome) -> Error;
    fn with(self, what: &'static str, value: impl Display) -> Error;
    fn with_source(self, source: impl std::error::Error + Send + Sync + 'static) -> Error;
    fn kind(&self) -> ErrorKind;
    fn outcome(&self) -> Outcome;
    fn operation(&self) -> &'static str;
    fn context(&self) -> impl Iterator<Item = (&'static str, &str)>;
    fn report(&self) -> String;
    fn is_transient(&self) -> bool;
});

variants!(ErrorKind {
    InvalidInput, Unsupported, Refused, QueueFull, Unavailable, Denied, Corrupt, Lost, Closed, Unexpected; _
});
implements!(ErrorKind: Clone + Copy + PartialEq + Eq + Debug + Hash + PartialOrd + Ord + Display + AutoTraits);

variants!(Guarantee {
    Purpose(Purpose), Reach(Reach), Durability(Durability), ProvenValidity, Push, AtLeast, Shared, OrdersForeign,
    TokensRise(TokensRise); _
});
implements!(Guarantee: Clone + Copy + PartialEq + Eq + Debug + Display + AutoTraits);

implements!(Guard: Deref<Target = Lease> + Debug + Send + Sync + Unpin);
methods!(Guard {
    fn mode(&self) -> Mode;
    async fn release(self) -> Result<()>;
});

implements!(Guards: Deref<Target = [Guard]> + IntoIterator<Item = Guard, IntoIter = IntoIter<Guard>> + Debug + Send
    + Sync + Unpin);
methods!(Guards {
    fn is_valid(&self) -> bool;
    fn remaining(&self) -> Duration;
    async fn lost(&self);
    async fn release(self) -> Result<()>;
});

variants!(Hint { Look, Held(Token) });
implements!(Hint: Clone + Copy + PartialEq + Eq + Debug + AutoTraits);

fields!(Leader { address: Arc<str>, owner: Arc<str>, token: Token; .. });
implements!(Leader: Clone + PartialEq + Eq + Debug + AutoTraits);

implements!(Lease: Clone + Debug + Send + Sync + Unpin);
methods!(Lease {
    fn token(&self) -> Token;
    fn name(&self) -> &Name;
    fn id(&self) -> ClaimId;
    fn deadline(&self) -> Moment;
    fn remaining(&self) -> Duration;
    fn is_valid(&self) -> bool;
    fn disown(&self);
    async fn lost(&self);
    async fn at_risk(&self);
    async fn renewed(&self, than: Moment);
});

fields!(Leave { claim: ClaimRef, manner: Manner });
implements!(Leave: Clone + PartialEq + Eq + Debug + AutoTraits);

variants!(Manner { Release, Revoke, Evict });
implements!(Manner: Clone + Copy + PartialEq + Eq + Debug + PartialOrd + Ord + AutoTraits);

implements!(Memory: Clone + Debug + Engine + Send + Sync + Unpin);
methods!(Memory {
    fn new(env: Env) -> Memory;
});

fields!(Meta { owner: Arc<str>, payload: Option<Arc<str>> });
implements!(Meta: Clone + PartialEq + Eq + Debug + Default + serde::Serialize + AutoTraits);

implements!(Mint: Debug + Clone + AutoTraits);
methods!(Mint {
    const fn above(floor: u64) -> Mint;
    const fn last(&self) -> u64;
    fn raise(&mut self, floor: u64);
    fn grant(&mut self, proposed: Option<Token>) -> Token;
    fn mint(&mut self) -> Token;
});

variants!(Mode { Exclusive, Shared });
implements!(Mode: Clone + Copy + PartialEq + Eq + Debug + Hash + serde::Serialize + AutoTraits);

implements!(Moment: Clone + Copy + PartialEq + Eq + Hash + PartialOrd + Ord + Default + Add<Duration, Output = Moment>
    + Sub<Duration, Output = Moment> + Debug + AutoTraits);
constant!(Moment::BOOT: Moment);
constant!(Moment::NEVER: Moment);
methods!(Moment {
    const fn from_nanos(nanos: u64) -> Moment;
    const fn as_nanos(self) -> u64;
    const fn since(self, earlier: Moment) -> Duration;
});

implements!(Mutex: Clone + Debug + Send + Sync + Unpin);
methods!(Mutex {
    fn ttl(self, ttl: Duration) -> Mutex;
    fn at_least(self, span: Duration) -> Mutex;
    fn at_most(self, span: Duration) -> Mutex;
    fn payload(self, payload: &str) -> Mutex;
    async fn lock(&self) -> Result<Guard>;
    async fn try_lock(&self) -> Result<Option<Guard>>;
    async fn lock_timeout(&self, span: Duration) -> Result<Option<Guard>>;
    fn run[T, Fut: Future<Output = T>](&self, work: impl FnOnce(Lease) -> Fut) -> impl Future<Output = Result<T>>;
    async fn run[T: Send, Fut: Future<Output = T> + Send](&self, work: impl FnOnce(Lease) -> Fut + Send) -> Result<T>;
});

implements!(Name: Clone + PartialEq + Eq + Hash + PartialOrd + Ord + Display + Debug + Borrow<str> + serde::Serialize
    + AutoTraits);
methods!(Name {
    fn new(name: &str) -> Result<Name>;
    fn as_str(&self) -> &str;
});

variants!(Outcome { NotApplied, Applied, Unknown });
implements!(Outcome: Clone + Copy + PartialEq + Eq + Debug + Hash + PartialOrd + Ord + AutoTraits);

fields!(Page { queues: Vec<QueueView>, next: Option<Name> });
implements!(Page: Clone + PartialEq + Eq + Debug + Default + serde::Serialize + AutoTraits);
methods!(Page {
    fn queue(self, name: &Name) -> Option<QueueView>;
});

implements!(Permit: Deref<Target = Lease> + Debug + Send + Sync + Unpin);
methods!(Permit {
    async fn release(self) -> Result<()>;
});

fields!(Query { prefix: String, after: Option<Name>, limit: usize });
implements!(Query: Clone + PartialEq + Eq + Debug + Default + AutoTraits);
methods!(Query {
    fn exactly(name: &Name) -> Query;
    fn first(&self) -> Option<Name>;
});

fields!(Refresh { claim: ClaimRef, ttl: Duration, raise: Option<Token> });
implements!(Refresh: Clone + PartialEq + Eq + Debug + AutoTraits);

implements!([T: Send] Reply<T>: Send);
implements!([T] Reply<T>: Unpin + Future<Output = smallvec::SmallVec<[Result<T, Error>; 1]>> + Debug);
methods!([T] Reply<T> {
    const fn ready(answers: Batch<Result<T>>) -> Reply<T>;
    fn later(answers: impl Future<Output = Batch<Result<T>>> + Send + 'static) -> Reply<T>;
});

#[derive(Debug)]
struct MyRng;
impl Rng for MyRng {
    fn next(&self) -> u128 {
        any()
    }
}
implements!([X: Rng] X: Debug + Send + Sync + 'static);
implements!(&'static dyn Rng: Sized);

implements!(RwLock: Clone + Debug + Send + Sync + Unpin);
methods!(RwLock {
    fn ttl(self, ttl: Duration) -> RwLock;
    fn at_least(self, span: Duration) -> RwLock;
    fn at_most(self, span: Duration) -> RwLock;
    fn payload(self, payload: &str) -> RwLock;
    async fn read(&self) -> Result<Guard>;
    async fn try_read(&self) -> Result<Option<Guard>>;
    async fn read_timeout(&self, span: Duration) -> Result<Option<Guard>>;
    fn run_read[T, Fut: Future<Output = T>](&self, work: impl FnOnce(Lease) -> Fut)
        -> impl Future<Output = Result<T>>;
    async fn run_read[T: Send, Fut: Future<Output = T> + Send](&self, work: impl FnOnce(Lease) -> Fut + Send)
        -> Result<T>;
    async fn write(&self) -> Result<Guard>;
    async fn try_write(&self) -> Result<Option<Guard>>;
    async fn write_timeout(&self, span: Duration) -> Result<Option<Guard>>;
    fn run_write[T, Fut: Future<Output = T>](&self, work: impl FnOnce(Lease) -> Fut)
        -> impl Future<Output = Result<T>>;
    async fn run_write[T: Send, Fut: Future<Output = T> + Send](&self, work: impl FnOnce(Lease) -> Fut + Send)
        -> Result<T>;
});

implements!(Semaphore: Clone + Debug + Send + Sync + Unpin);
methods!(Semaphore {
    fn ttl(self, ttl: Duration) -> Semaphore;
    fn at_least(self, span: Duration) -> Semaphore;
    fn at_most(self, span: Duration) -> Semaphore;
    fn payload(self, payload: &str) -> Semaphore;
    async fn acquire(&self) -> Result<Permit>;
    async fn try_acquire(&self) -> Result<Option<Permit>>;
    async fn acquire_timeout(&self, span: Duration) -> Result<Option<Permit>>;
    async fn acquire_many(&self, permits: u32) -> Result<Permit>;
    async fn try_acquire_many(&self, permits: u32) -> Result<Option<Permit>>;
    async fn acquire_many_timeout(&self, permits: u32, span: Duration) -> Result<Option<Permit>>;
    fn run[T, Fut: Future<Output = T>](&self, work: impl FnOnce(Lease) -> Fut) -> impl Future<Output = Result<T>>;
    async fn run[T: Send, Fut: Future<Output = T> + Send](&self, work: impl FnOnce(Lease) -> Fut + Send) -> Result<T>;
});

variants!(Standing {
    Held { token: Token, ttl: Duration }, Queued { ahead: u32, ttl: Duration, look_again: Duration },
    Refused(Refusal), Gone
});
implements!(Standing: Clone + PartialEq + Eq + Debug + AutoTraits);

implements!(Token: Clone + Copy + PartialEq + Eq + Hash + PartialOrd + Ord + serde::Serialize + Display + Debug
    + AutoTraits);
methods!(Token {
    const fn new(number: u64) -> Option<Token>;
    const fn get(self) -> u64;
});

// leasehold_core::claim

constant!(CAPACITY_MAX: u32);
constant!(PAYLOAD_BYTES_MAX: usize);
constant!(WAITING_TTL_MAX: Duration);

// leasehold_core::client

constant!(TTL_DEFAULT: Duration);

struct MyOpen;
impl Open for MyOpen {
    fn open(self) -> impl Future<Output = Result<Arc<dyn Engine>>> + Send {
        async { any() }
    }
}
implements!([X: Open] X: Send + 'static);

// leasehold_core::client::rules

constant!(DRIFT_PER_MILLE: u64);
constant!(DRIFT_REST: Duration);
functions!(leasehold_core::client::rules {
    fn drift(ttl: Duration) -> Duration;
});

fields!(Rules {
    deadline: fn(Moment, Moment, Duration) -> Moment, in_time: fn(Moment, Moment) -> bool,
    hint_starts: fn(Moment, Moment, Duration) -> Option<Moment>, look: fn(Duration, Duration) -> Duration,
    leaves: fn() -> bool
});
implements!(Rules: Clone + Copy + Debug + Default + AutoTraits);

// leasehold_core::clock

alias!(Sleep = Pin<Box<dyn Future<Output = ()> + Send>>);

constant!(BootClock: BootClock);
implements!(BootClock: Debug + Clone + Copy + Default + Clock + AutoTraits);

implements!(['a, F: Send] InTime<'a, F>: Send);
implements!(['a, F: Future] InTime<'a, F>: Future<Output = Option<F::Output>>);

constant!(SystemRng: SystemRng);
implements!(SystemRng: Debug + Clone + Copy + Default + Rng + AutoTraits);

// leasehold_core::contended

implements!(Contended: Debug + Default + AutoTraits);
methods!(Contended {
    fn has(&self, name: &Name) -> bool;
    fn set(&self, name: &Name, so: bool);
});

// leasehold_core::engine

alias!(Alarms = Pin<Box<dyn futures_util::Stream<Item = ()> + Send>>);
functions!(leasehold_core::engine {
    fn no_alarms() -> Alarms;
    fn word[T: Debug](value: &T) -> String;
});

fields!(ClaimView {
    id: ClaimId, weight: u32, token: Option<Token>, age: Duration, ttl_left: Duration, revoked: bool, meta: Meta
});
implements!(ClaimView: Clone + PartialEq + Eq + Debug + serde::Serialize + AutoTraits);
methods!(ClaimView {
    fn is_foreign(&self) -> bool;
});

variants!(ClockKind { ServerWall, ServerBoot, Observed, Session; _ });
implements!(ClockKind: Clone + Copy + PartialEq + Eq + Debug + Hash + PartialOrd + Ord + serde::Serialize
    + AutoTraits);

variants!(Durability { Volatile, AsyncReplicated, Quorum, SingleNode, Consensus; _ });
implements!(Durability: Clone + Copy + PartialEq + Eq + Debug + Hash + PartialOrd + Ord + serde::Serialize
    + AutoTraits);

variants!(Purpose { Efficiency, Correctness });
implements!(Purpose: Clone + Copy + PartialEq + Eq + Debug + Hash + PartialOrd + Ord + serde::Serialize + AutoTraits);

fields!(QueueView { name: Name, capacity: u32, claims: Vec<ClaimView> });
implements!(QueueView: Clone + PartialEq + Eq + Debug + serde::Serialize + AutoTraits);

variants!(Reach { Process, Host, Network });
implements!(Reach: Clone + Copy + PartialEq + Eq + Debug + Hash + PartialOrd + Ord + serde::Serialize + AutoTraits);

variants!(Refusal { Capacity { current: u32 }, QueueFull { max: u32 }; _ });
implements!(Refusal: Clone + PartialEq + Eq + Debug + AutoTraits);

variants!(TokensRise { WithData, ClockAhead, MinorityLost, Consensus; _ });
implements!(TokensRise: Clone + Copy + PartialEq + Eq + Debug + Hash + PartialOrd + Ord + serde::Serialize
    + AutoTraits);

variants!(Validity { Estimated, Proven });
implements!(Validity: Clone + Copy + PartialEq + Eq + Debug + Hash + PartialOrd + Ord + serde::Serialize
    + AutoTraits);

variants!(Wakeups { Push, Poll });
implements!(Wakeups: Clone + Copy + PartialEq + Eq + Debug + Hash + PartialOrd + Ord + serde::Serialize + AutoTraits);

// leasehold_core::gather

alias!([T] Work<T> = Pin<Box<dyn Future<Output = T> + Send>>);

implements!([Op: Send, Out: Send] Gather<Op, Out>: Send + Sync);
implements!([Op, Out] Gather<Op, Out>: Clone + Debug + Unpin);
methods!([Op: Send + 'static, Out: Send + 'static] Gather<Op, Out> {
    fn new(size_max: usize, run: impl Fn(Vec<Op>) -> Work<Vec<Out>> + Send + Sync + 'static,
        orphans: impl Fn(Work<()>) + Send + Sync + 'static) -> Gather<Op, Out>;
    fn submit(&self, op: Op, size: usize) -> Submitted<Op, Out>;
});

implements!([Op: Send + 'static, Out: Send + 'static] Submitted<Op, Out>: Future<Output = Out> + Send + Sync + Unpin);

// leasehold_core::inbox

alias!(Inbox = Inbox<()>);
implements!([T: Send] Inbox<T>: Send + Sync);
implements!([T] Inbox<T>: Clone + Unpin + UnwindSafe + RefUnwindSafe);
implements!([T: Debug] Inbox<T>: Debug);
implements!(Inbox: Default);
methods!([T: Send + 'static] Inbox<T> {
    fn deliver(&self, id: ClaimId, hint: Hint);
    fn look(&self);
    fn watch(&self, id: ClaimId) -> Hints;
});

// leasehold_core::insist

functions!(leasehold_core::insist {
    fn insist[T: Send + 'static](runtime: &tokio::runtime::Handle, work: impl Future<Output = T> + Send + 'static)
        -> Insist<T>;
});

implements!([T: Send + 'static] Insist<T>: Future<Output = T> + Send + Unpin);

// leasehold_core::ledger

constant!(QUEUE_CLAIMS_MAX: usize);

fields!(Entry {
    id: ClaimId, capacity: u32, weight: u32, at_least: Duration, meta: Meta, joined: Moment, deadline: Moment,
    keep_until: Moment, token: Option<Token>, revoked: bool
});
implements!(Entry: Clone + Debug + PartialEq + Eq + AutoTraits);

fields!(HandOver { id: ClaimId, token: Token });
implements!(HandOver: Clone + Copy + Debug + PartialEq + Eq + AutoTraits);

implements!(Ledger: Clone + Debug + AutoTraits);
methods!(Ledger {
    fn new(floor: u64) -> Ledger;
    fn join(&mut self, now: Moment, claim: &Claim) -> Standing;
    fn refresh(&mut self, now: Moment, ask: &Refresh) -> Standing;
    fn leave(&mut self, now: Moment, ask: &Leave);
    fn hand_overs(&mut self) -> std::vec::Drain<'_, HandOver>;
    fn mint(&mut self) -> &mut Mint;
    fn inspect(&self, now: Moment, query: &Query) -> Page;
});

implements!(Queue: Clone + Debug + Default + AutoTraits);
methods!(Queue {
    fn from_entries(entries: impl IntoIterator<Item = Entry>) -> Queue;
    fn entries(&self) -> impl ExactSizeIterator<Item = &Entry>;
    fn is_empty(&self) -> bool;
    fn capacity(&self) -> Option<u32>;
    fn settle(&mut self, now: Moment, mint: &mut Mint, out: &mut Vec<HandOver>);
    fn join(&mut self, now: Moment, claim: &Claim, mint: &mut Mint, out: &mut Vec<HandOver>) -> Standing;
    fn refresh(&mut self, now: Moment, id: ClaimId, arg3: (Duration, Option<Token>), mint: &mut Mint,
        out: &mut Vec<HandOver>) -> Standing;
    fn leave(&mut self, now: Moment, id: ClaimId, manner: Manner, mint: &mut Mint, out: &mut Vec<HandOver>) -> bool;
    fn view(&self, now: Moment, name: &Name) -> Option<QueueView>;
});

// leasehold_core::observe

fields!(['a] Event<'a> { name: &'a Name, id: ClaimId, what: What });
implements!(['a] Event<'a>: Clone + Debug + AutoTraits);

#[derive(Debug)]
struct MyObserver;
impl Observer for MyObserver {
    fn observe(&self, _: &Event<'_>) {
        any()
    }
}
implements!([X: Observer] X: Debug + Send + Sync + 'static);
implements!(&'static dyn Observer: Sized);

variants!(What {
    Queued { ahead: u32 }, Acquired { token: Token, waited: Duration }, TimedOut { waited: Duration },
    Withdrawn { waited: Duration }, Renewed { remaining: Duration }, RenewalFailed { remaining: Duration },
    AtRisk { remaining: Duration }, Lost { held: Duration }, Released { held: Duration }; _
});
implements!(What: Clone + Copy + PartialEq + Eq + Debug + AutoTraits);

// leasehold_core::ordered

alias!(Key = Arc<str>);

fields!(Contender {
    key: Key, id: Option<ClaimId>, capacity: u32, weight: u32, token: Option<Token>, ttl: Option<Duration>,
    since: Option<u64>, revoked: bool, meta: Meta
});
implements!(Contender: Clone + Debug + PartialEq + Eq + AutoTraits);

fields!(Line { contenders: Vec<Contender>, stamp: u64 });
implements!(Line: Clone + Debug + PartialEq + Eq + Default + AutoTraits);

implements!([S: Store] Ordered<S>: Clone + Debug + Engine + Send + Sync + Unpin);
methods!([S: Store] Ordered<S> {
    fn new(store: S, env: Env) -> Ordered<S>;
    fn store(&self) -> &S;
});

fields!(Owned { name: Name, key: Key, id: ClaimId, token: Option<Token>, revoked: bool });
implements!(Owned: Clone + Debug + PartialEq + Eq + AutoTraits);

#[derive(Debug)]
struct MyStore;
impl Store for MyStore {
    fn info(&self) -> &EngineInfo {
        any()
    }
    fn open(&self, _: Duration) -> Work<Result<StoreSession>> {
        any()
    }
    fn beat(&self, _: &SessionId) -> Work<Result<StoreSession>> {
        any()
    }
    fn close(&self, _: &SessionId) -> Work<Result<()>> {
        any()
    }
    fn enter(&self, _: &SessionId, _: &Claim) -> Work<Result<Line>> {
        any()
    }
    fn line(&self, _: &Name) -> Work<Result<Line>> {
        any()
    }
    fn exit(&self, _: &Name, _: &Key) -> Work<Result<()>> {
        any()
    }
    fn revoke(&self, _: &Name, _: &Key) -> Work<Result<()>> {
        any()
    }
    fn gone(&self, _: &Name, _: &Key, _: &Key, _: u64) -> Work<()> {
        any()
    }
    fn moved(&self, _: &Name, _: &Key, _: &Key, _: u64) -> Work<()> {
        any()
    }
    fn announce(&self, _: &SessionId, _: &Claim, _: &Key) -> Work<()> {
        any()
    }
    fn owned(&self, _: &SessionId) -> Work<Result<Vec<Owned>>> {
        any()
    }
    fn names(&self, _: &str, _: Option<&Name>, _: usize) -> Work<Result<Vec<Name>>> {
        any()
    }
    fn upset(&self, _: &SessionId) -> Work<()> {
        any()
    }
}
methods!([X: Store] X as Store {
    fn line_of(&self, session: &SessionId, name: &Name) -> Work<Result<Line>>;
    fn line_up_to(&self, session: &SessionId, claim: &ClaimRef) -> Work<Result<Line>>;
    fn describe(&self, line: Line) -> Work<Result<Line>>;
});
implements!([X: Store] X: Debug + Send + Sync + 'static);
implements!(&'static dyn Store: Sized);

// leasehold_core::ordered::store

constant!(LATE_MAX: Duration);
alias!(SessionId = Arc<str>);
functions!(leasehold_core::ordered::store {
    fn is_permit(weight: u32, capacity: u32) -> bool;
});

fields!(StoreSession { id: SessionId, ttl: Duration });
implements!(StoreSession: Clone + Debug + PartialEq + Eq + AutoTraits);

// leasehold_core::releases

implements!(Release: Debug + AutoTraits);

implements!(Releases: Clone + Debug + Default + AutoTraits);
methods!(Releases {
    fn begin(&self, claim: &ClaimRef) -> Release;
    fn before(&self, claim: &Claim, env: &Env) -> Option<Work<()>>;
});

// leasehold_core::rows

implements!(Answer: Debug + Send + Sync + Unpin);

variants!(Op { Join(Batch<Claim>), Refresh(Batch<Refresh>), Leave(Batch<Leave>) });
implements!(Op: Debug + AutoTraits);
methods!(Op {
    fn size(&self) -> usize;
    fn name(&self) -> Option<&Name>;
    fn answered(self, standings: Batch<Option<Result<Standing>>>) -> Answer;
});

implements!(Pager: Debug + AutoTraits);
methods!(Pager {
    fn new(after: Option<&Name>, limit: usize) -> Pager;
    fn after(&self) -> Option<&[u8]>;
    fn add(&mut self, name: &[u8], capacity: u32, claim: ClaimView);
    fn page(&mut self) -> Option<Page>;
});

implements!(Waiting: Debug + Send + Sync + Unpin);
methods!(Waiting {
    fn new(gather: Gather<Op, Answer>, env: Env, runtime: tokio::runtime::Handle) -> Waiting;
    fn for_all_of(&self, first: Submitted<Op, Answer>) -> Insist<Batch<Result<Standing>>>;
});

// leasehold_core::sessions

constant!(KEPT: Duration);

implements!([S: Server] Keeper<S>: Send + Sync + Unpin);
methods!([S: Server] Keeper<S> {
    async fn start(server: S, waiters: usize) -> Result<Keeper<S>>;
    const fn sessions(&self) -> &Arc<Sessions<S>>;
    fn join(&self, claims: &[Claim]) -> Reply<Standing>;
    fn refresh(&self, asks: &[Refresh]) -> Reply<Standing>;
    fn leave(&self, asks: &[Leave]) -> Reply<()>;
    fn watch(&self, claim: &ClaimRef) -> Hints;
    fn alarms(&self) -> Alarms;
});

struct MyServer<A, B>(PhantomData<fn() -> (A, B)>);
impl<A: Clone + Eq + Hash + Send + Sync + 'static, B: Session + 'static> Server for MyServer<A, B> {
    type Key = A;
    type Session = B;
    fn check(&self, _: &Claim) -> Result<()> {
        any()
    }
    fn key(&self, _: &Name) -> Self::Key {
        any()
    }
    fn env(&self) -> &Env {
        any()
    }
    fn timeout(&self) -> Duration {
        any()
    }
    fn late(&self, _: &'static str) -> Error {
        any()
    }
    fn open(&self, _: &Weak<Sessions<Self>>) -> impl Future<Output = Result<Arc<Self::Session>>> + Send {
        async { any() }
    }
    fn keep(&self, _: &Self::Session, _: Duration) -> impl Future<Output = Result<()>> + Send {
        async { any() }
    }
    fn beat(&self, _: &Self::Session) -> impl Future<Output = Result<()>> + Send {
        async { any() }
    }
    fn exchange(
        &self,
        _: &Self::Session,
        _: Option<(Self::Key, bool)>,
        _: Option<(Self::Key, bool)>,
    ) -> impl Future<Output = Result<Option<Token>>> + Send {
        async { any() }
    }
    fn admit(&self, _: &Self::Session, _: Self::Key) -> impl Future<Output = Result<Option<Token>>> + Send {
        async { any() }
    }
    fn wait(
        _: &Arc<Sessions<Self>>,
        _: &Self::Session,
        _: Self::Key,
        _: &Pursuit,
    ) -> impl Future<Output = Result<Waited>> + Send {
        async { any() }
    }
    fn waits(
        &self,
        _: &Self::Session,
        _: &Self::Session,
        _: &Self::Key,
    ) -> impl Future<Output = Result<bool>> + Send {
        async { any() }
    }
    fn evict(&self, _: &Self::Session, _: &Name, _: u64) -> impl Future<Output = Result<()>> + Send {
        async { any() }
    }
    fn draw(&self, _: &Self::Session) -> impl Future<Output = Result<Option<Token>>> + Send {
        async { any() }
    }
}
methods!([X: Server] X as Server {
    fn in_time[F: Future](&self, event: F) -> InTime<'_, F>;
});
implements!([X: Server] X: Send + Sync + Sized + 'static);

struct MySession;
impl Session for MySession {
    fn is_over(&self) -> bool {
        any()
    }
    fn heard(&self) -> Moment {
        any()
    }
    fn kept(&self) -> Duration {
        any()
    }
    fn give_up(&self) {
        any()
    }
}
methods!([X: Session] X as Session {
    fn left(&self, now: Moment) -> Duration;
});
implements!([X: Session] X: Send + Sync + 'static);
implements!(&'static dyn Session: Sized);

implements!([S: Server] Sessions<S>: Debug + Send + Sync);
implements!([S: Server + Unpin] Sessions<S> where [S::Key: Unpin]: Unpin);
methods!([S: Server] Sessions<S> {
    const fn server(&self) -> &S;
    fn all(&self) -> Vec<Arc<S::Session>>;
    fn view(&self, prefix: &str) -> Vec<(S::Key, QueueView)>;
    fn side(this: &Arc<Sessions<S>>) -> impl Future<Output = Result<Arc<S::Session>>>;
    async fn side(this: &Arc<Sessions<S>>) -> Result<Arc<S::Session>> where [S: Send];
    fn retire_side(&self, since: Moment);
    fn bury(this: &Arc<Sessions<S>>);
});

variants!(Waited { Had, Over, Missed });
implements!(Waited: Clone + Copy + Debug + PartialEq + Eq + AutoTraits);

// leasehold_core::sessions::desk

variants!([K, L] Act<K, L> {
    Take { key: K, claim: Asker, after: Option<Grip<L>> }, Admit { key: K, claims: Batch<ClaimId> },
    LetGo { key: K, grip: Grip<L> }, Pursue { key: K, pursuit: Arc<Pursuit> }
});
implements!([K: Send, L: Sync + Send] Act<K, L>: Send);
implements!([K: Sync, L: Sync + Send] Act<K, L>: Sync);
implements!([K: Unpin, L] Act<K, L>: Unpin);
implements!([K: UnwindSafe, L: RefUnwindSafe] Act<K, L>: UnwindSafe);
implements!([K: RefUnwindSafe, L: RefUnwindSafe] Act<K, L>: RefUnwindSafe);

fields!(Asker { id: ClaimId, shared: bool, ttl: Duration });
implements!(Asker: Clone + Copy + Debug + AutoTraits);

implements!([K: Send, L: Sync + Send] Desk<K, L>: Send);
implements!([K: Sync, L: Sync + Send] Desk<K, L>: Sync);
implements!([K: Unpin, L] Desk<K, L>: Unpin);
implements!([K, L] Desk<K, L>: Default);
methods!([K: Clone + Eq + Hash, L: Session] Desk<K, L> {
    fn join(&mut self, claim: &Claim, key: K, now: Moment) -> Joined<K, L>;
    fn soon(&mut self, id: ClaimId) -> Option<tokio::sync::oneshot::Receiver<()>>;
    fn next(&mut self, key: &K) -> Option<Act<K, L>>;
    fn taken(&mut self, key: &K, id: ClaimId, first: bool, taken: Taken<L>, now: Moment) -> Option<Hint>;
    fn admitted(&mut self, key: &K, asked: &[(ClaimId, Option<Token>)], now: Moment) -> Vec<(ClaimId, Hint)>;
    fn caught(&mut self, key: &K, pursuit: &Arc<Pursuit>, arg3: (Grip<L>, Token), now: Moment)
        -> Result<Option<(ClaimId, Hint)>, Grip<L>>;
    fn is_wanted(&self, key: &K, pursuit: &Pursuit) -> bool;
    fn abandoned(&mut self, key: &K);
    fn stand(&self, id: ClaimId, now: Moment) -> Option<Stand<L>>;
    fn renew(&mut self, id: ClaimId, ttl: Duration, now: Moment) -> Option<K>;
    fn renew_if_held(&mut self, id: ClaimId, ttl: Duration, now: Moment);
    fn stay(&mut self, id: ClaimId) -> Option<K>;
    fn leave(&mut self, id: ClaimId, manner: Manner) -> Option<(K, bool)>;
    fn bury_dead(&mut self, now: Moment) -> Vec<K>;
    fn bury_lost(&mut self) -> Vec<K>;
    fn next_due(&self) -> Moment;
    fn view(&self, prefix: &str, now: Moment) -> Vec<(K, QueueView)>;
});

fields!([L] Grip<L> { link: Arc<L>, shared: bool, seat: Option<tokio::sync::OwnedSemaphorePermit> });
implements!([L: Sync + Send] Grip<L>: Send + Sync);
implements!([L] Grip<L>: Unpin);
implements!([L: RefUnwindSafe] Grip<L>: UnwindSafe + RefUnwindSafe);

variants!([K, L] Joined<K, L> { Act(Act<K, L>), Queued, Refused(Refusal), Known });
implements!([K: Send, L: Sync + Send] Joined<K, L>: Send);
implements!([K: Sync, L: Sync + Send] Joined<K, L>: Sync);
implements!([K: Unpin, L] Joined<K, L>: Unpin);
implements!([K: UnwindSafe, L: RefUnwindSafe] Joined<K, L>: UnwindSafe);
implements!([K: RefUnwindSafe, L: RefUnwindSafe] Joined<K, L>: RefUnwindSafe);

fields!(Pursuit { shared: bool, over: tokio::sync::Notify });
implements!(Pursuit: Debug + AutoTraits);

variants!([L] Stand<L> { Held(Token, Arc<L>), Waiting(u32), Asking });
implements!([L: Sync + Send] Stand<L>: Send + Sync);
implements!([L] Stand<L>: Unpin);
implements!([L: RefUnwindSafe] Stand<L>: UnwindSafe + RefUnwindSafe);

variants!([L] Taken<L> { Had(Grip<L>, Token), Busy, Failed });
implements!([L: Sync + Send] Taken<L>: Send + Sync);
implements!([L] Taken<L>: Unpin);
implements!([L: RefUnwindSafe] Taken<L>: UnwindSafe + RefUnwindSafe);

// leasehold_core::succession

fields!(Behind { before: ClaimId, first: bool, token: Token });
implements!(Behind: Clone + Copy + Debug + PartialEq + Eq + AutoTraits);

implements!(Succession: Debug + Default + AutoTraits);
methods!(Succession {
    fn waits(&self, id: ClaimId, behind: Option<Behind>, now: Moment) -> Option<Token>;
    fn holds(&self, id: ClaimId, token: Token, now: Moment);
    fn goes(&self, id: ClaimId, now: Moment) -> Option<(ClaimId, Token)>;
    fn gone(&self, id: ClaimId);
    fn cut_off(&self, id: ClaimId);
    fn forget(&self);
});

// leasehold_core::tls

functions!(leasehold_core::tls {
    fn settings(tls: Option<&Tls>) -> Result<rustls::ClientConfig>;
});

fields!(Tls { ca: Option<PathBuf>, identity: Option<(PathBuf, PathBuf)> });
implements!(Tls: Clone + PartialEq + Eq + Debug + Default + AutoTraits);
methods!(Tls {
    fn take(url: &mut EngineUrl) -> Result<Tls>;
    fn take_by_sslmode(url: &mut EngineUrl) -> Result<Option<Tls>>;
});

// leasehold_core::url

functions!(leasehold_core::url {
    fn decode(text: &str) -> Result<String>;
    fn host_and_port(text: &str, port: u16, example: &str) -> Result<(String, u16)>;
    fn parse_duration(text: &str) -> Result<Duration>;
    fn suggestion['a](word: &str, known: impl IntoIterator<Item = &'a str>, none: &str) -> String;
});

implements!(EngineUrl: Clone + Debug + PartialEq + Eq + AutoTraits);
methods!(EngineUrl {
    fn parse(url: &str) -> Result<EngineUrl>;
    fn scheme(&self) -> &str;
    fn rest(&self) -> &str;
    fn raw(&self) -> &str;
    fn behind_slashes['s](this: &'s EngineUrl, example: &str) -> Result<&'s str>;
    fn login_hosts_path['s](this: &'s EngineUrl, example: &str) -> Result<(Option<&'s str>, &'s str, &'s str)>;
    fn take(&mut self, option: &'static str) -> Option<String>;
    fn take_either(&mut self, option: &'static str, yes: &str, no: &str) -> Result<Option<bool>>;
    fn done(self) -> Result<()>;
});
