//! A client under fault injection: a process with an engine of its own, some tasks, and what they held.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use leasehold::{Client, Guard, Mode, Moment, RwLock};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;

use super::PREFIX;
use super::history::Hold;
use crate::verdict::{Verdict, note};

/// How long a hold usually lasts.
pub(crate) const SHORT_HOLDS: Range<Duration> = Duration::from_millis(1)..Duration::from_millis(60);

/// What one task locks, and for how long.
#[derive(Clone)]
pub(crate) struct Workload {
    /// The numbers of the locks.
    pub(crate) locks: Range<usize>,
    pub(crate) holds: Range<Duration>,
    pub(crate) seed: u64,
    /// Becomes true after the last fault.
    pub(crate) over: watch::Receiver<bool>,
}

impl Workload {
    pub(crate) fn is_over(&self) -> bool {
        *self.over.borrow()
    }

    /// The number and the name of the next lock.
    pub(crate) fn lock(&self, rng: &mut StdRng) -> (usize, String) {
        let number = rng.random_range(self.locks.clone());
        (number, format!("{PREFIX}{number}"))
    }

    /// The length of the next hold.
    pub(crate) fn span(&self, rng: &mut StdRng) -> Duration {
        rng.random_range(if self.is_over() { SHORT_HOLDS } else { self.holds.clone() })
    }
}

/// What all tasks of all clients come to.
#[derive(Debug, Default)]
pub(crate) struct Record {
    holds: Mutex<Vec<Hold>>,
    tally: Mutex<Tally>,
}

impl Record {
    pub(crate) fn holds(&self) -> MutexGuard<'_, Vec<Hold>> {
        self.holds.lock().expect("no panic under it")
    }

    pub(crate) fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().expect("no panic under it")
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tally {
    /// Holds through the service's plain routes.
    pub(crate) plain: usize,
    /// Holds that ended before they were let go.
    pub(crate) lost: usize,
    /// Tries that ended in an error.
    pub(crate) errors: usize,
    /// Tries that were given up: out of patience, or dropped on the way.
    pub(crate) given_up: usize,
}

/// What one task does until the fault injection is over: waits, tries, gives up, holds, reads and writes, by a seed.
pub(crate) async fn live(client: Client, workload: Workload, record: Arc<Record>) -> Verdict {
    let mut rng = StdRng::seed_from_u64(workload.seed);
    while !workload.is_over() {
        let (at, name) = workload.lock(&mut rng);
        let lock = client.rwlock(&name)?;
        match acquire(&client, &lock, &mut rng).await {
            Ok(Some(guard)) => hold(&client, guard, at, workload.span(&mut rng), &record).await,
            Ok(None) => record.tally().given_up += 1,
            Err(_) => {
                record.tally().errors += 1;
                // An engine that is down answers fast: let others have the processor.
                pause(&client, Duration::from_millis(20)).await;
            }
        }
    }
    Ok(())
}

async fn pause(client: &Client, span: Duration) {
    client.clock().sleep_until(client.clock().now() + span).await;
}

/// One of the ways to come by a lock.
async fn acquire(client: &Client, lock: &RwLock, rng: &mut StdRng) -> leasehold::Result<Option<Guard>> {
    let patience = Duration::from_millis(rng.random_range(1..5_000));
    match rng.random_range(0..10) {
        0..4 => lock.write().await.map(Some),
        4..6 => lock.write_timeout(patience).await,
        6..8 => lock.read_timeout(patience).await,
        8 => lock.try_write().await,
        // Dropped on the way.
        _ => tokio::select! {
            biased;
            guard = lock.write() => guard.map(Some),
            () = pause(client, patience / 50) => Ok(None),
        },
    }
}

/// Holds for a while, or until it is lost, and writes down what was believed.
async fn hold(client: &Client, guard: Guard, lock: usize, span: Duration, record: &Record) {
    let clock = client.clock();
    // Read first, then asked: whoever is paused between the two believes in nothing.
    let from = clock.now();
    if !guard.is_valid() {
        return;
    }
    let end = from + span;
    let lost = tokio::select! {
        biased;
        () = guard.lost() => true,
        () = clock.sleep_until(end) => false,
    };
    let until = clock.now().min(guard.deadline());
    if lost {
        let reason =
            guard.renewal_error().map_or_else(|| "its deadline passed".into(), |error| error.to_string());
        note(&format!("note: the hold with token {} was lost: {reason}", guard.token()));
    }
    let held = Hold { lock, mode: guard.mode(), token: guard.token().get(), from, until };
    record.holds().push(held);
    record.tally().lost += usize::from(lost);
    // What could not be let go now is let go by the driver.
    drop(guard.release().await);
}

/// The longest time in which nobody came to hold anything, in a history.
pub(crate) fn longest_gap(holds: &[Hold]) -> Duration {
    let mut from: Vec<Moment> = holds.iter().map(|hold| hold.from).collect();
    from.sort_unstable();
    from.windows(2).map(|pair| pair[1].since(pair[0])).max().unwrap_or_default()
}

/// Whether a hold was exclusive.
pub(crate) fn is_exclusive(hold: &Hold) -> bool {
    hold.mode == Mode::Exclusive
}
