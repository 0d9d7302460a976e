//! The clock for this crate's unit tests. They cannot use the testkit's clocks, which implement the `Clock` trait of another
//! build of this crate.

use std::time::Duration;

use tokio::sync::watch;

use super::{Clock, Moment, Sleep};

/// A clock that moves only when the test advances it. Its wall time is its time since boot.
#[derive(Debug, Default)]
pub(crate) struct ManualClock(watch::Sender<Moment>);

impl ManualClock {
    /// Advances the time, and ends the sleeps that are due.
    pub(crate) fn advance(&self, span: Duration) {
        self.0.send_modify(|now| *now = *now + span);
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Moment {
        *self.0.borrow()
    }

    fn wall_micros(&self) -> u64 {
        self.now().as_nanos() / 1000
    }

    fn sleep_until(&self, at: Moment) -> Sleep {
        let mut time = self.0.subscribe();
        Box::pin(async move { drop(time.wait_for(|now| *now >= at).await) })
    }
}
