//! Runs items through `leasehold_work`: chooses the row lock and how long to wait for it, and retries.
//!
//! Two rules keep waiters from delaying a holder when commits are slow. A waiter's request takes a shared row lock if it can, so
//! that many of them commit together. If it needs the exclusive lock, it waits at most half as long as a holder does. The server
//! grants row locks in order, so the waiters ahead of a holder have given up before the holder does.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use leasehold_core::claim::Manner;
use leasehold_core::{Error, ErrorKind, Moment};

use crate::connection::pool::Lane;
use crate::connection::stall::obstacle;
use crate::error;
use crate::queue::answer::{Answers, fail_all, fill, unanswered};
use crate::queue::state::{Failure, Inner};
use crate::wire::item::{Item, by_lock};
use crate::wire::procedures::{self, RowLock};

/// The shortest wait for a row. Between processes, most requests for a contended lock find it locked for a moment.
const MIN_WAIT: Duration = Duration::from_millis(20);
/// The longest wait on the main connection, and of a waiter for the exclusive lock.
const SHORT_WAIT: Duration = Duration::from_millis(250);
/// How long a retry waits on the second connection. It ends before the session's lock timeout of one second.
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
    /// The first attempt, on the main connection. The items are sorted by name.
    pub(super) async fn call_procedure(self: &Arc<Self>, items: &[Item<'_>]) -> Answers {
        if items.is_empty() {
            return Vec::new();
        }
        // A caller that times out and asks again has a leave and a join in one batch. Together they would need the exclusive lock,
        // which on a slow server makes the next callers time out too.
        let is_split = self.shares_rows
            && matches!(items, [leave @ Item::Leave(_), join @ Item::Join(_)]
                if leave.name() == join.name() && leave.id() != join.id() && self.is_waiting(leave.id()));
        let mut answers = Vec::with_capacity(items.len());
        for items in items.chunks(if is_split { 1 } else { items.len() }) {
            answers.extend(match self.attempt(Lane::Main, Attempt::First, items).await {
                Ok(answers) => answers,
                Err(Failure::RowLocked | Failure::RolledBack(_)) => vec![None; items.len()],
                Err(Failure::Final(error)) => fail_all(items, &error),
            });
        }
        answers
    }

    /// Retries items until each has an answer. An attempt waits only for the first row. The same transaction has usually locked
    /// the others, so they become free with it and share one commit. The retries have `began` at this time.
    pub(super) async fn retry(self: &Arc<Self>, items: &[Item<'_>], began: Moment) -> Answers {
        let (env, address) = (&self.context.env, &self.context.address);
        let elapsed = || env.now().since(began);
        let attempt = if elapsed() < RETRY_FOR { Attempt::Retry } else { Attempt::NoWait };
        let mut answers: Answers = vec![None; items.len()];
        loop {
            let pending = unanswered(items, &answers);
            if pending.is_empty() {
                return answers;
            }
            // A burst of clients on one lock passes sooner than each of them could open a second connection.
            let is_one_lock = is_one_lock(&pending);
            let is_burst = is_one_lock && elapsed() < RETRY_FOR / 2 && !self.pool.has_side();
            let lane = if is_burst { Lane::Main } else { Lane::Side };
            let mut result = self.attempt(lane, attempt, &pending).await;
            let has_waited = matches!(result, Err(Failure::RowLocked));
            if has_waited && !is_one_lock {
                result = self.attempt(lane, Attempt::NoWait, &pending).await;
            }
            let mut new = match result {
                Ok(new) => new,
                Err(Failure::RowLocked) => vec![None; pending.len()],
                Err(Failure::RolledBack(_)) if !is_one_lock => {
                    let mut new = Vec::with_capacity(pending.len());
                    for of_lock in by_lock(&pending) {
                        new.extend(Box::pin(self.retry(of_lock, began)).await);
                    }
                    new
                }
                Err(Failure::RolledBack(cause))
                    if (error::is_passing(&cause) || error::is_dropped(&cause))
                        && elapsed() < self.context.config.timeout =>
                {
                    continue;
                }
                Err(Failure::RolledBack(cause)) => {
                    fail_all(&pending, &error::request("request", address, cause))
                }
                Err(Failure::Final(error)) => fail_all(&pending, &error),
            };
            if new.iter().all(Option::is_none) {
                if elapsed() >= RETRY_FOR {
                    new = fail_all(&pending, &Box::pin(self.blocked()).await);
                } else if !has_waited {
                    env.clock.sleep_until(env.now() + RETRY_PAUSE).await;
                }
            }
            fill(&mut answers, new);
        }
    }

    /// Runs one transaction, and a second with the exclusive lock if a shared one was not enough.
    async fn attempt(
        self: &Arc<Self>,
        lane: Lane,
        attempt: Attempt,
        items: &[Item<'_>],
    ) -> Result<Answers, Failure> {
        let mut may_share =
            self.shares_rows && matches!(items, [item] if self.concerns_a_waiter(item, attempt));
        loop {
            let mut session = self.session(lane).await?;
            let row_lock = match self.row_wait(session.lane, attempt, items) {
                None => RowLock::NoWait,
                Some(limit) if may_share => RowLock::Shared(self.jittered(limit)),
                Some(limit) if items.iter().any(|item| self.is_of_holder(item)) => RowLock::Exclusive(limit),
                Some(limit) => RowLock::Exclusive(self.jittered((limit / 2).min(SHORT_WAIT))),
            };
            // A try that is refused should not write.
            let extra = if self.are_new_tries(items) { String::new() } else { self.included_poll() };
            let sent = self.context.env.now();
            let work = procedures::work(&mut session.conn, self.context.peer(), row_lock, &extra, items);
            let result = self.context.answer("request", pin!(work)).await;
            // Before the connection is free, so that a poll that waits for it is skipped.
            if matches!(result, Ok(Ok(_))) && !extra.is_empty() {
                self.postpone_poll(sent);
            }
            let (reply, notes) = self.finish(session, result)?;
            let answers = self.answers(items, reply);
            // A notification that cannot be read only delays its waiter until the next refresh.
            let _ = self.record_poll(&[], &notes);
            if !matches!(row_lock, RowLock::Shared(_)) || answers[0].is_some() {
                return Ok(answers);
            }
            may_share = false;
        }
    }

    /// How long an attempt may wait for its first row, on the connection that it has got.
    fn row_wait(&self, lane: Lane, attempt: Attempt, items: &[Item<'_>]) -> Option<Duration> {
        match (attempt, lane) {
            (Attempt::NoWait, _) => None,
            (_, Lane::Main) if !is_one_lock(items) => None,
            (Attempt::First, _) if self.are_new_tries(items) => None,
            (_, Lane::Side) => Some(LONG_WAIT),
            // A request that times out loses its place in the server's queue for the row, but a wait on this connection delays
            // the renewals of other locks. If a row stays locked, the second connection opens and takes over the waiting.
            (_, Lane::Main) if self.pool.has_side() => Some(MIN_WAIT),
            (_, Lane::Main) => {
                let shortest_ttl = Duration::from_millis(self.shortest_ttl.load(Ordering::Relaxed));
                Some((shortest_ttl / 8).clamp(MIN_WAIT, SHORT_WAIT))
            }
        }
    }

    /// Between half of `limit` and all of it. With equal limits, the request that gets the row would always be the one about to time
    /// out. If its timeout strikes just after that, the row stays locked for a round trip, until the client has rolled back.
    fn jittered(&self, limit: Duration) -> Duration {
        limit - limit / 2048 * (self.context.env.rng.next() % 1024) as u32
    }

    /// Whether the item will probably leave the holders as they are. A wrong guess costs only time.
    fn concerns_a_waiter(&self, item: &Item<'_>, attempt: Attempt) -> bool {
        match item {
            Item::Join(_) | Item::Try(_) if attempt == Attempt::Retry => true,
            // A lock that is new to this engine, or that has just failed the fast path, may have a burst of callers.
            Item::Join(claim) => self.contended.has(&claim.name) || !self.in_claim_table.has(&claim.name),
            Item::Leave(leave) if leave.manner != Manner::Release => false,
            _ => self.is_waiting(item.id()),
        }
    }

    fn is_of_holder(&self, item: &Item<'_>) -> bool {
        item.claim().is_none() && !self.is_waiting(item.id())
    }

    fn are_new_tries(&self, items: &[Item<'_>]) -> bool {
        items.iter().all(|item| item.is_try() && !self.is_waiting(item.id()))
    }

    /// The error for a lock's row that could not be locked. A wait for its table ends in the same way.
    async fn blocked(&self) -> Error {
        let cause = async {
            let mut session = self.session(Lane::Side).await.ok()?;
            let cause = self.context.in_time(obstacle(&mut session.conn)).await?.ok()?;
            session.keep();
            cause
        };
        let address = &self.context.address;
        match cause.await {
            Some(cause) => {
                Error::new(ErrorKind::Unavailable, "request", cause.to_string()).with("database", address)
            }
            None => error::kept(address),
        }
    }
}
