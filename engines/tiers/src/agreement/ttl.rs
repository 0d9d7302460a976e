//! Computes the TTL of a client's announcements. They must outlast the client's locks, even if the client or the engine stalls.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use leasehold_core::Moment;
use leasehold_core::sync::Unpoisoned;

#[derive(Default)]
pub(super) struct LockTtls {
    /// The longest TTL, in milliseconds, that any claim has requested since [`ttl`](Self::ttl) last moved this value into
    /// `recent`.
    latest: AtomicU64,
    /// For each recently requested TTL, the time until which a claim with that TTL may be valid.
    recent: Mutex<BTreeMap<Duration, Moment>>,
}

impl LockTtls {
    pub(super) fn note(&self, ttl: Duration) {
        let ttl = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        if ttl > self.latest.load(SeqCst) {
            self.latest.fetch_max(ttl, SeqCst);
        }
    }

    /// The TTL that an announcement needs now: 1.5 times the longest TTL of a lock. The announcement is renewed after a third of
    /// its TTL, so the remaining two thirds always cover that lock.
    pub(super) fn ttl(&self, now: Moment) -> Duration {
        let mut recent = self.recent.lock().unpoisoned();
        let latest = Duration::from_millis(self.latest.swap(0, SeqCst));
        recent.insert(latest, now + latest);
        recent.retain(|_, until| *until > now);
        recent.last_key_value().map_or(Duration::ZERO, |(ttl, _)| *ttl + *ttl / 2)
    }
}
