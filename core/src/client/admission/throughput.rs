//! The rate at which the engine has answered this client, and how much it may therefore have in flight without risking a lease.

use std::time::Duration;

use crate::claim::WAITING_TTL_MAX;
use crate::clock::Moment;

/// For how long a rate of answers or a sign of overload is current.
pub(super) const RECENT: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Throughput {
    /// About the number of claims that were answered in the second before `last_answer`.
    pub(super) rate: f64,
    pub(crate) last_answer: Moment,
    /// The shortest TTL that is being renewed.
    ttl: Duration,
    /// When that lease ends.
    renewed_until: Moment,
}

impl Throughput {
    pub(super) fn record_answer(&mut self, claims: usize, now: Moment) {
        (self.rate, self.last_answer) = (self.rate * self.decay(now) + claims as f64, now);
    }

    /// Records that a lease is being renewed. A very short TTL counts as a second, so that one lock cannot stop all others on a slow link.
    pub(crate) fn record_renewal(&mut self, ttl: Duration, now: Moment) {
        let ttl = ttl.clamp(RECENT, WAITING_TTL_MAX);
        if ttl <= self.ttl || !self.is_renewing(now) {
            (self.ttl, self.renewed_until) = (ttl, now + ttl);
        }
    }

    pub(super) fn is_renewing(&self, now: Moment) -> bool {
        now < self.renewed_until
    }

    /// How many claims the engine answers in half of the shortest TTL, given that it took `latency` for `in_flight`. If no client has
    /// more in flight, the engine's whole queue takes no longer than that.
    pub(super) fn safe_in_flight(&self, in_flight: usize, latency: Duration, now: Moment) -> f64 {
        let ttl = if self.is_renewing(now) { self.ttl } else { WAITING_TTL_MAX };
        self.rate.max(in_flight as f64 / latency.as_secs_f64()) * ttl.as_secs_f64() / 2.0
    }

    /// Deducts claims that a silent engine has not answered. Returns whether those are still less than a second's worth.
    pub(super) fn deduct(&mut self, claims: usize, now: Moment) -> bool {
        self.rate = (self.rate - claims as f64 / self.decay(now)).max(0.0);
        self.rate > 0.0
    }

    fn decay(&self, now: Moment) -> f64 {
        RECENT.div_duration_f64(RECENT + now.since(self.last_answer))
    }
}
