//! A shutdown that waits for the held locks. ADR 78 gives the reasons.

use std::sync::Arc;
use std::time::Duration;

use crate::client::hold::Hold;
use crate::client::{Client, closed};
use crate::clock::Moment;
use crate::error::{Error, ErrorKind, Result};

/// How long the engine has to confirm the last releases.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

impl Client {
    /// Waits up to `timeout` until this client holds no lock, and then [shuts it down](Self::shutdown), which can take 5 s more.
    ///
    /// New calls still succeed during the wait, because running work may need a further lock. So first stop whatever starts
    /// new work, and resign from elections. Calls that are still waiting at the end fail with [`ErrorKind::Closed`].
    ///
    /// # Errors
    /// [`ErrorKind::Busy`] if a lock is still held. The client then refuses new calls, but does not release that lock while
    /// work may be running under it: exit and let it expire, or stop that work. Otherwise, the errors of `shutdown`.
    ///
    /// # Cancel safety
    /// If the future is dropped, the client may be open or closed, and no longer caches reads. No hold has been ended.
    pub async fn shutdown_when_idle(&self, timeout: Duration) -> Result<()> {
        let _request = self.shared().request("shutdown")?;
        let until = self.clock().now() + timeout;
        self.shared().is_draining.send_replace(true);
        self.still_held(until).await;
        for hold in self.with_lanes().flat_map(|lane| lane.shared().registry.close()) {
            hold.fail_waiter(closed());
        }
        // A lock may have been granted just before the client closed.
        let Some(hold) = self.still_held(until).await else { return self.shutdown(CONFIRM_TIMEOUT).await };
        let message = format!("a lock is still in use after {timeout:?}; wait longer, or stop its work");
        Err(Error::new(ErrorKind::Busy, "shutdown", message).with("lock", &hold.key().name))
    }

    /// Waits until the application holds no lock. If it still holds any at `until`, returns one of them.
    async fn still_held(&self, until: Moment) -> Option<Arc<Hold>> {
        let clock = self.clock();
        loop {
            let all = self.with_lanes().flat_map(|lane| lane.shared().registry.held(clock.now()));
            let held: Vec<_> = all.filter(|hold| !hold.key().name.is_companion()).collect();
            if held.is_empty() || clock.now() >= until {
                return held.into_iter().next();
            }
            for hold in held {
                let changed = hold.changed.notified();
                hold.state().watched = true;
                let deadline = hold.state().deadline;
                if hold.is_valid(clock.now()) {
                    clock.in_time(deadline.min(until), changed).await;
                }
            }
        }
    }
}
