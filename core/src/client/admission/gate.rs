//! Shares a [`Scheduler`] between the callers and the task that sends the held-back requests.

use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Wake;

use super::scheduler::{Ending, Flight, Kind, Scheduler};
use crate::client::registry::Wakeup;
use crate::client::runtime::FreeWorker;
use crate::clock::{Clock, Moment};
use crate::engine::{EngineInfo, Standing};
use crate::error::{Error, Result};
use crate::ledger::QUEUE_CLAIMS_MAX;
use crate::name::Name;
use crate::sync::Unpoisoned;

#[derive(Debug)]
pub(crate) struct Gate<T> {
    scheduler: Mutex<Scheduler<T>>,
    /// Whether the requests that callers send themselves bypass the scheduler. They do if the engine sets no limit on a
    /// client's pending claims for one lock (its `window`), because such an engine has no server to protect.
    is_bypassed: bool,
    pub(crate) clock: Arc<dyn Clock>,
    /// Wakes the task that calls [`next`](Self::next).
    pub(crate) wakeup: Arc<Wakeup>,
}

/// Permission to send a request, which is in flight until this is dropped.
#[derive(Debug)]
pub(crate) struct Permit<T> {
    counted: Option<(Arc<Gate<T>>, Flight)>,
    ending: Ending,
}

/// Tells the scheduler how a call has ended. If this is dropped without [`end`](Self::end), the call was cancelled, and the
/// time until the cancellation counts as its timeout.
pub(crate) struct PendingCall<'a, T> {
    gate: &'a Gate<T>,
    name: &'a Name,
    began: Moment,
    /// When the call's timeout was due to end, and whether the call got the lock. `None` until `end` is called.
    end: Option<(Moment, bool)>,
}

impl<T> Gate<T> {
    pub(crate) fn new(info: &EngineInfo, clock: Arc<dyn Clock>, wakeup: Arc<Wakeup>) -> Arc<Self> {
        let scheduler = Mutex::new(Scheduler::new(info));
        Arc::new(Self { scheduler, is_bypassed: info.window >= QUEUE_CLAIMS_MAX, clock, wakeup })
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Scheduler<T>> {
        // Nothing under this lock can panic between two changes that belong together.
        self.scheduler.lock().unpoisoned()
    }

    pub(crate) const fn begin_call<'a>(&'a self, name: &'a Name, began: Moment) -> PendingCall<'a, T> {
        PendingCall { gate: self, name, began, end: None }
    }

    /// The current limits on claims in flight: first for joins of locks that may be free, then for joins of taken locks. `None`
    /// if the scheduler is bypassed.
    pub(crate) fn limits(&self) -> Option<[usize; 2]> {
        let scheduler = (!self.is_bypassed).then(|| self.lock())?;
        Some([scheduler.budget.free.size, scheduler.budget.taken.size])
    }

    /// Updates the scheduler, unless it is bypassed.
    pub(crate) fn update(&self, change: impl FnOnce(&mut Scheduler<T>, Moment)) {
        if !self.is_bypassed {
            self.change(change);
        }
    }

    /// Changes the scheduler, and wakes the task that sends held-back requests if there may now be room for one.
    fn change(&self, change: impl FnOnce(&mut Scheduler<T>, Moment)) {
        let (now, mut scheduler) = (self.clock.now(), self.lock());
        change(&mut scheduler, now);
        if scheduler.has_ready() {
            drop(scheduler);
            let _worker = FreeWorker;
            self.wakeup.wake_by_ref();
        }
    }

    /// See [`Scheduler::admit`].
    pub(crate) fn admit(
        self: &Arc<Self>,
        kind: Kind,
        claims: usize,
        lock: Option<&Name>,
        now: Moment,
    ) -> Option<Permit<T>> {
        if self.is_bypassed {
            return Some(Permit { counted: None, ending: Ending::Unanswered });
        }
        self.lock().admit(kind, claims, lock, now).map(|flight| self.permit(flight))
    }

    /// See [`Scheduler::next`].
    pub(crate) fn next(self: &Arc<Self>, now: Moment) -> Result<(Permit<T>, Vec<T>), Moment> {
        self.lock().next(now).map(|(flight, requests)| (self.permit(flight), requests))
    }

    pub(crate) fn permit(self: &Arc<Self>, flight: Flight) -> Permit<T> {
        Permit { counted: Some((Arc::clone(self), flight)), ending: Ending::Unanswered }
    }
}

impl<T> PendingCall<'_, T> {
    pub(crate) fn end(mut self, until: Moment, is_granted: bool) {
        self.end = Some((until, is_granted));
    }
}

impl<T> Drop for PendingCall<'_, T> {
    fn drop(&mut self) {
        self.gate.update(|scheduler, now| {
            let (until, is_granted) = self.end.unwrap_or((now, false));
            let timeout = (until != Moment::NEVER).then(|| until.since(self.began));
            scheduler.call_ended(self.name, timeout, now.since(self.began), is_granted, now);
        });
    }
}

impl<T> Permit<T> {
    /// See [`Flight::must_not_queue`].
    pub(crate) fn must_not_queue(&self) -> bool {
        self.counted.as_ref().is_some_and(|(_, flight)| flight.must_not_queue)
    }

    /// Ends the request. If all of its results are transient errors, it counts as unanswered.
    pub(crate) fn answered<A>(mut self, answers: Option<&[Result<A>]>) {
        if answers.into_iter().flatten().any(|answer| !answer.as_ref().is_err_and(Error::is_transient)) {
            self.ending = Ending::Answered;
        }
    }

    /// Ends a `join` or `try_claim`.
    pub(crate) fn joined(mut self, answers: Option<&[Result<Standing>]>) {
        match answers {
            Some([Ok(Standing::Held { .. }), ..]) => self.ending = Ending::Granted,
            Some([Ok(Standing::Queued { .. }), ..]) => self.ending = Ending::Queued,
            _ => self.answered(answers),
        }
    }
}

impl<T> Drop for Permit<T> {
    fn drop(&mut self) {
        let Some((gate, flight)) = self.counted.take() else { return };
        gate.change(|scheduler, now| scheduler.finish(flight, self.ending, now));
    }
}
