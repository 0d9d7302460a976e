//! Acquiring a lock, in the caller's own task: one claim after another, until one is granted or the call ends.

use std::sync::Arc;
use std::time::Duration;

use crate::claim::{Claim, ClaimId, ClaimRef, Meta, WAITING_TTL_MAX};
use crate::client::admission::backlog;
use crate::client::admission::window::Entry;
use crate::client::hold::{Hold, Reported};
use crate::client::join::{Joined, Joining, RETRY_PAUSE_MIN};
use crate::client::report::WaitReport;
use crate::client::request::{Limits, Request, Timeout};
use crate::client::wait::Waiting;
use crate::client::{Client, closed, unanswered};
use crate::clock::Moment;
use crate::error::Result;
use crate::observe::{WaitOutcome, What};
use crate::token::Token;
use crate::util::backoff::Backoff;

/// A hold that has begun.
#[derive(Debug)]
pub(crate) struct Started {
    pub(crate) hold: Arc<Hold>,
    pub(crate) token: Token,
}

/// What a claim has come to.
pub(super) enum Attempt<T> {
    /// It is held.
    Held(T),
    /// It is dead: once more with another, at the end of the queue.
    Again,
    /// It took longer than the caller's timeout.
    TimedOut,
}

impl Client {
    /// Comes to hold what is asked for; `None` if it takes longer than the caller's timeout.
    pub(crate) async fn acquire(&self, request: Request<'_>, timeout: Timeout) -> Result<Option<Started>> {
        let (ttl, at_most) = self.terms(request)?;
        let _request = self.shared().request("lock")?;
        // Whoever locks in a loop, and never has to wait, lets others run now and then.
        tokio::task::coop::consume_budget().await;
        let shared = self.shared();
        // Who will not wait in line must not be told that a lock is busy because of a guard that has been dropped.
        if matches!(timeout, Timeout::Zero)
            && !shared.registry.is_closed()
            && let Some(released) = shared.releases.end(request.name, &shared.env, ttl.min(WAITING_TTL_MAX))
        {
            released.await;
        }
        let limits = Limits { began: shared.env.now(), timeout, ttl };
        let mut report = WaitReport::begin(shared, request.name, limits.began);
        let result = self.contend(request, limits, at_most, &mut report).await;
        match &result {
            Ok(Some(started)) => self.report_acquired(started, limits.began, &mut report),
            Ok(None) if matches!(timeout, Timeout::Zero) => report.end(WaitOutcome::Busy),
            Ok(None) => report.end(WaitOutcome::TimedOut),
            Err(error) => report.end(WaitOutcome::Failed(error)),
        }
        result
    }

    /// Joins with one claim after another, until one is granted or the call must end.
    async fn contend(
        &self,
        mut request: Request<'_>,
        limits: Limits,
        at_most: Option<Duration>,
        report: &mut WaitReport<'_>,
    ) -> Result<Option<Started>> {
        let (shared, Limits { began, timeout, ttl }) = (self.shared(), limits);
        let until = limits.until();
        let mut ticket = shared.window.ticket(request.name, matches!(timeout, Timeout::Zero), until);
        let mut now = began;
        let mut give_up = limits.give_up(now);
        let mut last = None;
        // Whether the engine has answered for an earlier claim.
        let mut answered = false;
        // When the caller came from the backlog.
        let mut admitted = None;
        let mut rejoins = 0;
        loop {
            let id = ClaimId(shared.env.rng.next());
            let event = match ticket.enter() {
                Entry::Slot => None,
                _ if shared.registry.is_closed() => return Err(closed()),
                Entry::Full => return Err(backlog::full().with("lock", request.name)),
                Entry::Backlog { ahead } => {
                    report.queued();
                    let claim = ClaimRef { name: request.name.clone(), id };
                    let waited = Box::pin(backlog::wait(shared, &mut ticket, limits, claim, ahead)).await;
                    let Some(slot) = waited.map_err(|error| error.with("lock", request.name))? else {
                        return Ok(None);
                    };
                    (now, give_up, admitted) = (slot.at, slot.give_up, Some(slot.at));
                    answered |= slot.answered;
                    Some(slot.event)
                }
            };
            if !shared.registry.begin() {
                return Err(closed());
            }
            let mut joining = Joining::begun(self, self.claim(request, id, ttl), &mut ticket, event);
            let joined = joining.answer(at_most, now, until, last.take()).await;
            if answered && matches!(joined, Ok(Joined::Over(Attempt::TimedOut))) {
                joining.time_out(began);
            }
            // Time behind other requests that the engine answered is no outage.
            (now, give_up) = (now + joining.throttled, (give_up + joining.throttled).min(until));
            drop(joining);
            let attempt = match joined {
                Ok(Joined::Queued(mut waiting)) => {
                    report.queued();
                    let attempt = match timeout {
                        Timeout::Zero => Ok(Attempt::TimedOut),
                        Timeout::After(_) | Timeout::Never => waiting.wait(until, &ticket).await,
                    };
                    if matches!(attempt, Ok(Attempt::TimedOut)) {
                        waiting.time_out(began);
                    }
                    if !matches!(attempt, Ok(Attempt::Held(_))) {
                        give_up = limits.give_up(shared.env.now());
                    }
                    attempt
                }
                Ok(Joined::OtherKind(capacity)) => {
                    (request.capacity, request.weight) = (capacity, capacity);
                    if matches!(timeout, Timeout::Zero) || shared.env.now() >= until {
                        // The queue is not empty, so the whole lock is not free.
                        Ok(Attempt::TimedOut)
                    } else {
                        give_up = limits.give_up(shared.env.now());
                        Ok(Attempt::Again)
                    }
                }
                // Nobody has said that the lock is busy.
                Ok(Joined::Over(Attempt::TimedOut)) if !answered => Err(unanswered("lock")),
                Ok(Joined::Over(attempt)) => Ok(attempt),
                Err(error) => Err(error),
            };
            let pause_until = match attempt {
                Ok(Attempt::Held(started)) => {
                    ticket.granted();
                    return Ok(Some(started));
                }
                Ok(Attempt::TimedOut) => {
                    if let Some(cutoff) = admitted.and_then(|at| limits.cutoff(at)) {
                        ticket.too_late(cutoff);
                    }
                    return Ok(None);
                }
                Ok(Attempt::Again) => {
                    answered = true;
                    (rejoins > 0).then_some(until)
                }
                Err(error) => {
                    // A short timeout of this caller says nothing about the engine.
                    if error.is_transient() && shared.env.now() < until {
                        ticket.failed(&error, now..shared.env.now());
                    }
                    let retry = error.is_transient() && !matches!(timeout, Timeout::Zero);
                    if !retry || shared.env.now() >= give_up {
                        return Err(error.with("lock", request.name));
                    }
                    last = Some(error);
                    Some(give_up)
                }
            };
            if let Some(latest) = pause_until {
                let rejoin_at = shared.env.now() + rejoin_pause(rejoins, ttl, id);
                shared.env.clock.sleep_until(rejoin_at.min(latest)).await;
            }
            rejoins = rejoins.saturating_add(1);
            now = shared.env.now();
        }
    }

    fn report_acquired(&self, started: &Started, began: Moment, report: &mut WaitReport<'_>) {
        if self.shared().is_observed() {
            let waited = started.hold.state().started.since(began);
            // There is no guard yet that would release the hold if the observer panics.
            let waiting = Waiting::new(self, Arc::clone(&started.hold));
            report.end_after(WaitOutcome::Acquired(started.token), waited);
            self.shared().tell_begin(
                &started.hold,
                What::Acquired { token: started.token, waited },
                Reported::Holds,
            );
            waiting.done();
        }
    }

    /// A claim that nobody has heard of yet.
    fn claim(&self, request: Request<'_>, id: ClaimId, ttl: Duration) -> Claim {
        Claim {
            name: request.name.clone(),
            id,
            capacity: request.capacity,
            weight: request.weight,
            ttl,
            at_least: request.terms.at_least,
            raise: None,
            meta: Meta { owner: Arc::clone(&self.shared().owner), payload: request.terms.payload.clone() },
        }
    }
}

/// The pause before a caller joins again with a new claim. Claims lapse when the engine is overloaded, so the pause grows, and its
/// jitter keeps claims that lapsed together from joining together.
fn rejoin_pause(rejoins: u32, ttl: Duration, lapsed: ClaimId) -> Duration {
    let pause = Backoff::new(RETRY_PAUSE_MIN, ttl.min(WAITING_TTL_MAX) / 6).delay_after(rejoins);
    pause / 2 + pause / 512 * u32::from(lapsed.0 as u8)
}
