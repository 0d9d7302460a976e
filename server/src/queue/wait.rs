//! The task of one claim: it waits in the backlog, joins, and refreshes the claim while a request of its owner is open.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt, stream};
use leasehold::claim::WAITING_TTL_MAX;
use leasehold::engine::Refusal;
use leasehold::{Manner, Moment, Outcome, Refresh, Standing};
use leasehold_core::kit::forward::{Admission, Entry, Ticket, is_same_lock, refused};
use leasehold_core::ledger::QUEUE_CLAIMS_MAX;
use tokio::sync::{Notify, watch};

use super::repeat::spent;
use super::terms::Checked;
use crate::service::{ENGINE_TIMEOUT, Service};
use crate::state::claim_id::second_id;
use crate::state::claims::{Ending, Shape};
use crate::state::waiters::{End, Status, Subscription, Waiter};
use crate::sync::lock;

/// A waiting claim is refreshed this many times in each TTL.
const REFRESHES: u32 = 3;

/// A claim to wait for.
pub(crate) struct Wanted {
    pub(crate) principal: Arc<str>,
    pub(crate) terms: Checked,
    /// Whether the caller chose the key. Otherwise no retry can come, and the service withdraws the claim when the request ends.
    pub(crate) keyed: bool,
    /// Whether an earlier request, through any replica, may have queued the claim.
    pub(crate) repeated: bool,
    /// Whether the request gives up at once if the lock is taken.
    pub(crate) is_try: bool,
    pub(crate) portable: bool,
    pub(crate) separate_kinds: bool,
}

struct Task<'a> {
    service: &'a Service,
    waiter: &'a Arc<Waiter>,
    wanted: Wanted,
}

/// The engine's answer to one request.
struct Answer {
    sent: Moment,
    standing: Standing,
    was_try: bool,
}

/// Why a pause has ended.
enum Woken<T> {
    Event(T),
    /// A new request has come.
    Asked,
}

impl Service {
    /// Opens a request for a claim, and starts the claim's task unless it is running.
    pub(crate) fn subscribe(self: &Arc<Self>, wanted: Wanted) -> Subscription {
        let mut tasks = lock(&self.waiters.tasks);
        let id = second_id(wanted.terms.claim.id);
        let asked = if wanted.is_try { Status::Trying } else { Status::Pending };
        if let Some(waiter) = tasks.get(&id) {
            // A task leaves the table before it ends, so this never overwrites an end.
            waiter.status.send_replace(asked);
            let status = waiter.status.subscribe();
            waiter.changed.notify_one();
            return Subscription { waiter: Arc::clone(waiter), status };
        }
        let (sender, status) = watch::channel(asked);
        let waiter = Arc::new(Waiter {
            name: wanted.terms.claim.name.clone(),
            status: sender,
            changed: Notify::new(),
            cancelled: AtomicBool::new(false),
            in_backlog: AtomicBool::new(false),
        });
        tasks.insert(id, Arc::clone(&waiter));
        drop(tasks);
        tokio::spawn(run(Arc::clone(self), Arc::clone(&waiter), wanted));
        Subscription { waiter, status }
    }
}

async fn run(service: Arc<Service>, waiter: Arc<Waiter>, wanted: Wanted) {
    let began = service.env.now();
    let mut task = Task { service: &service, waiter: &waiter, wanted };
    let (Ok(mut end) | Err(mut end)) = task.contend().await;
    if task.is_cancelled() || task.is_abandoned() {
        end = End::Withdrawn;
    }
    match end {
        End::Held { .. } => {}
        End::Busy => task.uncount(),
        // Never under a caller's own key: a late withdrawal would remove the hold that its retry was just granted.
        _ if task.wanted.keyed => {}
        _ => task.withdraw().await,
    }
    let outcome = match end {
        End::Held { .. } => Some("acquired"),
        End::Failed(_) => Some("failed"),
        // The request that gives up knows whether it tried or waited.
        End::Busy => None,
        End::Withdrawn if !task.wanted.keyed && task.is_cancelled() => None,
        End::Withdrawn => Some("withdrawn"),
    };
    if let Some(outcome) = outcome {
        service.metrics.wait_ended(&waiter.name, outcome, service.env.now().since(began));
    }
    task.unregister(|| true);
    waiter.status.send_replace(Status::Ended(end));
}

impl Task<'_> {
    /// Waits until the claim is held. `Err` is any other end.
    async fn contend(&mut self) -> Result<End, End> {
        let (service, name) = (self.service, &self.waiter.name);
        // As a try, the ticket reports when the lock is known to be busy. It keeps its place after that.
        let mut ticket = service
            .waiters
            .window
            .ticket(name, true, Moment::NEVER)
            .with_weight(self.wanted.terms.claim.weight);
        let has_slot = match ticket.enter() {
            Entry::Slot => true,
            // In the backlog, a repeated request could wait behind callers that wait for its own claim.
            _ if self.wanted.repeated => false,
            Entry::Backlog { ahead } => {
                self.waiter.in_backlog.store(true, Ordering::Relaxed);
                self.wait_for_slot(&mut ticket, ahead).await?;
                self.waiter.in_backlog.store(false, Ordering::Relaxed);
                true
            }
            Entry::Full => {
                let full = Refusal::QueueFull { max: QUEUE_CLAIMS_MAX as u32 };
                return Err(refused(&self.wanted.terms.claim, &full).into());
            }
        };
        let mut ticket = has_slot.then_some(ticket);
        let first = self.join().await?;
        match (&mut ticket, &first.standing) {
            (Some(ticket), Standing::Queued { ahead, .. }) => {
                ticket.queued(*ahead);
                ticket.posted();
            }
            (Some(ticket), Standing::Refused(Refusal::Busy)) => ticket.refused(),
            _ => {}
        }
        self.wait_in_queue(first).await
    }

    async fn wait_for_slot(&self, ticket: &mut Ticket<'_>, ahead: usize) -> Result<(), End> {
        let mut is_busy = false;
        loop {
            let news = poll_fn(|cx| match ticket.poll_admission(cx) {
                Poll::Ready(Admission::Busy) if is_busy => Poll::Pending,
                // A `join` can be granted for the whole TTL, so it needs an owner that is known to be alive.
                Poll::Ready(Admission::Slot) if self.waiter.status.is_closed() => Poll::Pending,
                other => other,
            });
            match self.pause(news, None).await? {
                Woken::Event(Admission::Slot) => return Ok(()),
                Woken::Event(Admission::Busy) => is_busy = true,
                Woken::Asked => {}
            }
            if is_busy && self.is_trying() {
                return Err(End::Busy);
            }
            if is_busy {
                self.report_queued(Status::Queued { ahead, since: None, place: WAITING_TTL_MAX }, false);
            }
        }
    }

    /// Sends the task's first request.
    ///
    /// A bound claim joins only once under an id. Its engine removes an expired or refused claim in the background, and a late
    /// removal would end a later hold with the same id.
    async fn join(&mut self) -> Result<Answer, End> {
        let (claims, id) = (&self.service.claims, self.wanted.terms.claim.id);
        if self.is_cancelled() || claims.is_spent(id) {
            return Err(End::Withdrawn);
        }
        if !self.wanted.portable && claims.was_sent(id) {
            return self.refresh().await;
        }
        let answer = self.send_join().await?;
        let Wanted { principal, terms, portable, separate_kinds, .. } = &mut self.wanted;
        let claim = &mut terms.claim;
        match answer.standing {
            // A mutex and a writer of one name wait for each other, as they do in the library.
            Standing::Refused(Refusal::Capacity { current })
                if !*separate_kinds && is_same_lock(claim, current) =>
            {
                claim.id = if *portable { id } else { second_id(id) };
                let until = self.service.env.now() + ENGINE_TIMEOUT;
                claims.admit(principal, claim.id, Shape::of(claim), until).map_err(End::Failed)?;
                (claim.capacity, claim.weight) = (current, current);
                self.send_join().await
            }
            _ => Ok(answer),
        }
    }

    async fn send_join(&self) -> Result<Answer, End> {
        let (service, Wanted { principal, terms, portable, .. }) = (self.service, &self.wanted);
        let pass = service.await_room(slice::from_ref(&terms.claim)).await?;
        // The caller may have gone while the join was held back, or have used up its time and only want a try.
        if self.is_cancelled() || self.is_abandoned() {
            return Err(End::Withdrawn);
        }
        if !portable {
            service.claims.await_answer(principal, terms.claim.key(), service.env.now() + ENGINE_TIMEOUT * 2);
        }
        let was_try = self.is_trying();
        let (sent, standing) =
            service.join(pass, principal, slice::from_ref(&terms.claim), was_try).await.only()?;
        Ok(Answer { sent, standing, was_try })
    }

    async fn refresh(&self) -> Result<Answer, End> {
        let Wanted { principal, terms, .. } = &self.wanted;
        let ask = Refresh { claim: terms.claim.key(), ttl: terms.ttl, raise: None };
        let answer = self.service.refresh(principal, slice::from_ref(&ask)).await.only();
        // Whatever became of this refresh, the claim may be queued and can still be granted.
        let (sent, standing) = answer.map_err(|error| error.with_outcome(Outcome::Unknown))?;
        Ok(Answer { sent, standing, was_try: false })
    }

    /// Ends the wait of a queued claim, and keeps the lock if it has been granted.
    async fn last_try(&self) -> Result<Answer, End> {
        let Wanted { principal, terms, .. } = &self.wanted;
        if self.service.claims.is_spent(terms.claim.id) {
            return Err(End::Failed(spent()));
        }
        // It usually ends the claim, so it waits as little as a release does.
        let pass = self.service.limiter(&terms.claim.name).count(1);
        let answer = self.service.join(pass, principal, slice::from_ref(&terms.claim), true).await.only();
        let (sent, standing) = answer.map_err(|error| error.with_outcome(Outcome::Unknown))?;
        Ok(Answer { sent, standing, was_try: true })
    }

    /// Answers the open requests. One that gives up is answered only by a try.
    fn report_queued(&self, queued: Status, was_try: bool) {
        self.waiter.set_status_unless(queued, |status| !was_try && matches!(status, Status::Trying));
    }

    /// Only an answer of the engine ends this with a hold. A hint is not enough, because it carries the short deadline of a waiter.
    async fn wait_in_queue(&self, mut answer: Answer) -> Result<End, End> {
        let terms = &self.wanted.terms;
        let mut hints = None;
        loop {
            let Answer { sent, standing, was_try } = answer;
            let (ahead, place, look_again) = match standing {
                Standing::Queued { ahead, ttl, look_again } => (ahead as usize, ttl, look_again),
                Standing::Held { token, ttl } => {
                    return Ok(End::Held { id: terms.claim.id, token, sent, ttl: ttl.min(terms.ttl) });
                }
                Standing::Refused(Refusal::Busy) => return Err(End::Busy),
                Standing::Refused(why) => return Err(refused(&terms.claim, &why).into()),
                Standing::Gone => return Err(End::Failed(spent())),
            };
            // This answer serves the requests that came while it was awaited.
            self.waiter.changed.notified().now_or_never();
            self.report_queued(Status::Queued { ahead, since: Some(sent), place }, was_try);
            let lapse = Some(sent + place);
            if !self.is_trying() {
                let watched = hints.get_or_insert_with(|| {
                    self.service.engine.watch(&terms.claim.key()).chain(stream::pending())
                });
                let due = sent + look_again.min(place / REFRESHES).max(Duration::from_millis(1));
                self.pause(self.service.env.clock.in_time(due, watched.next()), lapse).await?;
            }
            while self.waiter.status.receiver_count() == 0 {
                self.pause(pending::<()>(), lapse).await?;
            }
            // The owner may have polled another replica meanwhile, which has the claim's notification until this one watches again.
            if self.wanted.portable && matches!(*self.waiter.status.borrow(), Status::Pending) {
                hints = None;
            }
            // A try would add an expired claim again, which a bound one must never be. A refresh shows that it is still there.
            let may_expire = !self.wanted.portable && self.service.env.now() > sent + place / 2;
            answer =
                if self.is_trying() && !may_expire { self.last_try().await? } else { self.refresh().await? };
        }
    }

    /// Waits for an event or a new request. Fails if the wait is cancelled, or if no request is open at `lapse`. Without that
    /// time, the claim lapses [`WAITING_TTL_MAX`] after its last request has ended.
    async fn pause<T>(&self, event: impl Future<Output = T>, lapse: Option<Moment>) -> Result<Woken<T>, End> {
        let (clock, mut event) = (&self.service.env.clock, pin!(event));
        let lapsed = async {
            self.waiter.status.closed().await;
            if self.wanted.keyed {
                clock.sleep_until(lapse.unwrap_or_else(|| clock.now() + WAITING_TTL_MAX)).await;
            }
        };
        if self.is_cancelled() {
            return Err(End::Withdrawn);
        }
        let woken = tokio::select! {
            biased;
            () = self.waiter.changed.notified() => Woken::Asked,
            () = lapsed => {
                if self.unregister(|| self.waiter.status.is_closed()) {
                    return Err(End::Withdrawn);
                }
                Woken::Asked
            }
            value = &mut event => Woken::Event(value),
        };
        if self.is_cancelled() { Err(End::Withdrawn) } else { Ok(woken) }
    }

    /// Removes a claim whose key only the service knows. After an error, the claim expires instead.
    async fn withdraw(&self) {
        let claim = self.wanted.terms.claim.key();
        if self.service.claims.was_sent(claim.id) {
            drop(self.service.leave_one(claim, Manner::Evict).await);
        } else {
            self.uncount();
        }
    }

    /// Stops counting a claim that the engine does not have.
    fn uncount(&self) {
        self.service.claims.end(self.wanted.terms.claim.id, Ending::Removed, self.service.env.now());
    }

    /// Takes the task out of the table if `condition` holds, which no new request can change meanwhile. Returns the condition.
    fn unregister(&self, condition: impl FnOnce() -> bool) -> bool {
        let (mut tasks, id) = (lock(&self.service.waiters.tasks), second_id(self.wanted.terms.claim.id));
        let holds = condition();
        if holds && tasks.get(&id).is_some_and(|waiter| Arc::ptr_eq(waiter, self.waiter)) {
            tasks.remove(&id);
        }
        holds
    }

    fn is_trying(&self) -> bool {
        matches!(*self.waiter.status.borrow(), Status::Trying)
    }

    fn is_cancelled(&self) -> bool {
        self.waiter.cancelled.load(Ordering::Acquire)
    }

    /// Whether the only request that could learn the key has ended.
    fn is_abandoned(&self) -> bool {
        !self.wanted.keyed && self.waiter.status.is_closed()
    }
}
