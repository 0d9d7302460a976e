//! Contention over the last minutes, sampled from the cached listing.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hashbrown::HashMap;
use leasehold::remote::wire::millis;
use leasehold::{Moment, Name, QueueView};
use leasehold_core::sync::Unpoisoned;
use serde::Serialize;

use super::snapshot::Snapshot;

/// How long a sample is kept.
const WINDOW: Duration = Duration::from_secs(600);
/// The history keeps at most one sample for each interval of this length.
pub(crate) const INTERVAL: Duration = Duration::from_secs(5);
/// The maximum number of locks in a sample. The locks with the most waiters are kept.
const SAMPLE_LOCKS_MAX: usize = 1000;

/// The samples, oldest first. They include the lock names, so that each principal can be shown only the locks under its prefixes.
#[derive(Default)]
pub(crate) struct History(Mutex<VecDeque<Sample>>);

struct Sample {
    at: Moment,
    /// Each lock that has waiters, with the number of its waiters. A pool has its first member's name.
    contended: Vec<(Name, usize)>,
    partial: bool,
}

/// The chart's data.
#[derive(Serialize)]
pub(crate) struct Series {
    window_ms: u64,
    interval_ms: u64,
    /// The points of the chart, oldest first.
    samples: Vec<Point>,
}

#[derive(Serialize)]
struct Point {
    age_ms: u64,
    waiters: usize,
    contended: usize,
    /// Whether the sample omits locks.
    partial: bool,
}

/// A snapshot, and the waiters that this replica has not yet sent to the engine.
pub(crate) struct Observation {
    pub(crate) snapshot: Arc<Snapshot>,
    pub(crate) backlogs: HashMap<Name, usize>,
}

impl Observation {
    /// The queues in name order, without the companion locks that leasehold takes for its own purposes.
    pub(crate) fn queues(&self) -> impl Iterator<Item = &QueueView> {
        self.snapshot.queues.iter().filter(|queue| !queue.name.is_companion())
    }

    /// The number of a lock's waiters, without those that count as waiters of a pool.
    pub(crate) fn waiters(&self, queue: &QueueView) -> usize {
        let backlog = self.backlogs.get(&queue.name).copied().unwrap_or_default();
        self.snapshot.census.waiters(queue).count() + backlog
    }

    fn sample(&self) -> Sample {
        let counts = self.queues().map(|queue| (queue.name.clone(), self.waiters(queue)));
        let pools =
            self.snapshot.census.pools(|_| true).into_iter().map(|pool| (pool.member, pool.waiters.len()));
        let mut contended: Vec<_> = counts.chain(pools).filter(|(_, waiters)| *waiters > 0).collect();
        let overflows = contended.len() > SAMPLE_LOCKS_MAX;
        if overflows {
            contended.select_nth_unstable_by_key(SAMPLE_LOCKS_MAX, |(_, waiters)| Reverse(*waiters));
            contended.truncate(SAMPLE_LOCKS_MAX);
            contended.shrink_to_fit();
        }
        Sample { at: self.snapshot.began, contended, partial: overflows || self.snapshot.truncated }
    }
}

impl History {
    /// Adds a sample, unless its interval already has one.
    pub(crate) fn record(&self, observation: &Observation) {
        let (mut samples, at) = (self.0.lock().unpoisoned(), observation.snapshot.began);
        let interval = |at: Moment| u128::from(at.as_nanos()) / INTERVAL.as_nanos();
        if samples.back().is_none_or(|last| interval(last.at) < interval(at)) {
            samples.retain(|sample| at.since(sample.at) <= WINDOW);
            samples.push_back(observation.sample());
        }
    }

    /// The contention among the names that satisfy `wanted`.
    pub(crate) fn series(&self, now: Moment, wanted: &dyn Fn(&Name) -> bool) -> Series {
        let point = |sample: &Sample| {
            let counts = sample.contended.iter().filter(|(name, _)| wanted(name));
            let (waiters, contended) =
                counts.fold((0, 0), |sums, (_, waiters)| (sums.0 + waiters, sums.1 + 1));
            Point { age_ms: millis(now.since(sample.at)), waiters, contended, partial: sample.partial }
        };
        let samples = self
            .0
            .lock()
            .unpoisoned()
            .iter()
            .filter(|sample| now.since(sample.at) <= WINDOW)
            .map(point)
            .collect();
        Series { window_ms: millis(WINDOW), interval_ms: millis(INTERVAL), samples }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(second: u64) -> Moment {
        Moment::from_nanos(0) + Duration::from_secs(second)
    }

    /// An observation with one lock for each number of waiters. Each lock is named after its number.
    fn observation(at: u64, waiters: impl Iterator<Item = usize>) -> Observation {
        let backlogs: HashMap<_, _> =
            waiters.map(|count| (Name::new(&count.to_string()).unwrap(), count)).collect();
        let queue = |name: &Name| QueueView { name: name.clone(), capacity: 1, claims: Vec::new() };
        let queues = backlogs.keys().map(queue).collect();
        Observation {
            snapshot: Arc::new(Snapshot {
                began: second(at),
                queues,
                census: Default::default(),
                truncated: false,
            }),
            backlogs,
        }
    }

    #[test]
    fn one_sample_per_interval_is_kept_for_the_window() {
        let history = History::default();
        (0..=2000).for_each(|at| history.record(&observation(at, 0..3)));
        assert_eq!(history.0.lock().unpoisoned().len(), 121);
        let samples = history.series(second(2590), &|_| true).samples;
        let points: Vec<_> =
            samples.iter().map(|point| (point.age_ms, point.waiters, point.contended)).collect();
        assert_eq!(points, [(600_000, 3, 2), (595_000, 3, 2), (590_000, 3, 2)]);
    }

    #[test]
    fn full_sample_keeps_most_contended_locks_and_is_partial() {
        let history = History::default();
        history.record(&observation(0, 1..=1000));
        history.record(&observation(5, 1..=1500));
        let samples = history.series(second(5), &|_| true).samples;
        let points: Vec<_> =
            samples.iter().map(|point| (point.waiters, point.contended, point.partial)).collect();
        assert_eq!(points, [((1..=1000).sum(), 1000, false), ((501..=1500).sum(), 1000, true)]);
    }
}
