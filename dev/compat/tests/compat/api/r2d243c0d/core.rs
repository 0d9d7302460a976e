//! What 2d243c0d added to `leasehold-core`.

use std::fmt::{Debug, Display};
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::ops::{ControlFlow, Deref};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use leasehold_core::client::Open;
use leasehold_core::credentials::logins::{Attempt as LoginAttempt, Logins, Verdict};
use leasehold_core::credentials::{CALLBACK_FAILED, Credentials, Login};
use leasehold_core::engine::{QueueView, Swap};
use leasehold_core::examine::Finding;
use leasehold_core::job::{
    Attempt, Begin, Call, End, History, JobStore, Jobs, KEY_BYTES_MAX, KEYS_KEPT, MemoryJobs, PERIOD_MAX,
    PERIOD_MIN, RECORD_BYTES_MAX, RUNS_KEPT, Ran, Records, Run, Started,
};
use leasehold_core::kit::Work;
use leasehold_core::kit::batcher::Batcher;
use leasehold_core::kit::detach::DetachOnDrop;
use leasehold_core::kit::hedge::{Answer, Hedge};
use leasehold_core::kit::http::{Chunks, Connector, Failure, Pool, Response};
use leasehold_core::kit::ordered::{Key, Store};
use leasehold_core::kit::record::document::{Cells, Kind, Texts};
use leasehold_core::kit::record::memory::{Lossy, MemoryStore, Network, Table};
use leasehold_core::kit::record::{
    Options, Read, Record, RecordEngine, ServerClock, Store as RecordStore, StoredClaim, Versioned, Write,
    Written,
};
use leasehold_core::kit::retry::Attempts;
use leasehold_core::kit::session_lock::{Server, Sessions};
use leasehold_core::kit::sql_table::{Answer as TableAnswer, Op, Renewals};
use leasehold_core::kit::thread::Worker;
use leasehold_core::observe::Observer;
use leasehold_core::route::Router;
use leasehold_core::tls::{Contents, Fallback, Mode, Setup, Tls};
use leasehold_core::url::EngineUrl;
use leasehold_core::warnings::Reporter;
use leasehold_core::{
    Batch, Builder, Claim, ClaimId, Client, Election, Engine, EngineInfo, Env, Error, ErrorKind, Job, Lease,
    Meta, Moment, Name, Query, Refresh, Reply, Result, Rng, Standing, Token,
};

use super::{AutoTraits, any};

// Re-exports

same_items!(in_job: leasehold_core::job == leasehold_core { Job });
same_items!(in_kit_handoff: leasehold_core::kit::handoff == leasehold_core::kit::forward {
    disable_local_handoff, is_forwarding
});

// leasehold_core

methods!([E: AsMut<Credentials>] Builder<E> {
    fn credentials(self, credentials: Credentials) -> Builder<E>;
});

methods!(Client {
    fn job(&self, name: &str) -> Result<Job>;
    async fn jobs(&self, query: Query) -> Result<Jobs>;
});

methods!(Election {
    fn keep_trying(self) -> Election;
});

methods!([X: Engine] X as Engine {
    fn name_warning(&self, name: &Name) -> Option<String>;
    fn jobs(&self) -> Option<Arc<dyn JobStore>>;
});

fields!(EngineInfo { keeps_records: bool, scans_are_billed: bool, session_per_ttl: bool, is_service: bool; .. });

implements!(Job: Clone + Debug + Send + Sync + Unpin);
methods!(Job {
    fn ttl(self, ttl: Duration) -> Job;
    fn at_least(self, span: Duration) -> Job;
    fn at_most(self, span: Duration) -> Job;
    fn payload(self, payload: &str) -> Job;
    fn fenced(self) -> Job;
    fn once_per(self, period: Duration) -> Job;
    fn once_for(self, key: &str) -> Job;
    fn at_most_once(self) -> Job;
    fn timeout(self, span: Duration) -> Job;
    fn run[T, E, Fut](&self, work: impl FnOnce(Lease) -> Fut) -> impl Future<Output = Result<Ran<Result<T, E>>>>
        where [Fut: Future<Output = Result<T, E>>];
    async fn run[T: Send, E: Send, Fut: Send](&self, work: impl FnOnce(Lease) -> Fut + Send)
        -> Result<Ran<Result<T, E>>> where [Fut: Future<Output = Result<T, E>>];
    fn attempt(&self) -> Result<Attempt>;
    async fn history(&self) -> Result<History>;
    async fn is_running(&self, run: &Run) -> Result<bool>;
    async fn forget(&self) -> Result<bool>;
    async fn warning(&self) -> Result<Option<String>>;
});

methods!(Lease {
    fn check(&self) -> Result<()>;
    fn report_lost(&self);
});

// leasehold_core::client

methods!([X: Open] X as Open {
    fn engine_name(&self) -> Option<&'static str>;
});

// leasehold_core::credentials

constant!(CALLBACK_FAILED: &str);

implements!(Credentials: Clone + Default + Debug + AutoTraits);
methods!(Credentials {
    fn callback[F, L, E](callback: impl Fn() -> F + Send + Sync + 'static) -> Credentials
        where [F: Future<Output = Result<L, E>> + Send + 'static, L: Into<Login>, E: Display];
    fn blocking_callback[L: Into<Login>, E: Display](callback: impl Fn() -> Result<L, E> + Send + Sync + 'static)
        -> Credentials;
    fn rereading_url(self, name: &str, read: impl Fn() -> Option<String> + Send + Sync + 'static) -> Credentials;
    fn parsed_by(self, parse: fn(&str) -> Result<EngineUrl>) -> Credentials;
    fn has_callback(&self) -> bool;
    async fn prepare(&self, env: &Env) -> Result<()>;
});

fields!(Login { user: Option<String>, password: Option<String>, password_file: Vec<u8>; .. });
implements!(Login: Clone + Default + PartialEq + Eq + From<String> + From<(String, String)> + Debug + AutoTraits);
methods!(Login {
    fn new(user: Option<&str>, password: Option<&str>) -> Login;
});

// leasehold_core::credentials::logins

implements!(['a] LoginAttempt<'a>: Deref<Target = Login> + Send + Sync + Unpin);
methods!(['x] LoginAttempt<'x> {
    async fn retry_after(&mut self, verdict: Verdict) -> Result<bool>;
});

implements!(Logins: Clone + Default + Debug + AutoTraits);
methods!(Logins {
    fn of_url(url: EngineUrl, first: Login, parse: fn(EngineUrl) -> Result<Login>) -> Logins;
    fn opened(&self, configured: Login) -> Logins;
    fn without_callback(&self) -> Logins;
    fn has_callback(&self) -> bool;
    async fn for_connection['a](this: &'a Logins, env: &'a Env) -> Result<LoginAttempt<'a>>;
    async fn for_request['a](this: &'a Logins, env: &'a Env) -> Result<LoginAttempt<'a>>;
});

variants!(Verdict { Accepted, Refused, Unknown });
implements!(Verdict: Clone + Copy + PartialEq + Eq + Debug + AutoTraits);
methods!(Verdict {
    fn of[T](result: &Result<T>) -> Verdict;
});

// leasehold_core::examine

functions!(leasehold_core::examine {
    fn exclusion_at_risk(warning: impl Display) -> String;
    fn is_exclusion_at_risk(warning: &str) -> bool;
    fn respelled(name: &str, stored: &str, clients: &str, remedy: &str) -> Option<String>;
});

// leasehold_core::job

functions!(leasehold_core::job {
    fn unsupported(info: &EngineInfo) -> Error;
});

alias!(['a, T] Call<'a, T> = BoxFuture<'a, Result<T>>);

constant!(KEYS_KEPT: usize);
constant!(KEY_BYTES_MAX: usize);
constant!(PERIOD_MAX: Duration);
constant!(PERIOD_MIN: Duration);
constant!(RECORD_BYTES_MAX: usize);
constant!(RUNS_KEPT: usize);

implements!(Attempt: Clone + Debug + Send + Sync + Unpin);
methods!(Attempt {
    fn called_at(self, time: SystemTime) -> Attempt;
    async fn settled_by(&self) -> Result<Option<Run>>;
    fn unless_settled[T](&self, acquire: impl Future<Output = T>) -> impl Future<Output = Result<ControlFlow<Run, T>>>;
    async fn unless_settled[T: Send](&self, acquire: impl Future<Output = T> + Send) -> Result<ControlFlow<Run, T>>;
    async fn taken_by(&self) -> Result<Option<Run>>;
    async fn begin(&self, lease: &Lease) -> Result<Begin>;
});

variants!(Begin { Started(Started), Skipped(Run) });
implements!(Begin: Debug + Send + Sync + Unpin);

variants!(End { Succeeded, Failed, Exit(i32), Signal(i32), LockLost; _ });
implements!(End: Clone + Copy + PartialEq + Eq + Debug + serde::Serialize + serde::de::DeserializeOwned + Display
    + AutoTraits);
methods!(End {
    fn is_success(self) -> bool;
});

implements!(History: Clone + PartialEq + Eq + Debug + Default + AutoTraits);
methods!(History {
    fn parse(name: &Name, record: &str) -> Result<History>;
    fn runs(&self) -> &[Run];
    fn last_success(&self) -> Option<&Run>;
    fn last_scheduled(&self) -> Option<&Run>;
});

struct MyJobStore;
impl JobStore for MyJobStore {
    fn read<'a>(&'a self, _: &'a Name) -> Call<'a, Option<String>> {
        any()
    }
    fn swap<'a>(&'a self, _: &'a Name, _: Option<&'a str>, _: Option<&'a str>) -> Call<'a, bool> {
        any()
    }
    fn list<'a>(&'a self, _: &'a Query) -> Call<'a, Records> {
        any()
    }
}
implements!([X: JobStore] X: Send + Sync);
implements!(['a] &'a dyn JobStore: Sized);
methods!([X: JobStore] X as JobStore {
    fn warning['a](this: &'a X, name: &'a Name) -> Call<'a, Option<String>>;
});

fields!(Jobs { jobs: Vec<(Name, Result<History>)>, next: Option<Name>; .. });
implements!(Jobs: Debug + Send + Sync + Unpin);

implements!(MemoryJobs: Debug + Default + JobStore + AutoTraits);

variants!([T] Ran<T> { Here { output: T, unrecorded: Option<Error> }, Elsewhere(Run), Busy });
implements!([T: Send] Ran<T>: Send);
implements!([T: Sync] Ran<T>: Sync);
implements!([T: Unpin] Ran<T>: Unpin);
implements!([T: Debug] Ran<T>: Debug);

fields!(Records { records: Vec<(Name, String)>, next: Option<Name> });
implements!(Records: Clone + PartialEq + Eq + Debug + Default + AutoTraits);
methods!(Records {
    fn page(query: &Query, records: impl IntoIterator<Item = (Name, String)>) -> Records;
});

implements!(Run: Clone + PartialEq + Eq + Debug + AutoTraits);
methods!(Run {
    fn owner(&self) -> &str;
    fn token(&self) -> Token;
    fn started(&self) -> SystemTime;
    fn duration(&self) -> Option<Duration>;
    fn end(&self) -> Option<End>;
    fn is_success(&self) -> bool;
    fn holds(&self, queue: &QueueView) -> bool;
    fn key(&self) -> Option<&str>;
    fn period(&self) -> Option<Duration>;
});

implements!(Started: Debug + Send + Sync + Unpin);
methods!(Started {
    async fn finish(self, end: End) -> Result<()>;
});

// leasehold_core::kit::failover

functions!(leasehold_core::kit::failover {
    async fn resolve(host: &str, port: u16) -> std::io::Result<Vec<SocketAddr>>;
});

// leasehold_core::kit::forward

functions!(leasehold_core::kit::forward {
    fn disable_local_handoff();
    fn is_forwarding() -> bool;
});

// leasehold_core::kit::hedge

functions!(leasehold_core::kit::hedge {
    fn shortest_ttl(renewals: &[Refresh]) -> Duration;
});

struct MyAnswer;
impl Answer for MyAnswer {
    fn is_success(&self) -> bool {
        any()
    }
}
implements!(['a] &'a dyn Answer: Sized);
implements!([T] Result<T>: Answer);
implements!([T] Batch<Result<T>>: Answer);

implements!(Hedge: Debug + Default + Send + Sync + Unpin + UnwindSafe);
methods!(Hedge {
    fn run[T: Answer](&self, env: &Env, ttl: Duration, first: impl Future<Output = T>,
        reconnect: impl Future<Output = bool>, second: impl Future<Output = T>) -> impl Future<Output = T>;
    async fn run[T: Answer + Send](&self, env: &Env, ttl: Duration, first: impl Future<Output = T> + Send,
        reconnect: impl Future<Output = bool> + Send, second: impl Future<Output = T> + Send) -> T;
});

// leasehold_core::kit::http

alias!(Chunks = BoxStream<'static, Result<bytes::Bytes, Failure>>);

implements!(Connector: Clone + Debug + Send + Sync + Unpin);
methods!(Connector {
    fn new(tls: rustls::ClientConfig, server_name: Option<rustls::pki_types::ServerName<'static>>, timeout: Duration)
        -> Connector;
    fn pool(&self, idle_max: Duration) -> Pool;
    fn unpooled(&self) -> Pool;
});

variants!(Failure {
    NotSent(Box<dyn std::error::Error + Send + Sync>), Broken(Box<dyn std::error::Error + Send + Sync>)
});
implements!(Failure: Debug + Display + std::error::Error + Send + Sync + Unpin);
methods!(Failure {
    fn find[E: std::error::Error + 'static](&self) -> Option<&E>;
    fn root_cause(&self) -> String;
});

implements!(Pool: Debug + Send + Sync + Unpin);
methods!(Pool {
    fn discard_connections(&self);
    async fn send(&self, request: http::Request<bytes::Bytes>, attempts: &Attempts)
        -> Result<Response, Failure>;
    async fn stream(&self, request: http::Request<bytes::Bytes>) -> Result<(http::response::Parts, Chunks), Failure>;
});

fields!(Response { head: http::response::Parts, body: bytes::Bytes; .. });
implements!(Response: Debug + Send + Sync + Unpin);
methods!(Response {
    fn date(&self) -> Option<u64>;
    fn close_connection(&self);
});

// leasehold_core::kit::ordered

methods!([X: Store] X as Store {
    fn reconnect(&self) -> Work<bool>;
    fn contains(&self, name: &Name, keys: Vec<Key>) -> Work<Result<bool>>;
    fn jobs(&self) -> Option<Arc<dyn JobStore>>;
    fn name_warning(&self, name: &Name) -> Option<String>;
});

// leasehold_core::kit::outage

functions!(leasehold_core::kit::outage {
    fn foreign_reply(kind: ErrorKind, operation: &'static str, message: impl Into<String>) -> Error;
    fn may_pass(error: &Error, info: &EngineInfo) -> bool;
});

// leasehold_core::kit::record

functions!(leasehold_core::kit::record {
    fn info(engine: &'static str) -> EngineInfo;
});

fields!(Options { poll: Duration, timeout: Duration, takeover_margin: Option<Duration>, write_spacing: Duration; .. });
implements!(Options: Clone + Copy + Debug + AutoTraits);
methods!(Options {
    fn new(poll: Duration, timeout: Duration) -> Options;
});

fields!(['a] Read<'a> { name: &'a Name, operation: &'static str, is_for_holder: bool; .. });
implements!(['a] Read<'a>: Clone + Copy + Debug + AutoTraits);
methods!(['a] Read<'a> {
    fn look(name: &'a Name) -> Read<'a>;
});

fields!(Record { revision: String, token: u64, capacity: u32, claims: Vec<StoredClaim> });
implements!(Record: Clone + PartialEq + Eq + Debug + Default + AutoTraits);

implements!([S: RecordStore] RecordEngine<S>: Debug + Engine + Send + Sync + Unpin);
methods!([S: RecordStore] RecordEngine<S> {
    fn new(store: S, info: EngineInfo, options: Options, env: Env) -> RecordEngine<S>;
    fn with_spawner(store: S, info: EngineInfo, options: Options, env: Env,
        spawn: impl Fn(Work<()>) + Send + Sync + 'static) -> RecordEngine<S>;
    fn store(&self) -> &S;
});

implements!(ServerClock: Clone + Copy + Debug + AutoTraits);
methods!(ServerClock {
    fn new(seconds: u64, sent: Moment, received: Moment) -> ServerClock;
    fn seconds(self) -> u64;
    fn token_floor(self, wall_micros: u64, now: Moment) -> u64;
});

#[derive(Debug)]
struct MyStore<V>(PhantomData<fn() -> V>);
impl<V: Debug + Send + Sync + 'static> RecordStore for MyStore<V> {
    type Version = V;
    fn read(&self, _: Read<'_>) -> impl Future<Output = Result<Versioned<Self::Version>>> + Send {
        async { any() }
    }
    fn swap(
        &self,
        _: Write<'_>,
        _: &Versioned<Self::Version>,
        _: Record,
    ) -> impl Future<Output = Result<Written<Self::Version>>> + Send {
        async { any() }
    }
    fn list(&self, _: &Query) -> impl Future<Output = Result<Vec<(Name, Record)>>> + Send {
        async { any() }
    }
    fn fits<'a>(&self, _: &Name, _: impl Iterator<Item = &'a Meta>) -> bool {
        any()
    }
    fn too_large(&self, _: &Claim) -> Error {
        any()
    }
    fn setting(&self, _: Option<Swap>) -> impl Future<Output = Result<Option<String>>> + Send {
        async { any() }
    }
}
implements!([X: RecordStore] X::Version: Debug + Send + Sync + 'static);
implements!([X: RecordStore] X: Debug + Send + Sync + 'static);
methods!([X: RecordStore] X as RecordStore {
    fn enter(&self, write: Write<'_>, to: Record) -> impl Future<Output = Result<Option<Written<X::Version>>>> + Send;
    fn watch(&self, name: &Name) -> Option<BoxStream<'static, Versioned<X::Version>>>;
    fn token_floor(&self, last: u64) -> u64;
    fn server_clock(&self) -> Option<ServerClock>;
    fn jobs(&self) -> Option<Arc<dyn JobStore>>;
    fn examine(&self) -> impl Future<Output = Result<Vec<Finding>>> + Send;
});

fields!(StoredClaim {
    id: ClaimId, weight: u32, beat: u64, life: Duration, at_least: Duration, token: Option<Token>, revoked: bool,
    since: u64, seen: Option<u64>, meta: Meta
});
implements!(StoredClaim: Clone + PartialEq + Eq + Debug + AutoTraits);
methods!(StoredClaim {
    fn foreign(owner: &str, version: &str, life: Duration) -> StoredClaim;
    fn is_foreign(&self) -> bool;
});

fields!([V] Versioned<V> { record: Record, version: V });
implements!([V: Send] Versioned<V>: Send);
implements!([V: Sync] Versioned<V>: Sync);
implements!([V: Unpin] Versioned<V>: Unpin);
implements!([V: UnwindSafe] Versioned<V>: UnwindSafe);
implements!([V: RefUnwindSafe] Versioned<V>: RefUnwindSafe);
implements!([V: Clone] Versioned<V>: Clone);
implements!([V: PartialEq] Versioned<V>: PartialEq);
implements!([V: Eq] Versioned<V>: Eq);
implements!([V: Debug] Versioned<V>: Debug);
implements!([V: Default] Versioned<V>: Default);

fields!(['a] Write<'a> { name: &'a Name, operation: &'static str, attempts: &'a Attempts, is_for_holder: bool; .. });
implements!(['a] Write<'a>: Clone + Copy + Debug + AutoTraits);
methods!(['a] Write<'a> {
    fn read(self) -> Read<'a>;
});

variants!([V] Written<V> { Done(Versioned<V>), Conflict(Option<Versioned<V>>) });
implements!([V: Send] Written<V>: Send);
implements!([V: Sync] Written<V>: Sync);
implements!([V: Unpin] Written<V>: Unpin);
implements!([V: UnwindSafe] Written<V>: UnwindSafe);
implements!([V: RefUnwindSafe] Written<V>: RefUnwindSafe);
implements!([V: Clone] Written<V>: Clone);
implements!([V: Debug] Written<V>: Debug);

// leasehold_core::kit::record::document

functions!(leasehold_core::kit::record::document {
    fn decode(operation: &'static str, key: &str, text: &[u8]) -> Result<(Name, Record)>;
    fn encode(name: &Name, record: &Record) -> String;
    fn key(kind: Kind, name: &Name) -> String;
    fn size['a](name: &Name, claims: impl Iterator<Item = &'a Meta>) -> usize;
});

implements!([T: Sync + Send] Cells<T>: Send + Sync);
implements!([T] Cells<T>: Unpin);
implements!([T: Debug] Cells<T>: Debug);
implements!([T: Texts] Cells<T>: JobStore);
methods!([T: Texts] Cells<T> {
    fn new(texts: Arc<T>, env: Env) -> Cells<T>;
    async fn setting(&self, change: Option<Swap>) -> Result<Option<String>>;
});

variants!(Kind { Lock, Job, Setting });
implements!(Kind: Clone + Copy + PartialEq + Eq + Debug + AutoTraits);

struct MyTexts<V>(PhantomData<fn() -> V>);
impl<V: Send + Sync + 'static> Texts for MyTexts<V> {
    type Version = V;
    fn get(&self, _: Kind, _: &str) -> impl Future<Output = Result<Option<(Vec<u8>, Self::Version)>>> + Send {
        async { any() }
    }
    fn put(
        &self,
        _: Kind,
        _: &str,
        _: Option<Self::Version>,
        _: String,
        _: &Attempts,
    ) -> impl Future<Output = Result<bool>> + Send {
        async { any() }
    }
    fn jobs(&self) -> impl Future<Output = Result<Vec<(String, Vec<u8>)>>> + Send {
        async { any() }
    }
}
implements!([X: Texts] X::Version: Send + Sync);
implements!([X: Texts] X: Send + Sync + 'static);
methods!([X: Texts] X as Texts {
    fn job_warning(&self) -> Option<String>;
});

// leasehold_core::kit::record::memory

fields!(Lossy { 0: Arc<dyn Rng> });
implements!(Lossy: Debug + Network + Send + Sync + Unpin);

fields!([N] MemoryStore<N> { table: Table, network: N, attempts_max: u32, can_enter: bool, returns_current: bool });
implements!([N: Send] MemoryStore<N>: Send);
implements!([N: Sync] MemoryStore<N>: Sync);
implements!([N: Unpin] MemoryStore<N>: Unpin);
implements!([N: UnwindSafe] MemoryStore<N>: UnwindSafe);
implements!([N: RefUnwindSafe] MemoryStore<N>: RefUnwindSafe);
implements!([N: Debug] MemoryStore<N>: Debug);
implements!([N: Network] MemoryStore<N>: RecordStore<Version = ()>);

#[derive(Debug)]
struct MyNetwork;
impl Network for MyNetwork {
    fn send<T: Send + 'static>(
        &self,
        _: impl Fn() -> T + Send + Sync + 'static,
    ) -> impl Future<Output = Option<T>> + Send {
        async { any() }
    }
}
implements!([X: Network] X: Debug + Send + Sync + 'static);

implements!(Table: Clone + Debug + Default + AutoTraits);

// leasehold_core::kit::retry

functions!(leasehold_core::kit::retry {
    fn jitter(env: &Env, max: Duration) -> Duration;
});

implements!(Attempts: Debug + Default + AutoTraits);
methods!(Attempts {
    fn refused_at_most(times: u32) -> Attempts;
    fn start(&self);
    fn settle(&self);
    fn count_refusal(&self);
    fn stop(&self);
    fn are_used_up(&self) -> bool;
    fn with_outcome(&self, error: Error) -> Error;
});

// leasehold_core::kit::session_lock

methods!([X: Server] X as Server {
    fn report_no_session(&self, why: &Error);
});

methods!([S: Server] Sessions<S> {
    fn on_main[T: Send + 'static, F: Future<Output = Result<T>> + Send](this: &Arc<Sessions<S>>,
        request: impl FnOnce(Arc<S::Session>) -> F + Send + 'static) -> impl Future<Output = Option<Result<T>>>;
    async fn on_main[T: Send + 'static, F: Future<Output = Result<T>> + Send](this: &Arc<Sessions<S>>,
        request: impl FnOnce(Arc<S::Session>) -> F + Send + 'static) -> Option<Result<T>>;
});

// leasehold_core::kit::sql_table

implements!(Renewals: Debug + Send + Sync + Unpin);
methods!(Renewals {
    fn new(new_batcher: impl Fn() -> Batcher<Op, TableAnswer> + Send + Sync + 'static,
        reconnect: impl Fn() -> Work<bool> + Send + Sync + 'static, env: Env) -> Arc<Renewals>;
    fn reply(this: &Arc<Renewals>, asks: &[Refresh], first: DetachOnDrop<Batch<Result<Standing>>>) -> Reply<Standing>;
});

// leasehold_core::kit::thread

functions!(leasehold_core::kit::thread {
    fn not_started(operation: &'static str, cause: std::io::Error) -> Error;
    fn run[T: Send + 'static](work: impl FnOnce() -> T + Send + 'static) -> impl Future<Output = std::io::Result<T>>;
    async fn run[T: Send + 'static](work: impl FnOnce() -> T + Send + 'static) -> std::io::Result<T>;
    fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> std::io::Result<JoinHandle<()>>;
});

implements!(Worker: Debug + AutoTraits);
methods!(Worker {
    fn start() -> std::io::Result<Worker>;
    fn run[T, F](&self, work: F) -> impl Future<Output = T> + Send
        where [T: Send + 'static, F: FnOnce() -> T + Send + 'static];
});

// leasehold_core::observe

methods!([X: Observer] X as Observer {
    fn connecting(&self, engine: &str);
    fn connect_failed(&self, engine: &str, error: &Error);
});

// leasehold_core::route

methods!([X: Router] X as Router {
    fn note_timeout(&self, timeout: Duration);
});

// leasehold_core::tls

fields!(Contents { ca: Option<Vec<u8>>, identity: Option<[Vec<u8>; 2]>; .. });
implements!(Contents: PartialEq + Eq + Debug + AutoTraits);

implements!(Fallback: Debug + Default + AutoTraits);
methods!(Fallback {
    fn encrypted(&self);
    fn plain(&self, failure: Option<String>);
    fn finding(&self) -> Option<Finding>;
});

implements!(Setup: Clone + Debug + AutoTraits);
methods!(Setup {
    fn load(mode: Mode, files: &Tls) -> Result<Setup>;
    fn add_native_ca(&mut self, file: &Path, source: &'static str) -> Result<()>;
    fn accept_names['a](&mut self, hosts: impl IntoIterator<Item = &'a str>);
    fn config(&self) -> rustls::ClientConfig;
    fn contents(&self) -> Contents;
    fn is_examined(&self) -> bool;
});

// leasehold_core::url

functions!(leasehold_core::url {
    fn has_comment(line: &str) -> bool;
});

methods!(EngineUrl {
    fn with_credentials(self, credentials: Credentials) -> EngineUrl;
    fn has_callback(&self) -> bool;
    fn read_secret_file(&self, path: impl AsRef<Path>) -> std::io::Result<String>;
});

// leasehold_core::warnings

functions!(leasehold_core::warnings {
    fn examine[T](work: impl Future<Output = T>) -> impl Future<Output = (T, Vec<Finding>)>;
    async fn examine[T: Send](work: impl Future<Output = T> + Send) -> (T, Vec<Finding>);
    fn explain[T](opening: impl Future<Output = Result<T>>) -> impl Future<Output = Result<T>>;
    async fn explain[T: Send](opening: impl Future<Output = Result<T>> + Send) -> Result<T>;
    fn set_handler(handler: fn(&str));
});

implements!(Reporter: Debug + Default + AutoTraits);
methods!(Reporter {
    fn warn(&self, finding: Finding);
    fn clear(&self);
    fn is_examining(&self) -> bool;
    fn note(&self, findings: impl FnOnce() -> Vec<Finding>);
});
