//! Runs items through `leasehold_work`: chooses the row lock and how long to wait for it, and retries.
//!
//! Two rules keep waiters from delaying a holder when commits are slow. First, a waiter's request takes a shared row lock
//! if it can, so that many such requests commit together. Second, if a waiter's request needs the exclusive row lock, it
//! waits at most half as long as a holder's request does. The server grants row locks in order, so the waiters' requests
//! that are ahead of a holder's time out before the holder's does.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use leasehold_core::claim::Manner;
use leasehold_core::{Error, ErrorKind, Moment};

use crate::connection::pool::Role;
use crate::connection::stall::find_blocker;
use crate::error;
use crate::queue::answer::Answers;
use crate::queue::entry::{Entry, fail, groups, items, settle, unanswered};
use crate::queue::state::{Failure, Inner};
use crate::wire::item::{Item, by_lock};
use crate::wire::procedures::{self, RowLock};

/// The shortest wait for a row lock. It is not zero because, when several processes contend for a lock, most requests find
/// its row locked for a moment.
const MIN_WAIT: Duration = Duration::from_millis(20);
/// The longest wait for a row lock on the main connection. It also limits how long a waiter's request waits for an
/// exclusive row lock.
const SHORT_WAIT: Duration = Duration::from_millis(250);
/// How long a retry waits for a row lock on the second connection. This is just under the session's lock timeout of one
/// second, so that it expires first.
const LONG_WAIT: Duration = Duration::from_millis(900);
/// Items whose rows stay locked fail after this time.
const RETRY_FOR: Duration = Duration::from_secs(1);
/// The pause between attempts that cannot wait for a row.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    First,
    Retry,
    /// A retry that skips all locked rows.
    NoWait,
}

fn is_one_lock(items: &[Item<'_>]) -> bool {
    by_lock(items).nth(1).is_none()
}

impl Inner {
    /// Makes the first attempt, on the main connection. The items must be sorted by name. Those that need a retry get no
    /// answer.
    pub(super) async fn call_procedure(self: &Arc<Self>, items: &[Item<'_>]) -> Answers {
        if items.is_empty() {
            return Vec::new();
        }
        // A caller that times out and locks again puts a waiter's leave and a new join into one batch. Run them separately,
        // so that each can use a shared row lock. Together they would need the exclusive lock, which on a slow server makes
        // the next callers time out too.
        let is_split = self.uses_shared_locks
            && matches!(items, [leave @ Item::Leave(_), join @ Item::Join(_)]
                if leave.name() == join.name() && leave.id() != join.id() && self.is_waiting(leave.id()));
        let mut answers = Vec::with_capacity(items.len());
        for items in items.chunks(if is_split { 1 } else { items.len() }) {
            answers.extend(match self.attempt(Role::Main, Attempt::First, items).await {
                Ok(answers) => answers,
                Err(Failure::RowLocked | Failure::RolledBack(_)) => vec![None; items.len()],
                Err(Failure::Final(error)) => vec![Some(Err(error)); items.len()],
            });
        }
        answers
    }

    /// Retries entries until each has an answer. `began` is the time at which the retries started.
    ///
    /// An attempt waits only for the first lock's row. The transaction that blocks it has usually locked the other rows
    /// too, so all become free together and the items share one commit.
    pub(super) async fn retry(self: &Arc<Self>, entries: &[&Entry<'_>], began: Moment) {
        let (env, address) = (&self.context.env, &self.context.address);
        let elapsed = || env.now().since(began);
        let attempt = if elapsed() < RETRY_FOR { Attempt::Retry } else { Attempt::NoWait };
        loop {
            let entries = unanswered(entries);
            if entries.is_empty() {
                return;
            }
            let pending = items(&entries);
            // At first, retry a single lock on the main connection. A burst of clients on one lock is over sooner than each
            // of them could open a second connection.
            let is_one_lock = is_one_lock(&pending);
            let is_burst = is_one_lock && elapsed() < RETRY_FOR / 2 && !self.pool.has_second();
            let role = if is_burst { Role::Main } else { Role::Second };
            let mut result = self.attempt(role, attempt, &pending).await;
            let has_waited = matches!(result, Err(Failure::RowLocked));
            if has_waited && !is_one_lock {
                result = self.attempt(role, Attempt::NoWait, &pending).await;
            }
            match result {
                Ok(answers) => settle(&entries, answers),
                Err(Failure::RowLocked) => {}
                Err(Failure::RolledBack(_)) if !is_one_lock => {
                    for group in groups(&entries) {
                        Box::pin(self.retry(group, began)).await;
                    }
                }
                Err(Failure::RolledBack(cause))
                    if (error::is_retryable(&cause) || error::is_dropped(&cause))
                        && elapsed() < self.context.config.timeout =>
                {
                    continue;
                }
                Err(Failure::RolledBack(cause)) => fail(&entries, &error::request("request", address, cause)),
                Err(Failure::Final(error)) => fail(&entries, &error),
            }
            if entries.iter().all(|entry| entry.is_unanswered()) {
                if elapsed() >= RETRY_FOR {
                    fail(&entries, &Box::pin(self.blocked_error()).await);
                } else if !has_waited {
                    env.clock.sleep_until(env.now() + RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Runs the items in one transaction. If that used a shared row lock which turned out not to be enough, it runs a
    /// second transaction with the exclusive lock.
    async fn attempt(
        self: &Arc<Self>,
        role: Role,
        attempt: Attempt,
        items: &[Item<'_>],
    ) -> Result<Answers, Failure> {
        let mut may_share =
            self.uses_shared_locks && matches!(items, [item] if self.is_for_waiter(item, attempt));
        loop {
            let mut session = self.session(role).await?;
            let row_lock = match self.row_wait(session.role, attempt, items) {
                None => RowLock::NoWait,
                Some(limit) if may_share => RowLock::Shared(self.jittered(limit)),
                Some(limit) if items.iter().any(|item| self.is_for_holder(item)) => RowLock::Exclusive(limit),
                Some(limit) => RowLock::Exclusive(self.jittered((limit / 2).min(SHORT_WAIT))),
            };
            // Include a poll for notifications, except with new tries: a poll may delete rows, and a refused try should
            // write nothing.
            let extra = if self.are_new_tries(items) { String::new() } else { self.included_poll() };
            let sent = self.context.env.now();
            let work = procedures::work(&mut session.conn, self.context.peer(), row_lock, &extra, items);
            let result = self.context.timed("request", pin!(work)).await;
            // Postpone the next poll before returning the connection, so that a poll that is already waiting for the
            // connection is skipped.
            if matches!(result, Ok(Ok(_))) && !extra.is_empty() {
                self.postpone_poll(sent);
            }
            let (reply, notes) = self.finish(session, result)?;
            let answers = self.answers(items, reply);
            if !is_one_lock(items) && answers.iter().any(Option::is_none) {
                self.set_crowded(true);
            }
            // A notification that cannot be read only delays its waiter until the next refresh.
            let _ = self.record_poll(&[], &notes);
            if !matches!(row_lock, RowLock::Shared(_)) || answers[0].is_some() {
                return Ok(answers);
            }
            may_share = false;
        }
    }

    /// How long an attempt may wait for its first lock's row, or `None` if it must not wait. `role` is the connection that
    /// the pool actually provided.
    fn row_wait(&self, role: Role, attempt: Attempt, items: &[Item<'_>]) -> Option<Duration> {
        match (attempt, role) {
            (Attempt::NoWait, _) => None,
            (_, Role::Main) if !is_one_lock(items) => None,
            (Attempt::First, _) if self.are_new_tries(items) => None,
            (_, Role::Second) => Some(LONG_WAIT),
            // The wait on the main connection is a compromise. A request that times out loses its place in the server's
            // queue for the row, but a long wait here delays the renewals of other locks. If a row stays locked, the second
            // connection opens and takes over the waiting, so the main one then waits only briefly.
            (_, Role::Main) if self.pool.has_second() => Some(MIN_WAIT),
            (_, Role::Main) => {
                let shortest_ttl = Duration::from_millis(self.shortest_ttl.load(Ordering::Relaxed));
                Some((shortest_ttl / 8).clamp(MIN_WAIT, SHORT_WAIT))
            }
        }
    }

    /// A random duration between half of `limit` and `limit`. If all requests had the same limit, the one that gets the row
    /// would always be the oldest, which is about to time out. If its timeout fires just after it gets the row, the row
    /// stays locked for a round trip, until the client has rolled back.
    fn jittered(&self, limit: Duration) -> Duration {
        limit - limit / 2048 * (self.context.env.rng.next() % 1024) as u32
    }

    /// Whether the item will probably not change who holds the lock, so that a shared row lock is enough. A wrong guess
    /// costs only time.
    fn is_for_waiter(&self, item: &Item<'_>, attempt: Attempt) -> bool {
        match item {
            Item::Join(_) | Item::Try(_) if attempt == Attempt::Retry => true,
            // Assume that the join will queue if the lock was contended. Assume the same if the lock is new to this engine
            // or has just failed the fast path, because it may then have a burst of callers.
            Item::Join(claim) => self.contended.has(&claim.name) || !self.off_fast_path.has(&claim.name),
            Item::Leave(leave) if leave.manner != Manner::Release => false,
            _ => self.is_waiting(item.id()),
        }
    }

    fn is_for_holder(&self, item: &Item<'_>) -> bool {
        item.claim().is_none() && !self.is_waiting(item.id())
    }

    fn are_new_tries(&self, items: &[Item<'_>]) -> bool {
        items.iter().all(|item| item.is_try() && !self.is_waiting(item.id()))
    }

    /// The error for a request that could not lock its row in time. A wait for a table lock times out in the same way, so
    /// this first looks for such a cause to name.
    async fn blocked_error(&self) -> Error {
        let cause = async {
            let mut session = self.session(Role::Second).await.ok()?;
            let cause = self.context.in_time(find_blocker(&mut session.conn)).await?.ok()?;
            session.put_back();
            cause
        };
        let address = &self.context.address;
        match cause.await {
            Some(cause) => {
                Error::new(ErrorKind::Unavailable, "request", cause.to_string()).with("database", address)
            }
            None => error::row_locked(address),
        }
    }
}
