//! The task that waits for the lock on behalf of one claim. If the lock already has many waiters from this replica, the task
//! first waits in the *backlog*, a queue in this replica's memory. It then joins the engine's queue, and refreshes the claim for
//! as long as the claim's owner has a request open.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::slice;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt, stream};
use leasehold::{Manner, Moment, Outcome};
use leasehold_core::claim::WAITING_TTL_MAX;
use leasehold_core::engine::Refusal;
use leasehold_core::kit::forward::{
    Admission, Entry, Orphan, Pass, Ticket, is_same_lock, may_join_late, refused,
};
use leasehold_core::ledger::QUEUE_CLAIMS_MAX;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Refresh, Standing};
use tokio::sync::{Notify, watch};

use super::repeat::gone;
use super::terms::Checked;
use crate::service::{ENGINE_TIMEOUT, Service};
use crate::state::claim_id::second_id;
use crate::state::claims::{Ending, Shape};
use crate::state::waiters::{End, Status, Subscription, Waiter};

/// A waiting claim is refreshed this many times in each TTL.
const REFRESHES: u32 = 3;

/// A claim to wait for.
pub(crate) struct Wait {
    pub(crate) principal: Arc<str>,
    pub(crate) terms: Checked,
    /// Whether the caller chose the claim's secret key. If not, the caller cannot repeat the request, so the service withdraws
    /// the claim when the request ends.
    pub(crate) keyed: bool,
    /// Whether an earlier request, through any replica, may have queued the claim.
    pub(crate) repeated: bool,
    /// Whether the request gives up at once if the lock is taken.
    pub(crate) is_try: bool,
    /// Whether any replica can serve the claim.
    pub(crate) portable: bool,
    /// Whether a mutex and a reader/writer lock of the same name refuse each other on this engine. If not, a mutex and a writer
    /// wait for each other.
    pub(crate) separate_kinds: bool,
}

struct Task<'a> {
    service: &'a Service,
    waiter: &'a Arc<Waiter>,
    wanted: Wait,
    /// Set if a `join` or try of the claim may still arrive.
    late_join: Mutex<Option<Orphan>>,
}

/// The engine's answer to one request.
struct QueueReply {
    sent: Moment,
    standing: Standing,
    was_try: bool,
}

/// Why [`Task::pause`] has returned.
enum Woken<T> {
    Event(T),
    /// A new request has arrived, or an open request has given up.
    Request,
}

impl Service {
    /// Subscribes a request to its claim's task, and starts the task if it is not running yet.
    pub(crate) fn subscribe(self: &Arc<Self>, wanted: Wait) -> Subscription {
        let mut tasks = self.waiters.tasks.lock().unpoisoned();
        let id = second_id(wanted.terms.claim.id);
        let asked = if wanted.is_try { Status::Trying } else { Status::Pending };
        if let Some(waiter) = tasks.get(&id) {
            // This never overwrites `Status::Ended`, because a task removes itself from the table before it publishes that
            // status.
            waiter.status.send_replace(asked);
            let status = waiter.status.subscribe();
            waiter.changed.notify_one();
            return Subscription { waiter: Arc::clone(waiter), status };
        }
        let (sender, status) = watch::channel(asked);
        let waiter = Arc::new(Waiter {
            name: wanted.terms.claim.name.clone(),
            id: wanted.terms.claim.id,
            weight: wanted.terms.claim.weight,
            meta: wanted.terms.claim.meta.clone(),
            since: self.env.now(),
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

async fn run(service: Arc<Service>, waiter: Arc<Waiter>, wanted: Wait) {
    let began = service.env.now();
    let mut task = Task { service: &service, waiter: &waiter, wanted, late_join: Mutex::default() };
    let (Ok(mut end) | Err(mut end)) = task.contend().await;
    if task.is_cancelled() || task.is_abandoned() {
        end = End::Withdrawn;
    }
    match end {
        End::Held { .. } => {}
        End::Busy => task.uncount(),
        // The task never removes a claim from the engine if the caller chose the claim's secret key. The caller may retry with
        // that key, and a late withdrawal would remove the hold that the retry was just granted.
        _ if task.wanted.keyed => {}
        _ => task.withdraw().await,
    }
    if !task.wanted.keyed
        && !matches!(end, End::Held { .. })
        && let Some(late) = task.late_join.lock().unpoisoned().take()
    {
        service.removals(&waiter.name).repeat(late, service.env.now());
    }
    let outcome = match end {
        End::Held { .. } => Some("acquired"),
        End::Failed(_) => Some("failed"),
        // The request handler records these two outcomes, because it knows whether the request was a try or a wait that timed
        // out.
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
    /// Waits until the claim holds the lock. Every other way in which the wait can end is returned as `Err`.
    async fn contend(&mut self) -> Result<End, End> {
        let (service, name) = (self.service, &self.waiter.name);
        // The ticket is this claim's position in the backlog. It is always marked as a try, because the window then reports
        // `Admission::Busy` once the lock is known to be busy. The ticket keeps its position after that report.
        let mut ticket = service
            .waiters
            .window
            .ticket(name, true, Moment::NEVER)
            .with_weight(self.wanted.terms.claim.weight);
        let has_slot = match ticket.enter() {
            Entry::Slot => true,
            // A repeated request skips the backlog. Its claim may already be in the engine's queue, so it could otherwise wait
            // behind callers that are themselves waiting for that claim.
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
            let admission = poll_fn(|cx| match ticket.poll_admission(cx) {
                Poll::Ready(Admission::Busy) if is_busy => Poll::Pending,
                // Joins only while a request is open. The engine may grant a `join` for the whole TTL, so its owner must be known
                // to be alive.
                Poll::Ready(Admission::Slot) if self.waiter.status.is_closed() => Poll::Pending,
                other => other,
            });
            match self.pause(admission, None).await? {
                Woken::Event(Admission::Slot) => return Ok(()),
                Woken::Event(Admission::Busy) => is_busy = true,
                Woken::Request => {}
            }
            if is_busy && self.is_trying() {
                return Err(End::Busy);
            }
            if is_busy {
                self.report_queued(Status::Queued { ahead, since: None, ttl: WAITING_TTL_MAX }, false);
            }
        }
    }

    /// Sends the task's first request to the engine.
    ///
    /// A claim that is bound to this replica joins only once under each id, and is refreshed after that. Its engine removes an
    /// expired or refused claim in the background, and a late removal would end a later hold with the same id.
    async fn join(&mut self) -> Result<QueueReply, End> {
        let (claims, id) = (&self.service.claims, self.wanted.terms.claim.id);
        if self.is_cancelled() || claims.has_ended(id) {
            return Err(End::Withdrawn);
        }
        if !self.wanted.portable && claims.was_sent(id) {
            return self.refresh().await;
        }
        let reply = self.send_join().await?;
        let Wait { principal, terms, portable, separate_kinds, .. } = &mut self.wanted;
        let claim = &mut terms.claim;
        match reply.standing {
            // The claim asked for a mutex while the name is in use as a reader/writer lock, or for a write lock while it is in
            // use as a mutex. So the claim joins again as the kind that is in use. A mutex and a writer of the same name then
            // wait for each other, as they do in the library.
            Standing::Refused(Refusal::Capacity { current })
                if !*separate_kinds && is_same_lock(claim, current) =>
            {
                claim.id = if *portable { id } else { second_id(id) };
                let until = self.service.env.now() + ENGINE_TIMEOUT;
                claims.admit(principal, claim.id, Shape::of(claim), until).map_err(End::Failed)?;
                (claim.capacity, claim.weight) = (current, current);
                self.send_join().await
            }
            _ => Ok(reply),
        }
    }

    async fn send_join(&self) -> Result<QueueReply, End> {
        let (service, Wait { principal, terms, portable, .. }) = (self.service, &self.wanted);
        let pass = service.await_limiter(slice::from_ref(&terms.claim)).await?;
        // While the limit on requests in flight delayed the join, the caller may have disconnected, or may have run out of time
        // and now want only a try. So both are checked after the wait.
        if self.is_cancelled() || self.is_abandoned() {
            return Err(End::Withdrawn);
        }
        if !portable {
            let until = service.env.now() + ENGINE_TIMEOUT * 2;
            service.claims.mark_provisional(principal, terms.claim.key(), until);
        }
        let was_try = self.is_trying();
        Ok(self.request(pass, was_try).await?)
    }

    /// Sends the claim's `join` or try, and records whether a copy of it may still arrive.
    async fn request(&self, pass: Pass, was_try: bool) -> leasehold::Result<QueueReply> {
        let (service, claim) = (self.service, &self.wanted.terms.claim);
        let replies = service.join(pass, &self.wanted.principal, slice::from_ref(claim), was_try).await;
        if may_join_late(replies.resent, replies.results.first()) {
            *self.late_join.lock().unpoisoned() = Some(self.orphan());
        }
        replies.only().map(|(sent, standing)| QueueReply { sent, standing, was_try })
    }

    async fn refresh(&self) -> Result<QueueReply, End> {
        let Wait { principal, terms, .. } = &self.wanted;
        let refresh = Refresh { claim: terms.claim.key(), ttl: terms.ttl, raise: None };
        let reply = self.service.refresh(principal, slice::from_ref(&refresh)).await.only();
        // The outcome is unknown even if this refresh was not applied, because the claim may still be queued and be granted
        // later.
        let (sent, standing) = reply.map_err(|error| error.with_outcome(Outcome::Unknown))?;
        Ok(QueueReply { sent, standing, was_try: false })
    }

    /// Ends the wait of a queued claim with a try. The claim keeps the lock if it has been granted, and otherwise leaves the
    /// queue.
    async fn last_try(&self) -> Result<QueueReply, End> {
        let terms = &self.wanted.terms;
        if self.service.claims.has_ended(terms.claim.id) {
            return Err(End::Failed(gone()));
        }
        // This try usually ends the claim, so the limit on requests in flight counts it like a release, and does not delay it.
        let pass = self.service.limiter(&terms.claim.name).count(1);
        Ok(self.request(pass, true).await.map_err(|error| error.with_outcome(Outcome::Unknown))?)
    }

    /// Tells the open requests that the claim is queued. If a request is giving up (`Status::Trying`), the status changes only if
    /// the engine's reply came from a try, because that request must wait for the result of its last try.
    fn report_queued(&self, queued: Status, was_try: bool) {
        self.waiter.set_status_unless(queued, |status| !was_try && matches!(status, Status::Trying));
    }

    /// Refreshes the queued claim until its wait ends. A hint that the claim holds the lock only triggers another refresh. The
    /// hint alone is not enough, because the hold then still has the short deadline of a waiter.
    async fn wait_in_queue(&self, mut reply: QueueReply) -> Result<End, End> {
        let terms = &self.wanted.terms;
        let mut hints = None;
        loop {
            let QueueReply { sent, standing, was_try } = reply;
            let (ahead, ttl, look_again) = match standing {
                Standing::Queued { ahead, ttl, look_again } => (ahead as usize, ttl, look_again),
                Standing::Held { token, ttl } => {
                    return Ok(End::Held { id: terms.claim.id, token, sent, ttl: ttl.min(terms.ttl) });
                }
                Standing::Refused(Refusal::Busy) => return Err(End::Busy),
                Standing::Refused(why) => return Err(refused(&terms.claim, &why).into()),
                Standing::Gone => return Err(End::Failed(gone())),
            };
            // Discards a pending wake-up, because this reply also serves the requests that arrived while it was in flight.
            self.waiter.changed.notified().now_or_never();
            self.report_queued(Status::Queued { ahead, since: Some(sent), ttl }, was_try);
            let lapse = Some(sent + ttl);
            if !self.is_trying() {
                let watched = hints.get_or_insert_with(|| {
                    self.service.engine.watch(&terms.claim.key()).chain(stream::pending())
                });
                let due = sent + look_again.min(ttl / REFRESHES).max(Duration::from_millis(1));
                self.pause(self.service.env.clock.in_time(due, watched.next()), lapse).await?;
            }
            while self.waiter.status.receiver_count() == 0 {
                self.pause(pending::<()>(), lapse).await?;
            }
            // A new request has arrived, and the owner may have polled another replica in between. The engine notifies only the
            // replica that watched the claim last, so this replica must watch it again.
            if self.wanted.portable && matches!(*self.waiter.status.borrow(), Status::Pending) {
                hints = None;
            }
            // If the claim has expired, a try would queue it again, and a claim that is bound to this replica must never join
            // twice. So if a bound claim may be close to expiry, a refresh first checks that it still exists.
            let may_expire = !self.wanted.portable && self.service.env.now() > sent + ttl / 2;
            reply =
                if self.is_trying() && !may_expire { self.last_try().await? } else { self.refresh().await? };
        }
    }

    /// Waits for `event` or for a new request. Fails if the wait is cancelled, or if no request is open at the time `lapse`, when
    /// the claim loses its position. If `lapse` is `None`, that time is [`WAITING_TTL_MAX`] after the last request has ended. If
    /// the caller did not choose the claim's secret key, it cannot repeat its request, so this fails as soon as that request
    /// ends.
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
            () = self.waiter.changed.notified() => Woken::Request,
            () = lapsed => {
                if self.unregister(|| self.waiter.status.is_closed()) {
                    return Err(End::Withdrawn);
                }
                Woken::Request
            }
            value = &mut event => Woken::Event(value),
        };
        if self.is_cancelled() { Err(End::Withdrawn) } else { Ok(woken) }
    }

    /// Removes a claim whose secret key was generated by the service and never given to a caller. If the removal fails, it is
    /// retried in the background.
    async fn withdraw(&self) {
        let (service, claim) = (self.service, self.wanted.terms.claim.key());
        if service.claims.was_sent(claim.id) && service.leave_one(claim, Manner::Evict).await.is_err() {
            drop(service.removals(&self.waiter.name).retry(self.orphan(), Manner::Evict));
        }
        self.uncount();
    }

    fn orphan(&self) -> Orphan {
        let claim = &self.wanted.terms.claim;
        Orphan { claim: claim.key(), ttl: claim.ttl, at_least: claim.at_least, since: self.service.env.now() }
    }

    /// Stops counting a claim towards its principal's limit. Call this only if no caller can have the claim.
    fn uncount(&self) {
        self.service.claims.end(self.wanted.terms.claim.id, Ending::Removed, self.service.env.now());
    }

    /// Removes the task from the table if `condition` returns true, and returns that result. The table stays locked meanwhile, so
    /// no new request can subscribe between the check and the removal.
    fn unregister(&self, condition: impl FnOnce() -> bool) -> bool {
        let (mut tasks, id) =
            (self.service.waiters.tasks.lock().unpoisoned(), second_id(self.wanted.terms.claim.id));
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

    /// Whether the service generated the claim's secret key and the request has ended, so that no caller can ever learn the key.
    fn is_abandoned(&self) -> bool {
        !self.wanted.keyed && self.waiter.status.is_closed()
    }
}
