//! The driver: one task for each client, which renews what is held and what waits in batches, tells holders when a hold
//! is at risk or over, and ends what dropped futures and guards left behind.
//!
//! It starts requests and hears answers, and never waits for one: a request that hangs delays nobody's deadline.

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
use crate::client::registry::{LEAVE_REPEAT, Leaving, Orphan, Sent, Task};
use crate::client::{Client, Shared, closed};
use crate::clock::Moment;
use crate::engine::{Alarms, Batch, Standing, no_alarms};
use crate::error::Result;
use crate::observe::What;
use crate::util::backoff::Backoff;

/// How far ahead the driver looks for renewals that may go together with one that is due.
const HORIZON: Duration = Duration::from_millis(2500);
/// An unanswered refresh holds back later ones for at most this long.
const REFRESH_SLOT_MAX: Duration = Duration::from_secs(2);
/// How long a `leave` may take. It quadruples with each retry, because repeating requests makes a slow engine slower.
const LEAVE_TIMEOUT: Backoff = Backoff::new(LEAVE_REPEAT, Duration::from_secs(16));
/// The delay before a failed `leave` is retried.
const LEAVE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

/// The client's own task. Whoever builds a client runs this; [`Client::new`](super::Client::new) spawns it on tokio.
pub struct Driver {
    pub(super) shared: Arc<Shared>,
    calls: FuturesUnordered<Pin<Box<dyn Future<Output = Done> + Send>>>,
    alarms: Alarms,
    /// Leaves that failed, by when to try again.
    again: BTreeMap<(Moment, ClaimId), Leaving>,
    /// The drivers of the client's lanes, which run in the same task.
    lanes: Vec<Self>,
}

impl std::fmt::Debug for Driver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Driver").field("calls", &self.calls.len()).field("again", &self.again.len()).finish()
    }
}

/// A call of the driver that has ended.
enum Done {
    Refreshed { sent: Moment, asked: Vec<Arc<Hold>>, answers: Option<Batch<Result<Standing>>> },
    Left { asked: Vec<Leaving>, answers: Option<Batch<Result<()>>> },
    Completed(Leaving),
    Deferred,
}

impl Driver {
    pub(super) fn new(client: &Client) -> Self {
        let shared = Arc::clone(&client.life.shared);
        let (alarms, lanes) = (shared.engine.alarms(), client.life.lanes.iter().map(Self::new).collect());
        Self { shared, calls: FuturesUnordered::new(), alarms, again: BTreeMap::new(), lanes }
    }

    /// Runs until the last client and the last guard are gone and everything has been left.
    pub async fn run(mut self) {
        let lanes: FuturesUnordered<_> =
            std::mem::take(&mut self.lanes).into_iter().map(Self::run_lane).collect();
        join(self.run_lane(), lanes.count()).await;
    }

    async fn run_lane(mut self) {
        if let Ok(runtime) = Handle::try_current() {
            // It may be known already, from whoever has spawned this.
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
            while let Some(entry) = self.again.first_entry().filter(|e| e.key().0 <= now) {
                leaving.push(entry.remove());
            }
            self.leave(leaving);
            let own = self.again.first_key_value().map_or(Moment::NEVER, |((at, _), _)| *at);
            let Some(until) = self.shared.registry.rest(now, own) else { return };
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
                    Some(()) => shared.registry.hasten(shared.env.now()),
                    None => self.alarms = no_alarms(),
                }
                0
            }
            () = shared.env.clock.sleep_until(until), if until != Moment::NEVER => 0,
        }
    }

    /// Asks for what is due, and tells the holders what they must know.
    fn renew(&self, now: Moment, due: Vec<Arc<Hold>>) {
        let shared = &self.shared;
        let (mut holders, mut waiters) = (Vec::new(), Vec::new());
        for hold in due {
            let due = hold.due(now, shared.info.ttl_min);
            if let Some(remaining) = due.at_risk {
                shared.tell(hold.key(), What::AtRisk { remaining });
            }
            if let Some(held) = due.ran_out {
                shared.over(&hold, held, now);
            }
            if due.over {
                shared.registry.strike(&hold);
            } else {
                shared.registry.place(&hold, hold.next());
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
                shared.tell_request("refresh", sent, answers.as_ref());
                Done::Refreshed { sent, asked, answers }
            }));
        }
    }

    /// Completes calls whose futures were dropped.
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
                let _permits = shared.throttle.leaves.acquire_many(asked.len() as u32).await;
                let now = shared.env.now();
                if asked.iter().all(|leaving| leaving.until + LEAVE_REPEAT < now) {
                    // They expired while they waited for their turn.
                    return Done::Left { asked, answers: None };
                }
                let batch: Vec<_> = asked.iter().map(|leaving| leaving.leave.clone()).collect();
                let failures = asked.iter().map(|leaving| leaving.failures).max().unwrap_or(0);
                let timeout = LEAVE_TIMEOUT.delay_after(failures.saturating_mul(2));
                let answers = shared.env.clock.in_time(now + timeout, shared.engine.leave(&batch)).await;
                shared.tell_request("leave", now, answers.as_ref());
                Done::Left { asked, answers }
            }));
        }
    }

    /// Awaits the reply to a `leave` that a caller has sent.
    fn await_sent(&self, Sent { at, call, leaving }: Sent) {
        let shared = Arc::clone(&self.shared);
        self.calls.push(Box::pin(async move {
            let answers = shared.env.clock.in_time(at + LEAVE_REPEAT, call).await;
            shared.tell_request("leave", at, answers.as_ref());
            Done::Left { asked: vec![leaving], answers }
        }));
    }

    /// Hears an answer; returns how many leaves and deferred requests are finished by it.
    fn finish(&mut self, done: Done) -> usize {
        let now = self.shared.env.now();
        match done {
            Done::Refreshed { sent, asked, answers: Some(answers) } => {
                for (hold, answer) in asked.into_iter().zip(answers) {
                    self.hear(&hold, answer, sent, now);
                }
                0
            }
            // Unanswered for a whole TTL: other requests have been sent meanwhile.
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
                        leaving.slot = None;
                    }
                    let at = (now + pause).min(leaving.until);
                    // Two leaves of one claim that are due together are one.
                    let same = self.again.insert((at, leaving.leave.claim.id), leaving);
                    finished += usize::from(same.is_some());
                }
                finished
            }
        }
    }

    fn hear(&self, hold: &Arc<Hold>, answer: Result<Standing>, sent: Moment, now: Moment) {
        let shared = &self.shared;
        if matches!(answer, Ok(Standing::Gone))
            && let Some(reason) = shared.engine.gone_reason(hold.key())
        {
            hold.state().renewal_error = Some(reason);
        }
        let (heard, next) = hold.hear(answer, sent, now, &shared.rules);
        match heard {
            RefreshResult::Nothing => shared.registry.place(hold, next),
            RefreshResult::Renewed(remaining) => {
                shared.tell(hold.key(), What::Renewed { remaining });
                shared.registry.place(hold, next);
            }
            RefreshResult::Failed(remaining) => {
                shared.tell(hold.key(), What::RenewalFailed { remaining });
                shared.registry.place(hold, next);
            }
            // Whoever was revoked may believe until its deadline: its place stays until then, or until its guard
            // lets go of it.
            RefreshResult::Lost(true) => {
                shared.registry.strike(hold);
                shared.tell_end(hold, now, false);
            }
            RefreshResult::Lost(false) => {
                shared.withdraw(hold, now);
                shared.registry.strike(hold);
            }
            RefreshResult::Stray => shared.end(hold, now),
        }
    }
}

impl Drop for Driver {
    /// Its runtime has ended, or an observer has panicked in it: whoever waits must not do so for ever. Holds end by the
    /// clock of whoever has them.
    fn drop(&mut self) {
        for hold in self.shared.registry.close() {
            hold.despair(closed());
        }
        let left = self.shared.registry.desert();
        self.shared.outbox.clear();
        let undone = left.orphans.into_iter().map(|orphan| orphan.leaving);
        let again = std::mem::take(&mut self.again).into_values();
        for leaving in left.leaving.into_iter().chain(undone).chain(again) {
            self.shared.send_unheard(leaving.leave);
        }
    }
}

impl Shared {
    pub(super) fn batch_size(&self) -> usize {
        self.info.batch_max.min(self.throttle.limit)
    }

    /// A claim is over without its owner's doing.
    fn over(&self, hold: &Hold, held: bool, now: Moment) {
        self.tell_end(hold, now, false);
        if held { self.end(hold, now) } else { self.withdraw(hold, now) }
    }

    /// Has a claim ended at the engine, now and until it would be dead anyway.
    pub(super) fn end(&self, hold: &Hold, now: Moment) {
        self.leave(hold.leaving(now));
    }

    /// The same for a claim that its owner never got.
    pub(super) fn withdraw(&self, hold: &Hold, now: Moment) {
        self.leave(hold.withdrawing(now));
    }
}
