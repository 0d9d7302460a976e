//! The uncontended pair: lock and release with nothing in between, each task on a lock of its own.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use leasehold_core::{Env, Result};
use tokio::task::JoinSet;

use super::{Meter, Part, Start, all, sum};
use crate::WORKERS;
use crate::entrant::{Locker, Seat};
use crate::load::Load;
use crate::measure::{Measured, Waits};

/// Two readings of the clock may cost this much of the pairs between them at the most, so faster pairs are timed
/// once in a while: one in as many as fill this time.
const TIMED_EVERY: Duration = Duration::from_micros(4);
/// The most pairs that are not timed between two that are.
const UNTIMED_MAX: u32 = 1024;
/// A task that has not had to wait for so long gives way to the others: with an engine that is always ready it never would.
const YIELD_EVERY: Duration = Duration::from_micros(50);
/// The same where nobody waits for a thread: giving way is then a system call that wakes an idle one.
const YIELD_ALONE_EVERY: Duration = Duration::from_millis(1);

/// Runs pairs.
///
/// # Errors
/// The first that a seat meets.
pub async fn pair<L: Locker>(env: &Env, locker: &L, load: Load) -> Result<Measured> {
    let start = Arc::new(Start::new(load.tasks));
    let mut tasks = JoinSet::new();
    let mut first = JoinSet::new();
    for task in 0..load.tasks {
        let mut seat = locker.seat(&format!("pair/{task}")).await?;
        // What is set up once is nobody's time: floors do that when they are opened, ours with the first lock of a name.
        first.spawn(async move {
            seat.acquire().await?;
            seat.release().await.map(|()| seat)
        });
    }
    let seats = all(first).await?;
    let meter = Meter::read(locker)?;
    for seat in seats {
        tasks.spawn(one(env.clone(), seat, Arc::clone(&start), load));
    }
    meter.charge(locker, &load, sum(&all(tasks).await?, None))
}

/// One task. To give way moves it to another thread, so one that waits for a server anyway is spared that.
async fn one<S: Seat>(env: Env, seat: S, start: Arc<Start>, load: Load) -> Result<Part> {
    let waited = AtomicBool::new(false);
    let mut pairs = pin!(pairs(env, seat, start, load, &waited));
    poll_fn(|cx| {
        waited.store(true, Relaxed);
        pairs.as_mut().poll(cx)
    })
    .await
}

async fn pairs<S: Seat>(
    env: Env,
    mut seat: S,
    start: Arc<Start>,
    load: Load,
    waited: &AtomicBool,
) -> Result<Part> {
    let mut waits = Waits::default();
    let (began, end) = start.together(&env, &load).await;
    let (mut held, mut untimed) = (0, 0);
    let yield_every = if load.tasks > WORKERS { YIELD_EVERY } else { YIELD_ALONE_EVERY };
    let mut now = env.now();
    let mut gave_way = now;
    while now < end {
        seat.acquire().await?;
        let got = env.now();
        waits.record(got.since(now));
        hold(&env, load.hold).await;
        seat.release().await?;
        for _ in 0..untimed {
            seat.acquire().await?;
            hold(&env, load.hold).await;
            seat.release().await?;
        }
        held += 1 + u64::from(untimed);
        let done = env.now();
        if done.since(now) < TIMED_EVERY {
            untimed = (untimed * 2 + 1).min(UNTIMED_MAX);
        }
        now = done;
        if now.since(gave_way) >= yield_every {
            if !waited.load(Relaxed) {
                tokio::task::yield_now().await;
                now = env.now();
            }
            waited.store(false, Relaxed);
            gave_way = now;
        }
    }
    Ok(Part { held, waits, began, ended: now })
}

/// Holds the lock for a while; not at all costs nothing.
pub(super) async fn hold(env: &Env, span: Duration) {
    if !span.is_zero() {
        env.clock.sleep_until(env.now() + span).await;
    }
}
