//! How a claim comes to be held by a majority.
//!
//! A claim that is alone takes one round trip: every node is asked to let it in and to accept a token at once. A
//! claim that is not alone waits in the queue of the first node that answers, and nowhere else; when it is the head
//! there, it asks the others again.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::claim::WAITING_TTL_MAX;
use leasehold_core::engine::Standing;
use leasehold_core::kit::backoff::Backoff;
use leasehold_core::{ClaimRef, Error, Moment, Result};

use crate::attempt::{Attempt, Verb};
use crate::cleanup::{Leftover, Work};
use crate::join::Known;
use crate::shared::Shared;
use crate::tally::{self, Turn};

/// So often a token is proposed before others are given time to be done with theirs.
pub(crate) const RAISES_MAX: u32 = 6;
/// So often the head of the queue asks the others again before it withdraws from them.
const LAGS_MAX: u32 = 5;
/// The shortest pause before it does.
const LAG_PAUSE: Duration = Duration::from_micros(200);
/// After this long, a new claim that lacks a majority is answered as queued, and its next refresh continues. A caller whose timeout
/// ends before any answer gets an error.
const FIRST_ANSWER: Duration = Duration::from_millis(10);
/// The first and the longest time after which a head that has withdrawn tries again.
const VAIN_PAUSE: (Duration, Duration) = (Duration::from_millis(4), Duration::from_millis(250));

impl Shared {
    /// Asks all nodes, until it is decided whether the claim is held, waits, or cannot be had. `is_new` is whether its `join` has
    /// not been answered yet.
    pub(crate) async fn rise(
        self: &Arc<Self>,
        key: &ClaimRef,
        ttl: Duration,
        verb: Verb,
        is_new: bool,
    ) -> Result<Standing> {
        let Some(busy) = self.turn(key).await else { return Ok(Standing::Gone) };
        match self.claims.with(key.id, |entry| Known::of(entry)) {
            // Another request was first.
            Some(Known::Held(_)) => {
                drop(busy);
                return self.renew_one(key, ttl).await;
            }
            Some(Known::Leaving) | None => return Ok(Standing::Gone),
            Some(Known::Waits(..) | Known::Fresh) => {}
        }
        let patience = self.config.patience(ttl.min(WAITING_TTL_MAX));
        let (began, mut lags, mut raises, mut before) = (self.env.now(), 0, 0, 0);
        loop {
            let sent = self.env.now();
            let Some((asked, turn)) = self.ask(key, ttl, verb, raises, &mut before).await? else {
                return Ok(Standing::Gone);
            };
            let now = self.env.now();
            let took = now.since(sent);
            if self.claims.with(key.id, |entry| entry.leaving) != Some(false) {
                // Its owner has let go of it meanwhile.
                return Ok(Standing::Gone);
            }
            match turn {
                Turn::Held(ttl) => return Ok(self.start_hold(&asked, ttl, now.since(began))),
                Turn::Raise { .. } if raises < RAISES_MAX => {
                    raises += 1;
                    drop(asked);
                    if raises > 2 {
                        self.pause(took, raises).await;
                    }
                }
                Turn::Waits { node, ahead, ttl, look_again } => {
                    self.claims.with(key.id, |entry| {
                        entry.waits_at(node);
                        (entry.hinted, entry.vain, entry.misses) = (false, 0, 0);
                    });
                    self.busy.set(&key.name, true);
                    self.withdraw(Some(node), asked);
                    return Ok(Standing::Queued { ahead, ttl, look_again });
                }
                Turn::Lags { node } => {
                    // Also if there is no time to ask again: it keeps its place there.
                    self.claims.with(key.id, |entry| entry.waits_at(node));
                    if lags == LAGS_MAX || now.since(began) >= patience {
                        return Ok(self.yields(ttl, asked, began));
                    }
                    if is_new && now.since(began) >= FIRST_ANSWER {
                        self.claims.with(key.id, |entry| entry.hinted = true);
                        let look_again = now.since(began) + self.about(took);
                        return Ok(Standing::Queued { ahead: 1, ttl: ttl.min(WAITING_TTL_MAX), look_again });
                    }
                    lags += 1;
                    drop(asked);
                    self.pause(took, lags).await;
                }
                Turn::Raise { node } => {
                    self.claims.with(key.id, |entry| entry.waits_at(node));
                    return Ok(self.yields(ttl, asked, began));
                }
                Turn::Refused(why) => {
                    self.give_up(asked);
                    return Ok(Standing::Refused(why));
                }
                Turn::Gone => {
                    self.give_up(asked);
                    return Ok(Standing::Gone);
                }
                Turn::Unreachable => {
                    let error = self.failure("lock", "answer", &asked.round, 0);
                    return Err(self.fail(asked, error));
                }
            }
        }
    }

    /// Records that a majority has accepted the token. The cleanup task acquires the nodes that have not granted the claim.
    pub(crate) fn start_hold(&self, asked: &Attempt<'_>, ttl: Duration, took: Duration) -> Standing {
        let token = asked.proposed;
        self.claims.with(asked.key.id, |entry| {
            entry.accepted = Some(token);
            entry.hinted = false;
            entry.lives = tally::lives(&tally::votes(&asked.round, 0, self.nodes.len()), token);
        });
        self.leftovers.extend(asked.round.answers(0).filter_map(|(node, answer)| {
            let work = Work::after(answer, asked.key, asked.tries[node])?;
            Some(Leftover { node, until: asked.until, work })
        }));
        Standing::Held { token, ttl: (self.config.rules.ttl)(ttl, took) }
    }

    /// Withdraws an attempt that has failed. A waiter keeps its queue position, because the other nodes may be back in time.
    pub(crate) fn fail(&self, asked: Attempt<'_>, error: Error) -> Error {
        let queue = self.claims.with(asked.key.id, |entry| entry.queue).flatten();
        self.withdraw(queue, asked);
        error
    }

    /// The head of a queue that others keep from a majority lets go of all but its place there: perhaps they wait
    /// for a node that it holds.
    fn yields(&self, ttl: Duration, asked: Attempt<'_>, began: Moment) -> Standing {
        let queued = self.claims.with(asked.key.id, |entry| {
            entry.vain += 1;
            (entry.queue, entry.vain)
        });
        let (queue, vain) = queued.unwrap_or_default();
        self.withdraw(queue, asked);
        let pause = Backoff::new(VAIN_PAUSE.0, VAIN_PAUSE.1).delay_after(vain);
        // The client counts from when it asked, and the others are free only from now on.
        let look_again = self.env.now().since(began) + self.about(pause);
        Standing::Queued { ahead: 1, ttl: ttl.min(WAITING_TTL_MAX), look_again }
    }

    /// Time for others to be done, in proportion to how far the nodes are.
    pub(crate) async fn pause(&self, took: Duration, nth: u32) {
        let backoff = Backoff::new(self.about(took.max(LAG_PAUSE)), VAIN_PAUSE.1);
        self.env.clock.sleep_until(self.env.now() + backoff.delay_after(nth.min(LAGS_MAX) - 1)).await;
    }
}
