//! The two limits on the claims that a client has in flight: one for joins of locks that may be free, and one for taken locks.
//!
//! The client does not ask why answers are slow, only whether they are too slow for its callers and leases. The policy is
//! [`Budget::record_join`] and the two functions after it. Its factors come from the simulator and the benchmarks, and are not known to be optimal.

use std::time::Duration;

use crate::claim::WAITING_TTL_MAX;
use crate::clock::Moment;

/// The smallest limit by default. With one claim, the engine would be idle during each round trip.
pub(super) const BUDGET_MIN: usize = 2;
/// The limits of a new client. A burst of this many callers waits nowhere.
pub(super) const BUDGET_FIRST: usize = 64;
/// A queue this short is wanted, because it fills the engine's batches.
pub(super) const DELAY_MAX: Duration = Duration::from_millis(15);
/// A healthy engine can be silent or late for this long, for example during a flush.
pub(super) const STALL_MAX: Duration = Duration::from_millis(100);
/// For how long a rate of answers or a sign of overload is current.
pub(super) const RECENT: Duration = Duration::from_secs(1);
/// A strict limit allows only this part of the usual delay.
const STRICT_PART: u32 = 7;

#[derive(Debug, Default)]
pub(crate) struct Budget {
    pub(super) free: Limit,
    pub(super) taken: Limit,
    /// The calls that timed out or were cancelled.
    pub(super) missed: Share,
    /// The joins under the `free` limit that had to wait after all.
    pub(super) misjudged: Share,
    /// Until then, the limits may be strict.
    strained_until: Moment,
    /// The moving average of the joins' latency.
    pub(super) latency: Duration,
    /// About the number of claims that were answered in the second before `last_answer`.
    rate: f64,
    pub(crate) last_answer: Moment,
    /// The shortest TTL that is being renewed, and when that lease ends.
    lease: (Duration, Moment),
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Limit {
    pub(super) size: usize,
    floor: usize,
    /// The mean timeout of the last `calls` for such locks.
    timeout: Duration,
    calls: u32,
}

/// A moving share of about the last 64 events.
#[derive(Debug, Default)]
pub(super) struct Share(f64);

/// The size of a request, and the claims in flight when it was sent, including its own.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    pub(super) claims: usize,
    pub(super) in_flight: usize,
}

impl Budget {
    pub(super) fn new(floor: usize) -> Self {
        let (size, floor) = (BUDGET_FIRST.max(floor), BUDGET_MIN.max(floor));
        let limit = Limit { size, floor, timeout: WAITING_TTL_MAX, calls: 0 };
        Self { free: limit, taken: limit, ..Self::default() }
    }

    pub(super) fn record_answer(&mut self, claims: usize, now: Moment) {
        let decay = RECENT.div_duration_f64(RECENT + now.since(self.last_answer));
        (self.rate, self.last_answer) = (self.rate * decay + claims as f64, now);
    }

    /// Records that a lease is being renewed. A very short TTL counts as a second, so that one lock cannot stop all others on a slow link.
    pub(crate) fn record_renewal(&mut self, ttl: Duration, now: Moment) {
        let ttl = ttl.clamp(RECENT, WAITING_TTL_MAX);
        if ttl <= self.lease.0 || now >= self.lease.1 {
            self.lease = (ttl, now + ttl);
        }
    }

    /// Records that a join was answered late, or held back for long. Without that, calls go without a grant only because their locks are held.
    pub(super) fn record_strain(&mut self, now: Moment) {
        self.strained_until = now + RECENT;
    }

    /// Adjusts the limits to an answered join. A slow answer for a taken lock, or from a single shard, does not lower the `free` limit.
    pub(super) fn record_join(&mut self, may_be_free: bool, sent: Sent, latency: Duration, now: Moment) {
        self.latency = (7 * self.latency + latency) / 8;
        let [mut free, mut taken, tolerated] = self.allowed_delays(now);
        if latency > taken {
            self.record_strain(now);
        }
        // Delay keeps a taken lock taken for longer. That matters only once it costs grants, or if the "free" locks are not free.
        let strict = |delay| DELAY_MAX.max(delay / STRICT_PART);
        if now < self.strained_until && (self.missed.is_high() || self.misjudged.is_high()) {
            (free, taken) = (if self.misjudged.is_high() { strict(free) } else { free }, strict(taken));
        }
        self.taken.adjust(sent, latency, taken, self.rate);
        let tolerated = if self.misjudged.is_high() { free } else { tolerated };
        if may_be_free && (latency <= free || self.latency > tolerated) {
            self.free.adjust(sent, latency, free, self.rate);
        }
    }

    /// How long an answer may take under each limit, unless that is strict. Up to the third delay, the `free` limit only stops growing.
    fn allowed_delays(&self, now: Moment) -> [Duration; 3] {
        let ttl = if now < self.lease.1 { self.lease.0 } else { WAITING_TTL_MAX };
        // Callers that are held back need a part of their time for that.
        let timeout = self.free.timeout * if self.missed.is_high() { 2 } else { 3 } / 3;
        let free = timeout.min(ttl / 4);
        [free, self.taken.timeout.min(free) * 2 / 3, timeout.min(ttl * 2 / 5)]
    }
}

impl Limit {
    /// Moves towards the number of claims that would be answered within `allowed`: down at once, and up by two for each answer.
    fn adjust(&mut self, sent: Sent, latency: Duration, allowed: Duration, rate: f64) {
        let fitting = (sent.in_flight as f64 * allowed.div_duration_f64(latency)) as usize;
        // Enough for the current load, even if the link suddenly becomes as slow as is allowed.
        let needed = BUDGET_FIRST.max(3 * sent.in_flight).max((rate * allowed.as_secs_f64()) as usize);
        self.size = if latency > allowed {
            self.size.min(fitting).max(self.floor)
        } else {
            self.size.max((self.size + 2 * sent.claims).min(fitting).min(needed))
        };
    }

    /// Records the timeout of a call that has ended. One without a timeout can only raise the mean.
    pub(super) fn record_call(&mut self, timeout: Option<Duration>, waited: Duration) {
        let sample = timeout.unwrap_or(2 * waited).clamp(STALL_MAX, WAITING_TTL_MAX);
        if timeout.is_some() || sample > self.timeout {
            self.calls = (self.calls + 1).min(128);
            self.timeout = ((self.calls - 1) * self.timeout + sample) / self.calls;
        }
    }
}

impl Share {
    pub(super) fn record(&mut self, counts: bool) {
        self.0 += (f64::from(counts) - self.0) / 64.0;
    }

    fn is_high(&self) -> bool {
        self.0 > 1.0 / 3.0
    }
}
