//! An awaited release, in the caller's own task.

use std::mem::take;
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::client::admission::scheduler::Kind;
use crate::client::hold::{Hold, Reported};
use crate::client::runtime::FreeWorker;
use crate::client::{Client, Shared, no_answer, unanswered};
use crate::engine::{Batch, Left, Reply};
use crate::error::{ErrorKind, Result};

impl Client {
    /// Releases a hold, and waits for the engine to confirm it.
    pub(crate) async fn release(&self, hold: &Arc<Hold>) -> Result<()> {
        let shared = self.shared();
        let mut worker = shared.request("release")?;
        let now = shared.env.now();
        // The hold's guard still exists. So if the hold has already been released, a shutdown of the client has released it.
        let Some(valid) = hold.release(now) else {
            shared.report_end(hold, now, false);
            return Err(hold.lost());
        };
        let (settled, unreported) = (!(shared.rules.leaves)(), shared.take_unreported(hold, now));
        let mut pending = PendingRelease { shared, hold, settled, valid, unreported };
        // The end of a valid hold is reported after the reply, which may reveal a loss.
        if !valid {
            pending.report();
        }
        if !pending.settled {
            let permit = shared.gate.admit(Kind::Leave, 1, None, now);
            let mut call = match permit {
                Some(_) => shared.engine.leave(slice::from_ref(&hold.leave)),
                None => pending.leave_to_driver(),
            };
            let answers = shared.env.clock.in_time(hold.expired_by(now), shared.await_reply(&mut call)).await;
            if let Some(permit) = permit {
                permit.answered(answers.as_deref());
                shared.report_request("leave", now, answers.as_ref());
            }
            match answers.map(|mut answers| answers.pop()) {
                Some(Some(Ok(left))) => {
                    if call.is_passive && left == Left::Done {
                        FreeWorker::dismiss(&mut worker);
                    }
                    pending.settled = true;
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
}

/// Keeps a claim in the registry during its release. If the engine has not confirmed the release when this is dropped, the driver
/// retries it.
struct PendingRelease<'a> {
    shared: &'a Shared,
    hold: &'a Arc<Hold>,
    /// Whether the engine has confirmed the release, or the release has been handed to the driver.
    settled: bool,
    /// Whether the hold was valid until its release, as far as is known.
    valid: bool,
    /// The end of the hold, still to be reported to the observers. It is taken out of the hold, so that a shutdown during
    /// the release does not report the hold as lost.
    unreported: (Reported, Duration),
}

impl PendingRelease<'_> {
    /// Makes the driver send the `leave`, and returns the answer to its first attempt.
    fn leave_to_driver(&mut self) -> Reply<Left> {
        let (mut leaving, (caller, answer)) =
            (self.hold.leaving(true, self.shared.env.now()), oneshot::channel());
        leaving.caller = Some(caller);
        self.shared.leave(leaving);
        self.settled = true;
        Reply::later(async { Batch::from_buf([answer.await.unwrap_or_else(|_| Err(unanswered("release")))]) })
    }

    /// Reports the end of the hold to the observers, once.
    fn report(&mut self) {
        self.shared.report_taken(self.hold, take(&mut self.unreported), self.valid);
    }
}

impl Drop for PendingRelease<'_> {
    fn drop(&mut self) {
        if !self.settled {
            self.shared.leave(self.hold.leaving(true, self.shared.env.now()));
        }
        self.shared.unregister(self.hold);
        self.report();
    }
}
