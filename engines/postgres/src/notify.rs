//! Notifies a waiting claim that it now holds the lock: directly within this engine, and by `NOTIFY` between
//! engines.
//!
//! `NOTIFY` takes a server-wide lock until its transaction ends, so a transaction that flushes would make all
//! other notifiers wait for its fsync. A single release does not flush, and notifies by itself. After any other
//! handoff, the engine notifies in a transaction that writes nothing. If that is lost, the successor's next
//! refresh finds out.

use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use leasehold_core::kit::forward::is_forwarding;
use leasehold_core::{ClaimRef, Hint, Hints};
use tokio::sync::watch;
use tokio_postgres::types::Type;

use crate::connection::closed;
use crate::engine::Inner;
use crate::reply::Successor;
use crate::schema::Location;
use crate::waiters::Listen;

/// Whoever else notifies keeps us from it for as long as their disk takes.
const NOTIFY: &str =
    "SELECT set_config('lock_timeout', '500ms', true), pg_notify(c, p) FROM unnest($1, $2) n (c, p)";

/// Gives a claim this engine's channel, unless it has it, and returns whether the claim is held. Only a change locks the queue.
fn redirect_statement(location: &Location) -> String {
    let (locks, claims) = (&location.locks, location.qualified("leasehold_claim"));
    format!(
        "WITH queue AS (
             SELECT lock_name FROM {locks}
              WHERE lock_name = $1 AND EXISTS (SELECT FROM {claims} WHERE name = $1 AND id = $2 AND peer <> $3)
                AND set_config('synchronous_commit', 'off', true) <> ''
                FOR UPDATE
         )
         UPDATE {claims} SET peer = $3 WHERE name = $1 AND id = $2 AND EXISTS (SELECT FROM queue) RETURNING token IS NOT NULL"
    )
}

/// For so long a release waits for that at the most: it has been done.
const NOTIFIED_BY: Duration = Duration::from_millis(500);

/// A claim that is watched this soon after it joined still names this engine's channel.
const JUST_JOINED: Duration = Duration::from_millis(250);

impl Inner {
    /// Tells whoever holds now.
    pub(crate) fn hand_over(self: &Arc<Self>, successors: &[Successor]) {
        let (mut channels, mut payloads) = (Vec::new(), Vec::new());
        for successor in successors {
            if successor.peer == self.context.channel {
                self.context.tell(successor.id, successor.token);
            } else if !successor.peer.is_empty() {
                channels.push(successor.peer.clone());
                payloads.push(format!("{}:{}", successor.id, successor.token));
            }
        }
        if channels.is_empty() {
            return;
        }
        let inner = self.clone();
        let (under_way, over) = watch::channel(());
        let before = std::mem::replace(&mut *self.notice(), over);
        // What comes next need not wait for it: it is a hint, and who does not get it looks.
        self.context.runtime.spawn(async move {
            if let Ok(session) = inner.pool.main().await {
                let parameters: [(&(dyn tokio_postgres::types::ToSql + Sync), Type); 2] =
                    [(&channels, Type::TEXT_ARRAY), (&payloads, Type::TEXT_ARRAY)];
                let notify = session.connection.client.query_typed(NOTIFY, &parameters);
                drop(inner.context.in_time(notify).await);
            }
            closed(before).await;
            drop(under_way);
        });
    }

    /// The last `NOTIFY` that has begun.
    pub(crate) fn notice(&self) -> MutexGuard<'_, watch::Receiver<()>> {
        // Nothing in here panics half-way.
        self.notice.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns once all have been notified who came to hold since `before`, or after [`NOTIFIED_BY`]. Who lets go may end its
    /// process as soon as it is answered, and what is under way then is never sent.
    pub(crate) async fn notified_since(&self, before: watch::Receiver<()>) {
        let last = self.notice().clone();
        if !last.same_channel(&before) {
            self.context.env.clock.in_time(self.context.env.now() + NOTIFIED_BY, closed(last)).await;
        }
    }

    /// In the lock service, the claim may name another replica's channel, and is redirected to this one.
    pub(crate) fn watch(self: &Arc<Self>, claim: &ClaimRef) -> Hints {
        let hints = self.context.inbox.watch(claim.id);
        if !is_forwarding() {
            return hints;
        }
        let (now, mut waiters) = (self.context.env.now(), self.waiters());
        if self.hears {
            waiters.listen = Listen::Always;
        }
        let joined_at = waiters.joined_at(&claim.name, claim.id);
        if joined_at.is_none() && waiters.waits(&claim.name, claim.id, 1, false, (now, now)) {
            self.wake_watcher();
        }
        drop(waiters);
        if self.hears && joined_at.flatten().is_none_or(|at| now.since(at) > JUST_JOINED) {
            let (inner, claim) = (Arc::clone(self), claim.clone());
            self.context.runtime.spawn(async move {
                // After a failure, the waiter finds its turn with its next refresh.
                if inner.redirect(&claim).await == Some(true) {
                    inner.context.inbox.deliver(claim.id, Hint::Look);
                }
            });
        }
        hints
    }

    /// Returns whether the claim was granted before its redirection, so that another engine was notified.
    async fn redirect(&self, claim: &ClaimRef) -> Option<bool> {
        let session = self.pool.main().await.ok()?;
        let statement = redirect_statement(self.context.location.get()?);
        let (name, id) = (claim.name.as_str(), claim.id.to_string());
        let parameters: [(&(dyn tokio_postgres::types::ToSql + Sync), Type); 3] =
            [(&name, Type::TEXT), (&id, Type::TEXT), (&self.context.channel, Type::TEXT)];
        let rows = self.context.in_time(session.connection.client.query_typed(&statement, &parameters)).await;
        rows?.ok()?.first()?.try_get(0).ok()
    }
}
