//! Sends the `join` or `try_claim` of one claim, and repeats it until the engine has answered.
//!
//! A claim exists before its first byte is sent, and from then on it always has an owner: [`Joining`], the registry or the
//! driver. There is no await point at which dropping the future leaks it.

use std::future::poll_fn;
use std::slice;
use std::sync::Arc;
use std::task::{Poll, Wake, Waker};
use std::time::Duration;

use tokio::sync::oneshot;

use crate::claim::{Claim, WAITING_TTL_MAX};
use crate::client::acquire::Started;
use crate::client::admission::backlog::QueuedEvent;
use crate::client::admission::scheduler::{Key, Kind, Order};
use crate::client::admission::window::Ticket;
use crate::client::hold::{Hold, Reported, State, Timing};
use crate::client::leave::Leaving;
use crate::client::retry::{Arrival, Limits, RetryState};
use crate::client::rules::drift;
use crate::client::runtime::FreeWorker;
use crate::client::send::{Permit, Unsent, UnsentJoin};
use crate::client::wait::Waiting;
use crate::client::{Client, Shared, closed, no_answer, unanswered};
use crate::clock::Moment;
use crate::engine::{Batch, Refusal, Reply, Standing};
use crate::error::{Error, Outcome, Result};
use crate::observe::What;
use crate::util::backoff::Backoff;
use crate::util::refusal::{is_same_lock, refused};

/// How a `join` ended.
pub(super) enum Joined<'a> {
    /// The claim is held.
    Held(Started),
    /// The claim is waiting in the engine's queue.
    Queued(Waiting<'a>, Arrival),
    /// The engine has refused a try.
    Busy,
    /// The claim asked for the whole lock, and was refused only because the queue has this capacity.
    OtherKind(u32),
    /// The claim is gone, or the answer came too late to be trusted.
    Expired,
    /// The caller's timeout ended without an answer or an error.
    TimedOut(Outcome),
}

/// What the scheduler must learn about one claim. Dropping it reports the end of the attempt.
pub(super) struct Load<'a> {
    shared: &'a Shared,
    /// How long the claim's `join` was held back. Reset it unless the caller gives up.
    pub(super) held_back: Duration,
    /// Whether the claim is counted as waiting in the engine.
    is_queued: bool,
    pub(super) is_granted: bool,
}

impl<'a> Load<'a> {
    pub(super) const fn new(shared: &'a Shared) -> Self {
        Self { shared, held_back: Duration::ZERO, is_queued: false, is_granted: false }
    }
}

impl Drop for Load<'_> {
    fn drop(&mut self) {
        if self.is_queued {
            self.shared.gate.update(|scheduler, now| scheduler.left_queue(self.is_granted, now));
        }
        if !self.held_back.is_zero() {
            self.shared.gate.lock().gave_up(self.held_back, self.shared.env.now());
        }
    }
}

/// One claim until the engine has answered for it. [`Client::shutdown`] waits for it. If it is dropped before the claim is in the
/// registry, the driver withdraws the claim.
pub(super) struct Joining<'a, 't> {
    client: &'a Client,
    ticket: &'t mut Ticket<'a>,
    load: &'t mut Load<'a>,
    /// For a caller that waited in the backlog, or whose try was refused.
    event: Option<QueuedEvent<'a>>,
    /// `None` once it is in the registry.
    claim: Option<Claim>,
    /// Whether the caller only tries, or polls because the engine has no room for more waiters.
    is_try: bool,
    kind: Kind,
    /// The request that has not been answered yet.
    call: Option<Reply<Standing>>,
    /// Whether the latest `call` is [passive](Reply::passive).
    pub(super) is_passive: bool,
    /// For a `call` that this task has sent.
    permit: Option<Permit>,
    /// While `call` is held back: its key, and the receiver of [`UnsentJoin::sent`].
    unsent: Option<(Key, oneshot::Receiver<(Moment, bool)>)>,
    /// How long it has been held back while the engine was answering other requests.
    pub(super) throttled: Duration,
    /// A time just before the latest request was sent.
    sent: Moment,
    /// When the claim may have expired at the engine. A later answer could be about a repeated request that has queued the id anew,
    /// and the client would then trust a hint that was meant for the expired claim. So the id is not used after this.
    expires: Moment,
    /// When the caller's timeout ends.
    until: Moment,
    backoff: Backoff,
    /// The latest transient error, of this claim or of the previous one.
    last_error: Option<Error>,
    /// Whether the latest request repeats an earlier one.
    repeated: bool,
    /// Whether a request has failed with an unknown outcome.
    outcome_unknown: bool,
    /// Whether an answer has shown that the engine may have the claim.
    may_exist: bool,
}

impl Shared {
    pub(super) fn join(&self, claims: &[Claim], is_try: bool) -> Reply<Standing> {
        if is_try { self.engine.try_claim(claims) } else { self.engine.join(claims) }
    }
}

impl<'a, 't> Joining<'a, 't> {
    /// Counts the claim in the registry as joining. Fails if the client is closed.
    pub(super) fn begin(
        client: &'a Client,
        claim: Claim,
        ticket: &'t mut Ticket<'a>,
        load: &'t mut Load<'a>,
        event: Option<QueuedEvent<'a>>,
        retry: &mut RetryState,
    ) -> Result<Self> {
        if !client.shared().registry.begin_join() {
            return Err(closed());
        }
        let (sent, ttl) = (retry.attempt_began, claim.waiting_ttl());
        // A surge would otherwise pass as joins of free locks, until its first answers arrive.
        if ticket.has_rivals && claim.weight == claim.capacity {
            client.shared().gate.lock().contention.remember(&claim.name, sent);
        }
        Ok(Self {
            client,
            ticket,
            load,
            permit: None,
            event,
            claim: Some(claim),
            is_try: retry.limits.timeout.is_try(),
            kind: if retry.found_taken { Kind::Contended } else { Kind::Join },
            call: None,
            is_passive: false,
            unsent: None,
            throttled: Duration::ZERO,
            sent,
            expires: sent + ttl.saturating_sub(drift(ttl)),
            until: retry.limits.until(),
            backoff: retry.limits.backoff(),
            last_error: retry.last_error.take(),
            repeated: false,
            outcome_unknown: false,
            may_exist: false,
        })
    }

    /// Sends the `join` until it is answered, the claim may have expired, or the caller's timeout ends.
    pub(super) async fn send(&mut self, at_most: Option<Duration>) -> Result<Joined<'a>> {
        let shared = self.client.shared();
        loop {
            if !self.send_directly() && !Box::pin(self.submit()).await? {
                return self.give_up(if self.outcome_unknown {
                    Outcome::Unknown
                } else {
                    Outcome::NotApplied
                });
            }
            self.is_passive = self.call.as_ref().is_some_and(|call| call.is_passive);
            match self.receive().await {
                None => return self.give_up(Outcome::Unknown),
                Some(Ok(standing)) => {
                    // Once the claim is queued, every change must wake this task.
                    let waiter = match standing {
                        Standing::Queued { .. } => Some(poll_fn(|cx| Poll::Ready(cx.waker().clone())).await),
                        _ => None,
                    };
                    return self.accept(&standing, at_most, waiter);
                }
                Some(Err(error)) => shared.env.clock.sleep_until(self.retry_at(error)?).await,
            }
            if shared.registry.is_closed() {
                return Err(closed());
            }
            (self.sent, self.repeated) = (shared.env.now(), true);
        }
    }

    /// Reports to the observers that the caller's timeout has ended.
    pub(super) fn report_timeout(&mut self, limits: Limits) {
        if let Some(event) = self.event.take() {
            event.timed_out(limits);
        }
    }

    /// See [`Ticket::was_taken`].
    pub(super) fn was_taken(&self) -> bool {
        self.ticket.was_taken()
    }

    fn claim(&self) -> &Claim {
        self.claim.as_ref().expect("the claim is not in the registry before it is answered")
    }

    /// When to stop waiting for an answer.
    fn deadline(&self) -> Moment {
        self.expires.min(self.until)
    }

    /// Whether a try may replace the `join`. It would remove a claim that an earlier request has queued, and would not take over from a
    /// dead holder on an engine where only waiters do that.
    fn may_poll(&self) -> bool {
        !self.repeated && !self.client.shared().info.keeps_dead_claims
    }

    /// Sends the request from the caller's task if the scheduler allows that, and returns whether it has.
    fn send_directly(&mut self) -> bool {
        let shared = self.client.shared();
        if !self.ticket.must_join_in_order() {
            self.permit = shared.gate.admit(self.kind, 1, Some(&self.claim().name), self.sent);
        }
        let Some(permit) = &self.permit else { return false };
        self.is_try |= permit.must_not_queue() && self.may_poll();
        self.call = Some(shared.join(slice::from_ref(self.claim()), self.is_try));
        true
    }

    /// Submits the request to the scheduler, and waits until the driver has sent it. Returns `false` if time runs out first, or if the
    /// engine stops answering the requests ahead of this one.
    async fn submit(&mut self) -> Result<bool> {
        let shared = self.client.shared();
        // A claim that was never sent cannot expire.
        let until = if self.repeated { self.deadline() } else { self.until };
        let claim = self.claim().clone();
        let ttl = claim.waiting_ttl();
        let is_exact =
            claim.weight == claim.capacity && !self.is_try && self.until > self.sent + WAITING_TTL_MAX;
        let order = if is_exact { Order::Exact } else { Order::Any };
        let lock = Some((claim.name.clone(), order));
        let ((sent, on_sent), (answer, on_answer)) = (oneshot::channel(), oneshot::channel());
        let join = UnsentJoin { claim, order, is_try: self.is_try, may_poll: self.may_poll(), sent, answer };
        let key = shared.gate.lock().submit(self.kind, 1, lock, Unsent::Join(join), self.sent);
        shared.gate.wakeup.wake_by_ref();
        drop(FreeWorker);
        self.call = Some(Reply::later(async {
            Batch::from_buf([on_answer.await.unwrap_or_else(|_| Err(unanswered("lock")))])
        }));
        self.ticket.posted();
        let (_, unsent) = self.unsent.insert((key, on_sent));
        // A client that closes from now on cancels the request.
        if shared.registry.is_closed() {
            return Err(closed());
        }
        let mut last_progress = self.sent;
        let (sent, is_try) = loop {
            let sent = shared.env.clock.in_time((last_progress + ttl).min(until), &mut *unsent).await;
            let progress = shared.gate.lock().budget.last_answer.since(last_progress);
            last_progress = last_progress + progress;
            self.throttled += progress;
            match sent {
                Some(sent) => break sent.map_err(|_| closed())?,
                None if shared.env.now() >= (last_progress + ttl).min(until) => return Ok(false),
                None => {}
            }
        };
        if !self.repeated {
            self.expires = self.expires + sent.since(self.sent);
        }
        self.load.held_back += sent.since(self.sent);
        (self.sent, self.is_try, self.unsent) = (sent, is_try, None);
        Ok(true)
    }

    /// Waits for the answer to the latest request. Returns `None`, and keeps the request for the driver, if it does not come in time.
    async fn receive(&mut self) -> Option<Result<Standing>> {
        let (shared, deadline) = (self.client.shared(), self.deadline());
        let call = self.call.as_mut().expect("a request has been sent");
        let answers = shared.env.clock.in_time(deadline, shared.await_reply(call)).await;
        // The driver reports the requests that it sends. A short timeout of this caller is not a failure of the engine.
        if self.permit.is_some() && (answers.is_some() || self.expires <= self.until) {
            shared.report_request("join", self.sent, answers.as_ref());
        }
        let mut answers = answers?;
        self.call = None;
        if let Some(permit) = self.permit.take() {
            permit.joined(Some(&answers));
        }
        let answer = answers.pop().unwrap_or_else(|| Err(no_answer("lock")));
        self.may_exist |= match &answer {
            Ok(Standing::Refused(Refusal::Busy)) => false,
            Ok(_) => true,
            // A request that can be retried may also still arrive, late.
            Err(error) => error.is_transient() || error.outcome() != Outcome::NotApplied,
        };
        Some(answer)
    }

    /// Ends the join without an answer. An earlier error takes precedence: it says more, and the lock is not known to be busy.
    fn give_up(&mut self, outcome: Outcome) -> Result<Joined<'a>> {
        match self.last_error.take() {
            None if self.client.shared().env.now() >= self.until => Ok(Joined::TimedOut(outcome)),
            error => Err(error.unwrap_or_else(|| unanswered("lock")).with_outcome(outcome)),
        }
    }

    /// When to repeat a request that has failed. Returns the error if it is final or no time is left.
    fn retry_at(&mut self, error: Error) -> Result<Moment> {
        let at = self.client.shared().env.now() + self.backoff.next_delay();
        self.outcome_unknown |= error.outcome() == Outcome::Unknown;
        if !error.is_transient() || at >= self.deadline() {
            // An earlier request may have been applied even if this one was not.
            return Err(if self.outcome_unknown { error.with_outcome(Outcome::Unknown) } else { error });
        }
        self.last_error = Some(error);
        Ok(at)
    }

    /// Acts on the engine's answer.
    fn accept(
        &mut self,
        standing: &Standing,
        at_most: Option<Duration>,
        waiter: Option<Waker>,
    ) -> Result<Joined<'a>> {
        let (shared, claim) = (self.client.shared(), self.claim());
        let now = match standing {
            Standing::Refused(Refusal::Capacity { current })
                if !shared.info.separate_kinds && is_same_lock(claim, *current) =>
            {
                return Ok(Joined::OtherKind(*current));
            }
            Standing::Refused(Refusal::Busy) if self.is_try => {
                shared.gate.update(|scheduler, now| scheduler.found_taken(&claim.name, false, now));
                if self.event.is_none() && shared.is_observed() {
                    self.event = Some(QueuedEvent::report(shared, claim.key(), 1));
                }
                self.ticket.refused();
                return Ok(Joined::Busy);
            }
            Standing::Refused(why) => return Err(refused(claim, why)),
            // Only one request has queued the claim, after `sent`, so the answer cannot be about an earlier claim with this id.
            Standing::Queued { .. } if !self.repeated => self.sent,
            _ => shared.env.now(),
        };
        if !(shared.rules.in_time)(now, self.expires) {
            return Ok(Joined::Expired);
        }
        let timing = Timing::of(claim, at_most);
        match State::first(standing, (self.sent, now), &timing, &shared.rules, waiter) {
            Some(state) => self.register(standing, timing, state, now),
            None => Ok(Joined::Expired),
        }
    }

    /// Moves the claim into the registry. From then on, the owner of its [`Hold`] must end it.
    fn register(
        &mut self,
        standing: &Standing,
        timing: Timing,
        state: State,
        now: Moment,
    ) -> Result<Joined<'a>> {
        let shared = self.client.shared();
        let (next, token) = (state.next_due(), state.token);
        let claim = self.claim.take().expect("a claim is registered only once");
        let hold = Hold::new(claim, timing, state);
        if !shared.registry.insert(&hold, next) {
            shared.start_leave(&hold, false, now);
            return Err(closed());
        }
        let reported = self.event.take().map(QueuedEvent::joined).is_some();
        if let Some(token) = token {
            return Ok(Joined::Held(Started { hold, token }));
        }
        let waiting = Waiting::new(self.client, Arc::clone(&hold));
        let Standing::Queued { ahead, .. } = *standing else { unreachable!("a claim without a token waits") };
        self.ticket.queued(ahead);
        shared.gate.update(|scheduler, now| scheduler.found_taken(&hold.key().name, true, now));
        self.load.is_queued = true;
        if reported {
            hold.state().reported = Reported::Waits;
        } else {
            shared.report_begin(&hold, What::Queued { ahead }, Reported::Waits);
        }
        Ok(Joined::Queued(waiting, Arrival { ahead, sent: self.sent }))
    }
}

impl Drop for Joining<'_, '_> {
    fn drop(&mut self) {
        let shared = self.client.shared();
        // Cancel a request that is held back, unless the driver has just sent it.
        if let Some((key, mut sent)) = self.unsent.take() {
            let _cancelled = shared.gate.lock().cancel(key);
            self.load.held_back += shared.env.now().since(self.sent);
            sent.close();
            if sent.try_recv().is_err() {
                self.call = None;
            }
        }
        // A claim that certainly never reached the engine needs no withdrawal.
        if let Some(claim) = self.claim.take().filter(|_| self.may_exist || self.call.is_some()) {
            let leaving = Leaving::withdrawal(claim.key(), (claim.ttl, claim.at_least), shared.env.now());
            shared.leave_after(self.call.take(), self.permit.take(), leaving);
        }
        // This comes last, so that `shutdown` finds the withdrawal once no claim is joining.
        shared.registry.end_join();
    }
}
