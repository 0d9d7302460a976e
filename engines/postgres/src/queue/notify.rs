//! Notifies a waiting claim that it now holds the lock: directly within this engine, and by `NOTIFY` between
//! engines.
//!
//! `NOTIFY` takes a server-wide lock while its transaction commits, so a transaction that flushes would make all other
//! notifiers wait for its fsync. A single release does not flush, so its own transaction sends the notification. After any
//! other handoff, the engine notifies in a separate transaction that writes nothing. If a notification is lost, the
//! successor learns of its grant at its next refresh.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use leasehold_core::kit::forward::is_forwarding;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{ClaimRef, Hint, Hints};
use tokio::sync::watch;
use tokio_postgres::types::Type;

use crate::connection::closed;
use crate::queue::Inner;
use crate::queue::waiters::Listen;
use crate::schema::Location;
use crate::wire::reply::Successor;
use crate::wire::request::Parameter;

/// Sends each payload on its channel. It raises `lock_timeout` to 500 ms, because another transaction that notifies holds the
/// server-wide lock for as long as its flush takes.
const NOTIFY: &str =
    "SELECT set_config('lock_timeout', '500ms', true), pg_notify(c, p) FROM unnest($1, $2) n (c, p)";

/// The statement that redirects a claim's notification to this engine's channel, and returns whether the claim is already
/// held. If the claim already names this channel, the statement returns no row and does not lock the queue.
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

/// The longest time that a release waits for its `NOTIFY` to complete. The wait is limited because the release itself has
/// already been applied.
const NOTIFY_WAIT_MAX: Duration = Duration::from_millis(500);

/// If a claim is watched this soon after it joined through this engine, it is assumed to still name this engine's channel,
/// and is not redirected.
const JUST_JOINED: Duration = Duration::from_millis(250);

impl Inner {
    /// Notifies the claims that a request has granted the lock to: directly if they wait in this engine, and otherwise with
    /// a `NOTIFY` from a background task.
    pub(crate) fn notify_successors(self: &Arc<Self>, successors: &[Successor]) {
        let (mut channels, mut payloads) = (Vec::new(), Vec::new());
        for successor in successors {
            if successor.peer == self.context.channel {
                self.context.notify_grant(successor.id, successor.token);
            } else if !successor.peer.is_empty() {
                channels.push(successor.peer.clone());
                payloads.push(format!("{}:{}", successor.id, successor.token));
            }
        }
        if channels.is_empty() {
            return;
        }
        let inner = self.clone();
        let (in_flight, done) = watch::channel(());
        let before = std::mem::replace(&mut *self.last_notify(), done);
        // Later requests need not wait for the `NOTIFY`, because it is only a hint: a waiter that misses it finds its grant
        // by polling.
        self.context.runtime.spawn(async move {
            if let Ok(session) = inner.pool.main().await {
                let parameters: [Parameter<'_>; 2] =
                    [(&channels, Type::TEXT_ARRAY), (&payloads, Type::TEXT_ARRAY)];
                let notify = session.connection.client.query_typed(NOTIFY, &parameters);
                drop(inner.context.in_time(notify).await);
            }
            closed(before).await;
            drop(in_flight);
        });
    }

    /// The receiver for the most recently started `NOTIFY`. Its channel closes when that one and all earlier ones have
    /// ended.
    pub(crate) fn last_notify(&self) -> MutexGuard<'_, watch::Receiver<()>> {
        self.last_notify.lock().unpoisoned()
    }

    /// Waits until every `NOTIFY` that was started after `before` has ended, for at most [`NOTIFY_WAIT_MAX`]. A release waits
    /// for this because its caller may exit the process as soon as the release returns, and a pending `NOTIFY` would then
    /// never be sent.
    pub(crate) async fn await_notifications(&self, before: watch::Receiver<()>) {
        let last = self.last_notify().clone();
        if !last.same_channel(&before) {
            self.context.env.clock.in_time(self.context.env.now() + NOTIFY_WAIT_MAX, closed(last)).await;
        }
    }

    /// Subscribes to a claim's hints. In the lock service, the claim may name another replica's channel, so this also
    /// redirects the claim's notification to this engine.
    pub(crate) fn watch(self: &Arc<Self>, claim: &ClaimRef) -> Hints {
        let hints = self.context.inbox.watch(claim.id);
        if !is_forwarding() {
            return hints;
        }
        let (now, mut waiters) = (self.context.env.now(), self.waiters());
        if self.can_listen {
            waiters.listen = Listen::Always;
        }
        let joined_at = waiters.joined_at(&claim.name, claim.id);
        if joined_at.is_none() && waiters.record_waiting(&claim.name, claim.id, 1, false, (now, now)) {
            self.wake_watcher();
        }
        drop(waiters);
        if self.can_listen && joined_at.flatten().is_none_or(|at| now.since(at) > JUST_JOINED) {
            let (inner, claim) = (Arc::clone(self), claim.clone());
            self.context.runtime.spawn(async move {
                // If the redirection fails, the waiter learns of its grant at its next refresh.
                if inner.redirect(&claim).await == Some(true) {
                    inner.context.inbox.deliver(claim.id, Hint::Look);
                }
            });
        }
        hints
    }

    /// Redirects a claim's notification to this engine. Returns `Some(true)` if the claim had already been granted, so that
    /// another engine was notified. Returns `None` if the request failed or changed nothing.
    async fn redirect(&self, claim: &ClaimRef) -> Option<bool> {
        let session = self.pool.main().await.ok()?;
        let statement = redirect_statement(self.context.db.location.get()?);
        let (name, id) = (claim.name.as_str(), claim.id.to_string());
        let parameters: [Parameter<'_>; 3] =
            [(&name, Type::TEXT), (&id, Type::TEXT), (&self.context.channel, Type::TEXT)];
        let rows = self.context.in_time(session.connection.client.query_typed(&statement, &parameters)).await;
        rows?.ok()?.first()?.try_get(0).ok()
    }
}
