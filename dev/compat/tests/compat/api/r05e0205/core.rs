//! What 05e0205 added to `leasehold-core`.

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::net::SocketAddr;
use std::ops::Deref;
use std::os::fd::BorrowedFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use leasehold_core::client::Open;
use leasehold_core::engine::{
    ClockKind, Durability, Reach, Refusal, SETTING_BYTES_MAX, Swap, TokensRise, Validity, Wakeups,
};
use leasehold_core::examine::{Finding, Severity};
use leasehold_core::kit::Work;
use leasehold_core::kit::backoff::Backoff;
use leasehold_core::kit::forward::{Admission, Entry, Ticket, Window};
use leasehold_core::kit::ordered::Store;
use leasehold_core::kit::session_lock::{Server, Session, SessionDriver};
use leasehold_core::observe::{EngineRequest, Event, Observer, OnWaitEnd, Wait, WaitOutcome, What};
use leasehold_core::route::{Lane, Route, Router, Tier};
use leasehold_core::tls::{Mode, Options, Tls};
use leasehold_core::url::EngineUrl;
use leasehold_core::{
    All, Builder, Campaign, Claim, ClaimRef, Client, DEPTH_MAX, Election, Engine, EngineInfo, Env, Error,
    ErrorKind, Guarantee, Guard, Hierarchy, Leader, Lease, Moment, Mutex, Name, Node, Pattern, Result, Role,
    Roles, RwLock, Semaphore, Term, Token,
};

use super::{AutoTraits, any};

// Re-exports

same_items!(in_kit: leasehold_core::kit == leasehold_core::gather { Work });
same_items!(in_kit_batcher: leasehold_core::kit::batcher == leasehold_core::gather { Batcher = Gather, Submitted });
same_items!(in_kit_contended: leasehold_core::kit::contended == leasehold_core::contended { Contended });
same_items!(in_kit_detach: leasehold_core::kit::detach == leasehold_core::insist {
    DetachOnDrop = Insist, detach_on_drop = insist
});
same_items!(in_kit_handoff: leasehold_core::kit::handoff == leasehold_core::succession {
    Handoff = Succession, QueuePosition = Behind
});
same_items!(in_kit_inbox: leasehold_core::kit::inbox == leasehold_core::inbox { Inbox });
same_items!(in_kit_ordered: leasehold_core::kit::ordered == leasehold_core::ordered {
    Contender, Key, Ordered, Owned, Queue = Line, Store
});
same_items!(in_kit_ordered_store: leasehold_core::kit::ordered::store == leasehold_core::kit::ordered {
    Contender, Key, Owned, Queue, Store
});
same_items!(in_kit_ordered_store_2: leasehold_core::kit::ordered::store == leasehold_core::ordered::store {
    LATE_MAX, Session, SessionId, is_permit
});
same_items!(in_kit_releases: leasehold_core::kit::releases == leasehold_core::releases { Release, Releases });
same_items!(in_kit_session_lock: leasehold_core::kit::session_lock == leasehold_core::sessions {
    KEPT, Server, Session, SessionDriver = Keeper, Sessions, Waited
});
same_items!(in_kit_lock_table: leasehold_core::kit::session_lock::lock_table == leasehold_core::sessions::desk {
    Command = Act, HeldLock = Grip, Joined, LockTable = Desk, PendingWait = Pursuit, Requester = Asker,
    Status = Stand, Taken
});
same_items!(in_kit_sql_table: leasehold_core::kit::sql_table == leasehold_core::rows { Answer, Op, Pager, Waiting });

// leasehold_core

constant!(DEPTH_MAX: usize);

methods!(All {
    fn fenced(self) -> All;
});

methods!([E] Builder<E> {
    fn add_observer(self, observer: impl Observer) -> Builder<E>;
});
methods!([E: Open] Builder<E> {
    fn own_thread(self) -> Builder<E>;
});

implements!(Campaign: Debug + AutoTraits);
methods!(Campaign {
    fn role(&self) -> Role;
    fn roles(&self) -> Roles;
    async fn elected(&self) -> Result<Term>;
    async fn resign(&self) -> Result<()>;
    fn stand(&self);
});

methods!(Client {
    fn route(&self, name: &Name) -> Result<Option<Arc<Route>>>;
    async fn connect_route(&self, name: &Name) -> Result<Option<Arc<Route>>>;
    fn lifelines(&self) -> Vec<BorrowedFd<'_>>;
    fn hierarchy(&self, root: &str) -> Result<Hierarchy>;
});

methods!(Election {
    fn campaign(&self, address: &str) -> Result<Campaign>;
    fn build_campaign(&self, address: &str) -> Result<(Campaign, impl Future<Output = ()> + Send + 'static)>;
    fn ttl(self, ttl: Duration) -> Election;
    fn grace(self, grace: Duration) -> Election;
    fn fenced(self) -> Election;
    fn follow(&self) -> Roles;
});

methods!([X: Engine] X as Engine {
    fn gone_reason(&self, claim: &ClaimRef) -> Option<Error>;
    fn explain_busy(&self, name: &Name) -> Pin<Box<dyn Future<Output = Option<String>> + Send>>;
    fn router(&self) -> Option<&dyn Router>;
    fn setting(&self, change: Option<Swap>) -> Work<Result<Option<String>>>;
    fn examine(&self) -> Work<Result<Vec<Finding>>>;
});

fields!(EngineInfo {
    window: usize, readers_only: bool, separate_kinds: bool, portable_claims: bool, majority: bool; ..
});
methods!(EngineInfo {
    const fn permits(&self) -> bool;
});

implements!(Hierarchy: Clone + Debug + Send + Sync + Unpin);
methods!(Hierarchy {
    fn node(&self, name: &str) -> Result<Node>;
});

methods!(Lease {
    fn ancestors(&self) -> &[Lease];
    fn renewal_error(&self) -> Option<Error>;
});

methods!(Mutex {
    fn fenced(self) -> Mutex;
});

methods!(Name {
    fn companion(&self, kind: &str) -> Option<Name>;
    fn is_companion(&self) -> bool;
    fn primary(&self) -> &str;
});

implements!(Node: Clone + Debug + Send + Sync + Unpin);
methods!(Node {
    fn ttl(self, ttl: Duration) -> Node;
    fn at_least(self, span: Duration) -> Node;
    fn at_most(self, span: Duration) -> Node;
    fn payload(self, payload: &str) -> Node;
    fn fenced(self) -> Node;
    async fn lock(&self) -> Result<Guard>;
    async fn try_lock(&self) -> Result<Option<Guard>>;
    async fn lock_timeout(&self, span: Duration) -> Result<Option<Guard>>;
    fn run[T, Fut: Future<Output = T>](&self, work: impl FnOnce(Lease) -> Fut) -> impl Future<Output = Result<T>>;
    async fn run[T: Send, Fut: Send + Future<Output = T>](&self, work: impl FnOnce(Lease) -> Fut + Send) -> Result<T>;
});

implements!(Pattern: Clone + PartialEq + Eq + Display + Debug + AutoTraits);
methods!(Pattern {
    fn new(text: &str) -> Result<Pattern>;
    fn as_str(&self) -> &str;
    fn prefix(&self) -> &str;
    fn matches(&self, name: &str) -> bool;
    fn has_region(&self) -> bool;
    fn region['a](&self, name: &'a str) -> Option<&'a str>;
    fn covers(&self, other: &Pattern) -> bool;
    fn overlaps(&self, other: &Pattern) -> bool;
});

variants!(Role { Follower(Option<Leader>), Candidate(Option<Leader>), Leader(Term) });
implements!(Role: Clone + Debug + Send + Sync + Unpin);
methods!(Role {
    fn leader(&self) -> Option<Leader>;
    fn term(&self) -> Option<Token>;
});

implements!(Roles: futures_util::Stream<Item = Result<Role, Error>> + Debug + Send + Unpin);
methods!(Roles {
    async fn next(&mut self) -> Option<Result<Role>>;
    fn outage(&self) -> Option<&Error>;
});

methods!(RwLock {
    fn fenced(self) -> RwLock;
    fn cached(self, bound: Duration) -> RwLock;
});

methods!(Semaphore {
    fn fenced(self) -> Semaphore;
});

implements!(Term: Clone + Debug + Deref<Target = Lease> + Send + Sync + Unpin);
methods!(Term {
    fn is_current(&self) -> bool;
    async fn ended(&self);
});

// leasehold_core::engine

constant!(SETTING_BYTES_MAX: usize);

implements!(ClockKind: serde::de::DeserializeOwned);
implements!(Durability: serde::de::DeserializeOwned);
implements!(Reach: serde::de::DeserializeOwned);

fields!(Swap { expected: Option<String>, new: String });
implements!(Swap: Clone + PartialEq + Eq + Debug + AutoTraits);

implements!(TokensRise: serde::de::DeserializeOwned);
implements!(Validity: serde::de::DeserializeOwned);
implements!(Wakeups: serde::de::DeserializeOwned);

// leasehold_core::examine

fields!(Finding { check: &'static str, severity: Severity, message: String, remedy: Option<String>; .. });
implements!(Finding: Clone + PartialEq + Eq + Debug + serde::Serialize + Display + AutoTraits);
methods!(Finding {
    fn fine(check: &'static str, message: impl Into<String>) -> Finding;
    fn new(check: &'static str, severity: Severity, message: impl Into<String>, remedy: impl Into<String>) -> Finding;
    fn warning(&self) -> Option<String>;
    fn from_warning(check: &'static str, warning: &str) -> Finding;
    fn warnings['a](findings: impl IntoIterator<Item = &'a Finding>) -> Vec<String>;
    fn clock(before: u64, server: u64, after: u64) -> Finding;
});

variants!(Severity { Fine, Unknown, Warning, Unsafe });
implements!(Severity: Clone + Copy + PartialEq + Eq + Debug + Hash + PartialOrd + Ord + serde::Serialize
    + AutoTraits);

// leasehold_core::kit::backoff

implements!(Backoff: Clone + Debug + AutoTraits);
methods!(Backoff {
    const fn new(first: Duration, max: Duration) -> Backoff;
    const fn delay(&self) -> Duration;
    fn advance(&mut self);
    fn next_delay(&mut self) -> Duration;
    const fn reset(&mut self);
    fn delay_after(&self, doublings: u32) -> Duration;
});

// leasehold_core::kit::failover

functions!(leasehold_core::kit::failover {
    fn first_ready[A, T, F: Future<Output = Result<T>>](env: &Env, until: Moment,
        addresses: impl IntoIterator<Item = A>, attempt: impl FnMut(A) -> F)
        -> impl Future<Output = Option<Result<T>>>;
    async fn first_ready[A: Send, T: Send, F: Future<Output = Result<T>> + Send](env: &Env, until: Moment,
        addresses: impl IntoIterator<Item = A> + Send, attempt: impl FnMut(A) -> F + Send) -> Option<Result<T>>;
    fn first_resolved[T, F: Future<Output = Result<T>>](env: &Env, until: Moment, host: (&str, u16),
        attempt: impl FnMut(SocketAddr) -> F) -> impl Future<Output = Option<Result<T>>>;
    async fn first_resolved[T: Send, F: Future<Output = Result<T>> + Send](env: &Env, until: Moment, host: (&str, u16),
        attempt: impl FnMut(SocketAddr) -> F + Send) -> Option<Result<T>>;
});

// leasehold_core::kit::forward

functions!(leasehold_core::kit::forward {
    fn check(claim: &Claim, fenced: bool, route: Option<&Route>, info: &EngineInfo) -> Result<Duration>;
    fn is_same_lock(claim: &Claim, current: u32) -> bool;
    fn refused(claim: &Claim, why: &Refusal) -> Error;
});

variants!(Admission { Slot, Busy });
implements!(Admission: Debug + AutoTraits);

variants!(Entry { Slot, Backlog { ahead: usize }, Full });
implements!(Entry: Debug + AutoTraits);

implements!(['a] Ticket<'a>: Debug + AutoTraits);
methods!(['x] Ticket<'x> {
    fn enter(&mut self) -> Entry;
    fn poll_admission(&mut self, cx: &Context<'_>) -> Poll<Admission>;
    fn posted(&mut self);
    fn queued(&self, ahead: u32);
});

implements!(Window: Debug + AutoTraits);
methods!(Window {
    fn new(size_max: usize) -> Window;
    fn ticket['a](this: &'a Window, name: &'a Name, is_try: bool, until: Moment) -> Ticket<'a>;
});

// leasehold_core::kit::ordered

methods!([X: Store] X as Store {
    fn setting(&self, change: Option<Swap>) -> Work<Result<Option<String>>>;
    fn examine(&self) -> Work<Result<Vec<Finding>>>;
});

// leasehold_core::kit::session_lock

methods!([X: Session] X as Session {
    fn end_reason(&self) -> Option<Error>;
});

methods!([S: Server] SessionDriver<S> {
    fn gone_reason(&self, claim: &ClaimRef) -> Option<Error>;
});

// leasehold_core::observe

alias!(OnWaitEnd = Box<dyn FnOnce(&Wait<'_>) + Send + Sync>);
functions!(leasehold_core::observe {
    fn fence_refused(name: &str);
    fn on_fence_refusal(observer: impl Fn(&str) + Send + Sync + 'static);
});

fields!(EngineRequest { verb: &'static str, duration: Duration, error: Option<ErrorKind>; .. });
implements!(EngineRequest: Clone + Copy + Debug + AutoTraits);

methods!([X: Observer] X as Observer {
    fn observe_loss(&self, event: &Event<'_>, reason: &str);
    fn for_engine(&self, engine: &str) -> Option<Arc<dyn Observer>>;
    fn wait_began(&self, name: &Name) -> Option<OnWaitEnd>;
    fn wait_queued(&self, name: &Name);
    fn wait_ended(&self, wait: &Wait<'_>);
    fn request_ended(&self, request: &EngineRequest);
});

fields!(['a] Wait<'a> { name: &'a Name, outcome: WaitOutcome<'a>, waited: Duration, queued: bool; .. });
implements!(['a] Wait<'a>: Clone + Copy + Debug + Send + Sync + Unpin);

variants!(['a] WaitOutcome<'a> { Acquired(Token), Busy, TimedOut, Withdrawn, Failed(&'a Error); _ });
implements!(['a] WaitOutcome<'a>: Clone + Copy + Debug + Send + Sync + Unpin);
methods!(['x] WaitOutcome<'x> {
    const fn as_str(&self) -> &'static str;
});

variants!(What { TokenUnread, Role { leader: bool }; _ });

// leasehold_core::route

fields!(Lane { name: Arc<str>, info: EngineInfo });
implements!(Lane: Clone + Debug + AutoTraits);

fields!(Route {
    pattern: Arc<str>, lane: usize, sharded: bool, info: EngineInfo, connected: bool, ttl: Option<Duration>,
    max_ttl: Option<Duration>, fencing_required: bool; ..
});
implements!(Route: Clone + Debug + AutoTraits);
methods!(Route {
    const fn new(pattern: Arc<str>, lane: usize, info: EngineInfo) -> Route;
});

struct MyRouter;
impl Router for MyRouter {
    fn route(&self, _: &Name) -> Result<Arc<Route>> {
        any()
    }
    fn connect(&self, _: &Name) -> Work<Result<Arc<Route>>> {
        any()
    }
    fn require(&self, _: &[Guarantee]) -> Result<()> {
        any()
    }
    fn close(&self) -> Work<()> {
        any()
    }
    fn lanes(&self) -> Vec<Lane> {
        any()
    }
    fn tiers(&self) -> Vec<Tier> {
        any()
    }
    fn lifelines(&self) -> Vec<BorrowedFd<'_>> {
        any()
    }
}
implements!([X: Router] X: Send + Sync);
implements!(['a] &'a dyn Router: Sized);
methods!([X: Router] X as Router {
    fn connect_all(&self) -> Work<Result<()>>;
    fn routes(&self) -> Vec<Route>;
});

fields!(Tier { name: Arc<str>, engine: Arc<dyn Engine> });
implements!(Tier: Clone + Debug + Send + Sync + Unpin);

// leasehold_core::tls

functions!(leasehold_core::tls {
    fn advice(error: &rustls::Error) -> &'static str;
    fn client_config(mode: Mode, files: &Tls) -> Result<rustls::ClientConfig>;
});

variants!(Mode { Disable, Allow, Prefer, NoVerify, VerifyCa, VerifyFull; _ });
implements!(Mode: Clone + Copy + PartialEq + Eq + Debug + AutoTraits);
methods!(Mode {
    fn parse(value: &str) -> Result<Mode>;
    fn always_encrypts(self) -> bool;
});

fields!(Options { mode: Option<Mode>, files: Tls; .. });
constant!(Options::NO_VERIFY_WARNING: &'static str);
implements!(Options: Clone + PartialEq + Eq + Debug + Default + AutoTraits);
methods!(Options {
    fn take(url: &mut EngineUrl) -> Result<Options>;
    fn without_negotiation(&self, by_scheme: bool) -> Result<Option<Mode>>;
});

// leasehold_core::url

functions!(leasehold_core::url {
    fn format_address(host: &str, port: u16) -> String;
    fn format_duration(duration: Duration) -> String;
    fn missing_scheme() -> Error;
    fn split_scheme(url: &str) -> Result<(String, &str)>;
});

methods!(EngineUrl {
    fn with_scheme(self, scheme: &str) -> EngineUrl;
    fn with_variables(self, variables: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>) -> EngineUrl;
    fn variable(&self, name: &str) -> Option<String>;
    fn take_any(&mut self, names: &[&'static str]) -> Option<String>;
    fn ignore(&mut self, names: &[&str]);
    fn take_all(&mut self, names: &[&str]) -> Vec<(String, String)>;
    fn warn(&mut self, message: impl Into<String>);
    fn warn_if_path_was_trimmed(&mut self);
    fn finish(self) -> Result<Vec<String>>;
});
