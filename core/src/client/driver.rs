//! The driver: one task for each client, which refreshes held and waiting claims in batches, notifies holders when a
//! hold is at risk or lost, and completes the requests of dropped futures and guards.
//!
//! It never blocks on one request, so a request that hangs delays no other claim.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::join;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::runtime::Handle;

use crate::claim::ClaimId;
use crate::client::admission::scheduler::Kind;
use crate::client::hold::{Hold, RefreshResult};
use crate::client::leave::Leaving;
use crate::client::registry::{LEAVE_REPEAT, Task};
use crate::client::removals::may_join_late;
use crate::client::send::{LeaveAnswers, Unsent};
use crate::client::{Client, Shared, closed};
use crate::clock::Moment;
use crate::engine::{Alarms, Batch, Left, Standing, no_alarms};
use crate::error::Result;
use crate::observe::What;
use crate::util::backoff::Backoff;

/// When one renewal is due, the driver looks this far ahead for others that can be sent in the same batch.
const BATCH_HORIZON: Duration = Duration::from_millis(2500);
/// The delay before a failed release is retried.
const LEAVE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
/// How long an unanswered withdrawal keeps its slot during its retries, so that no new joins pile up at a stalled server. It is
/// bounded, because the retries of other locks can delay its turn.
const SLOT_KEPT: Duration = Duration::from_secs(5);

/// The client's background task. The caller of [`Builder::build`](super::Builder::build) must run it;
/// [`Client::new`](super::Client::new) spawns it on tokio.
pub struct Driver {
    pub(super) shared: Arc<Shared>,
    calls: FuturesUnordered<Pin<Box<dyn Future<Output = Done> + Send>>>,
    alarms: Alarms,
    /// Failed releases, by when to retry them. An outage adds at most one for each lock that was held.
    retries: BTreeMap<(Moment, ClaimId), Leaving>,
    /// The drivers of the client's lanes, which are its inner clients for the engines behind a router. They run in the same
    /// task as this driver.
    lanes: Vec<Self>,
}

impl std::fmt::Debug for Driver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Driver")
            .field("calls", &self.calls.len())
            .field("retries", &self.retries.len())
            .finish()
    }
}

/// The result of an operation that the driver had in flight.
enum Done {
    /// Requests have ended, and their answers need no further action.
    Applied,
    Left(LeaveAnswers),
    /// The `join` of an abandoned claim has ended, so the claim can now be withdrawn.
    Joined(Leaving),
    /// The future of a [`Task::Run`] has finished, or the retries of a withdrawal have.
    Ran,
}

impl Driver {
    pub(super) fn new(client: &Client) -> Self {
        let shared = Arc::clone(&client.handle.shared);
        let (alarms, lanes) = (shared.engine.alarms(), client.handle.lanes.iter().map(Self::new).collect());
        Self { shared, calls: FuturesUnordered::new(), alarms, retries: BTreeMap::new(), lanes }
    }

    /// Runs until the last client and the last guard have been dropped and all their claims have ended.
    pub async fn run(mut self) {
        let lanes: FuturesUnordered<_> =
            std::mem::take(&mut self.lanes).into_iter().map(Self::run_lane).collect();
        join(self.run_lane(), lanes.count()).await;
    }

    async fn run_lane(mut self) {
        if let Ok(runtime) = Handle::try_current() {
            // This fails harmlessly if the builder spawned this driver, because the builder has then already set the
            // runtime.
            let _ = self.shared.runtime.set(runtime);
        }
        self.calls.push(Box::pin(Arc::clone(&self.shared).run_removals()));
        let mut finished = 0;
        while !self.shared.is_forked() {
            let now = self.shared.env.now();
            let work = self.shared.registry.take(now, BATCH_HORIZON, finished);
            self.renew(now, work.due);
            work.tasks.into_iter().for_each(|task| self.begin(task, now));
            while let Some(entry) = self.retries.first_entry().filter(|e| e.key().0 <= now) {
                let leaving = entry.remove();
                self.begin(Task::Leave(leaving), now);
            }
            let next_retry = self.retries.first_key_value().map_or(Moment::NEVER, |((at, _), _)| *at);
            let next = self.send_allowed(now).min(next_retry);
            let Some(until) = self.shared.registry.plan_sleep(now, next) else { return };
            finished = self.sleep(until).await;
        }
    }

    /// Sleeps until an operation in `calls` ends, the driver is woken, the engine raises an alarm or `until` is reached. An
    /// alarm means that any claim may have been affected, so all claims are then refreshed. Returns how many [`Task`]s have
    /// finished.
    async fn sleep(&mut self, until: Moment) -> usize {
        let shared = Arc::clone(&self.shared);
        tokio::select! {
            biased;
            // Poll the calls first, because under high load the wake-up can fire continuously and would starve them.
            Some(done) = self.calls.next(), if !self.calls.is_empty() => self.finish(done),
            () = shared.registry.wakeup.notified() => 0,
            alarm = self.alarms.next() => {
                match alarm {
                    Some(()) => shared.registry.refresh_all(shared.env.now()),
                    None => self.alarms = no_alarms(),
                }
                0
            }
            () = shared.env.clock.sleep_until(until), if until != Moment::NEVER => 0,
        }
    }

    /// Submits the refreshes that are due, and reports the holds that have expired or are at risk, which means that half of
    /// their lease has passed without a renewal.
    fn renew(&self, now: Moment, due: Vec<Arc<Hold>>) {
        let shared = &self.shared;
        for hold in due {
            let due = hold.due(now, shared.info.ttl_min);
            if let Some(remaining) = due.at_risk {
                shared.report(hold.key(), What::AtRisk { remaining });
            }
            if let Some(held) = due.expired {
                shared.report_end(&hold, now, false);
                if !hold.state().keeps_claim {
                    shared.leave(hold.leaving(held, now));
                }
            }
            if due.ended {
                shared.unregister(&hold);
            } else {
                shared.registry.reschedule(&hold, hold.next_due());
            }
            if let Some(refresh) = due.refresh {
                let kind = if due.held { Kind::Renewal } else { Kind::Refresh };
                let is_provisional = hold.state().is_provisional;
                let mut scheduler = shared.gate.lock();
                // A hold is provisional while its call is still acquiring further locks, and has its TTL capped by a maximum
                // hold. That short TTL is not recorded. On a slow link, lowering the budget to protect the lease would delay
                // the joins that the same call still has to send.
                if !is_provisional {
                    scheduler.budget.record_renewal(refresh.ttl, now);
                }
                scheduler.submit(kind, 1, None, Unsent::Refresh { hold, refresh, due: now }, now);
            }
        }
    }

    fn begin(&self, task: Task, now: Moment) {
        let shared = Arc::clone(&self.shared);
        match task {
            Task::Leave(_) if !(shared.rules.leaves)() => {}
            Task::Leave(leaving) => {
                _ = shared.gate.lock().submit(Kind::Leave, 1, None, Unsent::Leave(leaving), now)
            }
            Task::AfterJoin { mut call, permit, mut leaving } => self.calls.push(Box::pin(async move {
                let answers = shared.env.clock.in_time(leaving.until, &mut call).await;
                leaving.may_join_late |=
                    may_join_late(call.was_resent(), answers.as_ref().and_then(|answers| answers.first()));
                if let Some(permit) = permit {
                    permit.joined(answers.as_deref());
                }
                Done::Joined(leaving)
            })),
            Task::AwaitLeave { sent, call, permit, leaving } => self.calls.push(Box::pin(async move {
                let answers = shared.env.clock.in_time(sent + LEAVE_REPEAT, call).await;
                permit.answered(answers.as_deref());
                shared.report_request("leave", sent, answers.as_ref());
                Done::Left((vec![leaving], answers))
            })),
            Task::Run(work) => self.calls.push(Box::pin(work.map(|()| Done::Ran))),
        }
    }

    /// Sends the requests that the scheduler allows. Returns when to ask the scheduler again.
    fn send_allowed(&self, now: Moment) -> Moment {
        loop {
            let (permit, requests) = match self.shared.gate.next(now) {
                Ok(allowed) => allowed,
                Err(later) => return later,
            };
            let shared = Arc::clone(&self.shared);
            self.calls.push(Box::pin(async move {
                shared.send(permit, requests).await.map_or(Done::Applied, Done::Left)
            }));
        }
    }

    /// Handles the result of an operation in `calls`. Returns how many of the driver's tasks are finished as a result.
    fn finish(&mut self, done: Done) -> usize {
        let now = self.shared.env.now();
        match done {
            Done::Applied => 0,
            Done::Joined(mut leaving) => {
                // Allow one attempt even if `until` has passed. The claim may still exist, because this process may have
                // been paused and have sent the join only just now.
                leaving.until = leaving.until.max(now);
                self.shared.follow_up(&leaving);
                self.begin(Task::Leave(leaving), now);
                0
            }
            Done::Ran => 1,
            Done::Left((asked, answers)) => {
                let mut answers = answers.into_iter().flat_map(Batch::into_iter);
                asked
                    .into_iter()
                    .map(|leaving| usize::from(self.finish_leave(leaving, answers.next(), now)))
                    .sum()
            }
        }
    }

    /// Schedules the retry of a `leave` if it needs one. Returns whether its task is finished.
    fn finish_leave(&mut self, mut leaving: Leaving, answer: Option<Result<Left>>, now: Moment) -> bool {
        let is_confirmed = matches!(answer, Some(Ok(_)));
        if let Some(answer) = answer {
            leaving.answered(answer);
        }
        if is_confirmed || now >= leaving.until {
            return true;
        }
        if let Some(orphan) = leaving.orphan {
            let mut ended = self.shared.registry.removals.retry(orphan, leaving.leave.manner);
            // Tries of the lock, and a shutdown, keep waiting for the withdrawal.
            let (slot, release, clock) = (leaving.slot, leaving.release, Arc::clone(&self.shared.env.clock));
            self.calls.push(Box::pin(async move {
                let has_ended = slot.is_some() && clock.in_time(now + SLOT_KEPT, &mut ended).await.is_some();
                drop(slot);
                if !has_ended {
                    _ = ended.await;
                }
                drop(release);
                Done::Ran
            }));
            return false;
        }
        let at = (now + LEAVE_BACKOFF.delay_after(leaving.failures)).min(leaving.until);
        leaving.failures += 1;
        // Two retries for one claim that are due at the same time are merged.
        self.retries.insert((at, leaving.leave.claim.id), leaving).is_some()
    }
}

impl Shared {
    /// Sends the [removals](super::removals). It ends only in a forked child, which must not use its parent's connections.
    async fn run_removals(self: Arc<Self>) -> Done {
        let is_busy = || self.registry.is_closed() || self.gate.lock().is_holding_back();
        let mut run = pin!(self.registry.removals.run(&*self.engine, &*self.env.clock, is_busy));
        poll_fn(|cx| match self.is_forked() {
            true => Poll::Ready(Done::Applied),
            false => run.as_mut().poll(cx).map(|never| never),
        })
        .await
    }

    /// Applies the answer to a refresh, or to the try with which a waiter ends its wait just before its timeout.
    pub(crate) fn apply_answer(&self, hold: &Arc<Hold>, answer: Result<Standing>, sent: Moment, now: Moment) {
        if matches!(answer, Ok(Standing::Gone))
            && let Some(reason) = self.engine.gone_reason(hold.key())
        {
            hold.state().renewal_error = Some(reason);
        }
        let (result, next) = hold.apply_answer(answer, sent, now, &self.rules);
        match result {
            RefreshResult::Nothing => self.registry.reschedule(hold, next),
            RefreshResult::Renewed(remaining) => {
                self.report(hold.key(), What::Renewed { remaining });
                self.registry.reschedule(hold, next);
            }
            RefreshResult::Failed(remaining) => {
                self.report(hold.key(), What::RenewalFailed { remaining });
                self.registry.reschedule(hold, next);
            }
            // No `leave` is sent, because a revoked holder may still be working. Its claim stays until it expires or its
            // guard is dropped.
            RefreshResult::Lost { was_held: true } => {
                self.unregister(hold);
                self.report_end(hold, now, false);
            }
            RefreshResult::Lost { was_held: false } => {
                if !hold.state().keeps_claim {
                    self.leave(hold.leaving(false, now));
                }
                self.unregister(hold);
            }
            // Send a release and not a withdrawal, because the caller may have had the lock, and its minimum hold must then
            // be kept.
            RefreshResult::Stray => self.leave(hold.leaving(true, now)),
        }
    }
}

impl Drop for Driver {
    /// The driver is dropped early if its runtime ends or an observer panics in it. Waiters must then fail instead of
    /// waiting forever. Holds end at their deadlines.
    fn drop(&mut self) {
        for hold in self.shared.registry.close() {
            hold.fail_waiter(closed());
        }
        let tasks = self.shared.registry.driver_gone().tasks.into_iter().filter_map(|task| match task {
            Task::Leave(leaving) | Task::AfterJoin { leaving, .. } => Some(leaving),
            Task::AwaitLeave { .. } | Task::Run(_) => None,
        });
        let unsent = self.shared.gate.lock().cancel_from(Kind::Renewal);
        let unsent = unsent.into_iter().filter_map(|request| match request {
            Unsent::Leave(leaving) => Some(leaving),
            Unsent::Join(_) | Unsent::Refresh { .. } => None,
        });
        let leavings = tasks.chain(unsent).chain(std::mem::take(&mut self.retries).into_values());
        for leave in leavings.map(|leaving| leaving.leave).chain(self.shared.registry.removals.unconfirmed())
        {
            self.shared.leave_detached(leave);
        }
    }
}
