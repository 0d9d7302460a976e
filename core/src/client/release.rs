//! An awaited release, in the caller's own task.

use std::mem::take;
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::claim::Leave;
use crate::client::hold::{Hold, Reported};
use crate::client::{Client, Shared, no_answer, unanswered};
use crate::clock::Moment;
use crate::engine::{Batch, Left, Reply};
use crate::error::{ErrorKind, Result};

impl Client {
    /// Releases a hold, and waits for the engine to confirm it.
    pub(crate) async fn release(&self, hold: &Arc<Hold>) -> Result<()> {
        let shared = self.shared();
        let _request = shared.request("release")?;
        let now = shared.env.now();
        // A hold with a live guard is already released only if the client was shut down.
        let Some(valid) = hold.release(now) else {
            shared.report_end(hold, now, false);
            return Err(hold.lost());
        };
        let (confirmed, unreported) = (!(shared.rules.leaves)(), shared.take_unreported(hold, now));
        let mut pending = PendingRelease { shared, hold, confirmed, valid, unreported };
        // The end of a valid hold is reported after the reply, which may reveal a loss.
        if !valid {
            pending.report();
        }
        if !pending.confirmed {
            let deferred = shared.throttle.is_full();
            let (_direct, mut call) = if deferred {
                (None, self.leave_through_driver(hold.leave.clone(), hold.expired_by(now)))
            } else {
                let call = shared.engine.leave_checked(slice::from_ref(&hold.leave));
                (shared.throttle.count(&call), call)
            };
            let answers = shared.env.clock.in_time(hold.expired_by(now), shared.await_reply(&mut call)).await;
            if !deferred {
                shared.report_request("leave", now, answers.as_ref());
            }
            match answers.map(|mut answers| answers.pop()) {
                Some(Some(Ok(left))) => {
                    pending.confirmed = true;
                    if valid && left == Left::Missing && hold.state().apply_missing(shared.env.now()) {
                        pending.valid = false;
                    }
                }
                // A loss takes precedence over a failed release.
                _ if !valid => {}
                Some(Some(Err(error))) => {
                    if error.kind() == ErrorKind::Lost {
                        hold.state().renewal_error = Some(error.clone());
                        pending.valid = false;
                    }
                    return Err(error.with("lock", &hold.key().name));
                }
                Some(None) => return Err(no_answer("release")),
                None => return Err(unanswered("release").with("lock", &hold.key().name)),
            }
        }
        if pending.valid { Ok(()) } else { Err(hold.lost()) }
    }

    /// Has the driver send a caller's `leave` once, and returns the reply. Dropping the reply cancels a request that is not sent yet.
    fn leave_through_driver(&self, leave: Leave, until: Moment) -> Reply<Left> {
        let (shared, (report, answers)) = (Arc::clone(&self.life.shared), oneshot::channel());
        self.shared().registry.defer(Box::pin(async move {
            let deadline = |_| (!report.is_closed()).then_some(until);
            if let Some(answers) = shared.leave_throttled(&[leave], deadline).await {
                drop(report.send(answers));
            }
        }));
        Reply::later(async {
            answers.await.unwrap_or_else(|_| Batch::from_buf([Err(unanswered("release"))]))
        })
    }
}

/// Keeps a claim in the registry during its release. If the engine has not confirmed the release when this is dropped, the driver
/// retries it.
struct PendingRelease<'a> {
    shared: &'a Shared,
    hold: &'a Arc<Hold>,
    confirmed: bool,
    /// Whether the hold was valid until its release, as far as is known.
    valid: bool,
    /// Taken from the hold, so that a shutdown during the release does not report it as lost.
    unreported: (Reported, Duration),
}

impl PendingRelease<'_> {
    /// Reports the end of the hold to the observers, once.
    fn report(&mut self) {
        self.shared.report_taken(self.hold, take(&mut self.unreported), self.valid);
    }
}

impl Drop for PendingRelease<'_> {
    fn drop(&mut self) {
        if !self.confirmed {
            self.shared.leave(self.hold.leaving(true, self.shared.env.now()));
        }
        self.shared.registry.remove(self.hold);
        self.report();
    }
}
