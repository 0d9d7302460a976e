//! How claims are left: by their owner at all nodes, and in vain tries at those that do not matter.

use std::sync::Arc;

use futures_util::future::join_all;
use leasehold_core::claim::Manner;
use leasehold_core::engine::{Left, Query, Standing};
use leasehold_core::{Batch, ClaimRef, Leave, Moment, Result};

use crate::attempt::Attempt;
use crate::claims::{Entry, is_same};
use crate::cleanup::{Leftover, Work, at_node};
use crate::round::{Call, PerNode, Round};
use crate::shared::Shared;

/// What is known of a claim that leaves.
struct Departure {
    /// Under which try it stands, or may still stand, by node.
    tries: PerNode<Option<u16>>,
    /// Whether it has been held.
    held: bool,
    /// When that is dead at the latest.
    until: Moment,
}

/// How many nodes were asked to end one claim, and what they have answered.
#[derive(Default)]
struct Count {
    asked: usize,
    pending: usize,
    confirmed: usize,
    /// Those that did not have a held claim, and got no second `leave` for it.
    missing: usize,
}

impl Shared {
    /// Ends claims.
    pub(crate) async fn leave(self: &Arc<Self>, asked: &[Leave]) -> Batch<Result<Left>> {
        let departures: Batch<Option<Departure>> = asked.iter().map(|leave| self.departs(leave)).collect();
        let mut round: Round<Left> = Round::new();
        // The first node, where others wait, goes last: the next in its queue then finds the others free.
        for node in (0..self.nodes.len()).rev() {
            let leaves = leaves_at(node, asked, &departures);
            if !leaves.is_empty() {
                round.ask(node, self.nodes[node].engine.leave_checked(&leaves));
            }
        }
        let left = self.await_leaves(asked, &departures, round);
        if departures.iter().all(Option::is_some) {
            return left.await;
        }
        let strangers = departures.iter().enumerate().filter(|(_, departure)| departure.is_none());
        let strangers: Batch<usize> = strangers.map(|(at, _)| at).collect();
        let unlocks = join_all(strangers.iter().map(|&at| self.unlock(&asked[at])));
        let (mut answers, unlocked) = futures_util::future::join(left, unlocks).await;
        for (at, answer) in strangers.into_iter().zip(unlocked) {
            answers[at] = answer.map(|()| Left::Done);
        }
        answers
    }

    /// What is known of a claim that leaves; `None` if another process joined it.
    fn departs(&self, leave: &Leave) -> Option<Departure> {
        self.claims.with(leave.claim.id, |entry| {
            if leave.manner != Manner::Revoke {
                entry.leaving = true;
            }
            let at = |(node, nth): (usize, &u16)| {
                // A waiter stands in one queue only, unless it is just asking the others. But it may not be certain yet
                // that it has left them, and its process may end after this.
                let stands =
                    entry.accepted.is_some() || entry.scattered || entry.queue.is_none_or(|q| q == node);
                if stands { Some(*nth) } else { nth.checked_sub(1) }
            };
            let tries = entry.tries.iter().enumerate().map(at).collect();
            Departure { tries, held: entry.accepted.is_some(), until: entry.until }
        })
    }

    /// Waits until a majority with the first node has confirmed, so that the claims block no later caller, and until the other
    /// answers cannot reveal a loss. For claims that were not held, it waits for all nodes. Unconfirmed requests are retried in the
    /// background.
    async fn await_leaves(
        self: &Arc<Self>,
        asked: &[Leave],
        departures: &[Option<Departure>],
        mut round: Round<Left>,
    ) -> Batch<Result<Left>> {
        let until = departures.iter().flatten().map(|known| known.until).max().unwrap_or(Moment::BOOT);
        if !round.calls.is_empty() {
            let patience = self.config.patience(self.info.ttl_max);
            let enough = round.calls.len().min(self.majority());
            let confirmed = |round: &Round<Left>| {
                let mut calls = round.calls.iter().filter(|call| !self.nodes[call.node].is_suspect());
                calls.next_back().is_some_and(Call::is_certain)
                    && round.calls.iter().filter(|call| call.is_certain()).count() >= enough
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
            round.until(self, patience, enough, settled).await;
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
        let rest = round.calls.into_iter().filter(|call| !call.is_certain()).map(|call| {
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
                departure.as_ref().is_some_and(|known| known.tries[call.node].is_some())
            };
            let items =
                counts.iter_mut().zip(asked).zip(departures).filter(|(_, departure)| there(departure));
            for (nth, ((count, leave), _)) in items.enumerate() {
                let answer = call.answers.get(nth);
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

    /// Ends a claim of another process: looks at every node under which id it stands there.
    async fn unlock(self: &Arc<Self>, leave: &Leave) -> Result<()> {
        let at_node = |node: usize| async move {
            let engine = &self.nodes[node].engine;
            let page = engine.inspect(Query::exactly(&leave.claim.name)).await?;
            let queues = page.queues.iter().filter(|queue| queue.name == leave.claim.name);
            let same = queues.flat_map(|q| &q.claims).filter(|claim| is_same(claim.id, leave.claim.id));
            let mut leaves: Batch<Leave> = same
                .map(|claim| ClaimRef { name: leave.claim.name.clone(), id: claim.id })
                .map(|claim| Leave { claim, manner: leave.manner })
                .collect();
            if leaves.is_empty() {
                // Its `join` may be on its way.
                leaves.push(leave.clone());
            }
            engine.leave(&leaves).await.into_iter().collect::<Result<Batch<()>>>().map(drop)
        };
        let patience = self.env.now() + self.config.patience(self.info.ttl_max);
        let all = (0..self.nodes.len())
            .map(|node| async move { self.env.clock.in_time(patience, at_node(node)).await });
        let all = join_all(all).await;
        if all.iter().filter(|left| matches!(left, Some(Ok(())))).count() >= self.majority() {
            return Ok(());
        }
        let error = all.into_iter().find_map(|left| left.and_then(Result::err));
        Err(error.unwrap_or_else(|| self.failure::<()>("release", "answer", &Round::new(), 0)))
    }

    /// Leaves all nodes but one, and never uses the ids again under which the claim stood there. Nobody waits for
    /// it.
    pub(crate) fn withdraw(&self, keep: Option<usize>, mut asked: Attempt<'_>) {
        let fresh_ids = (self.config.rules.fresh_ids)();
        self.claims.with(asked.key.id, |entry| {
            entry.scattered = false;
            if fresh_ids {
                let others = entry.tries.iter_mut().enumerate().filter(|(node, _)| Some(*node) != keep);
                others.for_each(|(_, nth)| *nth = nth.wrapping_add(1));
            }
            if entry.queue != keep {
                entry.queue = keep;
            }
        });
        let round = asked.take();
        let mut settled: PerNode<bool> = self.nodes.iter().map(|_| false).collect();
        for call in &round.calls {
            // Who says that it is gone may be keeping its place, as for a claim that has been revoked.
            settled[call.node] |= matches!(call.answers.first(), Some(Ok(Standing::Refused(_))));
        }
        for node in (0..self.nodes.len()).rev().filter(|&node| Some(node) != keep && !settled[node]) {
            self.let_go(
                asked.key.id,
                node,
                at_node(asked.key, asked.tries[node], Manner::Evict),
                asked.until,
            );
        }
        // The `leave` has gone, and goes again when the `join` has been answered: it may have overtaken it.
        self.finish_all(asked.key, &asked.tries, round, asked.until);
    }

    /// Leaves all nodes: the claim is over.
    pub(crate) fn give_up(&self, asked: Attempt<'_>) {
        let id = asked.key.id;
        self.withdraw(None, asked);
        self.claims.with(id, |entry| entry.leaving = true);
    }

    /// Has the `join`s completed that nobody waits for any more.
    pub(crate) fn finish_all(&self, key: &ClaimRef, tries: &[u16], round: Round<Standing>, until: Moment) {
        let rest = round.calls.into_iter().filter_map(|call| {
            let work = Work::Join { key: key.clone(), nth: tries[call.node], reply: call.reply? };
            Some(Leftover { node: call.node, until, work })
        });
        self.leftovers.extend(rest);
    }
}

/// What leaves a node.
fn leaves_at(node: usize, asked: &[Leave], departures: &[Option<Departure>]) -> Batch<Leave> {
    let leave = |(leave, departure): (&Leave, &Option<Departure>)| {
        let nth = departure.as_ref()?.tries[node]?;
        Some(at_node(&leave.claim, nth, leave.manner))
    };
    asked.iter().zip(departures).filter_map(leave).collect()
}
