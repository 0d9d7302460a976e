//! Notifies a waiting claim that it now holds the lock: directly within this engine, and through rows in a
//! table between engines.
//!
//! MySQL has no way for one session to wake another. An engine with waiting claims therefore opens one more
//! connection, on which the server polls for notifications every 10 ms or more often.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use leasehold_core::kit::backoff::Backoff;
use leasehold_core::kit::forward::is_forwarding;
use leasehold_core::{ClaimRef, Hint, Hints, Moment};

use crate::connect::Connection;
use crate::connection::Context;
use crate::engine::Inner;
use crate::wire::{atomically, get, hex, preamble, rows, successors_of};

/// How long one request listens, and how often it looks in that time.
const LISTENS: Duration = Duration::from_secs(5);
const LOOKS: u32 = 500;
/// So long after the last of ours was seen to wait nobody listens any more: who waits asks more often than that.
const LINGER: Duration = Duration::from_secs(10);
/// The pauses between two tries to listen.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

impl Inner {
    /// In the lock service, the claim may name another replica as its peer, and is redirected to this one.
    pub(crate) fn watch(self: &Arc<Self>, claim: &ClaimRef) -> Hints {
        let hints = self.context.inbox.watch(claim.id);
        if self.context.config.listen && is_forwarding() {
            self.listen();
            let (inner, claim) = (Arc::clone(self), claim.clone());
            self.context.runtime.spawn(async move {
                // After a failure, the waiter finds its turn by polling.
                if inner.context.in_time(inner.redirect(&claim)).await.flatten() == Some(true) {
                    inner.context.inbox.deliver(claim.id, Hint::Look);
                }
            });
        }
        hints
    }

    /// Returns whether the claim was granted before its redirection, so that another engine was notified. Only a change locks the queue.
    async fn redirect(&self, claim: &ClaimRef) -> Option<bool> {
        let (name, me) = (hex(claim.name.as_str()), self.context.peer());
        let this = format!("name = x'{name}' AND id = x'{}'", claim.id);
        let mut session = self.side.session().await.ok()?;
        let read = format!("SELECT 1 FROM leasehold_claim WHERE {this} AND peer <> x'{me}'");
        let mut found = rows(&mut session.conn, read).await.ok()?;
        if !found.is_empty() {
            let change = format!(
                "SELECT FALSE FROM distributed_locks WHERE lock_name = x'{name}' FOR UPDATE;
                 UPDATE leasehold_claim SET peer = x'{me}' WHERE {this};
                 SELECT held FROM leasehold_claim WHERE {this}"
            );
            found = atomically(&mut session.conn, &change).await.ok()?;
        }
        session.keep();
        get(found.last()?, 0).ok()
    }

    /// Somebody of ours waits: for a while from now on this engine listens.
    pub(crate) fn listen(self: &Arc<Self>) {
        if !self.context.config.listen {
            return;
        }
        self.context.somebody_waits();
        if self.context.listening.swap(true, Ordering::SeqCst) {
            return;
        }
        let (engine, context) = (Arc::downgrade(self), Arc::clone(&self.context));
        self.context.runtime.spawn(async move {
            let (mut conn, mut backoff) = (None, BACKOFF);
            // As long as somebody has the engine.
            while engine.strong_count() > 0 && !context.may_stop() {
                conn = match conn {
                    Some(conn) => context.hear(conn).await,
                    None => context.begin().await,
                };
                if conn.is_some() {
                    backoff.reset();
                    continue;
                }
                context.env.clock.sleep_until(context.env.now() + backoff.next_delay()).await;
            }
        });
    }
}

impl Context {
    fn somebody_waits(&self) {
        let until = self.env.now() + LINGER;
        self.listens_until.store(until.as_nanos(), Ordering::SeqCst);
    }

    fn nobody_waits(&self) -> bool {
        Moment::from_nanos(self.listens_until.load(Ordering::SeqCst)) < self.env.now()
    }

    /// Whether nobody waits any more; then nobody listens from now on.
    fn may_stop(&self) -> bool {
        if !self.nobody_waits() {
            return false;
        }
        self.listening.store(false, Ordering::SeqCst);
        // Somebody may have come meanwhile who saw that somebody listens.
        self.nobody_waits() || self.listening.swap(true, Ordering::SeqCst)
    }

    /// Connects, and has everybody look who may have been told too early.
    async fn begin(&self) -> Option<Connection> {
        let (conn, _) = self.connect().await.ok()?;
        self.inbox.look();
        Some(conn)
    }

    /// Waits for notes, and tells whom they are for.
    async fn hear(&self, mut conn: Connection) -> Option<Connection> {
        let call = format!("{}; CALL leasehold_hear(x'{}', {LOOKS})", preamble(&conn), self.peer());
        let rows = self.within(LISTENS + self.config.timeout, rows(&mut conn, call)).await?.ok()?;
        let list: Option<String> = rows.first().and_then(|row| get(row, 0).ok()?);
        for successor in list.iter().flat_map(|list| successors_of(list)) {
            self.inbox.deliver(successor.id, Hint::Held(successor.token));
        }
        Some(conn)
    }
}
