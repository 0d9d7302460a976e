//! x

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use leasehold_core::Result;
use leasehold_core::claim::{Leave, Manner};
use leasehold_core::engine::{Hint, Left};
use redis::Value;

use crate::state::Inner;
use crate::wire;

impl Inner {
    pub(crate) async fn leave_one(self: &Arc<Self>, ask: &Leave, single: bool) -> Result<Left> {
        let lock_key = self.lock_key(ask.claim.name.as_str());
        let session = self.connection.session().await?;
        let next =
            (ask.manner == Manner::Release).then(|| self.connection.shared.goes(ask.claim.id)).flatten();
        let leave = wire::Leave::new(lock_key, ask.claim.id, ask.manner, next.as_ref().map(|(id, _)| *id));
        let lock_key = &leave.lock_key;
        if self.keyspace_events {
            self.watch_foreign(&session, lock_key, ask.claim.id, false);
        }
        let resends = session.possible_resends();
        let mut leaving = pin!(async {
            if self.alone.is_some()
                && let Some(answer) = Box::pin(self.leave_fast(&session, &leave)).await
            {
                answer
            } else if single {
                session.run_batched(self.scripts, &leave).await
            } else {
                session.run_one(self.scripts, &leave).await
            }
        });
        let answer = match next {
            None => leaving.await,
            Some((id, token)) => {
                // Submit the release first, so that the successor's own release follows it.
                let answer = poll_fn(|cx| Poll::Ready(leaving.as_mut().poll(cx))).await;
                self.connection.shared.inbox.deliver(id, Hint::Held(token));
                if let Poll::Ready(answer) = answer { answer } else { leaving.await }
            }
        };
        match answer {
            Ok(Value::Int(0)) => {
                // If the server has lost its data, the waiters are missing too.
                self.connection.shared.handoff.forget();
                Ok(Left::missing_if(session.possible_resends() == resends))
            }
            Ok(_) => Ok(Left::Done),
            Err(error) => Err(Box::pin(self.explain("release", &session, lock_key, error)).await),
        }
    }
}
