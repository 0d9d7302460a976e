//! A try: the claim is granted by a majority, or is removed from all nodes.
//!
//! Concurrent tries can split the vote, so the first reachable node chooses the winner. The tries that this node
//! refuses withdraw from the other nodes. The winner keeps its votes, and retries until the losers have withdrawn.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::claim::WAITING_TTL_MAX;
use leasehold_core::engine::{Refusal, Standing};
use leasehold_core::{Claim, ClaimRef, Error, ErrorKind, Manner, Outcome, Result};

use crate::queue::acquire::RAISES_MAX;
use crate::queue::attempt::{Attempt, Verb};
use crate::queue::cleanup::at_node;
use crate::queue::join::check;
use crate::state::claims::Phase;
use crate::state::shared::Shared;
use crate::voting::round::Round;
use crate::voting::tally::Decision;

impl Shared {
    /// Grants, renews or refuses a claim. The claim is never left waiting in a queue.
    pub(crate) async fn try_claim(self: &Arc<Self>, claim: &Claim) -> Result<Standing> {
        check(claim)?;
        let (key, ttl) = (&claim.key(), claim.ttl);
        self.claims.enter(claim, self.nodes.len(), self.env.now(), |_| ());
        let Some(guard) = self.lock_claim(key).await else { return Ok(Standing::Gone) };
        let known = self.claims.with(key.id, |entry| (Phase::of(entry), entry.on_other_nodes));
        // If a refusal is likely, only one node is asked first, so that this try takes no votes on the other nodes from
        // the claim at the head of the queue.
        let (first, mut in_doubt) = match known {
            Some((Phase::Held(_), _)) => {
                drop(guard);
                return Box::pin(self.renew_one(key, ttl)).await;
            }
            Some((Phase::Leaving, _)) | None => return Ok(Standing::Gone),
            Some((_, true)) => (None, true),
            Some((Phase::Waits(node, is_head), _)) => ((!is_head).then_some(node), false),
            Some((Phase::Fresh, _)) => (self.contended.has(&key.name).then(|| self.first_node()), false),
        };
        if let Some(node) = first {
            let Some(mut attempt) = self.send(key, ttl, Verb::Try, self.propose(0)?, node..=node) else {
                return Ok(Standing::Gone);
            };
            self.await_single(&mut attempt.round, ttl).await;
            match attempt.round.calls[0].answers.first().cloned() {
                Some(Ok(Standing::Refused(Refusal::Busy))) => {
                    return Ok(self.refuse(attempt, Refusal::Busy, false).await);
                }
                Some(Ok(Standing::Held { token, .. })) => {
                    self.observe_token(token);
                    self.contended.set(&key.name, false);
                }
                // The claim may have been revoked, and must then keep its queue position until it expires.
                Some(Ok(Standing::Gone)) => {
                    attempt.take();
                    self.claims.with(key.id, |entry| entry.leaving = true);
                    return Ok(Standing::Gone);
                }
                Some(Ok(_)) => {}
                Some(Err(_)) | None => in_doubt = true,
            }
        }
        self.try_all(key, ttl, in_doubt).await
    }

    /// Sends the try to all nodes, and repeats it for a limited time while the first reachable node grants it but a
    /// majority does not. `in_doubt` is whether an earlier request for this claim may still reach a node.
    async fn try_all(
        self: &Arc<Self>,
        key: &ClaimRef,
        ttl: Duration,
        mut in_doubt: bool,
    ) -> Result<Standing> {
        let waiting_ttl = ttl.min(WAITING_TTL_MAX);
        let timeout = self.config.node_timeout(waiting_ttl).min(waiting_ttl / 4);
        let (began, mut first_answered) = (self.env.now(), None);
        let (mut retries, mut raises, mut before) = (0, 0, 0);
        loop {
            let sent = self.env.now();
            let Some((attempt, decision)) =
                self.run_attempt(key, ttl, Verb::Try, raises.min(RAISES_MAX), &mut before).await?
            else {
                return Ok(Standing::Gone);
            };
            let now = self.env.now();
            if self.claims.with(key.id, |entry| entry.leaving) != Some(false) {
                return Ok(Standing::Gone);
            }
            // Count from the end of the first round, which is about when the losing tries begin to withdraw.
            let is_late = sent.since(*first_answered.get_or_insert(now)) >= timeout;
            let pauses = match decision {
                Decision::Held(ttl) => return Ok(self.start_hold(&attempt, ttl, now.since(began))),
                Decision::Minority { .. } if !is_late => {
                    retries += 1;
                    retries
                }
                Decision::Raise { .. } if raises < RAISES_MAX || !is_late => {
                    raises += 1;
                    raises.saturating_sub(2)
                }
                // A try can get `Waits`, because an engine without its own `try_claim` queues the claim.
                Decision::Minority { .. } | Decision::Waits { .. } => {
                    return Ok(self.refuse(attempt, Refusal::Busy, in_doubt).await);
                }
                Decision::Refused(why) => return Ok(self.refuse(attempt, why, in_doubt).await),
                Decision::Gone => {
                    self.give_up(attempt);
                    return Ok(Standing::Gone);
                }
                Decision::Raise { .. } => return Err(self.fail(attempt, overtaken())),
                Decision::Unreachable => {
                    let error = self.failure("lock", "answer", &attempt.round, 0);
                    return Err(self.fail(attempt, error));
                }
            };
            in_doubt |= attempt.round.calls.iter().any(|call| !call.is_confirmed());
            drop(attempt);
            if pauses > 0 {
                self.pause(now.since(sent), pauses).await;
            }
        }
    }

    /// Ends a refused claim. Waits for its removal from the nodes that granted it, because the process may exit before
    /// the cleanup task runs.
    async fn refuse(&self, mut attempt: Attempt<'_>, why: Refusal, in_doubt: bool) -> Standing {
        let key = attempt.key;
        let mut undo = Round::new();
        for call in attempt.round.calls.iter().rev() {
            if matches!(call.answers.first(), Some(Ok(standing)) if in_doubt || !matches!(standing, Standing::Refused(_)))
            {
                let leave = at_node(key, attempt.generations[call.node], Manner::Evict);
                undo.ask(call.node, self.nodes[call.node].engine.leave(&[leave]));
            }
        }
        if undo.calls.is_empty() && attempt.round.calls.iter().all(|call| call.is_confirmed()) {
            attempt.take();
        } else {
            // `withdraw` repeats the leaves in the background, in case those in `undo` fail or the caller is dropped.
            self.withdraw(None, attempt);
        }
        self.claims.end_refused(key.id, self.env.now());
        self.contended.set(&key.name, why == Refusal::Busy);
        if !undo.calls.is_empty() {
            let (timeout, all) = (self.config.node_timeout(self.info.ttl_max), undo.calls.len());
            undo.until(self, timeout, all, |undo| undo.is_answered().then_some(())).await;
        }
        Standing::Refused(why)
    }
}

fn overtaken() -> Error {
    let message = "other clients keep proposing higher fencing tokens; try again";
    Error::new(ErrorKind::Unavailable, "lock", message).with_outcome(Outcome::Unknown)
}
