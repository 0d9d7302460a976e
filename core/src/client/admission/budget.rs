//! The budget: two adaptive limits on the number of claims that a client has in flight. The `free` limit applies to joins of
//! locks that may be free, and the `taken` limit to joins of locks that were found taken.
//!
//! The limits depend on whether answers are too slow for the client's callers and leases. The policy is
//! [`Budget::record_join`] and the three functions after it. Its factors come from the simulator and the benchmarks, and are
//! not known to be optimal.

use std::time::Duration;

use crate::claim::WAITING_TTL_MAX;
use crate::clock::Moment;

/// The default lower bound of each limit. With only one claim in flight, the engine would be idle during each round trip.
pub(super) const BUDGET_MIN: usize = 2;
/// The initial value of each limit. A burst of this many callers is sent without delay.
pub(super) const BUDGET_INITIAL: usize = 64;
/// A queueing delay of up to this long is always accepted, because a short queue fills the engine's batches.
pub(super) const DELAY_MAX: Duration = Duration::from_millis(15);
/// Even a healthy engine can delay its answers for this long, for example while it flushes to disk.
pub(super) const STALL_MAX: Duration = Duration::from_millis(100);
/// How long a measured rate of answers, or a sign of overload, stays relevant.
pub(super) const RECENT: Duration = Duration::from_secs(1);
/// Under overload a limit can become *strict*, which means that the latency that it allows is divided by this.
const STRICT_DIVISOR: u32 = 7;
/// Even an idle engine can take this many round trips to answer: two for a request that just misses a batch, and some jitter.
const IDLE_ROUND_TRIPS: f64 = 2.5;

#[derive(Debug, Default)]
pub(crate) struct Budget {
    pub(super) free: Limit,
    pub(super) taken: Limit,
    /// The share of recent calls that timed out or were cancelled.
    pub(super) missed: MovingRatio,
    /// The share of recent joins under the `free` limit that found their lock taken after all.
    pub(super) misjudged: MovingRatio,
    /// The limits may be strict (see `STRICT_DIVISOR`) until this time, because a join was recently answered late or held back
    /// for long.
    strained_until: Moment,
    /// The moving average of the joins' latency.
    pub(super) latency: Duration,
    /// The part of that latency that sending less would not shorten. See [`Self::record_round_trip`].
    round_trip: Option<Duration>,
    /// Roughly the number of claims that were answered in the second before `last_answer`.
    rate: f64,
    pub(crate) last_answer: Moment,
    /// The shortest TTL that is being renewed, and when that lease ends.
    lease: (Duration, Moment),
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Limit {
    pub(super) size: usize,
    floor: usize,
    /// The mean timeout of the last `calls` calls for locks under this limit.
    timeout: Duration,
    calls: u32,
}

/// A moving average of how often something is true, over about the last 64 events.
#[derive(Debug, Default)]
pub(super) struct MovingRatio(f64);

/// The number of claims in a request, and the number of claims that were in flight when it was sent, including its own.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    pub(super) claims: usize,
    pub(super) in_flight: usize,
}

impl Budget {
    pub(super) fn new(floor: usize) -> Self {
        let (size, floor) = (BUDGET_INITIAL.max(floor), BUDGET_MIN.max(floor));
        let limit = Limit { size, floor, timeout: WAITING_TTL_MAX, calls: 0 };
        Self { free: limit, taken: limit, ..Self::default() }
    }

    pub(super) fn record_answer(&mut self, claims: usize, now: Moment) {
        let decay = RECENT.div_duration_f64(RECENT + now.since(self.last_answer));
        (self.rate, self.last_answer) = (self.rate * decay + claims as f64, now);
    }

    /// Records that a lease is being renewed, which bounds the allowed delay. A very short TTL counts as one second, so that
    /// a single lock cannot throttle all the others on a slow link.
    pub(crate) fn record_renewal(&mut self, ttl: Duration, now: Moment) {
        let ttl = ttl.clamp(RECENT, WAITING_TTL_MAX);
        if ttl <= self.lease.0 || now >= self.lease.1 {
            self.lease = (ttl, now + ttl);
        }
    }

    /// Records that a join was answered late, or held back for long. Without this sign of overload, calls that time out are
    /// assumed to do so only because their locks are held.
    pub(super) fn record_strain(&mut self, now: Moment) {
        self.strained_until = now + RECENT;
    }

    /// Adjusts the limits after a join has been answered. A slow answer for a taken lock does not lower the `free` limit.
    /// Nor does an isolated slow answer, such as one from a single slow shard.
    pub(super) fn record_join(&mut self, may_be_free: bool, sent: Sent, latency: Duration, now: Moment) {
        self.latency = (7 * self.latency + latency) / 8;
        if may_be_free {
            self.record_round_trip(sent, latency);
        }
        let round_trip = self.round_trip.unwrap_or_default();
        let [mut free, mut taken, tolerated] = self.allowed_delays(round_trip, now);
        if latency > taken {
            self.record_strain(now);
        }
        // The engine's latency makes each hold of a contended lock last longer. That justifies strict limits only once many
        // calls time out or are cancelled, or many joins find a lock taken that was assumed to be free.
        let strict = |delay| DELAY_MAX.max(delay / STRICT_DIVISOR);
        if now < self.strained_until && (self.missed.is_high() || self.misjudged.is_high()) {
            (free, taken) = (if self.misjudged.is_high() { strict(free) } else { free }, strict(taken));
        }
        self.taken.adjust(sent, latency, taken, Duration::ZERO, self.rate);
        let tolerated = if self.misjudged.is_high() { free } else { tolerated };
        if may_be_free && (latency <= free || self.latency > tolerated) {
            // Counting at most half of the latency as fixed bounds the overshoot if the estimate is too high.
            self.free.adjust(sent, latency, free, round_trip.min(latency / 2), self.rate);
        }
    }

    /// Estimates the round trip as the shortest latency. The estimate rises slowly, so that it follows a link that has become
    /// slower. It may then include a queue, as it does if the client started during an overload. Answers that narrowly miss the
    /// timeout are the sign of that, so they lower it. Much later answers come from a stall.
    fn record_round_trip(&mut self, sent: Sent, latency: Duration) {
        let change_per_round_trip = match latency.div_duration_f64(self.free.timeout) {
            0.0..1.0 => 0.01,
            1.0..1.5 => -0.2,
            _ => 0.0,
        };
        let factor = 1.0 + change_per_round_trip * sent.claims as f64 / sent.in_flight.max(1) as f64;
        self.round_trip = Some(self.round_trip.map_or(latency, |old| old.mul_f64(factor).min(latency)));
    }

    /// Returns three delays. The first two are how long an answer may take under the `free` and the `taken` limit, unless
    /// the limit is strict. While the average latency is at most the third, a slow answer only stops the `free` limit from
    /// growing, and does not lower it.
    fn allowed_delays(&self, round_trip: Duration, now: Moment) -> [Duration; 3] {
        let ttl = if now < self.lease.1 { self.lease.0 } else { WAITING_TTL_MAX };
        // If many calls time out, allow only two thirds of the timeout, because callers also spend part of it being held
        // back. But allow what an idle engine needs, or the limit would keep falling, and cause those timeouts itself.
        let timeout = self.free.timeout * if self.missed.is_high() { 2 } else { 3 } / 3;
        let timeout = round_trip.mul_f64(IDLE_ROUND_TRIPS).clamp(timeout, self.free.timeout);
        let free = timeout.min(ttl / 4);
        [free, self.taken.timeout.min(free) * 2 / 3, timeout.min(ttl * 2 / 5)]
    }
}

impl Limit {
    /// Moves the limit towards the number of claims that would be answered within `allowed`. After a slower answer, the limit
    /// falls to that number at once. Otherwise it rises by at most two for each answered claim, on the assumption that
    /// the `fixed` part of the latency does not grow with the load.
    fn adjust(&mut self, sent: Sent, latency: Duration, allowed: Duration, fixed: Duration, rate: f64) {
        let fitting = |fixed: Duration| {
            (sent.in_flight as f64 * (allowed - fixed).div_duration_f64(latency - fixed)) as usize
        };
        // Do not grow beyond what the current load would need if the link suddenly became as slow as is allowed.
        let needed = BUDGET_INITIAL.max(3 * sent.in_flight).max((rate * allowed.as_secs_f64()) as usize);
        self.size = if latency > allowed {
            self.size.min(fitting(Duration::ZERO)).max(self.floor)
        } else {
            self.size.max((self.size + 2 * sent.claims).min(fitting(fixed)).min(needed))
        };
    }

    /// Records the timeout of a call that has ended. A call without a timeout counts as twice its wait, and only if that
    /// raises the mean.
    pub(super) fn record_call(&mut self, timeout: Option<Duration>, waited: Duration) {
        let sample = timeout.unwrap_or(2 * waited).clamp(STALL_MAX, WAITING_TTL_MAX);
        if timeout.is_some() || sample > self.timeout {
            self.calls = (self.calls + 1).min(128);
            self.timeout = ((self.calls - 1) * self.timeout + sample) / self.calls;
        }
    }
}

impl MovingRatio {
    pub(super) fn record(&mut self, counts: bool) {
        self.0 += (f64::from(counts) - self.0) / 64.0;
    }

    fn is_high(&self) -> bool {
        self.0 > 1.0 / 3.0
    }
}
