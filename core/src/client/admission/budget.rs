//! How many claims a client may have in flight.
//!
//! Latency alone does not tell a queue from a slow link, so the budget finds out by experiment. It grows with its use. If the answers
//! then stay as fast, more of them arrive each second, and it goes on growing. If they become late, or bring timeouts instead of grants,
//! it halves, and measures whether that has helped.
//!
//! ```text
//!          late or wasted                halving helps no further
//! Open ------------------> Draining -------------------------------> Probing
//!  ^                        |    ^                                    |   |
//!  +-- a trial was useless -+    +---------- late or wasted ----------+   |
//!  +------------------------------ the load is light ---------------------+
//! ```
//!
//! ADR 77 has the reasons. The factors come from the simulator's sweep and a few runs on real servers, and are not known to be optimal.

use std::time::Duration;

use super::throughput::{RECENT, Throughput};
use crate::claim::WAITING_TTL_MAX;
use crate::clock::Moment;

/// The smallest budget by default. With one claim, the engine would be idle during each round trip.
pub(super) const BUDGET_MIN: usize = 2;
/// The budget of a new client. A burst of this many callers waits nowhere.
pub(super) const BUDGET_FIRST: usize = 64;
/// A queue this short is wanted, because it fills the engine's batches.
pub(super) const DELAY_MAX: Duration = Duration::from_millis(15);
/// A healthy engine can be silent or late for this long, for example during a flush.
pub(super) const STALL_MAX: Duration = Duration::from_millis(100);
/// Above this [waste](Budget::waste), latency costs grants, because each lock stays taken for longer.
const WASTE_CONTENDED: f64 = 0.1;
/// Above this, sending less may bring more grants even if no answer is late.
const WASTE_MAX: f64 = 0.4;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Phase {
    /// There is no sign of overload. The budget can triple in each round trip.
    Open,
    /// The budget was halved when answers took `before`. The requests sent since then measure whether that has helped. If not, a
    /// trial returns to the size `undo`.
    Draining { before: Duration, answers: u32, undo: Option<f64> },
    /// The budget grows again `from` this size, and more slowly, because the engine's capacity may be near.
    Probing { from: f64 },
}

/// The circumstances in which a request was sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    pub(super) at: Moment,
    pub(super) claims: usize,
    /// The claims in flight, with its own.
    pub(super) in_flight: usize,
    /// No request was held back, and at most a third of the budget was in use.
    pub(super) is_light: bool,
}

#[derive(Debug)]
pub(crate) struct Budget {
    size: f64,
    size_min: f64,
    phase: Phase,
    halved_at: Moment,
    /// One [period](Self::period) after that.
    settled_at: Moment,
    /// Whether halving has made the answers faster since the budget was last open. That is the evidence of an overload.
    pub(crate) found_queue: bool,
    pub(crate) throughput: Throughput,
    /// The moving average of the latency.
    pub(super) average: Duration,
    /// The latency that this client's load does not explain.
    baseline: Duration,
    /// The lowest average of the current [period](Self::period), and when that ends.
    lowest: (Duration, Moment),
    /// Rises by one for a late answer and falls by two for a timely one, so that jitter or a slow shard does not add up.
    late: usize,
    /// When `late` was last zero.
    late_since: Moment,
    /// The moving share of joins that had to compete for their lock, or whose caller gave up before the answer.
    waste: f64,
}

impl Budget {
    pub(super) fn new(size_min: usize) -> Self {
        Self {
            size: BUDGET_FIRST.max(size_min) as f64,
            size_min: BUDGET_MIN.max(size_min) as f64,
            phase: Phase::Open,
            halved_at: Moment::BOOT,
            settled_at: Moment::BOOT,
            found_queue: false,
            throughput: Throughput::default(),
            average: Duration::ZERO,
            baseline: Duration::ZERO,
            lowest: (Duration::ZERO, Moment::BOOT),
            late: 0,
            late_since: Moment::BOOT,
            waste: 0.0,
        }
    }

    pub(super) const fn size(&self) -> usize {
        self.size as usize
    }

    /// How long an unanswered request counts. One that takes far longer than the others is stuck, for example on a failed shard.
    pub(super) fn counted_for(&self) -> Duration {
        (4 * self.average).clamp(STALL_MAX, WAITING_TTL_MAX / 2)
    }

    /// Records whether an answered join counts as [waste](Self::waste).
    pub(super) fn record_join(&mut self, is_waste: bool) {
        self.waste += (f64::from(is_waste) - self.waste) / 32.0;
    }

    /// Records that a caller has given up while its join was in flight. Without a known queue, its timeout may just be too short.
    pub(super) fn record_abandoned(&mut self, in_flight: usize, now: Moment) {
        self.record_join(true);
        if self.found_queue && self.is_wasteful(in_flight) && matches!(self.phase, Phase::Probing { .. }) {
            self.halve(in_flight as f64, None, now);
        }
    }

    /// Records the latency of an answer, which leaves `in_flight` claims in flight.
    pub(super) fn record_latency(&mut self, sent: Sent, in_flight: usize, now: Moment) {
        if sent.at < self.halved_at || matches!(self.phase, Phase::Draining { .. }) {
            return self.measure_halving(sent, now);
        }
        let latency = now.since(sent.at);
        self.average = blend(self.average, latency, self.size().min(8) as u32);
        let safe = self.throughput.safe_in_flight(sent.in_flight, latency, now);
        // The first answers to a burst do not show the rate yet.
        let is_unsafe = in_flight as f64 > safe && 3 * sent.in_flight >= in_flight;
        if is_unsafe && (self.throughput.is_renewing(now) || !sent.is_light) {
            // Leaves and refreshes come on top of the budget, so it must fall well below this limit.
            return self.halve(safe / 2.0, None, now);
        }
        // Callers that wait for their answers can overload the engine without ever filling the budget.
        let is_steady = sent.is_light && !exceeds(latency, self.average);
        if self.is_wasteful(in_flight) && is_steady && now >= self.settled_at {
            return self.halve(in_flight as f64, (self.phase == Phase::Open).then_some(self.size), now);
        }
        let is_baseline = self.update_baseline(latency, sent, now);
        // Engines that batch requests answer more slowly under load, but also answer more.
        if !exceeds(latency, if self.is_contended() { self.baseline } else { self.baseline * 3 / 2 }) {
            self.late = self.late.saturating_sub(2 * sent.claims);
            let most = safe.min(BUDGET_FIRST.max(4 * in_flight.max(sent.in_flight)) as f64);
            self.size = (self.size + self.step(latency) * sent.claims as f64).min(most).max(self.size);
        } else if !is_baseline {
            self.record_late(sent, now);
        }
    }

    /// Records that the engine has answered nothing since it got these claims, `span` ago. The link may have become slower, so the
    /// client goes on for a second's worth of requests. Further ones would only pile up in front of a stalled engine.
    pub(super) fn record_silence(&mut self, span: Duration, claims: usize, now: Moment) {
        if !self.throughput.deduct(claims, now) || self.found_queue && self.is_contended() {
            self.average = blend(self.average, span, 8);
            self.size = (self.size - 0.5 * claims as f64).max(self.size_min);
        }
    }

    fn is_contended(&self) -> bool {
        self.waste > WASTE_CONTENDED
    }

    fn is_wasteful(&self, in_flight: usize) -> bool {
        self.waste > WASTE_MAX && in_flight > 2 * BUDGET_MIN && self.average > DELAY_MAX
    }

    /// Long enough for the budget to grow and halve once.
    fn period(&self) -> Duration {
        RECENT + 8 * self.average
    }

    /// Returns whether this answer measures the baseline, because the client had too little in flight to have delayed it.
    fn update_baseline(&mut self, latency: Duration, sent: Sent, now: Moment) -> bool {
        if sent.is_light && self.size() >= BUDGET_FIRST && (!self.is_contended() || now >= self.settled_at) {
            (self.phase, self.found_queue) = (Phase::Open, false);
        }
        if self.is_contended() && self.phase != Phase::Open {
            // All clients see about the same lowest latency, so they halve together, and none takes the others' queue for its link.
            if now >= self.lowest.1 {
                (self.baseline, self.lowest) = (self.lowest.0, (self.average, now + self.period()));
            }
            self.baseline = self.baseline.min(self.average);
            self.lowest.0 = self.lowest.0.min(self.average);
            return false;
        }
        // What the engine has recently answered in half a second is no burst.
        let proven = if self.phase == Phase::Open { self.throughput.rate as usize / 2 } else { 0 };
        let is_baseline =
            sent.is_light || !self.is_contended() && sent.in_flight <= proven.max(BUDGET_FIRST / 3);
        if is_baseline {
            self.baseline = blend(self.baseline, latency, 8);
        }
        is_baseline
    }

    /// The growth for one timely answer.
    fn step(&self, latency: Duration) -> f64 {
        match self.phase {
            _ if self.late > 0 => 0.0,
            Phase::Open if !exceeds(latency, self.baseline) => 2.0,
            // At first, small budgets grow by a larger factor than large ones, so that clients converge on equal shares.
            Phase::Probing { from } if self.is_contended() && self.average > DELAY_MAX => {
                0.5 * ((self.size - from).max(0.0) + self.size.sqrt() / 2.0) / self.size
            }
            _ => 0.5,
        }
    }

    fn record_late(&mut self, sent: Sent, now: Moment) {
        if self.late == 0 {
            self.late_since = now;
        }
        self.late += sent.claims;
        let has_lasted = self.phase == Phase::Open || now >= self.late_since + STALL_MAX;
        if has_lasted && self.late > BUDGET_MIN.max(self.size() / 4) {
            self.halve(sent.in_flight as f64, None, now);
        }
    }

    /// Halves the budget, or the part of it that was `used`.
    fn halve(&mut self, used: f64, undo: Option<f64>, now: Moment) {
        if self.phase == Phase::Open {
            self.lowest = (Duration::MAX, now);
        }
        self.size = (self.size.min(used) / 2.0).max(self.size_min);
        self.phase = Phase::Draining { before: self.average, answers: 0, undo };
        (self.halved_at, self.settled_at, self.late) = (now, now + self.period(), 0);
    }

    /// Measures the mean latency after a halving, and halves again if it has fallen.
    fn measure_halving(&mut self, sent: Sent, now: Moment) {
        let (latency, enough) = (now.since(sent.at), self.size().min(BUDGET_FIRST / 4) as u32);
        let Phase::Draining { before, answers, undo } = &mut self.phase else { return };
        // The leaves of the earlier joins can keep the queue long for one more round trip, which must not undo a trial.
        let is_early =
            undo.is_some() && sent.in_flight as f64 > self.size && sent.at < self.halved_at + *before;
        if sent.at < self.halved_at || is_early {
            *before = blend(*before, latency, 8);
            return;
        }
        *answers += 1;
        self.average = blend(self.average, latency, *answers);
        if *answers < enough {
            return;
        }
        let has_helped = exceeds(*before, self.average);
        self.found_queue |= has_helped;
        (self.size, self.phase) = match *undo {
            // A smaller gain is no evidence, but may be this client's share of a queue, so the trial stands.
            Some(size) if self.average + DELAY_MAX >= *before * 7 / 8 => (size, Phase::Open),
            _ => (self.size, Phase::Probing { from: self.size }),
        };
        if !self.is_contended() || self.phase == Phase::Open {
            self.baseline = self.average;
        }
        if has_helped && self.average > DELAY_MAX && (self.is_contended() || self.size() >= BUDGET_FIRST) {
            self.halve(self.size, None, now);
        }
    }
}

/// Whether `latency` is clearly more than `other`.
fn exceeds(latency: Duration, other: Duration) -> bool {
    latency > other * 5 / 4 + DELAY_MAX
}

/// Adds a sample to a moving average of about `count` samples.
fn blend(average: Duration, sample: Duration, count: u32) -> Duration {
    ((count - 1) * average + sample) / count
}
