//! Differential test of an engine against the ledger, with single requests, batches and concurrent callers.
//!
//! The test runs in steps. In each step, one or more callers send one request each to one of two engines on the same
//! server. The answers must be linearizable per resource: the ledger must give the same answers for some legal order
//! of the items. `workload.rs` generates the requests and `oracle.rs` searches for that order.
//!
//! The speed of the machine does not affect the verdict. The ledger's clock moves in multiples of 10 s, every TTL is an
//! odd multiple of 5 s, and the server's clock is never more than 4 s ahead of the ledger's.

mod oracle;
mod record;
mod workload;

use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::claim::WAITING_TTL_MAX;
use leasehold_core::clock::BootClock;
use leasehold_core::engine::ClockKind;
use leasehold_core::{Clock, Engine, Moment, Query, Standing};

use self::oracle::{Call, Item, Oracle};
pub use self::record::RecordTable;
use self::workload::{Caller, Profile, Request, Step, WORKLOADS, Workload};
use crate::events::within;
use crate::server::Server;

/// How far the server's clock may advance during one step.
const DRIFT_MAX: Duration = Duration::from_secs(4);
const TICK: Duration = Duration::from_millis(10);

/// Compares an engine with the ledger. Each of the `rounds` runs every workload once, with new seeds, engines and resources.
///
/// The server needs a fake clock. The engines that `open` returns should have no request timeout, because any error fails the test.
///
/// # Panics
/// If no legal order of the requests explains the engine's answers. The message has the history of the resource.
pub async fn compare_on<E: Engine>(server: &Server, rounds: u64, open: impl AsyncFn() -> E) {
    // MariaDB passes wall-clock deadlines to the kernel. They would expire at once if its clock fell behind the machine's.
    let epoch = Duration::from_micros(BootClock.wall_micros()) + Duration::from_secs(3600);
    let set_clock = |elapsed: Duration| server.stop_clock_at((epoch + elapsed).as_micros() as u64).unwrap();
    run(rounds, set_clock, open).await;
}

/// Like [`compare_on`], for a server whose clock can only be shifted: `shift_clock` puts it that many seconds ahead of the
/// machine's. Such a clock keeps running, so a stall of several seconds can fail the comparison.
///
/// # Panics
/// As [`compare_on`].
#[doc(hidden)] // Kept for callers of the released testkit.
pub async fn compare<E: Engine>(rounds: u64, shift_clock: impl Fn(f64), open: impl AsyncFn() -> E) {
    let started = BootClock.now();
    let ahead = |elapsed: Duration| elapsed.as_secs_f64() - BootClock.now().since(started).as_secs_f64();
    run(rounds, |elapsed| shift_clock(ahead(elapsed)), open).await;
}

/// `set_clock` sets the server's clock to the given time after the start of the test.
async fn run<E: Engine>(rounds: u64, set_clock: impl Fn(Duration), open: impl AsyncFn() -> E) {
    assert_eq!(WAITING_TTL_MAX, Duration::from_secs(5), "it must be an odd multiple of 5 s too");
    let mut now = Moment::BOOT;
    for (seed, profile) in (1..).zip((0..rounds).flat_map(|_| WORKLOADS)) {
        let engines = [open().await, open().await];
        let mut workload = Workload::new(profile, seed);
        let mut oracles: Vec<Oracle> = workload.names().map(Oracle::new).collect();
        let query = Query { prefix: workload.prefix(), after: None, limit: oracles.len() };
        while let Some(step) = workload.next_step(&oracles, now) {
            let elapsed = now.since(Moment::BOOT);
            set_clock(elapsed);
            match &step {
                Step::Advance(span) => {
                    // Such an engine starts to count a TTL when it first sees the renewal.
                    for engine in engines.iter().filter(|engine| engine.info().clock == ClockKind::Observed) {
                        within("the queues are listed", engine.inspect(query.clone())).await.unwrap();
                    }
                    now = now + *span;
                }
                Step::Inspect => {}
                Step::Send(callers) => {
                    let calls = tokio::select! {
                        calls = within("all callers are answered", send_all(&engines, callers)) => calls,
                        never = tick(|drift| set_clock(elapsed + drift)) => match never {},
                    };
                    oracles.iter_mut().for_each(|oracle| oracle.check_calls(now, &calls));
                }
            }
            // Leaves have no answer, so only the queue shows in which order they were applied.
            if matches!(step, Step::Inspect) || oracles.iter().any(Oracle::is_ambiguous) {
                let engine = &engines[workload.any_engine()];
                let page = within("the queues are listed", engine.inspect(query.clone())).await.unwrap();
                assert!(page.queues.is_sorted_by(|a, b| a.name < b.name), "{page:?}");
                oracles.iter_mut().for_each(|oracle| oracle.check_page(now, &page));
            }
        }
        // With concurrent callers these counts depend on the order that the server chose.
        if profile == Profile::Sequential {
            let (holds, handoffs): (Vec<_>, Vec<_>) = oracles.iter().map(Oracle::coverage).unzip();
            assert!(
                holds.iter().all(|&holds| holds > 3) && handoffs.iter().sum::<usize>() > 2,
                "seed {seed} tests too little: {holds:?} holds, {handoffs:?} handoffs"
            );
        }
    }
}

/// Advances the server's clock during a slow step, because PostgreSQL needs it for lock timeouts and deadlock detection.
async fn tick(set_drift: impl Fn(Duration)) -> Infallible {
    let mut drift = Duration::ZERO;
    loop {
        BootClock.sleep_until(BootClock.now() + TICK).await;
        drift = DRIFT_MAX.min(drift + TICK);
        set_drift(drift);
    }
}

/// Starts all requests in one turn of the runtime, so that an engine can batch them.
async fn send_all<E: Engine>(engines: &[E; 2], callers: &[Caller]) -> Vec<Call> {
    let send = async |Caller { engine, request }: &Caller| {
        let (items, answers): (Vec<Item>, Vec<_>) = match request {
            Request::Join(claims) => (
                claims.iter().cloned().map(Item::Join).collect(),
                engines[*engine].join(claims).await.into_vec(),
            ),
            Request::Refresh(asks) => (
                asks.iter().cloned().map(Item::Refresh).collect(),
                engines[*engine].refresh(asks).await.into_vec(),
            ),
            Request::Leave(asks) => (
                asks.iter().cloned().map(Item::Leave).collect(),
                engines[*engine]
                    .leave(asks)
                    .await
                    .into_iter()
                    .map(|left| left.map(|()| Standing::Gone))
                    .collect(),
            ),
        };
        assert_eq!(answers.len(), items.len(), "each item has one answer: {request:?}");
        let answers = answers.into_iter().map(|answer| answer.unwrap_or_else(|e| panic!("{request:?}: {e}")));
        Call { engine: *engine, items: items.into_iter().zip(answers).collect() }
    };
    tokio::task::coop::unconstrained(join_all(callers.iter().map(send))).await
}
