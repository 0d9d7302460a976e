//! The driver: one task for each client, which refreshes held and waiting claims in batches, notifies holders when a
//! hold is at risk or lost, and completes the requests of dropped futures and guards.
//!
//! It never blocks on one request, so a request that hangs delays no other claim.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::claim::{ClaimId, Refresh};
use crate::client::admission::throttle::Throttle;
use crate::client::hold::{Hold, RefreshResult};
use crate::client::leave::Leaving;
use crate::client::registry::{LEAVE_REPEAT, Orphan, Sent, Task};
use crate::client::{Client, Shared, closed};
use crate::clock::Moment;
use crate::engine::{Alarms, Batch, Left, Standing, no_alarms};
use crate::error::Result;
use crate::observe::What;
use crate::util::backoff::Backoff;

/// How far ahead the driver searches for renewals that can share a batch with one that is due.
const HORIZON: Duration = Duration::from_millis(2500);
/// An unanswered refresh holds back later ones for at most this long.
const REFRESH_SLOT_MAX: Duration = Duration::from_secs(2);
/// How long a `leave` may take. It quadruples with each retry, because repeating requests makes a slow engine slower.
const LEAVE_TIMEOUT: Backoff = Backoff::new(LEAVE_REPEAT, Duration::from_secs(16));
/// The delay before a failed `leave` is retried.
const LEAVE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

/// The client's background task. The caller of [`Builder::build`](super::Builder::build) must run it;
/// [`Client::new`](super::Client::new) spawns it on tokio.
pub struct Driver {
    pub(super) shared: Arc<Shared>,
    calls: FuturesUnordered<Pin<Box<dyn Future<Output = Done> + Send>>>,
    alarms: Alarms,
    /// Failed leaves, by when to retry them.
    retries: BTreeMap<(Moment, ClaimId), Leaving>,
    /// The drivers of the client's lanes, which run in the same task.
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

/// A call of the driver that has ended.
enum Done {
    Refreshed { sent: Moment, asked: Vec<Arc<Hold>>, answers: Option<Batch<Result<Standing>>> },
    Left { asked: Vec<Leaving>, answers: Option<Batch<Result<Left>>> },
    Completed(Leaving),
    Deferred,
}

impl Driver {
    pub(super) fn new(client: &Client) -> Self {
        let shared = Arc::clone(&client.life.shared);
        let (alarms, lanes) = (shared.engine.alarms(), client.life.lanes.iter().map(Self::new).collect());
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
            // The builder has already set it if it spawned this driver.
            let _ = self.shared.runtime.set(runtime);
        }
        let mut finished = 0;
        while !self.shared.is_forked() {
            let now = self.shared.env.now();
            let work = self.shared.registry.take(now, HORIZON, finished);
            self.renew(now, work.due);
            self.complete(work.orphans);
            for sent in work.sent {
                self.await_sent(sent);
            }
            for Task(task) in work.deferred {
                self.calls.push(Box::pin(task.map(|()| Done::Deferred)));
            }
            let mut leaving = work.leaving;
            while let Some(entry) = self.retries.first_entry().filter(|e| e.key().0 <= now) {
                leaving.push(entry.remove());
            }
            self.leave(leaving);
            let next_retry = self.retries.first_key_value().map_or(Moment::NEVER, |((at, _), _)| *at);
            let Some(until) = self.shared.registry.plan_sleep(now, next_retry) else { return };
            finished = self.sleep(until).await;
        }
    }

    /// Sleeps until something happens; returns how many leaves and deferred requests are finished.
    async fn sleep(&mut self, until: Moment) -> usize {
        let shared = Arc::clone(&self.shared);
        tokio::select! {
            biased;
            () = shared.registry.wakeup.notified() => 0,
            Some(done) = self.calls.next(), if !self.calls.is_empty() => self.finish(done),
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

    /// Sends the refreshes that are due, and reports the holds that are at risk or have expired.
    fn renew(&self, now: Moment, due: Vec<Arc<Hold>>) {
        let shared = &self.shared;
        let (mut holders, mut waiters) = (Vec::new(), Vec::new());
        for hold in due {
            let due = hold.due(now, shared.info.ttl_min);
            if let Some(remaining) = due.at_risk {
                shared.report(hold.key(), What::AtRisk { remaining });
            }
            if let Some(held) = due.expired {
                shared.report_end(&hold, now, false);
                shared.leave(hold.leaving(held, now));
            }
            if due.ended {
                shared.registry.remove(&hold);
            } else {
                shared.registry.reschedule(&hold, hold.next_due());
            }
            if let Some(refresh) = due.refresh {
                if due.held { &mut holders } else { &mut waiters }.push((hold, refresh));
            }
        }
        // Holders go first and in batches of their own, because a waiter's refresh may have to read a long queue.
        self.refresh(now, holders, |throttle| &throttle.holders);
        self.refresh(now, waiters, |throttle| &throttle.waiters);
    }

    /// Refreshes claims that became due at `now`, in throttled batches.
    fn refresh(&self, now: Moment, claims: Vec<(Arc<Hold>, Refresh)>, slots: fn(&Throttle) -> &Semaphore) {
        let mut claims = claims.into_iter();
        while claims.len() > 0 {
            let shared = Arc::clone(&self.shared);
            let due: Vec<_> = claims.by_ref().take(shared.batch_size()).collect();
            self.calls.push(Box::pin(async move {
                let permits = slots(&shared.throttle).acquire_many(due.len() as u32).await;
                // A refresh that waits for its turn may be a repetition of one that is sent meanwhile.
                let (asked, batch): (Vec<_>, Vec<_>) =
                    due.into_iter().filter(|(hold, _)| hold.needs_refresh(now)).unzip();
                let clock = &shared.env.clock;
                // Read before the call: some engines send when called, not when polled.
                let sent = clock.now();
                let Some(longest) = batch.iter().map(|refresh| refresh.ttl).max() else {
                    return Done::Refreshed { sent, asked, answers: None };
                };
                let mut call = shared.engine.refresh(&batch);
                let mut answers = clock.in_time(sent + longest.min(REFRESH_SLOT_MAX), &mut call).await;
                drop(permits);
                if answers.is_none() {
                    answers = clock.in_time(sent + longest, call).await;
                }
                shared.report_request("refresh", sent, answers.as_ref());
                Done::Refreshed { sent, asked, answers }
            }));
        }
    }

    /// Awaits the joins of dropped futures, so that their claims can be withdrawn.
    fn complete(&mut self, orphans: Vec<Orphan>) {
        for Orphan { call, leaving } in orphans {
            let clock = Arc::clone(&self.shared.env.clock);
            self.calls.push(Box::pin(async move {
                clock.in_time(leaving.until, call).await;
                Done::Completed(leaving)
            }));
        }
    }

    /// Ends claims, in throttled batches.
    fn leave(&self, leaving: Vec<Leaving>) {
        let mut leaving = leaving.into_iter();
        while leaving.len() > 0 && (self.shared.rules.leaves)() {
            let shared = Arc::clone(&self.shared);
            let asked: Vec<_> = leaving.by_ref().take(shared.batch_size()).collect();
            self.calls.push(Box::pin(async move {
                let batch: Vec<_> = asked.iter().map(|leaving| leaving.leave.clone()).collect();
                let failures = asked.iter().map(|leaving| leaving.failures).max().unwrap_or(0);
                let deadline = |now| {
                    // The claims may have expired while they waited for the throttle.
                    let needed = asked.iter().any(|leaving| now <= leaving.until + LEAVE_REPEAT);
                    needed.then(|| now + LEAVE_TIMEOUT.delay_after(failures.saturating_mul(2)))
                };
                let answers = shared.leave_throttled(&batch, deadline).await;
                Done::Left { asked, answers }
            }));
        }
    }

    /// Awaits the reply to a `leave` that a caller has sent.
    fn await_sent(&self, Sent { at, call, leaving }: Sent) {
        let shared = Arc::clone(&self.shared);
        self.calls.push(Box::pin(async move {
            let answers = shared.env.clock.in_time(at + LEAVE_REPEAT, call).await;
            shared.report_request("leave", at, answers.as_ref());
            Done::Left { asked: vec![leaving], answers }
        }));
    }

    /// Handles a call that has ended. Returns how many leaves and deferred requests it has finished.
    fn finish(&mut self, done: Done) -> usize {
        let now = self.shared.env.now();
        match done {
            Done::Refreshed { sent, asked, answers: Some(answers) } => {
                for (hold, answer) in asked.into_iter().zip(answers) {
                    self.shared.apply_answer(&hold, answer, sent, now);
                }
                0
            }
            // No answer came for a whole TTL. The refresh has been repeated meanwhile.
            Done::Refreshed { answers: None, .. } => 0,
            Done::Completed(leaving) => {
                self.leave(vec![leaving]);
                0
            }
            Done::Deferred => 1,
            Done::Left { asked, answers } => {
                let mut answers = answers.map(Batch::into_iter);
                let mut finished = 0;
                for mut leaving in asked {
                    let ok = answers.as_mut().and_then(Iterator::next).is_some_and(|answer| answer.is_ok());
                    if ok || now >= leaving.until {
                        finished += 1;
                        continue;
                    }
                    let pause = LEAVE_BACKOFF.delay_after(leaving.failures);
                    leaving.failures += 1;
                    if answers.is_some() {
                        // The engine has failed, and is not still working on the request.
                        (leaving.slot, leaving.abandoned) = (None, None);
                    }
                    let at = (now + pause).min(leaving.until);
                    // Two retries for one claim that are due at the same time are merged.
                    let same = self.retries.insert((at, leaving.leave.claim.id), leaving);
                    finished += usize::from(same.is_some());
                }
                finished
            }
        }
    }
}

impl Shared {
    /// Applies the answer to a refresh, or to a waiter's last try.
    pub(super) fn apply_answer(&self, hold: &Arc<Hold>, answer: Result<Standing>, sent: Moment, now: Moment) {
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
            RefreshResult::Lost(true) => {
                self.registry.remove(hold);
                self.report_end(hold, now, false);
            }
            RefreshResult::Lost(false) => {
                self.leave(hold.leaving(false, now));
                self.registry.remove(hold);
            }
            // The caller may have had the lock, so a minimum hold must be kept.
            RefreshResult::Stray => self.leave(hold.leaving(true, now)),
        }
    }
}

impl Drop for Driver {
    /// The driver's runtime may have ended, or an observer may have panicked in it. Waiters must then fail instead of waiting for
    /// ever. Holds end at their deadlines.
    fn drop(&mut self) {
        for hold in self.shared.registry.close() {
            hold.fail_waiter(closed());
        }
        let left = self.shared.registry.driver_gone();
        self.shared.outbox.clear();
        let orphans = left.orphans.into_iter().map(|orphan| orphan.leaving);
        let retries = std::mem::take(&mut self.retries).into_values();
        for leaving in left.leaving.into_iter().chain(orphans).chain(retries) {
            self.shared.leave_detached(leaving.leave);
        }
    }
}
