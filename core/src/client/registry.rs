//! The registry of a client's claims, ordered by when each is next due, and the cleanup that dropped futures and
//! guards leave to the driver.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Wake;
use std::time::Duration;

use tokio::sync::Notify;

use crate::claim::{ClaimId, ClaimRef, Leave, Manner};
use crate::client::admission::window::{Window, Withdrawal};
use crate::client::hold::Hold;
use crate::client::runtime::FreeWorker;
use crate::clock::Moment;
use crate::engine::{Reply, Standing};
use crate::util;
use crate::util::releases::Release;

/// A `leave` without an answer is repeated after this long.
pub(super) const LEAVE_REPEAT: Duration = Duration::from_secs(2);

/// A claim that must go: tried again until it would be dead anyway.
#[derive(Debug)]
pub(crate) struct Leaving {
    pub(crate) leave: Leave,
    pub(crate) until: Moment,
    pub(crate) failures: u32,
    /// Of a dropped guard, for whoever tries its lock meanwhile.
    pub(crate) _release: Option<Release>,
    /// Keeps a withdrawn claim counted in the window until the engine answers or fails.
    pub(crate) slot: Option<Withdrawal>,
}

impl Leaving {
    /// The duty to end a claim that its owner never got: an at-least hold is for what has been done under it.
    pub(super) fn withdrawal(claim: ClaimRef, (ttl, at_least): (Duration, Duration), now: Moment) -> Self {
        let manner = if at_least.is_zero() { Manner::Release } else { Manner::Evict };
        Self {
            leave: Leave { claim, manner },
            until: now + ttl.max(at_least),
            failures: 0,
            _release: None,
            slot: None,
        }
    }

    pub(super) fn in_window(self, window: &Arc<Window>) -> Self {
        Self { slot: window.withdrawal(&self.leave.claim.name), ..self }
    }
}

/// A call whose future was dropped before the answer. It is completed before the claim leaves, so that the
/// `leave` cannot overtake the `join`.
pub(crate) struct Orphan {
    pub(crate) call: Reply<Standing>,
    pub(crate) leaving: Leaving,
}

impl std::fmt::Debug for Orphan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Orphan").field(&self.leaving).finish()
    }
}

/// Requests that the driver sends for callers.
pub(crate) struct Task(pub(crate) util::Work<()>);

impl std::fmt::Debug for Task {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Task")
    }
}

/// With this many unconfirmed requests, the driver releases further dropped guards in throttled batches, which the next `join`
/// may overtake. Many tasks that drop one guard each should stay below it.
const SENT_MAX: usize = 1024;

/// A claim that the engine has been asked to end.
#[derive(Debug)]
pub(crate) struct Sent {
    /// When.
    pub(crate) at: Moment,
    pub(crate) call: Reply<()>,
    pub(crate) leaving: Leaving,
}

/// What the driver is woken by. It is the waker of what [has been sent](Sent) too, so it must not own the client.
#[derive(Debug, Default)]
pub(crate) struct Wakeup {
    notify: Notify,
    wake_count: AtomicUsize,
    /// What the driver sleeps until, in nanoseconds. Written under the registry's lock.
    due: AtomicU64,
}

impl Wakeup {
    /// When the driver must run next.
    pub(super) fn due(&self) -> Moment {
        Moment::from_nanos(self.due.load(Relaxed))
    }

    /// How many times it has fired.
    pub(crate) fn wake_count(&self) -> usize {
        self.wake_count.load(Acquire)
    }

    /// Resolves when it has fired since the last call resolved.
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
    /// How many claims are on their way here; and [`CLOSED`], which is set under the lock.
    joining: AtomicUsize,
    /// The driver has something to do before the time it sleeps until.
    pub(crate) wakeup: Arc<Wakeup>,
    /// There may be nothing left to wait for.
    pub(crate) idle: Notify,
}

#[derive(Debug, Default)]
struct Inner {
    /// Claims that came since the driver last looked. Most locks are released before it looks again: those never
    /// need a place in the order.
    fresh: Vec<Arc<Hold>>,
    /// The others, by when something is due.
    due: BTreeMap<(Moment, ClaimId), Arc<Hold>>,
    orphans: Vec<Orphan>,
    leaving: Vec<Leaving>,
    sent: Vec<Sent>,
    deferred: Vec<Task>,
    /// Calls and leaves that the driver has taken and not finished.
    in_flight: usize,
    /// Nobody is left who could make claims.
    abandoned: bool,
    /// The driver has gone, and nobody completes anything any more.
    deserted: bool,
}

/// No new claims.
const CLOSED: usize = 1 << (usize::BITS - 1);

/// What the driver takes from the registry at a time.
#[derive(Debug, Default)]
pub(crate) struct Work {
    pub(crate) due: Vec<Arc<Hold>>,
    pub(crate) orphans: Vec<Orphan>,
    pub(crate) leaving: Vec<Leaving>,
    pub(crate) sent: Vec<Sent>,
    pub(crate) deferred: Vec<Task>,
}

/// Where a hold stands in a registry: its index among the fresh, or its time among the due. Written under the registry's
/// lock only.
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
    fn nobody(&self) -> bool {
        self.due.is_empty() && self.fresh.is_empty()
    }

    /// How much the driver has not taken yet.
    fn left(&self) -> usize {
        self.orphans.len() + self.leaving.len() + self.sent.len() + self.deferred.len()
    }

    /// Finds everybody a place in the order.
    fn settle(&mut self) {
        for hold in self.fresh.drain(..) {
            hold.position.fresh.store(NOT_FRESH, Relaxed);
            hold.position.due.store(hold.next().as_nanos(), Relaxed);
            self.due.insert(hold.position.key(&hold), hold);
        }
    }
}

impl Registry {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        // Nothing under this lock can panic between two changes that belong together.
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A claim is on its way here; `false` if no new claims are taken. Every `true` needs an [`end`](Self::end), after
    /// the claim has been entered or left.
    pub(crate) fn begin(&self) -> bool {
        let open = self.joining.fetch_add(1, AcqRel) & CLOSED == 0;
        if !open {
            self.end();
        }
        open
    }

    /// It is no longer on its way.
    pub(crate) fn end(&self) {
        if self.joining.fetch_sub(1, AcqRel) == CLOSED | 1 {
            self.idle.notify_waiters();
        }
    }

    /// Enters a claim for which something is due at `next`; `false` if no new claims are taken.
    pub(crate) fn enter(&self, hold: &Arc<Hold>, next: Moment) -> bool {
        let mut inner = self.lock();
        if self.is_closed() {
            return false;
        }
        hold.position.fresh.store(inner.fresh.len(), Relaxed);
        inner.fresh.push(Arc::clone(hold));
        self.wake_before(inner, next);
        true
    }

    /// Moves a claim to where its next due time says, if it has not been struck off meanwhile.
    pub(crate) fn place(&self, hold: &Arc<Hold>, next: Moment) {
        let position = &hold.position;
        // A fresh claim is asked by the driver when it is due; only the driver's sleep can be too long for it. That
        // can be seen without the lock: the driver takes a claim off the fresh ones, asks the hold under the hold's
        // lock, and then says how long it sleeps; the caller has changed the hold under that lock before it reads
        // here. So either the driver has heard of the change, or these readings are as new as its last sleep.
        if position.fresh.load(Relaxed) != NOT_FRESH && next >= self.wakeup.due() {
            return;
        }
        let mut inner = self.lock();
        if position.fresh.load(Relaxed) == NOT_FRESH && position.due.load(Relaxed) != next.as_nanos() {
            let Some(entry) = inner.due.remove(&position.key(hold)) else { return };
            // The driver finds it a place in the order when it looks next, if it is still there then.
            position.fresh.store(inner.fresh.len(), Relaxed);
            inner.fresh.push(entry);
        }
        self.wake_before(inner, next);
    }

    /// Makes every claim due now: something has happened that may concern any of them.
    pub(crate) fn hasten(&self, now: Moment) {
        let mut inner = self.lock();
        inner.settle();
        let all: Vec<_> = std::mem::take(&mut inner.due).into_values().collect();
        for hold in all {
            hold.look(now);
            hold.position.due.store(hold.next().as_nanos(), Relaxed);
            inner.due.insert(hold.position.key(&hold), hold);
        }
    }

    /// Strikes a claim off. Whoever does so has seen to its end before.
    pub(crate) fn strike(&self, hold: &Arc<Hold>) {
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
        if self.is_closed() && inner.nobody() {
            self.idle.notify_waiters();
        }
    }

    /// Leaves a claim to the driver to end.
    pub(crate) fn leave(&self, leaving: Leaving) {
        let mut inner = self.lock();
        inner.leaving.push(leaving);
        self.wake_before(inner, Moment::BOOT);
    }

    /// Leaves it to the driver to await what has been sent. It is polled again when the `Wakeup`, which is its waker, fires, and
    /// otherwise in time to be repeated. `wake_count` is the count from when it was polled.
    pub(crate) fn await_sent(&self, sent: Sent, wake_count: usize) {
        let mut inner = self.lock();
        if inner.deserted {
            // Its engine's code does not run under the lock: the call goes last.
            inner.leaving.push(sent.leaving);
            return drop(inner);
        }
        let repeat = sent.at + LEAVE_REPEAT;
        inner.sent.push(sent);
        self.wake_before(inner, repeat);
        // It may have fired before the driver could find this here.
        if self.wakeup.wake_count() != wake_count {
            self.wakeup.wake_by_ref();
        }
    }

    /// Whether a dropped guard must leave its release to the driver.
    pub(crate) fn much_is_sent(&self) -> bool {
        let inner = self.lock();
        inner.left() + inner.in_flight >= SENT_MAX
    }

    /// Has the driver run a task. Returns `false`, and drops the task, if the driver has ended.
    pub(crate) fn defer(&self, task: util::Work<()>) -> bool {
        let mut inner = self.lock();
        if inner.deserted {
            drop(inner);
            return false;
        }
        inner.deferred.push(Task(task));
        self.wake_before(inner, Moment::BOOT);
        true
    }

    /// Leaves an unfinished call to the driver to complete and undo.
    pub(crate) fn adopt(&self, orphan: Orphan) {
        let mut inner = self.lock();
        if inner.deserted {
            inner.leaving.push(orphan.leaving);
            return drop(inner);
        }
        inner.orphans.push(orphan);
        self.wake_before(inner, Moment::BOOT);
    }

    fn wake_before(&self, inner: MutexGuard<'_, Inner>, at: Moment) {
        if at < self.wakeup.due() {
            self.wakeup.due.store(at.as_nanos(), Relaxed);
            drop(inner);
            let _worker = FreeWorker;
            self.wakeup.wake_by_ref();
        }
    }

    /// What is due at `now`: if anything is, then with it what is near enough to go together.
    pub(crate) fn take(&self, now: Moment, horizon: Duration, finished: usize) -> Work {
        let mut inner = self.lock();
        inner.in_flight -= finished;
        inner.settle();
        let anything = inner.due.first_key_value().is_some_and(|((at, _), _)| *at <= now);
        let last = (now + horizon, ClaimId(u128::MAX));
        let due = if anything {
            inner.due.range(..=last).map(|(_, l)| Arc::clone(l)).collect()
        } else {
            Vec::new()
        };
        inner.in_flight += inner.left();
        Work {
            due,
            orphans: std::mem::take(&mut inner.orphans),
            leaving: std::mem::take(&mut inner.leaving),
            sent: std::mem::take(&mut inner.sent),
            deferred: std::mem::take(&mut inner.deferred),
        }
    }

    /// What nobody will complete, now that the driver goes. Other clients may share what unfinished calls stand in line for, so
    /// none is kept.
    pub(crate) fn desert(&self) -> Work {
        self.lock().deserted = true;
        self.idle.notify_waiters();
        self.take(Moment::BOOT, Duration::ZERO, 0)
    }

    /// Whether the driver has gone, and what is left is never confirmed.
    pub(crate) fn is_deserted(&self) -> bool {
        self.is_closed() && self.lock().deserted
    }

    /// Says until when the driver may sleep, given when it must be up for its own sake; `None` if its work is
    /// done for ever.
    pub(crate) fn rest(&self, now: Moment, own: Moment) -> Option<Moment> {
        let mut inner = self.lock();
        let fresh = inner.left() > 0;
        if inner.in_flight == 0 && !fresh {
            self.idle.notify_waiters();
            if inner.abandoned && inner.nobody() {
                return None;
            }
        }
        inner.settle();
        let next = inner.due.first_key_value().map_or(Moment::NEVER, |((at, _), _)| *at).min(own);
        // A time once set stays set until it comes, also if the claim that it was for has gone: the next claim is due a
        // little later, and would wake the driver again. So there is one look in vain, and not one with each lock.
        let set = Some(self.wakeup.due()).filter(|at| *at > now);
        let wake_at = if fresh { Moment::BOOT } else { set.map_or(next, |set| set.min(next)) };
        self.wakeup.due.store(wake_at.as_nanos(), Relaxed);
        Some(wake_at)
    }

    /// No new claims from now on; the ones that there are.
    pub(crate) fn close(&self) -> Vec<Arc<Hold>> {
        let mut inner = self.lock();
        self.joining.fetch_or(CLOSED, AcqRel);
        inner.settle();
        inner.due.values().cloned().collect()
    }

    /// Whether new claims are refused.
    pub(crate) fn is_closed(&self) -> bool {
        self.joining.load(Acquire) & CLOSED != 0
    }

    /// Nobody is left who could make claims: when the last leave is done, so is the driver.
    pub(crate) fn abandon(&self) {
        let mut inner = self.lock();
        inner.abandoned = true;
        self.wake_before(inner, Moment::BOOT);
    }

    /// How many claims there are whose end the engine has not confirmed.
    pub(crate) fn outstanding(&self) -> usize {
        let inner = self.lock();
        // Whoever is no longer joining is to be found in here.
        let joining = self.joining.load(Acquire) & !CLOSED;
        joining + inner.due.len() + inner.fresh.len() + inner.in_flight + inner.left()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::name::Name;

    #[test]
    fn what_is_answered_before_it_is_in_the_registry_wakes_the_driver_once_more() {
        let registry = Registry::default();
        let woken = || registry.wakeup.notified().now_or_never().is_some();
        let sent = |wake_count| {
            let claim = ClaimRef { name: Name::new("m").unwrap(), id: ClaimId(1) };
            let leaving = Leaving::withdrawal(claim, (Duration::ZERO, Duration::ZERO), Moment::BOOT);
            let call = Reply::later(std::future::pending());
            registry.await_sent(Sent { at: Moment::BOOT, call, leaving }, wake_count);
        };
        sent(registry.wakeup.wake_count());
        assert!(!woken(), "nothing has come");
        let wake_count = registry.wakeup.wake_count();
        registry.wakeup.wake_by_ref();
        assert!(woken(), "the driver has looked, and found nothing");
        sent(wake_count);
        assert!(woken());
    }
}
