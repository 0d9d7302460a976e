//! How many claims a client may have in flight, given how fast its engine answers.
//!
//! The budget shrinks with each late answer, and grows with each timely one while it is in use. So the engine keeps a short queue of
//! requests: enough to fill its batches, and too little to delay a renewal. The constants come from a few runs on real
//! servers, and are not known to be optimal.

use std::time::Duration;

/// The smallest budget. With one claim, the engine would be idle during each round trip.
pub(super) const BUDGET_MIN: usize = 2;
/// The budget of a client that has seen no overload. A burst of this many callers waits nowhere.
pub(super) const BUDGET_FIRST: usize = 64;
/// An answer is late if it takes this much more than twice the baseline.
pub(super) const DELAY_MAX: Duration = Duration::from_millis(15);
/// The shortest time for which an unanswered request counts against the budget.
pub(super) const COUNTED_MIN: Duration = Duration::from_millis(100);
/// The longest time for which an unanswered request counts against the budget.
pub(super) const COUNTED_MAX: Duration = Duration::from_secs(2);
/// After this many late answers at the smallest budget, the delay is not of this client's making.
const LATE_STREAK: usize = 64;
/// The most latency that is put down to distance, if the engine has been faster before. Other clients' load looks the same, so without
/// this limit a fleet would accept ever longer queues.
const DISTANCE_MAX: Duration = Duration::from_millis(300);

#[derive(Debug)]
pub(super) struct Budget {
    size: f64,
    size_max: f64,
    /// The engine's latency without a queue.
    baseline: Option<Duration>,
    /// The moving average of its latency.
    average: Duration,
    /// How many answers in a row were late although the budget was at its minimum.
    late_at_minimum: usize,
    /// A latency that is accepted whatever the baseline, because the engine may have moved further away.
    accepted: Duration,
}

impl Budget {
    pub(super) const fn new(size_max: usize) -> Self {
        Self {
            size: BUDGET_FIRST as f64,
            size_max: size_max as f64,
            baseline: None,
            average: Duration::ZERO,
            late_at_minimum: 0,
            accepted: Duration::ZERO,
        }
    }

    pub(super) const fn size(&self) -> usize {
        self.size as usize
    }

    /// How long an unanswered request counts. One that takes far longer than the others is stuck, for example on a failed shard.
    pub(super) fn counted_for(&self) -> Duration {
        (4 * self.average).clamp(COUNTED_MIN, COUNTED_MAX)
    }

    /// Records the answer to a request for `claims`, which was sent while `others` were in flight. Only a `join` that has stored its
    /// claim lowers the baseline, because reads and releases can be much faster.
    pub(super) fn record_answer(&mut self, latency: Duration, claims: usize, others: usize, stored: bool) {
        let baseline = self.baseline.get_or_insert(latency);
        let usual = 2 * *baseline + DELAY_MAX;
        if stored && latency <= usual {
            (*baseline, self.accepted) = ((*baseline + latency.min(*baseline)) / 2, Duration::ZERO);
        }
        let limit = usual.max(self.accepted);
        if latency > limit {
            self.late_at_minimum += usize::from(self.size() == BUDGET_MIN);
            if self.late_at_minimum == LATE_STREAK {
                (self.accepted, self.late_at_minimum) = ((self.average * 3 / 2).min(DISTANCE_MAX), 0);
            }
            return self.record_late(latency, claims);
        }
        self.late_at_minimum = 0;
        self.average = (7 * self.average + latency) / 8;
        // Waiters' refreshes may use only half of the budget, and must be able to grow it.
        if self.size() < BUDGET_FIRST.max(3 * (others + claims)) {
            // Near the limit, small budgets grow by a larger factor than large ones, so that clients converge on equal shares.
            let step = if self.average < limit / 2 { 0.5 } else { self.size.sqrt().recip() };
            self.size = (self.size + step * claims as f64).min(self.size_max);
        }
    }

    /// Records that a caller has given up after `waited`. Such callers cannot afford much latency.
    pub(super) fn record_impatience(&mut self, waited: Duration) {
        self.accepted = self.accepted.min(waited / 2);
    }

    /// A whole budget of late answers halves the budget.
    pub(super) fn record_late(&mut self, latency: Duration, claims: usize) {
        self.average = (7 * self.average + latency) / 8;
        self.size = (self.size - 0.5 * claims as f64).max(BUDGET_MIN as f64);
    }
}
