//! The driver's requests to the engine, each sent once the scheduler allows it.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::oneshot;

use crate::claim::{Claim, Refresh};
use crate::client::Shared;
use crate::client::admission::gate;
use crate::client::admission::scheduler::Order;
use crate::client::hold::Hold;
use crate::client::leave::Leaving;
use crate::client::registry::LEAVE_REPEAT;
use crate::clock::Moment;
use crate::engine::Answers;
use crate::engine::{Batch, Left, Standing};
use crate::error::Result;
use crate::util::backoff::Backoff;

/// How long a `leave` may take. The timeout quadruples with each retry, because repeating requests makes a slow engine
/// slower.
const LEAVE_TIMEOUT: Backoff = Backoff::new(LEAVE_REPEAT, Duration::from_secs(16));

pub(crate) type Permit = gate::Permit<Unsent>;

/// A request that the scheduler holds back.
#[derive(Debug)]
pub(crate) enum Unsent {
    Join(UnsentJoin),
    Refresh { hold: Arc<Hold>, refresh: Refresh, due: Moment },
    Leave(Leaving),
}

#[derive(Debug)]
pub(crate) struct UnsentJoin {
    pub(super) claim: Claim,
    pub(super) order: Order,
    pub(super) is_try: bool,
    /// Whether the join may be sent as a try instead, if the engine has no room for more waiters.
    pub(super) may_poll: bool,
    /// Receives the time at which the join is sent, and whether it is sent as a try. If the receiver has closed, the join is
    /// not sent.
    pub(super) sent: oneshot::Sender<(Moment, bool)>,
    pub(super) answer: oneshot::Sender<Answers<Standing>>,
}

/// Leaves with their answers, if those came in time.
pub(super) type LeaveAnswers = (Vec<Leaving>, Option<Batch<Result<Left>>>);

impl Shared {
    /// Sends requests of one kind, and applies the answers. The answers to leaves are returned instead, because the driver
    /// retries those that failed.
    pub(super) async fn send(&self, permit: Permit, requests: Vec<Unsent>) -> Option<LeaveAnswers> {
        let (mut joins, mut refreshes, mut leaves) = (Vec::new(), Vec::new(), Vec::new());
        for request in requests {
            match request {
                Unsent::Join(join) => joins.push(join),
                // Skip a refresh that is no longer needed. While it was held back, another refresh of its claim may have
                // been answered.
                Unsent::Refresh { hold, refresh, due } => {
                    refreshes.extend(hold.needs_refresh(due).then_some((hold, refresh)))
                }
                Unsent::Leave(leaving) => leaves.push(leaving),
            }
        }
        if !leaves.is_empty() {
            return Some(self.send_leaves(permit, leaves).await);
        }
        if joins.is_empty() {
            self.send_refreshes(permit, refreshes).await;
        } else if !self.registry.is_closed() {
            self.send_joins(permit, joins).await;
        }
        None
    }

    async fn send_joins(&self, permit: Permit, joins: Vec<UnsentJoin>) {
        let polls = permit.must_not_queue() && joins.iter().all(|join| join.may_poll);
        let timeout = joins.iter().map(|join| join.claim.waiting_ttl()).max().unwrap_or_default();
        let batches = match joins[0].order {
            Order::Exact => vec![joins],
            Order::Any => joins.into_iter().map(|join| vec![join]).collect(),
        };
        let sent = self.env.now();
        let mut calls = pin!(join_all(batches.into_iter().map(|batch| self.send_join_batch(batch, polls))));
        match self.env.clock.in_time(sent + timeout, &mut calls).await {
            Some(answers) => permit.joined(answers.into_iter().flatten().next().as_deref()),
            None => {
                // Free the permit, so that the lock's next joins can be sent. Keep awaiting these joins, because their
                // withdrawals must wait for the answers.
                drop(permit);
                calls.await;
            }
        }
    }

    /// Sends the joins that are not cancelled, and passes the answers on.
    async fn send_join_batch(&self, joins: Vec<UnsentJoin>, polls: bool) -> Option<Batch<Result<Standing>>> {
        let (now, is_try) = (self.env.now(), polls || joins[0].is_try);
        let wanted = joins
            .into_iter()
            .filter_map(|join| join.sent.send((now, is_try)).is_ok().then_some((join.claim, join.answer)));
        let (claims, callers): (Vec<_>, Vec<_>) = wanted.unzip();
        let timeout = claims.iter().map(|claim| claim.ttl).max()?;
        let mut reply = self.join(&claims, is_try);
        let answers = self.env.clock.in_time(now + timeout, &mut reply).await;
        self.report_request("join", now, answers.as_ref());
        for (caller, answer) in callers.into_iter().zip(answers.as_ref()?) {
            // If the caller has been dropped, the driver awaits this answer instead, unless the driver has ended.
            drop(
                caller
                    .send(Answers { results: Batch::from_buf([answer.clone()]), resent: reply.was_resent() }),
            );
        }
        answers
    }

    async fn send_refreshes(&self, permit: Permit, claims: Vec<(Arc<Hold>, Refresh)>) {
        let (holds, batch): (Vec<_>, Vec<_>) = claims.into_iter().unzip();
        let Some(longest) = batch.iter().map(|refresh| refresh.ttl).max() else { return };
        // Read the clock before the call, because some engines send the request when called, not when polled.
        let sent = self.env.now();
        let answers = self.env.clock.in_time(sent + longest, self.engine.refresh(&batch)).await;
        permit.answered(answers.as_deref());
        self.report_request("refresh", sent, answers.as_ref());
        // A refresh that got no answer for a whole TTL is simply dropped, because it has been repeated in the meantime.
        let now = self.env.now();
        for (hold, answer) in holds.iter().zip(answers.into_iter().flatten()) {
            self.apply_answer(hold, answer, sent, now);
        }
    }

    async fn send_leaves(&self, permit: Permit, asked: Vec<Leaving>) -> LeaveAnswers {
        let sent = self.env.now();
        // Skip the request if all of its claims have expired while it was held back.
        if asked.iter().all(|leaving| sent > leaving.until + LEAVE_REPEAT) {
            return (asked, None);
        }
        let batch: Vec<_> = asked.iter().map(|leaving| leaving.leave.clone()).collect();
        let failures = asked.iter().map(|leaving| leaving.failures).max().unwrap_or(0);
        let until = sent + LEAVE_TIMEOUT.delay_after(failures.saturating_mul(2));
        let answers = self.env.clock.in_time(until, self.engine.leave(&batch)).await;
        permit.answered(answers.as_deref());
        self.report_request("leave", sent, answers.as_ref());
        (asked, answers)
    }
}
