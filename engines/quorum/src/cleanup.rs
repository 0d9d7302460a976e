//! Background cleanup: finishes requests that are still in flight when no caller waits for them, and retries
//! leaves until they are confirmed.
//!
//! The last replies of a round nearly always arrive just after the round is decided, and report success. The
//! cleanup task is therefore not woken for each one; it checks all leftover requests together, after a delay.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use leasehold_core::clock::Sleep;
use leasehold_core::engine::{Left, Refusal, Standing};
use leasehold_core::kit::backoff::Backoff;
use leasehold_core::{
    Batch, Claim, ClaimId, ClaimRef, Engine, Leave, Manner, Moment, Refresh, Reply, Result,
};
use tokio::sync::Notify;

use crate::claims::id_of;
use crate::node::Node;
use crate::shared::Shared;

/// How long leftover requests wait before the cleanup task checks them.
const LIES: Duration = Duration::from_millis(5);
/// The first and the longest pause between two tries to leave.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), TIMEOUT);
/// How long the cleanup task waits for a node to answer. Also the longest delay between two retries.
const TIMEOUT: Duration = Duration::from_secs(1);
/// When a node is asked again that has a holder in its queue: several times within the life of one that waits.
const LETS_IN: Duration = Duration::from_secs(1);

/// A request that nobody waits for.
#[derive(Debug)]
pub(crate) struct Leftover {
    pub(crate) node: usize,
    /// When what it may leave behind is dead.
    pub(crate) until: Moment,
    pub(crate) work: Work,
}

/// What was asked for.
#[derive(Debug)]
pub(crate) enum Work {
    /// A `join` on its way. A `leave` that is sent meanwhile may overtake it.
    Join { key: ClaimRef, nth: u16, reply: Reply<Standing> },
    /// A claim that stands in a node's queue, while others may have made it a hold. The node will let it in, but then keeps
    /// it no longer than one that waits, unless it is asked again; the next renewal may be too late for that.
    Queued { key: ClaimRef, nth: u16 },
    /// A try that this node has refused, and that a majority may have granted. A holder joins this node too, so that the lock
    /// tolerates as many failures as any other.
    Refused { key: ClaimRef, nth: u16 },
    /// A renewal, and which of its claims others have confirmed. A node may have to be asked twice, for it may have forgotten
    /// the script, and nobody asks it the second time if the answer is dropped.
    Refresh { confirmed: Batch<Option<ClaimId>>, reply: Reply<Standing> },
    /// A `leave`, and the request if it has not failed yet.
    Leave { leaves: Batch<Leave>, reply: Option<Reply<Left>> },
}

impl Work {
    /// What remains to be done at a node after this answer, if the claim is held by a majority.
    pub(crate) fn after(answer: &Result<Standing>, key: &ClaimRef, nth: u16) -> Option<Self> {
        match answer {
            Ok(Standing::Queued { .. }) => Some(Self::Queued { key: key.clone(), nth }),
            Ok(Standing::Refused(Refusal::Busy)) => Some(Self::Refused { key: key.clone(), nth }),
            _ => None,
        }
    }
}

/// The requests that the cleanup task has not checked yet.
#[derive(Debug, Default)]
pub(crate) struct Leftovers {
    inner: Mutex<Inner>,
    wake: Notify,
}

#[derive(Debug, Default)]
struct Inner {
    lying: Vec<Leftover>,
    closed: bool,
}

impl Leftovers {
    pub(crate) fn extend(&self, left: impl IntoIterator<Item = Leftover>) {
        let mut left = left.into_iter().peekable();
        if left.peek().is_none() {
            return;
        }
        let mut inner = self.lock();
        let first = inner.lying.is_empty();
        inner.lying.extend(left);
        drop(inner);
        if first {
            self.wake.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Nobody is left who could have any.
    pub(crate) fn close(&self) {
        self.lock().closed = true;
        self.wake.notify_one();
    }

    fn is_closed(&self) -> bool {
        self.lock().closed
    }

    fn take(&self) -> Vec<Leftover> {
        std::mem::take(&mut self.lock().lying)
    }
}

/// The background cleanup task of a quorum. The caller that creates the quorum must run it.
#[derive(Debug)]
#[must_use = "unless it runs, failed attempts stay on the nodes until they expire"]
pub struct Tail {
    pub(crate) shared: Arc<Shared>,
}

impl Tail {
    /// Runs until the quorum is dropped and all its claims have been removed or have expired.
    pub async fn run(self) {
        let Self { shared } = self;
        let mut running = FuturesUnordered::new();
        let mut lies: Option<Sleep> = None;
        loop {
            let closed = shared.leftovers.is_closed();
            if closed || lies.is_none() {
                let left = shared.leftovers.take().into_iter().filter_map(|left| shared.glance(left));
                running.extend(left.map(|left| finish(Arc::clone(&shared), left)));
            }
            if closed && running.is_empty() {
                return;
            }
            tokio::select! {
                biased;
                () = shared.leftovers.wake.notified() => {
                    lies.get_or_insert_with(|| shared.env.clock.sleep_until(shared.env.now() + LIES));
                }
                () = async { if let Some(lies) = &mut lies { lies.await } }, if lies.is_some() => lies = None,
                Some(()) = running.next(), if !running.is_empty() => {}
            }
        }
    }
}

/// Does what is still to be done.
async fn finish(shared: Arc<Shared>, left: Leftover) {
    let mut next = Some(left);
    while let Some(left) = next {
        next = shared.advance(left).await;
    }
}

impl Shared {
    /// Ends a try of `claim` at one node, in the background.
    pub(crate) fn let_go(&self, claim: ClaimId, node: usize, leave: Leave, until: Moment) {
        let left = self.leave_one(claim, node, leave).map(|work| Leftover { node, until, work });
        // It may be sent only when it is looked at.
        self.leftovers.extend(left.and_then(|left| self.glance(left)));
    }

    fn leave_one(&self, claim: ClaimId, node: usize, leave: Leave) -> Option<Work> {
        if !(self.config.rules.leaves)() {
            return None;
        }
        self.claims.with(claim, |entry| entry.left_again |= u64::from(entry.leaving) << node);
        let leaves = Batch::from_iter([leave]);
        let reply = Some(self.nodes[node].engine.leave_checked(&leaves));
        Some(Work::Leave { leaves, reply })
    }

    /// Awaits what is left over; what is to be done after it.
    async fn advance(&self, left: Leftover) -> Option<Leftover> {
        let Leftover { node, until, work } = left;
        match work {
            Work::Join { key, nth, mut reply } => {
                let answers = self.env.clock.in_time(until, &mut reply).await.unwrap_or_default();
                let work = self.joined(node, &key, nth, &answers)?;
                Some(Leftover { node, until, work })
            }
            // Nobody holds any more.
            Work::Queued { .. } | Work::Refused { .. } if self.leftovers.is_closed() => None,
            Work::Queued { key, nth } => {
                self.env.clock.sleep_until(self.env.now() + LETS_IN).await;
                self.extend_hold(node, key, nth, |engine, claim| {
                    engine.refresh(&[Refresh { claim: claim.key(), ttl: claim.ttl, raise: None }])
                })
            }
            Work::Refused { key, nth } => {
                self.extend_hold(node, key, nth, |engine, claim| engine.join(&[claim]))
            }
            Work::Refresh { confirmed, mut reply } => {
                let answers = self.env.clock.in_time(until, &mut reply).await.unwrap_or_default();
                self.learn(node, &confirmed, &answers);
                None
            }
            Work::Leave { leaves, reply } => {
                let patience = (self.env.now() + TIMEOUT).min(until);
                let answers = match reply {
                    Some(reply) => self.env.clock.in_time(patience, reply).await,
                    None => None,
                };
                if !answers.is_some_and(|answers| self.left(node, &answers)) {
                    self.repeat(node, leaves, until).await;
                }
                None
            }
        }
    }

    /// Asks one node to keep a held claim as long as the others do. Returns `None` if the claim is not held.
    fn extend_hold(
        &self,
        node: usize,
        key: ClaimRef,
        nth: u16,
        send: impl FnOnce(&dyn Engine, Claim) -> Reply<Standing>,
    ) -> Option<Leftover> {
        let now = self.env.now();
        let hold = self.claims.with(key.id, |entry| {
            let held = entry.accepted.is_some() && !entry.leaving && entry.until > now;
            (held && entry.tries[node] == nth).then(|| (entry.claim.clone(), entry.accepted, entry.until))
        });
        let (claim, raise, until) = hold.flatten()?;
        let claim = Claim { id: id_of(key.id, nth), ttl: until.since(now), raise, ..claim };
        let reply = send(&*self.nodes[node].engine, claim);
        Some(Leftover { node, until, work: Work::Join { key, nth, reply } })
    }

    /// Looks whether what is left over is done; what is still to be done.
    fn glance(&self, left: Leftover) -> Option<Leftover> {
        let Leftover { node, until, work } = left;
        let work = match work {
            Work::Join { key, nth, mut reply } => match look(&mut reply) {
                Some(answers) => self.joined(node, &key, nth, &answers),
                None => Some(Work::Join { key, nth, reply }),
            },
            work @ (Work::Queued { .. } | Work::Refused { .. }) => Some(work),
            Work::Refresh { confirmed, mut reply } => match look(&mut reply) {
                Some(answers) => {
                    self.learn(node, &confirmed, &answers);
                    None
                }
                None => Some(Work::Refresh { confirmed, reply }),
            },
            Work::Leave { leaves, mut reply } => match reply.as_mut().and_then(look) {
                Some(answers) if self.left(node, &answers) => None,
                Some(_) => Some(Work::Leave { leaves, reply: None }),
                None => Some(Work::Leave { leaves, reply }),
            },
        };
        work.map(|work| Leftover { node, until, work })
    }

    /// A `join` has been answered, or never will be; what is to be done if it is not wanted any more, or waits.
    fn joined(&self, node: usize, key: &ClaimRef, nth: u16, answers: &[Result<Standing>]) -> Option<Work> {
        if !answers.is_empty() {
            self.nodes[node].answers(answers.iter().all(Result::is_ok));
        }
        if !self.claims.wants(key.id, node, nth) {
            // With no at-least hold a release ends it as surely as an eviction, and can go together with those of others.
            return self.leave_one(key.id, node, at_node(key, nth, Manner::Release));
        }
        Work::after(answers.first()?, key, nth)
    }

    /// Whether a `leave` is certain.
    fn left(&self, node: usize, answers: &[Result<Left>]) -> bool {
        let certain = answers.iter().all(Result::is_ok);
        if certain {
            self.nodes[node].answers(true);
        }
        certain
    }

    /// Leaves a node that has not confirmed it, until it has, or until what is left is dead. Whatever else is to leave it
    /// goes along: while a node is down, there is more with every lock.
    async fn repeat(&self, node: usize, leaves: Batch<Leave>, until: Moment) {
        if !(self.config.rules.leaves)() {
            return;
        }
        let Node { engine, unconfirmed, .. } = &self.nodes[node];
        let unconfirmed = || unconfirmed.lock().unwrap_or_else(PoisonError::into_inner);
        {
            let mut all = unconfirmed();
            let is_repeated = !all.is_empty();
            all.extend(leaves.into_iter().map(|leave| (leave, until)));
            if is_repeated {
                return;
            }
        }
        let mut backoff = BACKOFF;
        loop {
            self.env.clock.sleep_until(self.env.now() + backoff.delay()).await;
            let batch = engine.info().batch_max;
            let leaves: Batch<Leave> =
                unconfirmed().iter().take(batch).map(|(leave, _)| leave.clone()).collect();
            let patience = self.env.now() + TIMEOUT;
            let answers = self.env.clock.in_time(patience, engine.leave_checked(&leaves)).await;
            let certain = answers.as_ref().is_some_and(|answers| self.left(node, answers));
            if certain {
                backoff.reset();
            } else {
                backoff.advance();
            }
            let (mut answers, now) = (answers.unwrap_or_default().into_iter(), self.env.now());
            let mut all = unconfirmed();
            all.retain(|(_, until)| answers.next().is_none_or(|answer| answer.is_err()) && *until > now);
            if all.is_empty() {
                return;
            }
        }
    }
}

/// An answer, if it is there.
pub(crate) fn look<T>(reply: &mut Reply<T>) -> Option<Batch<Result<T>>> {
    match Pin::new(reply).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(answers) => Some(answers),
        Poll::Pending => None,
    }
}

/// The `leave` of a try.
pub(crate) fn at_node(key: &ClaimRef, nth: u16, manner: Manner) -> Leave {
    let id: ClaimId = id_of(key.id, nth);
    Leave { claim: ClaimRef { name: key.name.clone(), id }, manner }
}
