//! Acquiring a lock, in the caller's own task: one claim after another, until one is granted or the call ends.

use std::sync::Arc;
use std::time::Duration;

use crate::claim::{Claim, ClaimId, ClaimRef, Meta, WAITING_TTL_MAX};
use crate::client::admission::backlog::{self, QueuedEvent};
use crate::client::admission::window::{Entry, Ticket};
use crate::client::hold::{Hold, Reported};
use crate::client::join::{Joined, Joining, Load};
use crate::client::report::WaitReport;
use crate::client::request::{Request, Timeout};
use crate::client::reserved::OwnedWaiter;
use crate::client::retry::{Arrival, Limits, RetryState, held_back};
use crate::client::runtime::FreeWorker;
use crate::client::wait::Waiting;
use crate::client::{Client, closed};
use crate::clock::Moment;
use crate::error::{Error, ErrorKind, Result};
use crate::observe::{WaitOutcome, What};
use crate::token::Token;

/// A hold that has begun.
#[derive(Debug)]
pub(crate) struct Started {
    pub(crate) hold: Arc<Hold>,
    pub(crate) token: Token,
}

/// The result of one claim.
pub(super) enum Attempt {
    /// The claim is held.
    Held(Started),
    /// The claim has expired, or had the wrong capacity. The caller joins again with a new claim, at the end of the queue.
    Again,
    /// The lock is busy, and the engine has no room for more waiters. The caller asks again after a pause.
    Poll,
    /// The lock was still busy when the caller's timeout ended.
    TimedOut,
    /// The engine failed or refused the claim. The caller may retry a transient error with a new one.
    Failed(Error),
}

/// What the engine has done with the latest claim of a call that has not ended yet.
#[derive(Clone, Copy)]
pub(crate) enum Progress<'a> {
    /// The engine has queued the claim.
    Queued,
    /// The claim has failed with this transient error.
    Failed(&'a Error),
}

type OnProgress<'a> = Option<&'a (dyn Fn(Progress<'_>) + Sync)>;

/// The state of one call that acquires a lock. The call may send several claims, one after another.
struct Acquisition<'a> {
    client: &'a Client,
    request: Request<'a>,
    at_most: Option<Duration>,
    retry: RetryState,
    // The call's position in the window, which limits this client's pending claims for each lock. It is dropped before
    // `report`, so that its slot is free when observers learn that the call has ended.
    ticket: Ticket<'a>,
    report: WaitReport<'a>,
    on_progress: OnProgress<'a>,
    /// Whether a [passive](crate::Reply::passive) reply has granted the lock.
    is_passive: bool,
}

/// Permission to send a claim.
struct Slot<'a> {
    /// The `Queued` event of a caller that has waited in the backlog.
    event: Option<QueuedEvent<'a>>,
}

impl Client {
    /// Acquires the lock. Returns `None` if it is still busy when the caller's timeout ends.
    pub(crate) async fn acquire(
        &self,
        request: Request<'_>,
        timeout: Timeout,
        on_progress: OnProgress<'_>,
    ) -> Result<Option<Started>> {
        let (ttl, at_most) = self.terms(request)?;
        let mut worker = self.shared().request("lock")?;
        // A task that locks in a loop and never has to wait must still yield to other tasks.
        tokio::task::coop::consume_budget().await;
        let shared = self.shared();
        // A try must not find the lock busy only because this client is still releasing or withdrawing an earlier claim.
        if matches!(timeout, Timeout::Zero)
            && !shared.registry.is_closed()
            && let Some(released) = shared.releases.end(request.name, &shared.env, ttl.min(WAITING_TTL_MAX))
        {
            released.await;
        }
        if let Timeout::After(span) = timeout
            && let Some(router) = shared.engine.router()
        {
            router.note_timeout(span);
        }
        let limits = Limits { began: shared.env.now(), timeout, ttl };
        let mut acquisition = Acquisition::begin(self, request, limits, at_most, on_progress);
        let call = shared.gate.begin_call(request.name, limits.began);
        let mut result = acquisition.contend().await;
        call.end(limits.until(), matches!(result, Ok(Some(_))));
        // A `Refused` error counts as blocked too, because it can be caused by claims that crashed clients have left with a
        // different capacity.
        let is_blocked =
            result.as_ref().map_or_else(|error| error.kind() == ErrorKind::Refused, Option::is_none);
        // Boxed, to keep the future of an uncontended call small.
        if is_blocked
            && !timeout.is_probe()
            && shared.info.keeps_dead_claims
            && Box::pin(acquisition.watch_dead(request)).await
        {
            result = acquisition.contend().await;
        }
        if acquisition.is_passive {
            FreeWorker::dismiss(&mut worker);
        }
        acquisition.end(&result);
        result
    }
}

impl<'a> Acquisition<'a> {
    fn begin(
        client: &'a Client,
        request: Request<'a>,
        limits: Limits,
        at_most: Option<Duration>,
        on_progress: OnProgress<'a>,
    ) -> Self {
        let shared = client.shared();
        let report = WaitReport::begin(shared, request.name, limits.began);
        let ticket = shared
            .window
            .ticket(request.name, limits.timeout.is_try(), limits.until())
            .with_weight(request.weight);
        Self {
            client,
            request,
            at_most,
            retry: RetryState::new(limits),
            ticket,
            report,
            on_progress,
            is_passive: false,
        }
    }

    /// Joins with one claim after another, until one is granted or the call must end.
    async fn contend(&mut self) -> Result<Option<Started>> {
        let env = &self.client.shared().env;
        loop {
            let id = ClaimId(env.rng.next());
            let Some(slot) = self.admit(id).await? else { return Ok(None) };
            let retry_at = match self.attempt(id, slot).await? {
                Attempt::Held(started) => {
                    self.ticket.granted(self.request.weight == self.request.capacity);
                    return Ok(Some(started));
                }
                Attempt::TimedOut => return Ok(None),
                Attempt::Poll => match self.retry.after_poll(id, env.now()) {
                    at if at < self.retry.limits.until() => Some(at),
                    _ => {
                        env.clock.sleep_until(self.retry.limits.until()).await;
                        return Ok(None);
                    }
                },
                Attempt::Again => self.retry.after_answer(id, env.now()),
                Attempt::Failed(error) => Some(self.after_failure(id, error)?),
            };
            if let Some(at) = retry_at {
                env.clock.sleep_until(at).await;
            }
            self.retry.next_attempt(env.now());
        }
    }

    /// Frees the window slot, and [watches](Client::watch_dead) the claims that look dead. Such claims seem to belong to
    /// crashed clients. Returns whether the call should ask for the lock once more, which it then does with a try.
    async fn watch_dead(&mut self, request: Request<'a>) -> bool {
        let shared = self.client.shared();
        self.ticket = shared.window.ticket(request.name, true, Moment::NEVER).with_weight(request.weight);
        if !self.client.watch_dead(request).await {
            return false;
        }
        self.request = request;
        self.retry = RetryState::new(Limits { timeout: Timeout::Zero, ..self.retry.limits });
        self.retry.next_attempt(shared.env.now());
        true
    }

    /// Gets a slot in the lock's window, which limits this client's pending claims for the lock. If no slot is free, waits in
    /// the client's own queue, the backlog. Returns `None` if the call ends during that wait because the lock is busy.
    async fn admit(&mut self, id: ClaimId) -> Result<Option<Slot<'a>>> {
        let (shared, name) = (self.client.shared(), self.request.name);
        let ahead = match self.ticket.enter() {
            Entry::Slot => return Ok(Some(Slot { event: None })),
            _ if shared.registry.is_closed() => return Err(closed()),
            Entry::Full => return Err(backlog::full().with("lock", name)),
            Entry::Backlog { ahead } => ahead,
        };
        self.report.queued();
        let claim = ClaimRef { name: name.clone(), id };
        // Boxed, to keep the future of an uncontended call small.
        let waited = Box::pin(backlog::wait(shared, &mut self.ticket, self.retry.limits, claim, ahead)).await;
        Ok(waited.map_err(|error| error.with("lock", name))?.map(|admitted| {
            self.retry.record_admission(&admitted);
            Slot { event: Some(admitted.event) }
        }))
    }

    /// Joins with one claim, and waits for its turn if it is queued. Fails only if the client is closed before the claim is sent.
    async fn attempt(&mut self, id: ClaimId, slot: Slot<'a>) -> Result<Attempt> {
        let shared = self.client.shared();
        let (mut load, is_try) = (Load::new(shared), self.retry.limits.timeout.is_try());
        let joined = {
            let claim = self.claim(id);
            let mut joining =
                Joining::begin(self.client, claim, &mut self.ticket, &mut load, slot.event, &mut self.retry)?;
            let joined = joining.send(self.at_most).await;
            self.is_passive = joining.is_passive && matches!(joined, Ok(Joined::Held(_)));
            let timed_out = matches!(joined, Ok(Joined::TimedOut(_)));
            self.retry.found_taken |= timed_out && joining.was_taken();
            if is_try && matches!(joined, Ok(Joined::Busy)) || timed_out && self.retry.found_taken {
                joining.report_timeout(self.retry.limits);
            }
            self.retry.record_throttling(joining.throttled);
            joined
        };
        let attempt = match joined {
            Ok(Joined::Held(started)) => Attempt::Held(started),
            Ok(Joined::Queued(mut waiting, arrival)) => self.wait(&mut waiting, id, arrival).await,
            Ok(Joined::Busy) if is_try => {
                self.report.queued();
                Attempt::TimedOut
            }
            Ok(Joined::Busy) => {
                self.record_queued();
                Attempt::Poll
            }
            Ok(Joined::OtherKind(capacity)) => self.adopt_capacity(capacity),
            Ok(Joined::Expired) => Attempt::Again,
            Ok(Joined::TimedOut(_)) if self.retry.found_taken => Attempt::TimedOut,
            Ok(Joined::TimedOut(_)) if load.held_back.is_zero() => {
                Attempt::Failed(self.retry.limits.unanswered())
            }
            Ok(Joined::TimedOut(outcome)) => Attempt::Failed(held_back().with_outcome(outcome)),
            Err(error) => Attempt::Failed(error),
        };
        load.is_granted = matches!(attempt, Attempt::Held(_));
        if load.is_granted || shared.env.now() < self.retry.limits.until() {
            load.held_back = Duration::ZERO;
        }
        Ok(attempt)
    }

    fn record_queued(&mut self) {
        self.retry.found_taken = true;
        self.report.queued();
        self.progress(Progress::Queued);
    }

    /// Waits in the engine's queue. A try, which some engines queue instead of refusing, times out at once.
    async fn wait(&mut self, waiting: &mut Waiting<'_>, id: ClaimId, arrival: Arrival) -> Attempt {
        self.record_queued();
        let limits = &self.retry.limits;
        let (shared, has_id) = (self.client.shared(), self.request.terms.has_owner_id());
        let last_try = limits.last_try(arrival, shared.env.now()).filter(|_| !has_id);
        let mut owned = OwnedWaiter(shared, has_id.then(|| self.claim(id)));
        let mut attempt = if limits.timeout.is_try() {
            Attempt::TimedOut
        } else {
            let until = last_try.unwrap_or(limits.until());
            tokio::select! {
                biased;
                attempt = waiting.wait(until, &self.ticket) => attempt,
                never = self.client.finish_reservations(self.request.name, arrival.ahead, until) => match never {},
            }
        };
        if !matches!(attempt, Attempt::TimedOut) {
            owned.1 = None;
        }
        if last_try.is_some() && matches!(attempt, Attempt::TimedOut) {
            // Boxed, to keep the future of an uncontended call small.
            attempt = Box::pin(waiting.last_try(self.claim(id), limits.until(), &self.ticket)).await;
        }
        match attempt {
            Attempt::Held(_) => {}
            Attempt::TimedOut if limits.timeout.is_probe() => {}
            Attempt::TimedOut => waiting.report_timeout(limits.began),
            Attempt::Again | Attempt::Poll | Attempt::Failed(_) => {
                self.retry.record_available(self.client.shared().env.now())
            }
        }
        attempt
    }

    /// Makes the following claims request the whole lock with `capacity`, which is the capacity of the lock's current queue.
    fn adopt_capacity(&mut self, capacity: u32) -> Attempt {
        (self.request.capacity, self.request.weight) = (capacity, capacity);
        let now = self.client.shared().env.now();
        if self.retry.limits.timeout.is_try() || now >= self.retry.limits.until() {
            // The queue is not empty, so the lock is busy.
            return Attempt::TimedOut;
        }
        self.retry.found_taken = true;
        self.retry.record_available(now);
        Attempt::Again
    }

    /// Handles a failed claim, and reports a transient error to the callers in the backlog. Returns when to retry, or the
    /// error if the call must end.
    fn after_failure(&mut self, id: ClaimId, error: Error) -> Result<Moment> {
        let now = self.client.shared().env.now();
        // An error that arrives after this caller's own timeout is not shared, because a short timeout says nothing about
        // the engine.
        if error.is_transient() && now < self.retry.limits.until() {
            self.ticket.failed(&error, self.retry.attempt_began..now);
            self.progress(Progress::Failed(&error));
        }
        // A call with an owner id must first read whether the failed claim was granted.
        let retry = if self.request.terms.has_owner_id() {
            Err(error)
        } else {
            self.retry.after_failure(id, error, now)
        };
        retry.map_err(|error| error.with("lock", self.request.name))
    }

    fn progress(&self, progress: Progress<'_>) {
        if let Some(on_progress) = self.on_progress {
            on_progress(progress);
        }
    }

    fn claim(&self, id: ClaimId) -> Claim {
        let Request { name, capacity, weight, terms } = self.request;
        Claim {
            name: name.clone(),
            id,
            capacity,
            weight,
            ttl: self.retry.limits.ttl,
            at_least: terms.at_least,
            raise: None,
            meta: Meta { owner: Arc::clone(&self.client.shared().owner), payload: terms.payload.clone() },
        }
    }

    /// Frees the call's slot in the window, and reports the result to the observers.
    fn end(self, result: &Result<Option<Started>>) {
        let Self { client, retry: RetryState { limits, .. }, ticket, mut report, .. } = self;
        drop(ticket);
        match result {
            Ok(Some(started)) => report_acquired(client, started, limits.began, &mut report),
            Ok(None) if limits.timeout.is_probe() => report.end(WaitOutcome::Withdrawn),
            Ok(None) if limits.timeout.is_try() => report.end(WaitOutcome::Busy),
            Ok(None) => report.end(WaitOutcome::TimedOut),
            Err(error) => report.end(WaitOutcome::Failed(error)),
        }
    }
}

fn report_acquired(client: &Client, started: &Started, began: Moment, report: &mut WaitReport<'_>) {
    let Started { hold, token } = started;
    if client.shared().is_observed() {
        let waited = hold.state().started.since(began);
        // There is no guard yet that would release the hold if an observer panics.
        let waiting = Waiting::new(client, Arc::clone(hold));
        report.end_after(WaitOutcome::Acquired(*token), waited);
        // Report the route's warnings now, because a route connects to its engines only at its first lock.
        if let Ok(Some(route)) = client.route(&hold.key().name) {
            client.shared().report_warnings(&route.info);
        }
        client.shared().report_begin(hold, What::Acquired { token: *token, waited }, Reported::Holds);
        waiting.disarm();
    }
}
