//! Removes claims from the nodes: releases, an operator's unlocks, and withdrawals of failed attempts.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::claim::Manner;
use leasehold_core::engine::{Left, Query, Standing};
use leasehold_core::{Batch, ClaimRef, Leave, Moment, Result};

use crate::queue::attempt::Attempt;
use crate::queue::cleanup::at_node;
use crate::state::claims::{Entry, is_same};
use crate::state::leftovers::{Leftover, Work};
use crate::state::node::PerNode;
use crate::state::shared::Shared;
use crate::voting::round::{Call, Round};

/// How long the entry of a withdrawn claim is kept at most. A later `leave` must inspect the nodes to find the claim's ids.
const WITHDRAWN_TTL: Duration = Duration::from_secs(30);

/// A snapshot of a local claim that is being ended.
struct Departure {
    /// The generation to remove from each node; `None` if the node cannot have the claim.
    generations: PerNode<Option<u16>>,
    /// Whether a majority had granted the claim.
    held: bool,
    /// When the claim expires, and retries can stop.
    until: Moment,
}

/// How many nodes were asked to end one claim, and what they have answered.
#[derive(Default)]
struct Count {
    asked: usize,
    pending: usize,
    confirmed: usize,
    /// How many nodes answered `Missing` for a held claim, excluding those where a background `leave` may be the cause.
    missing: usize,
}

impl Shared {
    /// Ends claims, including those of other processes.
    pub(crate) async fn leave(self: &Arc<Self>, asked: &[Leave]) -> Batch<Result<Left>> {
        let departures: Batch<Option<Departure>> =
            asked.iter().map(|leave| self.begin_leave(leave)).collect();
        let mut round: Round<Left> = Round::new();
        // Send to the first node last, so that the waiter that it wakes finds the other nodes free.
        for node in (0..self.nodes.len()).rev() {
            let leaves = leaves_at(node, asked, &departures);
            if !leaves.is_empty() {
                round.ask(node, self.nodes[node].engine.leave(&leaves));
            }
        }
        let left = self.await_leaves(asked, &departures, round);
        if departures.iter().all(Option::is_some) {
            return left.await;
        }
        let foreign = departures.iter().enumerate().filter(|(_, departure)| departure.is_none());
        let foreign: Batch<usize> = foreign.map(|(at, _)| at).collect();
        let unlocks = join_all(foreign.iter().map(|&at| self.unlock(&asked[at])));
        let (mut answers, unlocked) = futures_util::future::join(left, unlocks).await;
        for (at, answer) in foreign.into_iter().zip(unlocked) {
            answers[at] = answer.map(|()| Left::Done);
        }
        answers
    }

    /// Marks a local claim as leaving, unless it is only revoked. Returns `None` if the claim is not in the registry.
    fn begin_leave(&self, leave: &Leave) -> Option<Departure> {
        self.claims.with(leave.claim.id, |entry| {
            if leave.manner != Manner::Revoke {
                entry.leaving = true;
            }
            let at = |(node, generation): (usize, &u16)| {
                // Between attempts, a waiter exists only on the node where it queues. The other nodes get a `leave` for
                // its previous generation, because that withdrawal may be unconfirmed, and the process may exit before
                // the cleanup task retries it.
                let is_present =
                    entry.accepted.is_some() || entry.on_other_nodes || entry.queue.is_none_or(|q| q == node);
                if is_present { Some(*generation) } else { generation.checked_sub(1) }
            };
            let generations = entry.generations.iter().enumerate().map(at).collect();
            let (held, until) = (entry.accepted.is_some(), entry.until);
            // The cleanup task retries a failed withdrawal without the entry, so an outage need not keep one for each failed call.
            if entry.leaving && !held {
                entry.until = until.min(self.env.now() + WITHDRAWN_TTL);
            }
            Departure { generations, held, until }
        })
    }

    /// Waits for the nodes' replies to a round of leaves. For held claims, it waits until a majority that includes the
    /// first reachable node has confirmed, so that the claims block no later caller. It keeps waiting while the
    /// remaining replies could show that a lock was lost before its release. For other claims, it waits for all
    /// responsive nodes. Unconfirmed requests are retried in the background.
    async fn await_leaves(
        self: &Arc<Self>,
        asked: &[Leave],
        departures: &[Option<Departure>],
        mut round: Round<Left>,
    ) -> Batch<Result<Left>> {
        let until = departures.iter().flatten().map(|known| known.until).max().unwrap_or(Moment::BOOT);
        if !round.calls.is_empty() {
            let timeout = self.config.node_timeout(self.info.ttl_max);
            let enough = round.calls.len().min(self.majority());
            let confirmed = |round: &Round<Left>| {
                let mut calls = round.calls.iter().filter(|call| !self.nodes[call.node].is_suspect());
                calls.next_back().is_some_and(Call::is_confirmed)
                    && round.calls.iter().filter(|call| call.is_confirmed()).count() >= enough
            };
            let held = departures.iter().flatten().all(|known| known.held);
            let may_be_lost = |count: &Count| {
                (count.missing + 1..=count.missing + count.pending).contains(&self.majority())
            };
            let settled = |round: &Round<Left>| {
                let is_decided =
                    held && confirmed(round) && !self.count(round, asked, departures).iter().any(may_be_lost);
                (is_decided || round.is_settled(&self.nodes, enough)).then_some(())
            };
            round.until(self, timeout, enough, settled).await;
        }
        let mut first_error = None;
        let mut answers = Batch::with_capacity(asked.len());
        for (leave, count) in asked.iter().zip(self.count(&round, asked, departures)) {
            if count.confirmed >= count.asked.min(self.majority()) {
                if leave.manner != Manner::Revoke {
                    self.claims.forget(leave.claim.id);
                }
                answers.push(Ok(Left::missing_if(count.missing >= self.majority())));
            } else {
                let error = first_error.get_or_insert_with(|| self.failure("release", "answer", &round, 0));
                answers.push(Err(error.clone()));
            }
        }
        let rest = round.calls.into_iter().filter(|call| !call.is_confirmed()).map(|call| {
            let leaves = leaves_at(call.node, asked, departures);
            Leftover { node: call.node, until, work: Work::Leave { leaves, reply: call.reply } }
        });
        self.leftovers.extend(rest);
        answers
    }

    /// Counts the answers of a round for each claim.
    fn count(&self, round: &Round<Left>, asked: &[Leave], departures: &[Option<Departure>]) -> Batch<Count> {
        let mut counts: Batch<Count> = departures.iter().map(|_| Count::default()).collect();
        for call in &round.calls {
            let there = |departure: &Option<Departure>| {
                departure.as_ref().is_some_and(|known| known.generations[call.node].is_some())
            };
            let items =
                counts.iter_mut().zip(asked).zip(departures).filter(|(_, departure)| there(departure));
            for (index, ((count, leave), _)) in items.enumerate() {
                let answer = call.answers.get(index);
                count.asked += 1;
                count.pending += usize::from(call.reply.is_some());
                count.confirmed += usize::from(matches!(answer, Some(Ok(_))));
                if matches!(answer, Some(Ok(Left::Missing))) {
                    let is_proof = |entry: &mut Entry| {
                        entry.accepted.is_some() && entry.left_again & 1 << call.node == 0
                    };
                    count.missing += usize::from(self.claims.with(leave.claim.id, is_proof) == Some(true));
                }
            }
        }
        counts
    }

    /// Ends another process's claim. Its generations are unknown here, so each node is inspected first.
    async fn unlock(self: &Arc<Self>, leave: &Leave) -> Result<()> {
        let at_node = |node: usize| async move {
            let engine = &self.nodes[node].engine;
            let page = engine.inspect(Query::exactly(&leave.claim.name), None).await?;
            let queues = page.queues.iter().filter(|queue| queue.name == leave.claim.name);
            let same = queues.flat_map(|q| &q.claims).filter(|claim| is_same(claim.id, leave.claim.id));
            let mut leaves: Batch<Leave> = same
                .map(|claim| ClaimRef { name: leave.claim.name.clone(), id: claim.id })
                .map(|claim| Leave { claim, manner: leave.manner })
                .collect();
            if leaves.is_empty() {
                // Send the `leave` anyway, because the claim's `join` may have reached the node since the inspection.
                leaves.push(leave.clone());
            }
            engine.leave(&leaves).await.into_iter().collect::<Result<Batch<_>>>().map(drop)
        };
        let deadline = self.env.now() + self.config.node_timeout(self.info.ttl_max);
        let all = (0..self.nodes.len())
            .map(|node| async move { self.env.clock.in_time(deadline, at_node(node)).await });
        let all = join_all(all).await;
        if all.iter().filter(|left| matches!(left, Some(Ok(())))).count() >= self.majority() {
            return Ok(());
        }
        let error = all.into_iter().find_map(|left| left.and_then(Result::err));
        Err(error.unwrap_or_else(|| self.failure::<()>("release", "answer", &Round::new(), 0)))
    }

    /// Removes the claim from all nodes except `keep`, in the background. The claim first gets a new generation, and so
    /// a new id, on those nodes, so that a late `leave` cannot remove the votes of a later attempt.
    pub(crate) fn withdraw(&self, keep: Option<usize>, mut attempt: Attempt<'_>) {
        let fresh_ids = (self.config.rules.fresh_ids)();
        self.claims.with(attempt.key.id, |entry| {
            entry.on_other_nodes = false;
            if fresh_ids {
                let others = entry.generations.iter_mut().enumerate().filter(|(node, _)| Some(*node) != keep);
                others.for_each(|(_, generation)| *generation = generation.wrapping_add(1));
            }
            entry.queue = keep;
        });
        let round = attempt.take();
        let mut settled: PerNode<bool> = self.nodes.iter().map(|_| false).collect();
        for call in &round.calls {
            // Only a refusal proves that the node stores nothing. After `Gone`, it may still have a revoked claim.
            settled[call.node] |= matches!(call.answers.first(), Some(Ok(Standing::Refused(_))));
        }
        for node in (0..self.nodes.len()).rev().filter(|&node| Some(node) != keep && !settled[node]) {
            self.leave_in_background(
                attempt.key.id,
                node,
                at_node(attempt.key, attempt.generations[node], Manner::Evict),
                attempt.until,
            );
        }
        // A leave may overtake a join in flight, so the cleanup task repeats the leave once that join is answered.
        self.detach_joins(attempt.key, &attempt.generations, round, attempt.until);
    }

    /// Withdraws the claim from all nodes, and marks it as ended.
    pub(crate) fn give_up(&self, attempt: Attempt<'_>) {
        let id = attempt.key.id;
        self.withdraw(None, attempt);
        self.claims.with(id, |entry| entry.leaving = true);
    }
}

/// The batch of leaves for one node, under the ids that the claims have there.
fn leaves_at(node: usize, asked: &[Leave], departures: &[Option<Departure>]) -> Batch<Leave> {
    let leave = |(leave, departure): (&Leave, &Option<Departure>)| {
        let generation = departure.as_ref()?.generations[node]?;
        Some(at_node(&leave.claim, generation, leave.manner))
    };
    asked.iter().zip(departures).filter_map(leave).collect()
}
