//! A try: the claim is granted by a majority, or is removed from all nodes.
//!
//! The first reachable node decides between tries that overlap, as it orders waiters. A try that it refuses leaves the other nodes.
//! The try that it grants keeps what it has, and asks the others again until those have left.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::claim::WAITING_TTL_MAX;
use leasehold_core::engine::{Refusal, Standing};
use leasehold_core::{Claim, ClaimRef, Error, ErrorKind, Manner, Outcome, Result};

use crate::acquire::RAISES_MAX;
use crate::attempt::{Attempt, Verb};
use crate::cleanup::at_node;
use crate::join::{Known, check};
use crate::round::Round;
use crate::shared::Shared;
use crate::tally::Turn;

impl Shared {
    /// Grants, renews or refuses a claim. It never leaves one waiting.
    pub(crate) async fn try_claim(self: &Arc<Self>, claim: &Claim) -> Result<Standing> {
        check(claim)?;
        let (key, ttl) = (&claim.key(), claim.ttl);
        self.claims.enter(claim, self.nodes.len(), self.env.now(), |_| ());
        let Some(turn) = self.turn(key).await else { return Ok(Standing::Gone) };
        let known = self.claims.with(key.id, |entry| (Known::of(entry), entry.scattered));
        // Where a refusal is likely, one node is asked first. The other nodes then stay free for the claim whose turn it is.
        let (first, mut in_doubt) = match known {
            Some((Known::Held(_), _)) => {
                drop(turn);
                return Box::pin(self.renew_one(key, ttl)).await;
            }
            Some((Known::Leaving, _)) | None => return Ok(Standing::Gone),
            Some((_, true)) => (None, true),
            Some((Known::Waits(node, is_head), _)) => ((!is_head).then_some(node), false),
            Some((Known::Fresh, _)) => (self.busy.has(&key.name).then(|| self.first_node()), false),
        };
        if let Some(node) = first {
            let Some(mut asked) = self.send(key, ttl, Verb::Try, self.propose(0)?, node..=node) else {
                return Ok(Standing::Gone);
            };
            self.hear_one(&mut asked.round, ttl).await;
            match asked.round.calls[0].answers.first().cloned() {
                Some(Ok(Standing::Refused(Refusal::Busy))) => {
                    return Ok(self.refuse(asked, Refusal::Busy, false).await);
                }
                Some(Ok(Standing::Held { token, .. })) => {
                    self.note(token);
                    self.busy.set(&key.name, false);
                }
                // It has been revoked, and keeps its queue position until it expires.
                Some(Ok(Standing::Gone)) => {
                    asked.take();
                    self.claims.with(key.id, |entry| entry.leaving = true);
                    return Ok(Standing::Gone);
                }
                Some(Ok(_)) => {}
                Some(Err(_)) | None => in_doubt = true,
            }
        }
        self.try_all(key, ttl, in_doubt).await
    }

    /// Asks all nodes, repeatedly while the first one has granted the claim and a majority has not. `in_doubt` is whether an earlier
    /// request may still reach a node.
    async fn try_all(
        self: &Arc<Self>,
        key: &ClaimRef,
        ttl: Duration,
        mut in_doubt: bool,
    ) -> Result<Standing> {
        let waiting_ttl = ttl.min(WAITING_TTL_MAX);
        let patience = self.config.patience(waiting_ttl).min(waiting_ttl / 4);
        let (began, mut first_answered) = (self.env.now(), None);
        let (mut lags, mut raises, mut before) = (0, 0, 0);
        loop {
            let sent = self.env.now();
            let Some((asked, turn)) =
                self.ask(key, ttl, Verb::Try, raises.min(RAISES_MAX), &mut before).await?
            else {
                return Ok(Standing::Gone);
            };
            let now = self.env.now();
            if self.claims.with(key.id, |entry| entry.leaving) != Some(false) {
                return Ok(Standing::Gone);
            }
            // The tries that have lost need a round trip to leave, from about the time at which this one was first answered.
            let is_late = sent.since(*first_answered.get_or_insert(now)) >= patience;
            let pauses = match turn {
                Turn::Held(ttl) => return Ok(self.start_hold(&asked, ttl, now.since(began))),
                Turn::Lags { .. } if !is_late => {
                    lags += 1;
                    lags
                }
                Turn::Raise { .. } if raises < RAISES_MAX || !is_late => {
                    raises += 1;
                    raises.saturating_sub(2)
                }
                // A node whose engine has no try of its own queues the claim.
                Turn::Lags { .. } | Turn::Waits { .. } => {
                    return Ok(self.refuse(asked, Refusal::Busy, in_doubt).await);
                }
                Turn::Refused(why) => return Ok(self.refuse(asked, why, in_doubt).await),
                Turn::Gone => {
                    self.give_up(asked);
                    return Ok(Standing::Gone);
                }
                Turn::Raise { .. } => return Err(self.fail(asked, overtaken())),
                Turn::Unreachable => {
                    let error = self.failure("lock", "answer", &asked.round, 0);
                    return Err(self.fail(asked, error));
                }
            };
            in_doubt |= asked.round.calls.iter().any(|call| !call.is_certain());
            drop(asked);
            if pauses > 0 {
                self.pause(now.since(sent), pauses).await;
            }
        }
    }

    /// Ends a refused claim. It waits until the nodes that have granted it have removed it, because the process may exit next.
    async fn refuse(&self, mut asked: Attempt<'_>, why: Refusal, in_doubt: bool) -> Standing {
        let key = asked.key;
        let mut undo = Round::new();
        for call in asked.round.calls.iter().rev() {
            if matches!(call.answers.first(), Some(Ok(standing)) if in_doubt || !matches!(standing, Standing::Refused(_)))
            {
                let leave = at_node(key, asked.tries[call.node], Manner::Evict);
                undo.ask(call.node, self.nodes[call.node].engine.leave(&[leave]));
            }
        }
        if undo.calls.is_empty() && asked.round.calls.iter().all(|call| call.is_certain()) {
            asked.take();
        } else {
            // This also retries the leaves that fail, and sends them if the caller stops waiting.
            self.withdraw(None, asked);
        }
        self.claims.end_refused(key.id, self.env.now());
        self.busy.set(&key.name, why == Refusal::Busy);
        if !undo.calls.is_empty() {
            let (patience, all) = (self.config.patience(self.info.ttl_max), undo.calls.len());
            undo.until(self, patience, all, |undo| undo.is_answered().then_some(())).await;
        }
        Standing::Refused(why)
    }
}

fn overtaken() -> Error {
    let message = "other clients keep proposing higher fencing tokens; try again";
    Error::new(ErrorKind::Unavailable, "lock", message).with_outcome(Outcome::Unknown)
}
