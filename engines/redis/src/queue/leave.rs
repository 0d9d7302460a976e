//! `leave`: removes claims from their locks' queues, and hands the lock to a local successor.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use leasehold_core::Result;
use leasehold_core::claim::{Leave, Manner};
use leasehold_core::engine::{Hint, Left};
use redis::Value;

use crate::connection::replicas::{Patience, Written};
use crate::state::Inner;
use crate::wire;

impl Inner {
    /// Ends one claim. `single` is whether the caller passed only this claim, in which case the request may be batched
    /// with those of other callers.
    pub(crate) async fn leave_one(self: &Arc<Self>, request: &Leave, single: bool) -> Result<Left> {
        let lock_key = self.lock_key(request.claim.name.as_str());
        let session = self.connection.session().await?;
        if self.connection.shared.may_be_paused() {
            // During a pause, the next waiter must not get the lock.
            Box::pin(self.connection.shared.pause_left(&session)).await;
        }
        let (id, manner) = (request.claim.id, request.manner);
        if manner == Manner::Evict {
            // A release may follow, and a late `join` may have queued the claim again by then.
            self.connection.shared.handoff.gone(id);
        }
        let successor =
            (manner == Manner::Release).then(|| self.connection.shared.record_release(id)).flatten();
        let leave = wire::Leave::new(lock_key, id, manner, successor.as_ref().map(|(id, _)| *id));
        let lock_key = &leave.lock_key;
        if self.keyspace_events {
            self.watch_foreign(&session, lock_key, id, false);
        }
        let resends = session.possible_resends();
        let mut leaving = pin!(async {
            if self.fast_path.is_some()
                && let Some(answer) = Box::pin(self.leave_fast(&session, &leave)).await
            {
                answer
            } else if single {
                session.run_batched(self.scripts(), &leave).await
            } else {
                session.run_one(self.scripts(), &leave).await
            }
        });
        let answer = match successor {
            None => leaving.await,
            Some((id, token)) => {
                // Polls once to submit this release before the successor is notified, so that the successor's own
                // release is sent after it.
                let answer = poll_fn(|cx| Poll::Ready(leaving.as_mut().poll(cx))).await;
                self.connection.shared.inbox.deliver(id, Hint::Held(token));
                if let Poll::Ready(answer) = answer { answer } else { leaving.await }
            }
        };
        let ran = match answer {
            Ok(ran) => ran,
            Err(error) => return Err(Box::pin(self.explain("release", &session, lock_key, error)).await),
        };
        let is_missing = ran.value == Value::Int(0);
        if is_missing {
            // If the server has lost its data, the waiters are gone too, so their recorded positions must not be used for a
            // local handoff.
            self.connection.shared.handoff.forget();
        }
        // A release that is lost only keeps the lock taken until its lease ends. But an ended reservation must not come back.
        if manner != Manner::Release {
            let (operation, slots, origin) = ("release", &[lock_key.slot], ran.origin.as_ref());
            let written = Written { operation, what: "lock's end", slots, origin, patience: Patience::Long };
            let replicated = self.replicate(&session, written).await;
            // `wait_replicas` demands its number only of grants, renewals and records.
            if self.connection.shared.config.wait_replicas.is_none() {
                replicated?;
            }
        }
        Ok(Left::missing_if(is_missing && session.possible_resends() == resends))
    }
}
