//! A client under fault injection. It simulates a process with its own engine and several tasks, and records their holds.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use leasehold::{Client, Guard, IfFree, Mode, Moment, RwLock};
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

/// The combined results of all tasks of all clients.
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
    /// Holds that were lost before they were released.
    pub(crate) lost: usize,
    /// Tries that ended in an error.
    pub(crate) errors: usize,
    /// Attempts that were abandoned: they timed out, or their future was dropped.
    pub(crate) given_up: usize,
}

/// Runs one task until the fault injection is over. A seed decides when the task waits, tries, gives up, holds, reads and
/// writes.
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
                // An engine that is down fails at once, so pause to let other tasks run.
                pause(&client, Duration::from_millis(20)).await;
            }
        }
    }
    Ok(())
}

async fn pause(client: &Client, span: Duration) {
    client.clock().sleep_until(client.clock().now() + span).await;
}

/// Acquires the lock in a randomly chosen way.
async fn acquire(client: &Client, lock: &RwLock, rng: &mut StdRng) -> leasehold::Result<Option<Guard>> {
    let patience = Duration::from_millis(rng.random_range(1..5_000));
    match rng.random_range(0..10) {
        0..4 => lock.write().await.map(Some),
        4..6 => lock.write_within(patience).await.if_free(),
        6..8 => lock.read_within(patience).await.if_free(),
        8 => lock.try_write().await.if_free(),
        // Drop the future before it completes.
        _ => tokio::select! {
            biased;
            guard = lock.write() => guard.map(Some),
            () = pause(client, patience / 50) => Ok(None),
        },
    }
}

/// Holds the lock for `span` or until it is lost, and records the interval in which the holder considered its lease valid.
async fn hold(client: &Client, guard: Guard, lock: usize, span: Duration, record: &Record) {
    let clock = client.clock();
    // Read the clock before checking the lease, so that a task that is paused between the two records no hold.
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
    // If the release fails now, the client's driver retries it.
    drop(guard.release().await);
}

/// The longest interval of a history in which no lock was acquired.
pub(crate) fn longest_gap(holds: &[Hold]) -> Duration {
    let mut from: Vec<Moment> = holds.iter().map(|hold| hold.from).collect();
    from.sort_unstable();
    from.windows(2).map(|pair| pair[1].since(pair[0])).max().unwrap_or_default()
}

/// Whether a hold was exclusive.
pub(crate) fn is_exclusive(hold: &Hold) -> bool {
    hold.mode == Mode::Exclusive
}
