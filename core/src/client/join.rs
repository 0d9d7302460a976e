//! The first answer: a claim on its way into the queue.
//!
//! A claim exists before the first byte is sent, and from then on somebody always owns it: the attempt here, the
//! registry, or the driver. There is no await point at which dropping the future leaks it.

use std::future::poll_fn;
use std::slice;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::claim::Claim;
use crate::client::acquire::{Attempt, Started};
use crate::client::admission::backlog::QueuedEvent;
use crate::client::admission::outbox::Posted;
use crate::client::admission::window::Ticket;
use crate::client::hold::{Hold, Reported, State, Terms};
use crate::client::registry::{Leaving, Orphan};
use crate::client::rules::drift;
use crate::client::wait::Waiting;
use crate::client::{Client, closed, no_answer, unanswered};
use crate::clock::Moment;
use crate::engine::{Refusal, Reply, Standing};
use crate::error::{Error, Outcome, Result};
use crate::observe::What;
use crate::util::backoff::Backoff;
use crate::util::refusal::{is_same_lock, refused};

/// The pause before a `join` with an unknown outcome is asked again; it doubles.
pub(super) const RETRY_PAUSE_MIN: Duration = Duration::from_millis(10);

/// How a `join` ended.
pub(super) enum Joined<'a> {
    /// It waits.
    Queued(Waiting<'a>),
    /// It asked for the whole lock and was refused only because the queue has this capacity. It may join again with that.
    OtherKind(u32),
    /// There is nothing to wait for.
    Over(Attempt<Started>),
}

/// One claim until it is answered for. [`Client::shutdown`] waits for it; dropped on the way, it is undone by the
/// driver.
pub(super) struct Joining<'a, 't, 'w> {
    client: &'a Client,
    ticket: &'t mut Ticket<'w>,
    /// For a caller that waited in the backlog.
    event: Option<QueuedEvent<'a>>,
    /// `None` once it is in the registry.
    claim: Option<Claim>,
    call: Option<Reply<Standing>>,
    /// While `call` is in the outbox: tells when it is sent.
    unsent: Option<oneshot::Receiver<Moment>>,
    /// How long it has been in the outbox while the engine was answering other requests.
    pub(super) throttled: Duration,
    /// The engine may have the claim.
    known: bool,
}

impl<'a, 't, 'w> Joining<'a, 't, 'w> {
    /// The registry must know that a claim is on its way.
    pub(super) fn begun(
        client: &'a Client,
        claim: Claim,
        ticket: &'t mut Ticket<'w>,
        event: Option<QueuedEvent<'a>>,
    ) -> Self {
        Self {
            client,
            ticket,
            event,
            claim: Some(claim),
            call: None,
            unsent: None,
            throttled: Duration::ZERO,
            known: false,
        }
    }

    /// Reports that the caller's timeout, which started at `began`, has ended.
    pub(super) fn time_out(&mut self, began: Moment) {
        if let Some(event) = self.event.take() {
            event.timed_out(began);
        }
    }

    /// Sends the `join` until it is answered, the claim could be dead, or the caller's timeout ends: a dead
    /// claim's id is not used again. Whoever has only heard errors until its timeout ends hears the last of them, for
    /// nobody knows that the lock is busy; `last` is one from before this claim.
    pub(super) async fn answer(
        &mut self,
        at_most: Option<Duration>,
        mut sent: Moment,
        until: Moment,
        mut last: Option<Error>,
    ) -> Result<Joined<'a>> {
        let shared = self.client.shared();
        let (clock, rules) = (&*shared.env.clock, &shared.rules);
        let (mut repeated, mut doubtful) = (false, false);
        let life = self.claim().waiting_ttl();
        // Later than this, an answer may be about a second life of the claim, queued anew by a repetition; a hint
        // from its first life would then be believed in.
        let mut give_up = sent + life.saturating_sub(drift(life));
        let mut backoff = Backoff::new(RETRY_PAUSE_MIN, life / 6);
        loop {
            if self.ticket.must_join_in_order() || shared.throttle.is_full() {
                match Box::pin(self.post(sent, if repeated { give_up.min(until) } else { until })).await {
                    Ok(at) if repeated => sent = at,
                    Ok(at) => (sent, give_up) = (at, give_up + at.since(sent)),
                    Err(error) if !error.is_transient() => return Err(error),
                    Err(error) => {
                        let outcome = if doubtful { Outcome::Unknown } else { Outcome::NotApplied };
                        return match last {
                            None if shared.env.now() >= until => Ok(Joined::Over(Attempt::TimedOut)),
                            last => Err(last.unwrap_or(error).with_outcome(outcome)),
                        };
                    }
                }
            }
            let claim = self.claim.as_ref().expect("it is not in the registry before it is answered");
            // The outbox reports the requests that it sends.
            let (mut direct, posted) = (None, self.call.is_some());
            let call = self.call.get_or_insert_with(|| {
                let call = shared.engine.join(slice::from_ref(claim));
                direct = shared.throttle.count(&call);
                call
            });
            let answers = clock.in_time(give_up.min(until), shared.hear(call)).await;
            // A short timeout of this caller is no failure of the engine.
            if !posted && (answers.is_some() || give_up <= until) {
                shared.tell_request("join", sent, answers.as_ref());
            }
            let answer = match answers {
                Some(mut answers) => answers.pop().unwrap_or_else(|| Err(no_answer("lock"))),
                None if shared.env.now() >= until => {
                    let said = last.map(|last| last.with_outcome(Outcome::Unknown));
                    return said.map_or(Ok(Joined::Over(Attempt::TimedOut)), Err);
                }
                // What was said before tells more than that nothing was said now.
                None => {
                    let said = last.unwrap_or_else(|| unanswered("lock"));
                    return Err(said.with_outcome(Outcome::Unknown));
                }
            };
            self.call = None;
            let now = match answer {
                // It waits, and its only life began after `sent`: nothing yet that could be out of date.
                Ok(Standing::Queued { .. }) if !repeated => sent,
                _ => shared.env.now(),
            };
            // What may be asked again may also arrive again, late.
            self.known |= match &answer {
                Ok(_) => true,
                Err(error) => error.is_transient() || error.outcome() != Outcome::NotApplied,
            };
            let error = match answer {
                Err(error) => error,
                Ok(Standing::Refused(Refusal::Capacity { current }))
                    if !shared.info.separate_kinds && is_same_lock(claim, current) =>
                {
                    return Ok(Joined::OtherKind(current));
                }
                Ok(Standing::Refused(why)) => return Err(refused(claim, &why)),
                Ok(_) if !(rules.in_time)(now, give_up) => return Ok(Joined::Over(Attempt::Again)),
                Ok(standing) => {
                    // From here on every change wakes this task.
                    let waiter = match standing {
                        Standing::Queued { .. } => Some(poll_fn(|cx| Poll::Ready(cx.waker().clone())).await),
                        _ => None,
                    };
                    let terms = Terms::of(claim, at_most);
                    return match State::first(&standing, (sent, now), &terms, rules, waiter) {
                        Some(state) => self.enter(&standing, terms, state, now),
                        None => Ok(Joined::Over(Attempt::Again)),
                    };
                }
            };
            let next = now + backoff.next_delay();
            doubtful |= error.outcome() == Outcome::Unknown;
            if !error.is_transient() || next >= give_up.min(until) {
                // That this try came to nothing does not say that the others did.
                return Err(if doubtful { error.with_outcome(Outcome::Unknown) } else { error });
            }
            last = Some(error);
            clock.sleep_until(next).await;
            if shared.registry.is_closed() {
                return Err(closed());
            }
            sent = shared.env.now();
            repeated = true;
        }
    }

    fn claim(&self) -> &Claim {
        self.claim.as_ref().expect("it is not in the registry before it is answered")
    }

    /// Has the driver send the `join`, and returns when it did. Fails at `until`, or if the engine stops answering the
    /// requests ahead of this one.
    async fn post(&mut self, asked: Moment, until: Moment) -> Result<Moment> {
        let shared = self.client.shared();
        let claim = self.claim().clone();
        let life = claim.waiting_ttl();
        let Posted { sent, reply } = self.client.post(claim);
        self.call = Some(reply);
        self.ticket.posted();
        let sent = self.unsent.insert(sent);
        let mut alive = asked;
        loop {
            let turn = shared.env.clock.in_time((alive + life).min(until), &mut *sent).await;
            let progress = shared.throttle.last_answer().since(alive);
            (alive, self.throttled) = (alive + progress, self.throttled + progress);
            if let Some(sent) = turn {
                let sent = sent.map_err(|_| closed())?;
                self.unsent = None;
                return Ok(sent);
            }
            if shared.env.now() >= (alive + life).min(until) {
                return Err(unanswered("lock"));
            }
        }
    }

    /// Enters the claim in the registry: from now on whoever has its hold must end it.
    fn enter(&mut self, standing: &Standing, terms: Terms, state: State, now: Moment) -> Result<Joined<'a>> {
        let shared = self.client.shared();
        let (next, token) = (state.next(), state.token);
        let claim = self.claim.take().expect("it has not been on the roll before");
        let hold = Hold::new(claim, terms, state);
        if !shared.registry.enter(&hold, next) {
            shared.send_off(&hold, false, now);
            return Err(closed());
        }
        let reported = self.event.take().map(QueuedEvent::joined).is_some();
        if let Some(token) = token {
            return Ok(Joined::Over(Attempt::Held(Started { hold, token })));
        }
        let waiting = Waiting::new(self.client, Arc::clone(&hold));
        if let Standing::Queued { ahead, .. } = *standing {
            self.ticket.queued(ahead);
            if reported {
                hold.state().reported = Reported::Waits;
            } else {
                shared.tell_begin(&hold, What::Queued { ahead }, Reported::Waits);
            }
        }
        Ok(Joined::Queued(waiting))
    }
}

impl Drop for Joining<'_, '_, '_> {
    fn drop(&mut self) {
        let shared = self.client.shared();
        if let Some(mut sent) = self.unsent.take() {
            sent.close();
            if sent.try_recv().is_err() {
                self.call = None;
            }
        }
        // A claim that the engine certainly never had leaves nothing to undo.
        if let Some(claim) = self.claim.take().filter(|_| self.known || self.call.is_some()) {
            let leaving = Leaving::withdrawal(claim.key(), (claim.ttl, claim.at_least), shared.env.now())
                .in_window(&shared.window);
            match self.call.take() {
                Some(call) if !shared.registry.is_deserted() => {
                    shared.registry.adopt(Orphan { call, leaving })
                }
                _ => shared.leave(leaving),
            }
        }
        // Only now: who waits until nobody joins must find what has been left.
        shared.registry.end();
    }
}
