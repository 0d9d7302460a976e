//! Notifies a waiting claim that it now holds the lock: directly within this engine, and through rows in a
//! table between engines.
//!
//! MySQL has no way for one session to wake another. An engine with waiting claims therefore polls that table,
//! `leasehold_note`, on its main connection, at the pace that [`Waiters`] sets. Each transaction that calls the general
//! procedure reads the table too, which saves a poll.

use std::fmt::Write;
use std::sync::{Arc, MutexGuard, Weak};
use std::time::Duration;

use leasehold_core::kit::backoff::Backoff;
use leasehold_core::kit::forward::is_forwarding;
use leasehold_core::{ClaimId, ClaimRef, Env, Hint, Hints, Moment, Name, Token};
use mysql_async::{Error as Cause, Row};

use crate::connection::pool::Role;
use crate::error;
use crate::queue::state::{Inner, Notifications};
use crate::queue::waiters::{Estimate, Position, Waiters};
use crate::session::sql::{get, hex, read};
use crate::wire::procedures::{Successor, atomically};

/// The pauses after failed polls.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

impl Inner {
    /// Returns the stream of notifications for a claim. In the lock service, the claim may have joined through another
    /// replica of the service, which is then stored as the `peer` to notify. So a forwarding process redirects the claim's
    /// notification to itself.
    pub(crate) fn watch(self: &Arc<Self>, claim: &ClaimRef) -> Hints {
        let hints = self.context.inbox.watch(claim.id);
        if self.context.config.listen && is_forwarding() {
            self.record_waiting(&claim.name, claim.id, None);
            let (inner, claim) = (Arc::clone(self), claim.clone());
            self.context.runtime.spawn(async move {
                // If the redirection fails, the waiter learns of its grant from its next refresh.
                if inner.context.in_time(inner.redirect(&claim)).await.flatten() == Some(true) {
                    inner.context.inbox.deliver(claim.id, Hint::Look);
                }
            });
        }
        hints
    }

    /// Makes this engine the claim's `peer`. Returns `Some(true)` if the claim was already granted, in which case the
    /// notification went to another engine. It first reads the claim without a lock, and locks the queue only if the peer
    /// must change.
    async fn redirect(&self, claim: &ClaimRef) -> Option<bool> {
        let (name, me) = (hex(claim.name.as_str()), self.context.peer());
        let this = format!("name = x'{name}' AND id = x'{}'", claim.id);
        let mut session = self.pool.session(Role::Main).await.ok()?;
        let query = format!("SELECT 1 FROM leasehold_claim WHERE {this} AND peer <> x'{me}'");
        let mut found = read(&mut session.conn, &query).await.ok()?;
        if !found.is_empty() {
            session.put_back();
            session = self.pool.session(Role::Second).await.ok()?;
            let change = format!(
                "SELECT FALSE FROM distributed_locks WHERE lock_name = x'{name}' FOR UPDATE;
                 UPDATE leasehold_claim SET peer = x'{me}' WHERE {this};
                 SELECT held FROM leasehold_claim WHERE {this}"
            );
            found = atomically(&mut session.conn, &change).await.ok()?;
        }
        session.put_back();
        get(found.last()?, 0).ok()
    }

    /// Records that a claim is waiting, and schedules polls for its notification.
    pub(super) fn record_waiting(self: &Arc<Self>, name: &Name, id: ClaimId, estimate: Option<Estimate>) {
        let mut waiters = self.notifications.waiters();
        let due = waiters.add(name, id, estimate, self.context.env.now());
        self.poll_at(waiters, due);
    }

    /// Whether the last response showed this claim waiting.
    pub(super) fn is_waiting(&self, id: ClaimId) -> bool {
        self.notifications.waiters().has(id)
    }

    /// Stops polling for a claim that has been granted.
    pub(super) fn record_held(&self, id: ClaimId) {
        self.notifications.waiters().granted(id, self.context.env.now());
    }

    /// Stops polling for a claim that has ended. If another claim of this engine waits for the same lock, it schedules a
    /// poll soon, because that claim may now be near the head of the queue.
    pub(super) fn record_gone(self: &Arc<Self>, name: &Name, id: ClaimId) {
        let mut waiters = self.notifications.waiters();
        if let Some(due) = waiters.left(name, id, self.context.env.now()) {
            self.poll_at(waiters, due);
        }
    }

    /// Notifies a claim of this engine that it has been granted the lock.
    pub(super) fn notify(&self, successor: Successor) {
        self.record_held(successor.id);
        self.context.inbox.deliver(successor.id, Hint::Held(successor.token));
    }

    /// Makes sure that a poll happens no later than `due`. It starts the polling task if none is running.
    fn poll_at(self: &Arc<Self>, mut waiters: MutexGuard<'_, Waiters>, due: Moment) {
        if waiters.due.is_some_and(|planned| planned <= due) {
            return;
        }
        let has_task = waiters.due.replace(due).is_some();
        drop(waiters);
        if has_task {
            self.notifications.due_earlier.notify_one();
        } else {
            let (shared, env) = (Arc::clone(&self.notifications), self.context.env.clone());
            self.context.runtime.spawn(keep_polling(Arc::downgrade(self), shared, env));
        }
    }

    /// The statement that deletes the notifications that were read, or an empty string if there are none. The next request
    /// includes it, so that the deletion needs no commit of its own. If that request fails, the notifications are simply
    /// read again.
    fn delete_read_notes(&self) -> String {
        let read = std::mem::take(&mut self.notifications.waiters().read_tokens);
        if read.is_empty() {
            return String::new();
        }
        let tokens = read.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
        // Force the index, because a scan of the table would wait for rows that other transactions have locked.
        format!(
            "DELETE n FROM leasehold_note n FORCE INDEX (PRIMARY) WHERE peer = x'{}' AND token IN ({tokens});",
            self.context.peer()
        )
    }

    /// The statements that a transaction includes to read the notifications, which saves a separate poll. Pass their rows
    /// to [`record_poll`](Self::record_poll).
    pub(super) fn included_poll(&self) -> String {
        let is_wanted = self.context.config.listen && !self.notifications.waiters().is_empty();
        self.delete_read_notes() + &if is_wanted { self.read_notes() + ";" } else { String::new() }
    }

    /// Postpones the next poll, because the request that was sent at `sent` has read the notifications. See
    /// [`Waiters::postpone`].
    pub(super) fn postpone_poll(&self, sent: Moment) {
        self.notifications.waiters().postpone(sent, self.context.env.now());
    }

    fn read_notes(&self) -> String {
        format!("SELECT id, token FROM leasehold_note WHERE peer = x'{}'", self.context.peer())
    }

    /// Reads this engine's notifications, and its queue position for each lock that is due for that. Returns `None` if the
    /// request fails.
    async fn poll(&self) -> Option<()> {
        if !self.context.config.listen {
            self.notifications.waiters().skip_polls(self.context.env.now());
            return Some(());
        }
        let _turn = self.notifications.poll_gate.lock().await;
        let mut session = self.pool.session(Role::Main).await.ok()?;
        if self.notifications.waiters().is_postponed(self.context.env.now()) {
            session.put_back();
            return Some(());
        }
        let names = self.notifications.waiters().begin_poll(self.context.env.now());
        let (me, mut sql) = (self.context.peer(), self.delete_read_notes());
        for name in &names {
            let queue = format!("FROM leasehold_claim WHERE name = x'{}'", hex(name.as_str()));
            let _ = write!(
                sql,
                "SELECT COALESCE(SUM(IF(held, NULL, weight)) DIV MAX(weight), 0), COUNT(NULLIF(held, TRUE)) {queue}
                    AND seq < (SELECT seq {queue} AND NOT held AND peer = x'{me}' ORDER BY seq LIMIT 1);"
            );
        }
        sql += &self.read_notes();
        let answer = self.context.in_time(read(&mut session.conn, &sql)).await?;
        if !answer.as_ref().is_err_and(error::is_connection_broken) {
            session.put_back();
        }
        self.record_poll(&names, &answer.ok()?).ok()
    }

    /// Records the result of a poll, and notifies the claims that were granted. `rows` has one position for each of
    /// `names`, followed by the notifications.
    pub(super) fn record_poll(&self, names: &[Name], rows: &[Row]) -> Result<(), Cause> {
        let now = self.context.env.now();
        for (name, row) in names.iter().zip(rows) {
            self.notifications.waiters().set_position(
                name,
                Position { turns: get(row, 0)?, waiters: get(row, 1)? },
                now,
            );
        }
        for row in rows.iter().skip(names.len()) {
            let (id, token) = (ClaimId(u128::from_be_bytes(get(row, 0)?)), get(row, 1)?);
            self.notifications.waiters().read_tokens.push(token);
            // Trust the grant only if the server has acknowledged the claim's join. InnoDB can show a commit before it is
            // flushed, so a crash may still lose an unacknowledged join, and its retry may then queue behind another
            // holder. Any other claim is only told to refresh.
            match Token::new(token).filter(|_| self.is_waiting(id)) {
                Some(token) => self.notify(Successor { id, token }),
                None => self.context.inbox.deliver(id, Hint::Look),
            }
        }
        Ok(())
    }
}

/// Polls until no claim waits, or the engine is dropped.
async fn keep_polling(engine: Weak<Inner>, shared: Arc<Notifications>, env: Env) {
    let (mut backoff, mut has_failed) = (BACKOFF, false);
    loop {
        let Some(due) = shared.waiters().next_poll(env.now()) else { return };
        if env.now() < due {
            env.clock.in_time(due, shared.due_earlier.notified()).await;
            continue;
        }
        let Some(engine) = engine.upgrade() else { return };
        if engine.poll().await.is_none() {
            drop(engine);
            has_failed = true;
            env.clock.sleep_until(env.now() + backoff.next_delay()).await;
        } else if std::mem::take(&mut has_failed) {
            backoff.reset();
            // Polling works again after a failure. Tell all waiters to refresh, because a crash or a failover may have lost
            // a notification.
            engine.context.inbox.look();
        }
    }
}
