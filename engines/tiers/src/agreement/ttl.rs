//! The TTL that an announcement needs to outlast its client's locks, if the client or the engine stalls.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use leasehold_core::Moment;

use crate::support::host::lock;

#[derive(Default)]
pub(super) struct Cover {
    /// The longest TTL in milliseconds that was requested since `recent` was updated.
    latest: AtomicU64,
    /// Until when a claim with each TTL may be valid.
    recent: Mutex<BTreeMap<Duration, Moment>>,
}

impl Cover {
    pub(super) fn note(&self, ttl: Duration) {
        let ttl = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        if ttl > self.latest.load(SeqCst) {
            self.latest.fetch_max(ttl, SeqCst);
        }
    }

    /// An announcement is renewed when a third of its TTL has passed, so it needs 1.5 times the longest lock's.
    pub(super) fn ttl(&self, now: Moment) -> Duration {
        let mut recent = lock(&self.recent);
        let latest = Duration::from_millis(self.latest.swap(0, SeqCst));
        recent.insert(latest, now + latest);
        recent.retain(|_, until| *until > now);
        recent.last_key_value().map_or(Duration::ZERO, |(ttl, _)| *ttl + *ttl / 2)
    }
}
