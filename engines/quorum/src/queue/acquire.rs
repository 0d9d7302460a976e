//! Acquires a claim on a majority of the nodes.
//!
//! An uncontended claim takes one round trip, in which every node is asked to grant it and to accept a proposed token.
//! A contended claim waits only in the queue of the first reachable node. Once that node grants it, the claim is the
//! *head*, and asks the other nodes again.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::claim::WAITING_TTL_MAX;
use leasehold_core::engine::Standing;
use leasehold_core::kit::backoff::Backoff;
use leasehold_core::{ClaimRef, Error, Moment, Result};

use crate::queue::attempt::{Attempt, Verb};
use crate::state::claims::Phase;
use crate::state::leftovers::{Leftover, Work};
use crate::state::shared::Shared;
use crate::voting::tally::{self, Decision};

/// How many times a claim proposes a higher token before it backs off.
pub(crate) const RAISES_MAX: u32 = 6;
/// How many times a claim retries while only a minority grants it. After that, it withdraws from all nodes except the
/// one where it queues.
const MINORITY_RETRIES_MAX: u32 = 5;
/// The lower limit of the base delay between rounds, before jitter.
const RETRY_DELAY_MIN: Duration = Duration::from_micros(200);
/// After this long, a new claim that lacks a majority is reported as queued, and its next refresh resumes the
/// acquisition. The time is short, because a caller that times out before the first answer gets an error.
const FIRST_ANSWER: Duration = Duration::from_millis(10);
/// The initial and the maximum backoff of a claim that has withdrawn because it did not get a majority.
const WITHDRAWAL_BACKOFF: (Duration, Duration) = (Duration::from_millis(4), Duration::from_millis(250));

impl Shared {
    /// Sends rounds of requests to all nodes until the claim is held, queued or refused. `is_new` is true if the client
    /// is still waiting for the answer to the claim's first `join`.
    pub(crate) async fn acquire(
        self: &Arc<Self>,
        key: &ClaimRef,
        ttl: Duration,
        verb: Verb,
        is_new: bool,
    ) -> Result<Standing> {
        let Some(busy) = self.lock_claim(key).await else { return Ok(Standing::Gone) };
        match self.claims.with(key.id, |entry| Phase::of(entry)) {
            // A concurrent request has already acquired the claim.
            Some(Phase::Held(_)) => {
                drop(busy);
                return self.renew_one(key, ttl).await;
            }
            Some(Phase::Leaving) | None => return Ok(Standing::Gone),
            Some(Phase::Waits(..) | Phase::Fresh) => {}
        }
        let timeout = self.config.node_timeout(ttl.min(WAITING_TTL_MAX));
        let (began, mut retries, mut raises, mut before) = (self.env.now(), 0, 0, 0);
        loop {
            let sent = self.env.now();
            let Some((attempt, decision)) = self.run_attempt(key, ttl, verb, raises, &mut before).await?
            else {
                return Ok(Standing::Gone);
            };
            let now = self.env.now();
            let took = now.since(sent);
            if self.claims.with(key.id, |entry| entry.leaving) != Some(false) {
                // The owner released the claim during the round, so these votes may already have been removed.
                return Ok(Standing::Gone);
            }
            match decision {
                Decision::Held(ttl) => return Ok(self.start_hold(&attempt, ttl, now.since(began))),
                Decision::Raise { .. } if raises < RAISES_MAX => {
                    raises += 1;
                    drop(attempt);
                    if raises > 2 {
                        self.pause(took, raises).await;
                    }
                }
                Decision::Waits { node, ahead, ttl, look_again } => {
                    self.claims.with(key.id, |entry| {
                        entry.waits_at(node);
                        (entry.is_head, entry.withdrawals, entry.misses) = (false, 0, 0);
                    });
                    self.contended.set(&key.name, true);
                    self.withdraw(Some(node), attempt);
                    return Ok(Standing::Queued { ahead, ttl, look_again });
                }
                Decision::Minority { node } => {
                    // Record the node first, so that a withdrawal keeps the claim's position there.
                    self.claims.with(key.id, |entry| entry.waits_at(node));
                    if retries == MINORITY_RETRIES_MAX || now.since(began) >= timeout {
                        return Ok(self.back_off(ttl, attempt, began));
                    }
                    if is_new && now.since(began) >= FIRST_ANSWER {
                        self.claims.with(key.id, |entry| entry.is_head = true);
                        let look_again = now.since(began) + self.jitter(took);
                        return Ok(Standing::Queued { ahead: 1, ttl: ttl.min(WAITING_TTL_MAX), look_again });
                    }
                    retries += 1;
                    drop(attempt);
                    self.pause(took, retries).await;
                }
                Decision::Raise { node } => {
                    self.claims.with(key.id, |entry| entry.waits_at(node));
                    return Ok(self.back_off(ttl, attempt, began));
                }
                Decision::Refused(why) => {
                    self.give_up(attempt);
                    return Ok(Standing::Refused(why));
                }
                Decision::Gone => {
                    self.give_up(attempt);
                    return Ok(Standing::Gone);
                }
                Decision::Unreachable => {
                    let error = self.failure("lock", "answer", &attempt.round, 0);
                    return Err(self.fail(attempt, error));
                }
            }
        }
    }

    /// Marks the claim as held, once a majority has accepted its token. The cleanup task goes on to request the claim
    /// from the nodes that queued it or answered busy.
    pub(crate) fn start_hold(&self, attempt: &Attempt<'_>, ttl: Duration, took: Duration) -> Standing {
        let token = attempt.proposed;
        self.claims.with(attempt.key.id, |entry| {
            entry.accepted = Some(token);
            entry.is_head = false;
            entry.node_tokens = tally::node_tokens(&tally::votes(&attempt.round, 0, self.nodes.len()), token);
        });
        self.leftovers.extend(attempt.round.answers(0).filter_map(|(node, answer)| {
            let work = Work::after(answer, attempt.key, attempt.generations[node])?;
            Some(Leftover { node, until: attempt.until, work })
        }));
        Standing::Held { token, ttl: (self.config.rules.ttl)(ttl, took) }
    }

    /// Withdraws an attempt that has failed. A waiter keeps its queue position, because the unreachable nodes may
    /// recover before the waiter gives up.
    pub(crate) fn fail(&self, attempt: Attempt<'_>, error: Error) -> Error {
        let queue = self.claims.with(attempt.key.id, |entry| entry.queue).flatten();
        self.withdraw(queue, attempt);
        error
    }

    /// Withdraws a claim that did not get a majority from all nodes except the one where it queues, and tells the
    /// client when to retry. This breaks a deadlock between claims that each hold a minority of the nodes.
    fn back_off(&self, ttl: Duration, attempt: Attempt<'_>, began: Moment) -> Standing {
        let queued = self.claims.with(attempt.key.id, |entry| {
            entry.withdrawals += 1;
            (entry.queue, entry.withdrawals)
        });
        let (queue, withdrawals) = queued.unwrap_or_default();
        self.withdraw(queue, attempt);
        let pause = Backoff::new(WITHDRAWAL_BACKOFF.0, WITHDRAWAL_BACKOFF.1).delay_after(withdrawals);
        // Add the elapsed time, because the client counts `look_again` from when it sent its request, and the backoff
        // must start now.
        let look_again = self.env.now().since(began) + self.jitter(pause);
        Standing::Queued { ahead: 1, ttl: ttl.min(WAITING_TTL_MAX), look_again }
    }

    /// Sleeps before retry number `nth`, with an exponential backoff that starts at the last round's duration.
    pub(crate) async fn pause(&self, took: Duration, nth: u32) {
        let backoff = Backoff::new(self.jitter(took.max(RETRY_DELAY_MIN)), WITHDRAWAL_BACKOFF.1);
        self.env
            .clock
            .sleep_until(self.env.now() + backoff.delay_after(nth.min(MINORITY_RETRIES_MAX) - 1))
            .await;
    }
}
