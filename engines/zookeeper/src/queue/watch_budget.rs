//! Limits the total length of the paths that a session watches.
//!
//! After reconnecting, `zookeeper-client` 0.11 restores its watches with one `SetWatches` request for each 128 KiB of
//! paths. These requests share one request id (xid), by which the library tracks them. It therefore fails on the second
//! reply and reconnects again, forever. To keep to one request, the three budgets here add up to less than 128 KiB. The
//! remainder is left for cancelled requests, whose watches the library removes only after their replies.

use std::future::pending;
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The most bytes of watched paths for the contenders that block a session's waiters.
pub(crate) const BLOCKER_BYTES_MAX: usize = 56 << 10;
/// The most bytes of watched paths for a session's own contenders.
pub(crate) const OWN_BYTES_MAX: usize = 32 << 10;
/// The most bytes of watched paths for the nodes of [cached locks](crate::queue::lock_cache), over all sessions.
pub(crate) const LOCK_BYTES_MAX: usize = 32 << 10;

/// One watch's share of a [`WatchBudget`]. Drop the watcher before its reservation.
pub(crate) type Reservation = OwnedSemaphorePermit;

/// A limit on the total length of watched paths, in bytes.
#[derive(Clone, Debug)]
pub(crate) struct WatchBudget {
    free: Arc<Semaphore>,
    bytes: usize,
}

impl WatchBudget {
    pub(crate) fn new(bytes: usize) -> Self {
        Self { free: Arc::new(Semaphore::new(bytes)), bytes }
    }

    /// Reserves room for a path, or returns `None` if the budget has too little left.
    pub(crate) fn try_reserve(&self, path: &str) -> Option<Reservation> {
        Arc::clone(&self.free).try_acquire_many_owned(self.cost(path)?).ok()
    }

    /// Waits for room, first come first served. Never resolves for a path that is longer than the whole budget.
    pub(crate) async fn reserve(&self, path: &str) -> Reservation {
        let Some(cost) = self.cost(path) else { return pending().await };
        Arc::clone(&self.free).acquire_many_owned(cost).await.expect("the semaphore is never closed")
    }

    fn cost(&self, path: &str) -> Option<u32> {
        u32::try_from(path.len()).ok().filter(|_| path.len() <= self.bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_path_longer_than_the_budget_blocks_no_other_reservation() {
        let budget = WatchBudget::new(4);
        let mut too_long = pin!(budget.reserve("/long"));
        assert!(too_long.as_mut().now_or_never().is_none());
        let first = budget.try_reserve("/ab").unwrap();
        let mut second = pin!(budget.reserve("/cd"));
        assert!(second.as_mut().now_or_never().is_none());
        drop(first);
        assert!(second.now_or_never().is_some());
    }
}
