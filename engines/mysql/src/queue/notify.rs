//! Notifies a waiting claim that it now holds the lock: directly within this engine, and through rows in a
//! table between engines.
//!
//! MySQL has no way for one session to wake another. An engine with waiting claims therefore polls that table on its main
//! connection, at the pace that [`Waiters`] sets. Each call of the general procedure reads the table too, which saves a poll.

use std::fmt::Write;
use std::sync::{Arc, MutexGuard, Weak};
use std::time::Duration;

use leasehold_core::kit::backoff::Backoff;
use leasehold_core::kit::forward::is_forwarding;
use leasehold_core::{ClaimId, ClaimRef, Env, Hint, Hints, Moment, Name, Token};
use mysql_async::{Error as Cause, Row};

use crate::connection::pool::Lane;
use crate::error;
use crate::queue::state::{Inner, Notifications};
use crate::queue::waiters::{Estimate, Position, Waiters};
use crate::schema::sql::{get, hex, rows};
use crate::wire::procedures::{Successor, atomically};

/// The pauses after failed polls.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

impl Inner {
    /// In the lock service, the claim may name another replica as its peer, and is redirected to this one.
    pub(crate) fn watch(self: &Arc<Self>, claim: &ClaimRef) -> Hints {
        let hints = self.context.inbox.watch(claim.id);
        if self.context.config.listen && is_forwarding() {
            self.waits(&claim.name, claim.id, None);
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
        let mut session = self.pool.session(Lane::Main).await.ok()?;
        let read = format!("SELECT 1 FROM leasehold_claim WHERE {this} AND peer <> x'{me}'");
        let mut found = rows(&mut session.conn, read).await.ok()?;
        if !found.is_empty() {
            session.keep();
            session = self.pool.session(Lane::Side).await.ok()?;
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

    /// Polls for the notification of a claim that waits.
    pub(super) fn waits(self: &Arc<Self>, name: &Name, id: ClaimId, estimate: Option<Estimate>) {
        let mut waiters = self.notifications.waiters();
        let due = waiters.add(name, id, estimate, self.context.env.now());
        self.poll_at(waiters, due);
    }

    /// Whether the last response showed this claim waiting.
    pub(super) fn is_waiting(&self, id: ClaimId) -> bool {
        self.notifications.waiters().has(id)
    }

    /// Stops polling for a claim that holds.
    pub(super) fn holds(&self, id: ClaimId) {
        self.notifications.waiters().granted(id, self.context.env.now());
    }

    /// Stops polling for a claim that has ended. The next one of this engine may now be near its turn.
    pub(super) fn is_gone(self: &Arc<Self>, name: &Name, id: ClaimId) {
        let mut waiters = self.notifications.waiters();
        if let Some(due) = waiters.left(name, id, self.context.env.now()) {
            self.poll_at(waiters, due);
        }
    }

    /// Notifies a claim of this engine that it holds.
    pub(super) fn notify(&self, successor: Successor) {
        self.holds(successor.id);
        self.context.inbox.deliver(successor.id, Hint::Held(successor.token));
    }

    fn poll_at(self: &Arc<Self>, mut waiters: MutexGuard<'_, Waiters>, due: Moment) {
        if waiters.due.is_some_and(|planned| planned <= due) {
            return;
        }
        let has_task = waiters.due.replace(due).is_some();
        drop(waiters);
        if has_task {
            self.notifications.earlier.notify_one();
        } else {
            let (shared, env) = (Arc::clone(&self.notifications), self.context.env.clone());
            self.context.runtime.spawn(keep_polling(Arc::downgrade(self), shared, env));
        }
    }

    /// The statement that deletes the notifications that were read, if there are any. The next request includes it, so that it
    /// needs no commit of its own. If that fails, they are read again.
    fn acknowledgement(&self) -> String {
        let read = std::mem::take(&mut self.notifications.waiters().read);
        if read.is_empty() {
            return String::new();
        }
        let tokens = read.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
        // A scan of the table would wait for the rows of other transactions.
        format!(
            "DELETE n FROM leasehold_note n FORCE INDEX (PRIMARY) WHERE peer = x'{}' AND token IN ({tokens});",
            self.context.peer()
        )
    }

    /// The statements that a transaction includes in place of a poll. Pass their rows to [`record_poll`](Self::record_poll).
    pub(super) fn included_poll(&self) -> String {
        let is_wanted = self.context.config.listen && !self.notifications.waiters().is_empty();
        self.acknowledgement() + &if is_wanted { self.read_notes() + ";" } else { String::new() }
    }

    /// See [`Waiters::rest`].
    pub(super) fn postpone_poll(&self, sent: Moment) {
        self.notifications.waiters().rest(sent, self.context.env.now());
    }

    fn read_notes(&self) -> String {
        format!("SELECT id, token FROM leasehold_note WHERE peer = x'{}'", self.context.peer())
    }

    /// Reads this engine's notifications, and the positions that are due. `None` if that fails.
    async fn poll(&self) -> Option<()> {
        if !self.context.config.listen {
            self.notifications.waiters().skip_polls(self.context.env.now());
            return Some(());
        }
        let _turn = self.notifications.turn.lock().await;
        let mut session = self.pool.session(Lane::Main).await.ok()?;
        if self.notifications.waiters().is_resting(self.context.env.now()) {
            session.keep();
            return Some(());
        }
        let names = self.notifications.waiters().begin_poll(self.context.env.now());
        let (me, mut sql) = (self.context.peer(), self.acknowledgement());
        for name in &names {
            let queue = format!("FROM leasehold_claim WHERE name = x'{}'", hex(name.as_str()));
            let _ = write!(
                sql,
                "SELECT COALESCE(SUM(IF(held, NULL, weight)) DIV MAX(weight), 0), COUNT(NULLIF(held, TRUE)) {queue}
                    AND seq < (SELECT seq {queue} AND NOT held AND peer = x'{me}' ORDER BY seq LIMIT 1);"
            );
        }
        sql += &self.read_notes();
        let answer = self.context.in_time(rows(&mut session.conn, sql)).await?;
        if !answer.as_ref().is_err_and(error::is_of_the_connection) {
            session.keep();
        }
        self.record_poll(&names, &answer.ok()?).ok()
    }

    /// `rows` has the position of each name, and then the notifications.
    pub(super) fn record_poll(&self, names: &[Name], rows: &[Row]) -> Result<(), Cause> {
        let now = self.context.env.now();
        for (name, row) in names.iter().zip(rows) {
            self.notifications.waiters().position(
                name,
                Position { turns: get(row, 0)?, waiters: get(row, 1)? },
                now,
            );
        }
        for row in rows.iter().skip(names.len()) {
            let (id, token) = (ClaimId(u128::from_be_bytes(get(row, 0)?)), get(row, 1)?);
            self.notifications.waiters().read.push(token);
            // InnoDB can show a commit before it is flushed. A crash may then lose a join that was not acknowledged, and its retry may
            // queue behind another holder.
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
            env.clock.in_time(due, shared.earlier.notified()).await;
            continue;
        }
        let Some(engine) = engine.upgrade() else { return };
        if engine.poll().await.is_none() {
            drop(engine);
            has_failed = true;
            env.clock.sleep_until(env.now() + backoff.next_delay()).await;
        } else if std::mem::take(&mut has_failed) {
            backoff.reset();
            // A crash or a failover may have lost a notification.
            engine.context.inbox.look();
        }
    }
}
