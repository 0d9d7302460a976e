//! The public API of `leasehold-bench` at 7a9a257.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::marker::PhantomData;
use std::path::Path;
use std::str::FromStr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_bench::floor::Synchronous;
use leasehold_bench::measure::{Measured, Waits};
use leasehold_bench::rounds::{ROUNDS_DEFAULT, Step};
use leasehold_bench::{
    Beside, Case, Choice, Entrant, Load, Locker, OurSeat, Ours, Progress, Role, Row, Running, Seat, Site,
    WORKERS,
};
use leasehold_core::{Client, Engine, Env, Error, Result};

use super::{AutoTraits, any};

// leasehold_bench

alias!(Running = Arc<Mutex<Option<Client>>>);
constant!(WORKERS: usize);
functions!(leasehold_bench {
    fn parse_seconds(text: &str) -> Result<Duration>;
    fn parse_tasks(text: &str) -> Result<usize>;
    fn runtime() -> Result<tokio::runtime::Runtime>;
    fn table(rows: &[Row]) -> String;
});

fields!(Beside { p50_us: Option<f64>, p99_us: Option<f64>, wait_max_us: Option<f64>, jain: Option<f64> });
implements!(Beside: Clone + PartialEq + Debug + serde::Serialize + AutoTraits);

variants!(Case { Pair, Handoff, Renew });
implements!(Case: Clone + Copy + PartialEq + Eq + Debug + serde::Serialize + FromStr<Err = Error> + Display
    + AutoTraits);
constant!(Case::ALL: [Case; 3]);

fields!(Choice {
    case: Option<Case>, tasks: Option<usize>, hold: Option<Duration>, span: Option<Duration>, ttl: Option<Duration>
});
implements!(Choice: Clone + Copy + PartialEq + Eq + Debug + Default + AutoTraits);
methods!(Choice {
    fn loads(&self) -> Result<Vec<Load>>;
});

implements!(Entrant: Debug + Send + Sync + Unpin);
methods!(Entrant {
    fn new(name: &'static str, role: Role,
        run: impl Fn(Load) -> futures_util::future::BoxFuture<'static, Result<Measured>> + Send + Sync + 'static)
        -> Entrant;
    fn of(name: &'static str, role: Role, env: &Env, locker: impl Locker) -> Entrant;
    fn opened[L: Locker, F: Future<Output = Result<L>> + Send + 'static](name: &'static str, role: Role, env: &Env,
        open: impl Fn(Load) -> F + Send + Sync + 'static) -> Entrant;
    fn name(&self) -> &'static str;
    fn role(&self) -> Role;
    async fn run(&self, load: Load) -> Result<Measured>;
});

fields!(Load { case: Case, tasks: usize, hold: Duration, span: Duration, ttl: Duration });
implements!(Load: Clone + Copy + PartialEq + Eq + Debug + AutoTraits);

struct MyLocker<A>(PhantomData<fn() -> A>);
impl<A: Seat + 'static> Locker for MyLocker<A> {
    type Seat = A;
    fn seat(&self, _: &str) -> impl Future<Output = Result<Self::Seat>> + Send {
        async { any() }
    }
    fn requests(&self) -> Option<u64> {
        any()
    }
}
methods!([X: Locker] X as Locker {
    fn close(&self) -> impl Future<Output = Result<()>> + Send;
});
implements!([X: Locker] X: Send + Sync + 'static);

implements!(OurSeat: Debug + Seat + Send + Sync + Unpin);
methods!(OurSeat {
    fn drop_guard(&mut self);
});

implements!(Ours: Debug + Locker<Seat = OurSeat> + Send + Sync + Unpin);
methods!(Ours {
    fn new(engine: Arc<dyn Engine>, env: &Env, ttl: Duration) -> Result<Ours>;
    fn beside(&self, engine: Arc<dyn Engine>, env: &Env) -> Result<Ours>;
    fn entrant(engine: Arc<dyn Engine>, env: &Env) -> Entrant;
    fn entrant_with(engine: Arc<dyn Engine>, env: &Env, running: &Running) -> Entrant;
});

implements!(Progress: Debug + AutoTraits);
methods!(Progress {
    fn new(rows: usize) -> Progress;
    fn step(&self, step: &Step<'_>);
    fn row(&self);
    fn end(self);
});

variants!(Role { Ours, Floor, Peer });
implements!(Role: Clone + Copy + PartialEq + Eq + Debug + AutoTraits);

fields!(Row {
    engine: String, case: String, tasks: usize, hold_us: u64, rate_per_s: Option<f64>, floor_per_s: Option<f64>,
    ratio: Option<f64>, ratio_per_cpu: Option<f64>, peers: BTreeMap<String, f64>, p50_us: Option<f64>,
    p99_us: Option<f64>, wait_max_us: Option<f64>, jain: Option<f64>, requests_per_s: Option<f64>, cpu: Option<f64>,
    beside: BTreeMap<String, Beside>
});
implements!(Row: Clone + PartialEq + Debug + serde::Serialize + AutoTraits);

struct MySeat;
impl Seat for MySeat {
    fn acquire(&mut self) -> impl Future<Output = Result<()>> + Send {
        async { any() }
    }
    fn release(&mut self) -> impl Future<Output = Result<()>> + Send {
        async { any() }
    }
}
implements!([X: Seat] X: Send + 'static);

fields!(['a] Site<'a> { url: &'a str, folder: &'a Path, env: &'a Env });
implements!(['a] Site<'a>: Clone + Copy + Debug + Send + Sync + Unpin);
methods!(['a] Site<'a> {
    fn scheme(&self) -> &'a str;
});

// leasehold_bench::floor

functions!(leasehold_bench::floor {
    fn of(site: &Site<'_>, case: Case) -> Result<Option<Entrant>>;
    fn rusqlite(name: &'static str, role: Role, synchronous: Synchronous, place: &Path, env: &Env) -> Result<Entrant>;
});

variants!(Synchronous { Normal, Full });
implements!(Synchronous: Clone + Copy + PartialEq + Eq + Debug + AutoTraits);
methods!(Synchronous {
    fn word(self) -> &'static str;
});

// leasehold_bench::measure

functions!(leasehold_bench::measure {
    fn cpu_time() -> Result<Duration>;
    fn jain(shares: &[u64]) -> f64;
    fn median(figures: impl IntoIterator<Item = f64>) -> Option<f64>;
    fn per_second(count: u64, span: Duration) -> f64;
});

fields!(Measured { rate_per_s: f64, waits: Waits, shares: Vec<u64>, requests_per_s: Option<f64>, cpu: Option<f64> });
implements!(Measured: Clone + Debug + AutoTraits);

implements!(Waits: Clone + Debug + Default + AutoTraits);
methods!(Waits {
    fn record(&mut self, wait: Duration);
    fn add(&mut self, other: &Waits);
    fn counts(&self) -> Vec<(u64, u64)>;
    fn from_counts(counts: &[(u64, u64)]) -> Waits;
    fn quantile_us(&self, part: f64) -> Option<f64>;
    fn max_us(&self) -> Option<f64>;
});

// leasehold_bench::peers

functions!(leasehold_bench::peers {
    fn of(site: &Site<'_>, case: Case) -> Result<Vec<Entrant>>;
});

// leasehold_bench::rounds

constant!(ROUNDS_DEFAULT: u32);
functions!(leasehold_bench::rounds {
    fn run(engine: &str, load: &Load, rounds: u32, entrants: &[Entrant], progress: &mut dyn FnMut(&Step<'_>))
        -> impl Future<Output = Result<Row>>;
});

fields!(['a] Step<'a> { load: &'a Load, entrant: &'static str, done: u32, of: u32 });
implements!(['a] Step<'a>: Clone + Copy + Debug + AutoTraits);

// leasehold_bench::workload

functions!(leasehold_bench::workload {
    fn handoff[L: Locker](env: &Env, locker: &L, load: Load) -> impl Future<Output = Result<Measured>>;
    async fn handoff[L: Locker + Send](env: &Env, locker: &L, load: Load) -> Result<Measured>;
    fn pair[L: Locker](env: &Env, locker: &L, load: Load) -> impl Future<Output = Result<Measured>>;
    async fn pair[L: Locker + Send](env: &Env, locker: &L, load: Load) -> Result<Measured>;
    async fn renew(env: &Env, ours: &Ours, load: Load) -> Result<Measured>;
});
