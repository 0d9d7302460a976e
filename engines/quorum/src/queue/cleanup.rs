//! Background cleanup: finishes requests that are still in flight when no caller waits for them, and retries
//! leaves until they are confirmed.
//!
//! The last replies of a round nearly always arrive just after the round is decided, and report success. The
//! cleanup task is therefore not woken for each one; it checks all leftover requests together, after a delay.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use leasehold_core::clock::Sleep;
use leasehold_core::engine::{Left, Standing};
use leasehold_core::kit::forward::Orphan;
use leasehold_core::{
    Batch, Claim, ClaimId, ClaimRef, Engine, Leave, Manner, Moment, Refresh, Reply, Result,
};

use crate::state::claims::id_of;
use crate::state::leftovers::{Leftover, Work};
use crate::state::shared::Shared;
use crate::voting::round::Round;

/// How long leftover requests wait before the cleanup task checks them.
const CHECK_DELAY: Duration = Duration::from_millis(5);
/// How long the cleanup task waits for a node to answer a `leave`, before it is retried.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How often to poll a node that still queues a claim that a majority has granted. The interval is well below the
/// maximum TTL of a waiter, so that the claim does not expire on that node.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The background cleanup task of a quorum. The caller that creates the quorum must run it.
#[derive(Debug)]
#[must_use = "unless it runs, failed attempts stay on the nodes until they expire"]
pub struct Tail {
    pub(crate) shared: Arc<Shared>,
}

impl Tail {
    /// Runs until the quorum is dropped and the remaining cleanup has finished or timed out.
    ///
    /// # Cancel safety
    /// Dropping the future stops the cleanup. Claims that it would have removed expire with their TTL.
    pub async fn run(self) {
        let Self { shared } = self;
        let mut running = FuturesUnordered::new();
        let mut delay: Option<Sleep> = None;
        let mut evicting = pin!(shared.evict_late_joins());
        let mut removing: FuturesUnordered<_> = (shared.nodes.iter())
            .map(|node| node.removals.run(&*node.engine, &*shared.env.clock, || false))
            .collect();
        loop {
            let closed = shared.leftovers.is_closed();
            if closed || delay.is_none() {
                let left = shared.leftovers.take().into_iter().filter_map(|left| shared.poll_leftover(left));
                running.extend(left.map(|left| finish(Arc::clone(&shared), left)));
            }
            if closed && running.is_empty() {
                return;
            }
            tokio::select! {
                biased;
                () = shared.leftovers.wake.notified() => {
                    delay.get_or_insert_with(|| shared.env.clock.sleep_until(shared.env.now() + CHECK_DELAY));
                }
                () = async { if let Some(delay) = &mut delay { delay.await } }, if delay.is_some() => delay = None,
                Some(()) = running.next(), if !running.is_empty() => {}
                never = &mut evicting => never,
                Some(never) = removing.next() => never,
            }
        }
    }
}

/// Runs a leftover and its follow-up work to completion.
async fn finish(shared: Arc<Shared>, left: Leftover) {
    let mut next = Some(left);
    while let Some(left) = next {
        next = shared.advance(left).await;
    }
}

impl Shared {
    /// Removes one generation of `claim` from a node, without waiting for the reply.
    pub(crate) fn leave_in_background(&self, claim: ClaimId, node: usize, leave: Leave, until: Moment) {
        let left = self.leave_one(claim, node, leave).map(|work| Leftover { node, until, work });
        // Poll once now, because some engines send a request only when its reply is polled.
        self.leftovers.extend(left.and_then(|left| self.poll_leftover(left)));
    }

    /// Passes a round's unanswered requests to the cleanup task, and [records](Self::note_join) the answered ones.
    pub(crate) fn detach_joins(
        &self,
        key: &ClaimRef,
        generations: &[u16],
        round: Round<Standing>,
        until: Moment,
    ) {
        for call in round.calls.iter().filter(|call| call.reply.is_none()) {
            self.note_join(call.node, key, generations[call.node], (&call.answers, call.resent));
        }
        let rest = round.calls.into_iter().filter_map(|call| {
            let work =
                Work::Join { key: key.clone(), generation: generations[call.node], reply: call.reply? };
            Some(Leftover { node: call.node, until, work })
        });
        self.leftovers.extend(rest);
    }

    fn leave_one(&self, claim: ClaimId, node: usize, leave: Leave) -> Option<Work> {
        if !(self.config.rules.leaves)() {
            return None;
        }
        self.claims.with(claim, |entry| entry.left_again |= u64::from(entry.leaving) << node);
        let leaves = Batch::from_iter([leave]);
        let reply = Some(self.nodes[node].engine.leave(&leaves));
        Some(Work::Leave { leaves, reply })
    }

    /// Runs one step of a leftover, and returns its follow-up work.
    async fn advance(&self, left: Leftover) -> Option<Leftover> {
        let Leftover { node, until, work } = left;
        match work {
            Work::Join { key, generation, mut reply } => {
                let answers = self.env.clock.in_time(until, &mut reply).await.unwrap_or_default();
                let work = self.after_join(node, &key, generation, (&answers, reply.was_resent()))?;
                Some(Leftover { node, until, work })
            }
            // The quorum has been dropped, so stop trying to add this node's vote to a held claim.
            Work::Queued { .. } | Work::Refused { .. } if self.leftovers.is_closed() => None,
            Work::Queued { key, generation } => {
                self.env.clock.sleep_until(self.env.now() + POLL_INTERVAL).await;
                self.extend_hold(node, key, generation, |engine, claim| {
                    engine.refresh(&[Refresh { claim: claim.key(), ttl: claim.ttl, raise: None }])
                })
            }
            Work::Refused { key, generation } => {
                self.extend_hold(node, key, generation, |engine, claim| engine.join(&[claim]))
            }
            Work::Refresh { confirmed, mut reply } => {
                let answers = self.env.clock.in_time(until, &mut reply).await.unwrap_or_default();
                self.record_node_tokens(node, &confirmed, &answers);
                None
            }
            Work::Leave { leaves, reply } => {
                let deadline = (self.env.now() + TIMEOUT).min(until);
                let answers = match reply {
                    Some(reply) => self.env.clock.in_time(deadline, reply).await,
                    None => None,
                };
                if !answers.is_some_and(|answers| self.confirm_leaves(node, &answers)) {
                    self.retry_leaves(node, leaves, until).await;
                }
                None
            }
        }
    }

    /// Asks one node to keep a held claim for as long as the other nodes do. Returns `None` if the claim is no longer
    /// held.
    fn extend_hold(
        &self,
        node: usize,
        key: ClaimRef,
        generation: u16,
        send: impl FnOnce(&dyn Engine, Claim) -> Reply<Standing>,
    ) -> Option<Leftover> {
        let now = self.env.now();
        let hold = self.claims.with(key.id, |entry| {
            let held = entry.accepted.is_some() && !entry.leaving && !entry.lost && entry.until > now;
            (held && entry.generations[node] == generation)
                .then(|| (entry.claim.clone(), entry.accepted, entry.until))
        });
        let (claim, raise, until) = hold.flatten()?;
        let claim = Claim { id: id_of(key.id, generation), ttl: until.since(now), raise, ..claim };
        let reply = send(&*self.nodes[node].engine, claim);
        Some(Leftover { node, until, work: Work::Join { key, generation, reply } })
    }

    /// Polls a leftover without waiting, and returns the work that remains.
    fn poll_leftover(&self, left: Leftover) -> Option<Leftover> {
        let Leftover { node, until, work } = left;
        let work = match work {
            Work::Join { key, generation, mut reply } => match poll_once(&mut reply) {
                Some(answers) => self.after_join(node, &key, generation, (&answers, reply.was_resent())),
                None => Some(Work::Join { key, generation, reply }),
            },
            work @ (Work::Queued { .. } | Work::Refused { .. }) => Some(work),
            Work::Refresh { confirmed, mut reply } => match poll_once(&mut reply) {
                Some(answers) => {
                    self.record_node_tokens(node, &confirmed, &answers);
                    None
                }
                None => Some(Work::Refresh { confirmed, reply }),
            },
            Work::Leave { leaves, mut reply } => match reply.as_mut().and_then(poll_once) {
                Some(answers) if self.confirm_leaves(node, &answers) => None,
                Some(_) => Some(Work::Leave { leaves, reply: None }),
                None => Some(Work::Leave { leaves, reply }),
            },
        };
        work.map(|work| Leftover { node, until, work })
    }

    /// Returns the follow-up work for a `join` that was answered or, if `answers` is empty, has timed out.
    fn after_join(
        &self,
        node: usize,
        key: &ClaimRef,
        generation: u16,
        (answers, resent): (&[Result<Standing>], bool),
    ) -> Option<Work> {
        self.note_join(node, key, generation, (answers, resent));
        if !answers.is_empty() {
            self.nodes[node].set_responsive(answers.iter().all(Result::is_ok));
        }
        if !self.claims.wants(key.id, node, generation) {
            // A quorum has no minimum holds, so a release has the same effect as an eviction. `Release` is used because
            // it can be batched with other releases.
            return self.leave_one(key.id, node, at_node(key, generation, Manner::Release));
        }
        Work::after(answers.first()?, key, generation)
    }

    /// Returns whether the node has confirmed all these leaves, and if so marks it as responsive.
    fn confirm_leaves(&self, node: usize, answers: &[Result<Left>]) -> bool {
        let confirmed = answers.iter().all(Result::is_ok);
        if confirmed {
            self.nodes[node].set_responsive(true);
        }
        confirmed
    }

    /// Retries leaves until the node confirms them or their claims expire.
    async fn retry_leaves(&self, node: usize, leaves: Batch<Leave>, until: Moment) {
        if !(self.config.rules.leaves)() {
            return;
        }
        let (node, since) = (&self.nodes[node], self.env.now());
        let retry = |Leave { claim, manner }| {
            node.removals
                .retry(Orphan { claim, ttl: until.since(since), at_least: Duration::ZERO, since }, manner)
        };
        if join_all(leaves.into_iter().map(retry)).await.iter().any(Result::is_ok) {
            node.set_responsive(true);
        }
    }
}

pub(crate) fn poll_once<T>(reply: &mut Reply<T>) -> Option<Batch<Result<T>>> {
    match Pin::new(reply).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(answers) => Some(answers),
        Poll::Pending => None,
    }
}

/// The `leave` for one generation of a claim.
pub(crate) fn at_node(key: &ClaimRef, generation: u16, manner: Manner) -> Leave {
    Leave { claim: ClaimRef { name: key.name.clone(), id: id_of(key.id, generation) }, manner }
}
