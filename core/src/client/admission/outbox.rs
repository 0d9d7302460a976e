//! Joins that the driver sends for their callers: those from the backlog, and those that the throttle holds back.
//!
//! Concurrent requests can overtake each other, but a batch is applied in order. So each lock has one batch in flight, and callers
//! reach the engine's queue in the order of the backlog. But some engines take a round trip for each claim of a batch, and answer
//! all of them at its end. Consecutive readers, permits, tries and callers with little time left are therefore sent as concurrent
//! requests.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::future::join_all;
use hashbrown::HashMap;
use tokio::sync::oneshot;

use crate::claim::{Claim, WAITING_TTL_MAX};
use crate::client::{Client, Shared, unanswered};
use crate::clock::Moment;
use crate::engine::{Batch, Reply, Standing};
use crate::error::Result;
use crate::name::Name;

/// The unsent joins of each lock. A lock has an entry while a task of the driver works on it.
#[derive(Debug, Default)]
pub(crate) struct Outbox(Mutex<HashMap<Name, VecDeque<Unsent>>>);

#[derive(Debug)]
struct Unsent {
    claim: Claim,
    is_try: bool,
    /// Whether it must keep its position among the adjacent joins.
    in_order: bool,
    sent: oneshot::Sender<Moment>,
    answer: oneshot::Sender<Result<Standing>>,
}

/// A join in the outbox.
pub(crate) struct Posted {
    /// When it was sent; closed if it never will be. Closing it cancels a join that has not been sent.
    pub(crate) sent: oneshot::Receiver<Moment>,
    pub(crate) reply: Reply<Standing>,
}

impl Outbox {
    fn lock(&self) -> MutexGuard<'_, HashMap<Name, VecDeque<Unsent>>> {
        // Nothing under this lock can panic between two changes that belong together.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The next joins of a lock, all of one kind. If there are none, its entry is removed.
    fn take(&self, name: &Name, most: usize) -> Option<Vec<Unsent>> {
        let mut locks = self.lock();
        let unsent = locks.get_mut(name)?;
        let kind = |join: &Unsent| (join.in_order, join.is_try);
        let Some(first) = unsent.front().map(kind) else {
            locks.remove(name);
            return None;
        };
        let alike = unsent.iter().take(most).take_while(|join| kind(join) == first).count();
        Some(unsent.drain(..alike).collect())
    }

    /// Fails every unsent join, because the driver has ended.
    pub(crate) fn clear(&self) {
        let unsent = std::mem::take(&mut *self.lock());
        drop(unsent);
    }
}

impl Client {
    /// Has the driver send a join, after the earlier ones for the same lock. The caller's timeout ends at `until`.
    pub(crate) fn post(&self, claim: Claim, is_try: bool, until: Moment) -> Posted {
        let shared = self.shared();
        let in_order =
            claim.weight == claim.capacity && !is_try && until > shared.env.now() + WAITING_TTL_MAX;
        let ((report_sent, sent), (report_answer, answer)) = (oneshot::channel(), oneshot::channel());
        let name = claim.name.clone();
        let mut locks = shared.outbox.lock();
        let is_new = !locks.contains_key(&name);
        locks.entry_ref(&name).or_default().push_back(Unsent {
            claim,
            is_try,
            in_order,
            sent: report_sent,
            answer: report_answer,
        });
        drop(locks);
        if is_new && !shared.registry.defer(Box::pin(send_all(Arc::clone(&self.life.shared), name))) {
            shared.outbox.clear();
        }
        let reply =
            async move { Batch::from_buf([answer.await.unwrap_or_else(|_| Err(unanswered("lock")))]) };
        Posted { sent, reply: Reply::later(reply) }
    }
}

async fn send_all(shared: Arc<Shared>, name: Name) {
    while let Some(joins) = shared.outbox.take(&name, shared.batch_size()) {
        let _permits = shared.throttle.joins.acquire_many(joins.len() as u32).await;
        shared.throttle.breaker.wait().await;
        if shared.registry.is_closed() {
            continue;
        }
        if joins[0].in_order {
            send(&shared, joins).await;
        } else {
            join_all(joins.into_iter().map(|join| send(&shared, vec![join]))).await;
        }
    }
}

/// Sends the joins that are not cancelled, which are all of one kind, as one batch, and passes the answers on.
async fn send(shared: &Shared, joins: Vec<Unsent>) {
    let (now, is_try) = (shared.env.now(), joins[0].is_try);
    let wanted =
        joins.into_iter().filter_map(|join| join.sent.send(now).is_ok().then_some((join.claim, join.answer)));
    let (claims, callers): (Vec<_>, Vec<_>) = wanted.unzip();
    let Some(timeout) = claims.iter().map(Claim::waiting_ttl).max() else { return };
    let answers = shared.env.clock.in_time(now + timeout, shared.join(&claims, is_try)).await;
    shared.report_request("join", now, answers.as_ref());
    let Some(answers) = answers else { return };
    shared.throttle.record_answers(&answers, shared.env.now());
    for (caller, answer) in callers.into_iter().zip(answers) {
        // A caller that has gone has left its reply to the driver, unless that has ended.
        drop(caller.send(answer));
    }
}
