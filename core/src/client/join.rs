//! Sends the `join` or `try_claim` of one claim, and repeats it until the engine has answered.
//!
//! From before its first request is sent, a claim always has an owner that will end it: [`Joining`], the registry or the
//! driver. So there is no await point at which dropping the future leaks the claim.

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
use crate::lock::IdMark;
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
    /// The claim asked for the whole lock, as a mutex or as a writer, and was refused only because the name is in use as the
    /// other of these two kinds. The value is the capacity of the lock's current queue.
    OtherKind(u32),
    /// The claim is gone, or the answer came too late to be trusted.
    Expired,
    /// The caller's timeout ended without an answer or an error.
    TimedOut(Outcome),
}

/// The load that one claim puts on the engine, for the scheduler. Dropping this tells the scheduler that the attempt has
/// ended.
pub(super) struct Load<'a> {
    shared: &'a Shared,
    /// How long the scheduler held the claim's `join` back. A nonzero value at the drop is reported as a sign of overload.
    /// [`Joining`] only adds to it. `attempt` in `acquire.rs` resets it to zero at its end, if the claim is granted or the
    /// caller has time left. So it stays set only if the caller has timed out or been cancelled.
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

/// Owns a claim until the engine has answered its `join`. [`Client::shutdown`] waits for this. If this is dropped before the
/// claim is in the registry, the driver withdraws the claim.
pub(super) struct Joining<'a, 't> {
    client: &'a Client,
    ticket: &'t mut Ticket<'a>,
    load: &'t mut Load<'a>,
    /// The `Queued` event of a caller that has waited in the backlog, or whose try was refused.
    event: Option<QueuedEvent<'a>>,
    /// `None` once the claim is in the registry.
    claim: Option<Claim>,
    /// Whether the request is a try: either the caller does not want to wait, or the engine has no room for more waiters.
    is_try: bool,
    kind: Kind,
    /// The request that has not been answered yet.
    call: Option<Reply<Standing>>,
    /// Whether the latest `call` is [passive](Reply::passive).
    pub(super) is_passive: bool,
    /// The scheduler's permit for `call`, if this task sent the request itself.
    permit: Option<Permit>,
    /// While the scheduler holds `call` back: its key in the scheduler, and the receiver of [`UnsentJoin::sent`].
    unsent: Option<(Key, oneshot::Receiver<(Moment, bool)>)>,
    /// How long the scheduler has held the request back while the engine was answering other requests.
    pub(super) throttled: Duration,
    /// A time just before the latest request was sent.
    sent: Moment,
    /// The time from which the claim may have expired at the engine. The claim's id is not used after this. A later answer
    /// could come from a repeated request that has queued the id again, and the client might then trust a notification of a
    /// grant that was meant for the expired claim.
    expires: Moment,
    /// When the caller's timeout ends.
    until: Moment,
    backoff: Backoff,
    /// The latest transient error, of this claim or of the previous one.
    last_error: Option<Error>,
    /// Whether the latest request repeats an earlier one.
    repeated: bool,
    reached: Reached,
}

/// What the answers so far say may have reached the engine. Each variant implies those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reached {
    Nothing,
    /// The engine may have the claim.
    Claim,
    /// A copy of a request may still arrive.
    LateCopy,
    /// A request has failed with an unknown outcome.
    Unknown,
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
        // If other callers of this client want the same lock, mark it as contended now. Otherwise a burst of joins would
        // count as uncontended until the first answers arrive.
        if ticket.has_other_callers && claim.weight == claim.capacity {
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
            reached: Reached::Nothing,
        })
    }

    /// Sends the `join` until it is answered, the claim may have expired, or the caller's timeout ends.
    pub(super) async fn send(&mut self, at_most: Option<Duration>) -> Result<Joined<'a>> {
        let shared = self.client.shared();
        loop {
            if !self.send_directly() && !Box::pin(self.submit()).await? {
                return self.give_up(if self.reached == Reached::Unknown {
                    Outcome::Unknown
                } else {
                    Outcome::NotApplied
                });
            }
            self.is_passive = self.call.as_ref().is_some_and(|call| call.is_passive);
            match self.receive().await {
                None => return self.give_up(Outcome::Unknown),
                Some(Ok(standing)) => {
                    // Capture this task's waker, because every change to a queued claim must wake it.
                    let waiter = match standing {
                        Standing::Queued { .. } => Some(poll_fn(|cx| Poll::Ready(cx.waker().clone())).await),
                        _ => None,
                    };
                    return self.accept(&standing, at_most, waiter);
                }
                // If one copy arrived after the reservation's end, a new call could adopt a claim that a late `leave` then ends.
                Some(Err(error)) if has_owner_id(self.claim()) => return Err(error),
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

    /// Whether the `join` may be sent as a try instead. A repeated request may not, because the try would remove a claim that
    /// an earlier request has queued. Nor may a join on an engine that keeps the claims of crashed clients until another client
    /// has watched them expire, because there only a waiter takes over from a dead holder.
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
        // The driver has just been woken into this worker's LIFO slot, where it would be stuck if the caller's task blocked the
        // thread. Dropping a `FreeWorker` lets another worker run it.
        drop(FreeWorker);
        self.call = Some(Reply::new(async {
            on_answer.await.unwrap_or_else(|_| Batch::from_buf([Err(unanswered("lock"))]).into())
        }));
        self.ticket.posted();
        let (_, unsent) = self.unsent.insert((key, on_sent));
        // Check only after submitting. If the client closes after this check, it cancels the submitted request.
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

    /// Waits for the answer to the latest request. If it does not arrive in time, returns `None` and keeps the request, so
    /// that the driver can await it before withdrawing the claim.
    async fn receive(&mut self) -> Option<Result<Standing>> {
        let (shared, deadline) = (self.client.shared(), self.deadline());
        let call = self.call.as_mut().expect("a request has been sent");
        let answers = shared.env.clock.in_time(deadline, shared.await_reply(call)).await;
        // Report only requests that this task has sent, because the driver reports its own. If the caller's short timeout
        // ended the wait, report nothing, because that is not a failure of the engine.
        if self.permit.is_some() && (answers.is_some() || self.expires <= self.until) {
            shared.report_request("join", self.sent, answers.as_ref());
        }
        let mut answers = answers?;
        let resent = self.call.take().is_some_and(|call| call.was_resent());
        if let Some(permit) = self.permit.take() {
            permit.joined(Some(&answers));
        }
        let answer = answers.pop().unwrap_or_else(|| Err(no_answer("lock")));
        self.reached = self.reached.max(match &answer {
            Err(error) if error.outcome() == Outcome::Unknown => Reached::Unknown,
            _ if resent => Reached::LateCopy,
            Ok(Standing::Refused(Refusal::Busy)) => Reached::Nothing,
            // After a transient error, the request may still reach the engine late.
            Err(error) if !error.is_transient() && error.outcome() == Outcome::NotApplied => Reached::Nothing,
            _ => Reached::Claim,
        });
        Some(answer)
    }

    /// Ends the join without an answer. If an earlier request has failed, returns its error instead of a timeout, because
    /// the error is more informative and the lock is not known to be busy.
    fn give_up(&mut self, outcome: Outcome) -> Result<Joined<'a>> {
        match self.last_error.take() {
            None if self.client.shared().env.now() >= self.until => Ok(Joined::TimedOut(outcome)),
            error => Err(error.unwrap_or_else(|| unanswered("lock")).with_outcome(outcome)),
        }
    }

    /// When to repeat a request that has failed. Returns the error if it is final or no time is left.
    fn retry_at(&mut self, error: Error) -> Result<Moment> {
        let at = self.client.shared().env.now() + self.backoff.next_delay();

        if !error.is_transient() || at >= self.deadline() {
            // An earlier request may have been applied even if this one was not.
            return Err(if self.reached == Reached::Unknown {
                error.with_outcome(Outcome::Unknown)
            } else {
                error
            });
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
            // This answer may be accepted however late it is. Only one request was sent, so it cannot refer to an id that
            // has expired and been queued again.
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
        mut state: State,
        now: Moment,
    ) -> Result<Joined<'a>> {
        let shared = self.client.shared();
        state.keeps_claim = has_owner_id(self.claim());
        state.late_join = (self.reached >= Reached::LateCopy && !state.keeps_claim).then_some(now);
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

/// Whether another call may work under the claim as soon as it is granted, so that it must not be withdrawn.
fn has_owner_id(claim: &Claim) -> bool {
    IdMark::of(claim.meta.payload.as_deref()).is_some()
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
        if let Some(claim) =
            self.claim.take().filter(|_| self.reached >= Reached::Claim || self.call.is_some())
        {
            if !has_owner_id(&claim) {
                let mut leaving =
                    Leaving::withdrawal(claim.key(), (claim.ttl, claim.at_least), shared.env.now());
                leaving.may_join_late = self.reached >= Reached::LateCopy;
                shared.leave_after(self.call.take(), self.permit.take(), leaving);
            } else if let Some(call) = self.call.take() {
                shared.step_aside(claim, Some(call));
            }
        }
        // This comes last, so that by the time `shutdown` sees no joining claims, the driver has the withdrawal.
        shared.registry.end_join();
    }
}
