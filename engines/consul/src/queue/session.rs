//! Opens, renews and closes sessions.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select;
use futures_util::{StreamExt, stream};
use leasehold_core::kit::ordered::store::{Session, SessionId};
use leasehold_core::{ErrorKind, Result};
use tokio::sync::watch;

use super::notify::{Listener, SessionStatus};
use super::state::{Inner, ListenerTask};
use crate::wire::view;

/// How many claims are removed concurrently when their session is closed.
const EXITS_AT_A_TIME: usize = 64;

impl Inner {
    pub(crate) async fn open(self: &Arc<Self>, ttl: Duration) -> Result<Session> {
        let id: SessionId = self.api.open(ttl).await?.into();
        self.claims.open(&id);
        let (status, rx) = watch::channel(SessionStatus::Alive(0));
        let listener = Listener {
            api: Arc::downgrade(&self.api),
            keys: self.keys.clone(),
            claims: Arc::clone(&self.claims),
            waiters: Arc::clone(&self.waiters),
            session: Arc::clone(&id),
            status,
            clock: Arc::clone(&self.env.clock),
        };
        let reacquiring = Self::keep_shared_locks(Arc::downgrade(self), Arc::clone(&id));
        let task = self.runtime.spawn(async move {
            let _ = select(pin!(listener.listen()), pin!(reacquiring)).await;
        });
        self.listeners().insert(Arc::clone(&id), ListenerTask { status: rx, task: task.abort_handle() });
        Ok(Session { id, ttl })
    }

    pub(crate) async fn beat(&self, id: &SessionId) -> Result<Session> {
        match self.api.renew(id).await {
            Ok(ttl) => Ok(Session { id: Arc::clone(id), ttl }),
            Err(error) => {
                if error.kind() == ErrorKind::Lost {
                    self.forget(id);
                }
                Err(error)
            }
        }
    }

    pub(crate) async fn close(self: Arc<Self>, session: SessionId) -> Result<()> {
        // Release the claims first, because a lock key that is deleted with its session stays blocked for the
        // lock-delay.
        let all_sent = self.claims.all_sent(&session);
        stream::iter(all_sent)
            .for_each_concurrent(EXITS_AT_A_TIME, async |sent| {
                // If this fails, the claim ends with the session.
                drop(self.exit(&sent.name, &view::key(&session, sent.claim)).await);
            })
            .await;
        self.forget(&session);
        self.api.destroy(&session).await
    }

    pub(crate) fn status(&self, session: &str) -> Option<watch::Receiver<SessionStatus>> {
        let status = self.listeners().get(session)?.status.clone();
        let over = *status.borrow() == SessionStatus::Over;
        (!over).then_some(status)
    }
}
