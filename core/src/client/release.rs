//! An awaited release, in the caller's own task.

use std::slice;
use std::sync::Arc;

use tokio::sync::oneshot;

use crate::claim::Leave;
use crate::client::hold::Hold;
use crate::client::{Client, Shared, no_answer, unanswered};
use crate::clock::Moment;
use crate::engine::{Batch, Reply};
use crate::error::Result;

impl Client {
    /// Releases a hold, and waits for the engine to confirm it.
    pub(crate) async fn release(&self, hold: &Arc<Hold>) -> Result<()> {
        let shared = self.shared();
        let _request = shared.request("release")?;
        let now = shared.env.now();
        // A hold with a live guard is already released only if the client was shut down.
        let Some(valid) = hold.release(now) else {
            shared.tell_end(hold, now, false);
            return Err(hold.lost());
        };
        let mut leaving = Leaving { shared, hold, confirmed: !(shared.rules.leaves)() };
        shared.tell_end(hold, now, valid);
        if !leaving.confirmed {
            let deferred = shared.throttle.is_full();
            let (_direct, mut call) = if deferred {
                (None, self.defer_leave(hold.leave.clone(), hold.dead_by(now)))
            } else {
                let call = shared.engine.leave(slice::from_ref(&hold.leave));
                (shared.throttle.count(&call), call)
            };
            let answers = shared.env.clock.in_time(hold.dead_by(now), shared.hear(&mut call)).await;
            if !deferred {
                shared.tell_request("leave", now, answers.as_ref());
            }
            match answers.map(|mut answers| answers.pop()) {
                Some(Some(Ok(()))) => leaving.confirmed = true,
                // That it was lost is the graver news.
                _ if !valid => {}
                Some(Some(Err(error))) => return Err(error.with("lock", &hold.key().name)),
                Some(None) => return Err(no_answer("release")),
                None => return Err(unanswered("release").with("lock", &hold.key().name)),
            }
        }
        if valid { Ok(()) } else { Err(hold.lost()) }
    }

    /// Has the driver send a `leave` when the throttle allows it, unless the reply is dropped before.
    fn defer_leave(&self, leave: Leave, until: Moment) -> Reply<()> {
        let (shared, (report, answers)) = (Arc::clone(&self.life.shared), oneshot::channel());
        self.shared().registry.defer(Box::pin(async move {
            let _permit = shared.throttle.leaves.acquire().await;
            if report.is_closed() {
                return;
            }
            let sent = shared.env.now();
            let answers = shared.env.clock.in_time(until, shared.engine.leave(&[leave])).await;
            shared.tell_request("leave", sent, answers.as_ref());
            if let Some(answers) = answers {
                drop(report.send(answers));
            }
        }));
        Reply::later(async {
            answers.await.unwrap_or_else(|_| Batch::from_buf([Err(unanswered("release"))]))
        })
    }
}

/// A claim that is being left, in the registry until that is confirmed. If it is not, the driver says it again until it is
/// certain.
struct Leaving<'a> {
    shared: &'a Shared,
    hold: &'a Arc<Hold>,
    confirmed: bool,
}

impl Drop for Leaving<'_> {
    fn drop(&mut self) {
        if !self.confirmed {
            self.shared.end(self.hold, self.shared.env.now());
        }
        self.shared.registry.strike(self.hold);
    }
}
