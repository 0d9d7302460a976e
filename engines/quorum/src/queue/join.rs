//! `join`, and the polling of waiting claims.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::claim::CAPACITY_MAX;
use leasehold_core::engine::Standing;
use leasehold_core::{Claim, ClaimRef, Error, ErrorKind, Refresh, Result};

use crate::queue::attempt::Verb;
use crate::state::claims::{Entry, Phase};
use crate::state::shared::Shared;
use crate::voting::round::Round;

/// After this many consecutive unanswered polls, a waiter asks all nodes, and queues at the first that answers.
const MISSES_MAX: u32 = 2;

/// Refuses claims that a majority vote cannot enforce.
pub(crate) fn check(claim: &Claim) -> Result<()> {
    let refuse = |message: &str| Err(Error::new(ErrorKind::Unsupported, "lock", message));
    if claim.capacity != 1 && claim.capacity != CAPACITY_MAX {
        return refuse(
            "`redlock` does not support semaphores, because a majority vote cannot limit the number of holders; use a \
             mutex, a reader/writer lock or another engine",
        );
    }
    if claim.weight != 1 && claim.weight != claim.capacity {
        return refuse(
            "`redlock` supports only readers and writers; use a weight of 1 or the whole capacity",
        );
    }
    if !claim.at_least.is_zero() {
        return refuse(
            "`redlock` does not support at-least holds, because its nodes would start them at different times; use another engine",
        );
    }
    Ok(())
}

impl Shared {
    /// Queues a claim, or renews it.
    pub(crate) async fn join(self: &Arc<Self>, claim: &Claim) -> Result<Standing> {
        check(claim)?;
        let (key, now) = (claim.key(), self.env.now());
        let known = self.claims.enter(claim, self.nodes.len(), now, |entry| Phase::of(entry));
        match known {
            Phase::Fresh => self.join_new(&key, claim.ttl).await,
            // Boxed, so that these rare paths do not enlarge every request's future.
            Phase::Held(_) => Box::pin(self.renew_one(&key, claim.ttl)).await,
            Phase::Waits(..) => Box::pin(self.poll_waiter(&key, claim.ttl)).await,
            Phase::Leaving => Ok(Standing::Gone),
        }
    }

    async fn join_new(self: &Arc<Self>, key: &ClaimRef, ttl: Duration) -> Result<Standing> {
        let contended = self.contended.has(&key.name);
        if contended && let Some(standing) = Box::pin(self.join_first_node(key, ttl)).await? {
            return Ok(standing);
        }
        self.acquire(key, ttl, if contended { Verb::Resume } else { Verb::Join }, true).await
    }

    /// Joins a recently contended lock on the first reachable node only, so that this claim takes no votes on the other
    /// nodes from the claim at the head of the queue. Returns `None` if the caller must go on to ask all nodes.
    async fn join_first_node(self: &Arc<Self>, key: &ClaimRef, ttl: Duration) -> Result<Option<Standing>> {
        let first = self.first_node();
        let Some(_busy) = self.lock_claim(key).await else { return Ok(Some(Standing::Gone)) };
        if !matches!(self.claims.with(key.id, |entry| Phase::of(entry)), Some(Phase::Fresh)) {
            // A concurrent request has already queued, acquired or ended the claim. Send nothing, because a new
            // proposal could replace a token that the nodes have accepted.
            return Ok(None);
        }
        let proposed = self.propose(0)?;
        let Some(mut asked) = self.send(key, ttl, Verb::Join, proposed, first..=first) else {
            return Ok(Some(Standing::Gone));
        };
        self.await_single(&mut asked.round, ttl).await;
        let answer = asked.round.calls[0].answers.first().cloned();
        let waits = matches!(answer, Some(Ok(Standing::Held { .. } | Standing::Queued { .. })));
        self.claims.with(key.id, |entry| {
            if waits {
                entry.waits_at(first);
            }
            entry.on_other_nodes = !waits;
        });
        if let Some(Ok(standing @ Standing::Queued { .. })) = answer {
            return Ok(Some(standing));
        }
        self.contended.set(&key.name, false);
        Ok(None)
    }

    /// Renews a waiting claim on the node where it queues. If that node has granted it, tries to acquire a majority.
    pub(crate) async fn poll_waiter(self: &Arc<Self>, key: &ClaimRef, ttl: Duration) -> Result<Standing> {
        loop {
            let asked = self.claims.with(key.id, |entry| match Phase::of(entry) {
                Phase::Waits(node, is_head) if !is_head || entry.busy => Some((node, entry.key(node))),
                _ => None,
            });
            // If the node where the claim queues is known to have granted it, skip the poll and ask all nodes.
            let Some(Some((node, claim))) = asked else {
                return self.acquire(key, ttl, Verb::Resume, false).await;
            };
            let poll = Refresh { claim, ttl, raise: None };
            let mut round = Round::new();
            round.ask(node, self.nodes[node].engine.refresh(slice::from_ref(&poll)));
            self.await_single(&mut round, ttl).await;
            // Discard the reply if the claim's phase, node or generation has changed in the meantime.
            let is_current = |entry: &mut Entry| {
                matches!(Phase::of(entry), Phase::Waits(at, _) if at == node) && entry.key(node) == poll.claim
            };
            match self.claims.with(key.id, is_current) {
                Some(true) => return self.handle_poll(key, ttl, round).await,
                Some(false) => {}
                None => return Ok(Standing::Gone),
            }
        }
    }

    /// Handles the result of a waiter's poll.
    async fn handle_poll(
        self: &Arc<Self>,
        key: &ClaimRef,
        ttl: Duration,
        mut round: Round<Standing>,
    ) -> Result<Standing> {
        match round.calls[0].answers.pop() {
            Some(Ok(Standing::Held { token, .. })) => {
                self.observe_token(token);
                self.acquire(key, ttl, Verb::Resume, false).await
            }
            Some(Ok(Standing::Gone)) => {
                self.claims.with(key.id, |entry| entry.leaving = true);
                Ok(Standing::Gone)
            }
            Some(Ok(standing)) => {
                self.claims.with(key.id, |entry| entry.misses = 0);
                Ok(standing)
            }
            unknown => {
                let misses = self.claims.with(key.id, |entry| {
                    entry.misses += 1;
                    entry.misses
                });
                if misses.is_some_and(|misses| misses >= MISSES_MAX) {
                    return self.acquire(key, ttl, Verb::Resume, false).await;
                }
                round.calls[0].answers.extend(unknown);
                Err(self.failure("refresh", "answer", &round, 0))
            }
        }
    }
}
