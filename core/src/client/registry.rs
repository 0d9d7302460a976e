//! The registry of a client's claims, ordered by when each is next due, and the cleanup that dropped futures and
//! guards leave to the driver.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Wake;
use std::time::Duration;

use tokio::sync::Notify;

use crate::claim::ClaimId;
use crate::client::hold::Hold;
use crate::client::leave::Leaving;
use crate::client::removals::Removals;
use crate::client::runtime::FreeWorker;
use crate::client::send::Permit;
use crate::clock::Moment;
use crate::engine::{Left, Reply, Standing};
use crate::sync::Unpoisoned;
use crate::util;

/// A `leave` without an answer is repeated after this long.
pub(super) const LEAVE_REPEAT: Duration = Duration::from_secs(2);

/// Work that a caller hands to the driver. [`Client::shutdown`](super::Client::shutdown) waits for it.
pub(crate) enum Task {
    /// End a claim.
    Leave(Leaving),
    /// Await an unanswered `join` or `try_claim`, and then withdraw its claim. The withdrawal waits because its `leave` must
    /// not overtake that request.
    AfterJoin { call: Reply<Standing>, permit: Option<Permit>, leaving: Leaving },
    /// Await a `leave` that the caller has sent at `sent`, with the [`Wakeup`] as its waker.
    AwaitLeave { sent: Moment, call: Reply<Left>, permit: Permit, leaving: Leaving },
    /// Run a future to its end.
    Run(util::Work<()>),
}

impl std::fmt::Debug for Task {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Task")
    }
}

/// Wakes the driver. It is also the waker of a dropped guard's `leave`, so it must not keep the client alive.
#[derive(Debug, Default)]
pub(crate) struct Wakeup {
    notify: Notify,
    wake_count: AtomicUsize,
    /// The time until which the driver sleeps, in nanoseconds. Written under the registry's lock.
    due: AtomicU64,
}

impl Wakeup {
    /// When the driver must run next.
    pub(super) fn due(&self) -> Moment {
        Moment::from_nanos(self.due.load(Relaxed))
    }

    /// How many times the driver has been woken through this `Wakeup`.
    pub(crate) fn wake_count(&self) -> usize {
        self.wake_count.load(Acquire)
    }

    /// Resolves once the wake-up has fired since the previous call resolved.
    pub(crate) async fn notified(&self) {
        self.notify.notified().await;
    }
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.wake_count.fetch_add(1, AcqRel);
        self.notify.notify_one();
    }
}

/// The client's claims, ordered by when the driver must next act on each.
#[derive(Debug, Default)]
pub(crate) struct Registry {
    inner: Mutex<Inner>,
    /// How many claims are joining, which means that their `join` or `try_claim` has begun and its answer has not been handled
    /// yet. The highest bit is the flag [`CLOSED`], which is set under the lock.
    joining: AtomicUsize,
    /// Fires when the driver has work before the end of its sleep.
    pub(crate) wakeup: Arc<Wakeup>,
    /// Tells `shutdown` to check whether any claim is still outstanding.
    pub(crate) idle: Notify,
    /// A retry counts as an unfinished task. Neither `shutdown` nor the end of the driver waits for the repeats.
    pub(super) removals: Removals,
}

#[derive(Debug, Default)]
struct Inner {
    /// Claims that were added or rescheduled since the driver last ran. Most locks are released before it runs again, and never
    /// need to be sorted.
    fresh: Vec<Arc<Hold>>,
    /// The other claims, by due time.
    due: BTreeMap<(Moment, ClaimId), Arc<Hold>>,
    tasks: Vec<Task>,
    /// The number of tasks that the driver has taken and not finished, plus the leaves that were pushed after the driver
    /// ended.
    in_flight: usize,
    /// The last client has been dropped, so there will be no new claims.
    abandoned: bool,
    /// The driver has ended, so no request will be completed.
    driver_gone: bool,
}

/// The bit of `Registry::joining` that is set once new claims are refused.
const CLOSED: usize = 1 << (usize::BITS - 1);

/// The claims and tasks that the driver takes from the registry in one iteration.
#[derive(Debug, Default)]
pub(crate) struct Work {
    pub(crate) due: Vec<Arc<Hold>>,
    pub(crate) tasks: Vec<Task>,
}

/// A claim's position in the registry: its index in `fresh`, or its time in `due`. Written only under the registry's lock.
#[derive(Debug)]
pub(super) struct Position {
    fresh: AtomicUsize,
    due: AtomicU64,
}

const NOT_FRESH: usize = usize::MAX;

impl Default for Position {
    fn default() -> Self {
        Self { fresh: AtomicUsize::new(NOT_FRESH), due: AtomicU64::new(u64::MAX) }
    }
}

impl Position {
    fn key(&self, hold: &Hold) -> (Moment, ClaimId) {
        (Moment::from_nanos(self.due.load(Relaxed)), hold.key().id)
    }
}

impl Inner {
    fn is_empty(&self) -> bool {
        self.due.is_empty() && self.fresh.is_empty()
    }

    /// Moves the fresh claims into `due`.
    fn sort_fresh(&mut self) {
        for hold in self.fresh.drain(..) {
            hold.position.fresh.store(NOT_FRESH, Relaxed);
            hold.position.due.store(hold.next_due().as_nanos(), Relaxed);
            self.due.insert(hold.position.key(&hold), hold);
        }
    }
}

impl Registry {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unpoisoned()
    }

    /// Counts a claim as joining. Returns `false` if the client is closed. Otherwise call [`end_join`](Self::end_join) once the claim
    /// has been inserted or withdrawn.
    pub(crate) fn begin_join(&self) -> bool {
        let open = self.joining.fetch_add(1, AcqRel) & CLOSED == 0;
        if !open {
            self.end_join();
        }
        open
    }

    /// Stops counting a claim as joining.
    pub(crate) fn end_join(&self) {
        if self.joining.fetch_sub(1, AcqRel) == CLOSED | 1 {
            self.idle.notify_waiters();
        }
    }

    /// Adds a claim that is due at `next`. Returns `false` if the client is closed.
    pub(crate) fn insert(&self, hold: &Arc<Hold>, next: Moment) -> bool {
        let mut inner = self.lock();
        if self.is_closed() {
            return false;
        }
        hold.position.fresh.store(inner.fresh.len(), Relaxed);
        inner.fresh.push(Arc::clone(hold));
        self.wake_before(inner, next);
        true
    }

    /// Changes the due time of a claim, unless it has been removed.
    pub(crate) fn reschedule(&self, hold: &Arc<Hold>, next: Moment) {
        let position = &hold.position;
        // Fast path, without the registry's lock. The driver will read the due time of a claim in `fresh` itself, so nothing
        // needs to be done unless the driver is sleeping past `next`.
        //
        // The relaxed loads are enough for this reason. The driver removes a claim from `fresh`, reads its due time under
        // the hold's lock, and then publishes its wake-up time. The caller has changed the hold under that same lock before
        // it gets here. So either the driver has seen the change, or these two loads are as recent as the driver's latest
        // sleep.
        if position.fresh.load(Relaxed) != NOT_FRESH && next >= self.wakeup.due() {
            return;
        }
        let mut inner = self.lock();
        if position.fresh.load(Relaxed) == NOT_FRESH && position.due.load(Relaxed) != next.as_nanos() {
            let Some(entry) = inner.due.remove(&position.key(hold)) else { return };
            // Put the claim back into `fresh`. The driver moves it to `due` when it next runs, unless it has been removed by
            // then.
            position.fresh.store(inner.fresh.len(), Relaxed);
            inner.fresh.push(entry);
        }
        self.wake_before(inner, next);
    }

    /// Makes a refresh of every claim due now. The driver calls this after an alarm, by which the engine signals that any claim
    /// may have been affected.
    pub(crate) fn refresh_all(&self, now: Moment) {
        let mut inner = self.lock();
        inner.sort_fresh();
        let all: Vec<_> = std::mem::take(&mut inner.due).into_values().collect();
        for hold in all {
            hold.refresh_now(now);
            hold.position.due.store(hold.next_due().as_nanos(), Relaxed);
            inner.due.insert(hold.position.key(&hold), hold);
        }
    }

    /// Removes a claim. Only [`Shared::unregister`](super::Shared::unregister) calls this.
    pub(super) fn remove(&self, hold: &Arc<Hold>) {
        let mut inner = self.lock();
        let at = hold.position.fresh.swap(NOT_FRESH, Relaxed);
        if at == NOT_FRESH {
            inner.due.remove(&hold.position.key(hold));
        } else {
            inner.fresh.swap_remove(at);
            if let Some(moved) = inner.fresh.get(at) {
                moved.position.fresh.store(at, Relaxed);
            }
        }
        if self.is_closed() && inner.is_empty() {
            self.idle.notify_waiters();
        }
    }

    /// Gives the driver a task, or drops the task if the driver has ended.
    pub(crate) fn push(&self, task: Task) {
        let mut inner = self.lock();
        if inner.driver_gone {
            inner.in_flight += usize::from(!matches!(task, Task::Run(_)));
            // Dropping a call runs the engine's code, so unlock first.
            return drop(inner);
        }
        // The driver need not wake for an `AwaitLeave` until it times out, because the reply wakes the driver by itself.
        let due = if let Task::AwaitLeave { sent, .. } = task { sent + LEAVE_REPEAT } else { Moment::BOOT };
        inner.tasks.push(task);
        self.wake_before(inner, due);
    }

    /// Like [`push`](Self::push), for a task whose call has already been polled. `wake_count` is the wake-up's count from
    /// before the latest poll.
    pub(crate) fn push_polled(&self, task: Task, wake_count: usize) {
        self.push(task);
        // The reply may have woken the driver before the task was pushed. The driver then found nothing, so wake it again.
        if self.wakeup.wake_count() != wake_count {
            self.wakeup.wake_by_ref();
        }
    }

    fn wake_before(&self, inner: MutexGuard<'_, Inner>, at: Moment) {
        if at < self.wakeup.due() {
            self.wakeup.due.store(at.as_nanos(), Relaxed);
            drop(inner);
            let _worker = FreeWorker;
            self.wakeup.wake_by_ref();
        }
    }

    /// Takes the driver's work. If any claim is due at `now`, the result includes all claims that are due within `horizon`.
    /// `finished` is how many tasks the driver has finished since the last call.
    pub(crate) fn take(&self, now: Moment, horizon: Duration, finished: usize) -> Work {
        let mut inner = self.lock();
        inner.in_flight -= finished;
        inner.sort_fresh();
        let anything = inner.due.first_key_value().is_some_and(|((at, _), _)| *at <= now);
        let last = (now + horizon, ClaimId(u128::MAX));
        let due = if anything {
            inner.due.range(..=last).map(|(_, l)| Arc::clone(l)).collect()
        } else {
            Vec::new()
        };
        inner.in_flight += inner.tasks.len();
        Work { due, tasks: std::mem::take(&mut inner.tasks) }
    }

    /// Records that the driver has ended, and returns its remaining work. The registry must not keep unfinished calls,
    /// because a call that is never polled could block a connection that other clients share.
    pub(crate) fn driver_gone(&self) -> Work {
        self.lock().driver_gone = true;
        self.idle.notify_waiters();
        self.take(Moment::BOOT, Duration::ZERO, 0)
    }

    /// Whether the driver has ended, so that outstanding claims will never be confirmed.
    pub(crate) fn is_driver_gone(&self) -> bool {
        self.is_closed() && self.lock().driver_gone
    }

    /// Returns the time until which the driver may sleep, or `None` if the driver should exit.
    pub(crate) fn plan_sleep(&self, now: Moment, next_retry: Moment) -> Option<Moment> {
        let mut inner = self.lock();
        let has_work = !inner.tasks.is_empty();
        if inner.in_flight == 0 && !has_work {
            self.idle.notify_waiters();
            if inner.abandoned && inner.is_empty() {
                return None;
            }
        }
        inner.sort_fresh();
        let next = inner.due.first_key_value().map_or(Moment::NEVER, |((at, _), _)| *at).min(next_retry);
        // Keep a planned wake-up time even if its claim has been removed. Otherwise each new claim would wake the driver just
        // so that it can plan a new time, which costs more than one needless wake-up.
        let set = Some(self.wakeup.due()).filter(|at| *at > now);
        let wake_at = if has_work { Moment::BOOT } else { set.map_or(next, |set| set.min(next)) };
        self.wakeup.due.store(wake_at.as_nanos(), Relaxed);
        Some(wake_at)
    }

    /// Refuses new claims from now on, and returns the existing ones.
    pub(crate) fn close(&self) -> Vec<Arc<Hold>> {
        let mut inner = self.lock();
        self.joining.fetch_or(CLOSED, AcqRel);
        inner.sort_fresh();
        inner.due.values().cloned().collect()
    }

    /// The claims that are validly held at `now`.
    pub(crate) fn held(&self, now: Moment) -> Vec<Arc<Hold>> {
        let inner = self.lock();
        inner.fresh.iter().chain(inner.due.values()).filter(|hold| hold.is_valid(now)).cloned().collect()
    }

    /// Whether new claims are refused.
    pub(crate) fn is_closed(&self) -> bool {
        self.joining.load(Acquire) & CLOSED != 0
    }

    /// Records that the last client has been dropped. The driver ends after the last `leave`.
    pub(crate) fn abandon(&self) {
        let mut inner = self.lock();
        inner.abandoned = true;
        self.wake_before(inner, Moment::BOOT);
    }

    /// How many claims there are whose end the engine has not confirmed.
    pub(crate) fn outstanding(&self) -> usize {
        let inner = self.lock();
        // Read under the lock, so that a claim that has just finished joining is counted below.
        let joining = self.joining.load(Acquire) & !CLOSED;
        joining + inner.due.len() + inner.fresh.len() + inner.in_flight + inner.tasks.len()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn what_is_answered_before_it_is_in_the_registry_wakes_the_driver_once_more() {
        let registry = Registry::default();
        let woken = || registry.wakeup.notified().now_or_never().is_some();
        let sent = |wake_count| registry.push_polled(Task::Run(Box::pin(async {})), wake_count);
        sent(registry.wakeup.wake_count());
        assert!(!woken(), "nothing has come");
        let wake_count = registry.wakeup.wake_count();
        registry.wakeup.wake_by_ref();
        assert!(woken(), "the driver has looked, and found nothing");
        sent(wake_count);
        assert!(woken());
    }
}
