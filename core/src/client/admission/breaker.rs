//! A circuit breaker that holds back one client's joins while its engine is overloaded.
//!
//! An engine still works on a join that its caller has abandoned, and the claim then needs a withdrawal. If retries arrive faster than
//! the engine answers, its queue grows without bound and every answer comes too late. So the breaker opens after many abandoned joins
//! in a row. It closes when enough of them have been withdrawn. It also closes when a probe is answered in time, so that one failed
//! shard does not block the others.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use tokio::sync::Notify;

/// The breaker is open while both of its counts are at least this.
const THRESHOLD: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Breaker {
    /// The joins that were abandoned since a caller last received an answer.
    consecutive: AtomicUsize,
    /// The abandoned joins that are not yet withdrawn.
    pending: AtomicUsize,
    closed: Notify,
}

/// Counts an abandoned join as pending until this is dropped.
#[derive(Debug)]
pub(crate) struct Abandoned(Arc<Breaker>);

impl Breaker {
    pub(crate) fn is_open(&self) -> bool {
        self.consecutive.load(SeqCst) >= THRESHOLD && self.pending.load(SeqCst) >= THRESHOLD
    }

    /// Waits until the breaker closes, if it is open.
    pub(crate) async fn wait(&self) {
        // This receives notifications from its creation on, so none is lost after the check.
        let closed = self.closed.notified();
        if self.is_open() {
            closed.await;
        }
    }

    pub(crate) fn record_abandoned(self: &Arc<Self>) -> Abandoned {
        self.consecutive.fetch_add(1, SeqCst);
        self.pending.fetch_add(1, SeqCst);
        Abandoned(Arc::clone(self))
    }

    /// Records that a caller has received the answer to its join.
    pub(crate) fn record_answer(&self) {
        // The fast path only reads.
        if self.consecutive.load(SeqCst) > 0 && self.consecutive.swap(0, SeqCst) >= THRESHOLD {
            self.closed.notify_waiters();
        }
    }
}

impl Drop for Abandoned {
    fn drop(&mut self) {
        if self.0.pending.fetch_sub(1, SeqCst) == THRESHOLD {
            self.0.closed.notify_waiters();
        }
    }
}
