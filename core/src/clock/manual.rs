//! The clock for this crate's unit tests. They cannot use the testkit's clocks, which implement the `Clock` trait of another
//! build of this crate.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use tokio::sync::Notify;

use super::{Clock, Moment, Sleep};

/// A clock that moves only when the test advances it. Its wall time is its time since boot.
#[derive(Debug, Default)]
pub(crate) struct ManualClock {
    nanos: Arc<AtomicU64>,
    /// A `watch` channel would wake the sleepers in a random order.
    moved: Arc<Notify>,
}

impl ManualClock {
    /// Advances the time, and ends the sleeps that are due.
    pub(crate) fn advance(&self, span: Duration) {
        self.nanos.fetch_add(span.as_nanos() as u64, SeqCst);
        self.moved.notify_waiters();
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Moment {
        Moment::from_nanos(self.nanos.load(SeqCst))
    }

    fn wall_micros(&self) -> u64 {
        self.now().as_nanos() / 1000
    }

    fn sleep_until(&self, at: Moment) -> Sleep {
        let (nanos, moved) = (Arc::clone(&self.nanos), Arc::clone(&self.moved));
        Box::pin(async move {
            loop {
                let next = moved.notified();
                if nanos.load(SeqCst) >= at.as_nanos() {
                    return;
                }
                next.await;
            }
        })
    }
}
