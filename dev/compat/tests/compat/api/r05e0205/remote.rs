//! The public API of `leasehold-remote` at 05e0205.

use std::fmt::Debug;
use std::time::Duration;

use leasehold_core::route::Router;
use leasehold_core::url::EngineUrl;
use leasehold_core::{Engine, EngineInfo, Env, Error, Manner as CoreManner, Outcome, Result};
use leasehold_remote::wire::{
    BATCH_MAX, Batch, Claim, Code, Engine as WireEngine, Hint, Info, Join, Leave, Lock, Locks, Manner,
    PAGE_MAX, PORT_DEFAULT, Problem, Refresh, Remove, Results, Route, State, WAIT_MAX, Watch,
};
use leasehold_remote::{Config, Remote};
use serde::Serialize;
use serde::de::DeserializeOwned;
use utoipa::ToSchema;

use super::AutoTraits;

// leasehold_remote

functions!(leasehold_remote {
    fn info() -> EngineInfo;
});

implements!(Config: Clone + Debug + AutoTraits);
methods!(Config {
    fn from_url(url: EngineUrl) -> Result<Config>;
});

implements!(Remote: Clone + Debug + Engine + Router + Send + Sync + Unpin);
methods!(Remote {
    async fn open(config: Config, env: Env) -> Result<Remote>;
});

// leasehold_remote::wire

/// Short for the traits of every wire type.
trait Wire: Clone + Debug + Serialize + DeserializeOwned + ToSchema + AutoTraits {}
impl<T: Clone + Debug + Serialize + DeserializeOwned + ToSchema + AutoTraits> Wire for T {}

constant!(BATCH_MAX: usize);
constant!(PAGE_MAX: usize);
constant!(PORT_DEFAULT: u16);
constant!(WAIT_MAX: Duration);
functions!(leasehold_remote::wire {
    fn millis(span: Duration) -> u64;
});

fields!([T] Batch<T> { claims: Vec<T> });
implements!([T: Wire] Batch<T>: Wire);

fields!(Claim {
    id: String, weight: u32, token: Option<u64>, age_ms: Option<u64>, ttl_left_ms: Option<u64>, revoked: bool,
    owner: String, payload: Option<String>
});
implements!(Claim: Wire);

variants!(Code {
    Invalid, Unsupported, Unauthenticated, Forbidden, NotFound, MethodNotAllowed, Timeout, Busy, Conflict, Gone,
    TooLarge, NotJson, WrongReplica, QueueFull, Limit, Unavailable, Internal; _
});
implements!(Code: Wire + Copy + PartialEq + Eq);

fields!(WireEngine {
    engine: String, purpose: String, durability: String, clock: String, wakeups: String, validity: String,
    tokens_rise: String, ttl_min_ms: u64, ttl_max_ms: u64, ttl_step_ms: u64, dead_ttls: u32, shared: bool,
    readers_only: bool, separate_kinds: bool, at_least: bool, orders_foreign: bool, shared_fate: bool,
    portable_claims: bool, majority: bool, warnings: Vec<String>
});
implements!(WireEngine: Wire);
implements!(['r] WireEngine: From<&'r EngineInfo>);
methods!(WireEngine {
    fn apply_to(&self, info: EngineInfo) -> EngineInfo;
});

variants!(Hint { None, Look, Held { token: u64 } });
implements!(Hint: Wire + Copy + PartialEq + Eq);

fields!(Info {
    version: String, home: String, principal: String, rights: Vec<String>, prefixes: Vec<String>, max_ttl_ms: u64,
    engine: WireEngine, routes: Vec<Route>
});
implements!(Info: Wire);

fields!(Join {
    name: String, key: String, home: String, capacity: u32, weight: u32, ttl_ms: u64, at_least_ms: u64, owner: String,
    payload: Option<String>, fenced: bool
});
implements!(Join: Wire);

fields!(Leave { name: String, key: String, home: String, manner: Manner });
implements!(Leave: Wire);

fields!(Lock { name: String, capacity: Option<u32>, holders: Vec<Claim>, waiters: Vec<Claim> });
implements!(Lock: Wire);

fields!(Locks { locks: Vec<Lock>, next: Option<String> });
implements!(Locks: Wire);

variants!(Manner { Release, Revoke, Evict });
implements!(Manner: Wire + Copy + PartialEq + Eq);
implements!(CoreManner: From<Manner>);

fields!(Problem { status: u16, code: Code, detail: String, kind: String, outcome: String });
implements!(Problem: Wire + PartialEq + Eq + From<Error>);
methods!(Problem {
    fn new(code: Code, detail: impl Into<String>) -> Problem;
    fn with_outcome(self, outcome: Outcome) -> Problem;
    fn into_error(self, operation: &'static str) -> Error;
});

fields!(Refresh { name: String, key: String, home: String, ttl_ms: u64 });
implements!(Refresh: Wire);

fields!(Remove { name: String, id: String, force: bool });
implements!(Remove: Wire);

fields!(Results { results: Vec<State> });
implements!(Results: Wire);

fields!(Route {
    pattern: String, sharded: bool, ttl_ms: Option<u64>, max_ttl_ms: Option<u64>, fencing_required: bool,
    connected: bool, engine: WireEngine
});
implements!(Route: Wire);

variants!(State {
    Held { id: String, token: u64, ttl_ms: u64 }, Queued { id: String, ahead: u32, ttl_ms: u64, look_again_ms: u64 },
    Capacity { current: u32 }, QueueFull { max: u32 }, Gone, Error { error: Problem }
});
implements!(State: Wire + PartialEq + Eq);

fields!(Watch { name: String, key: String, home: String, wait_ms: u64 });
implements!(Watch: Wire);
