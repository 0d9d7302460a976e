//! Ends a claim without waiting for the engine: for a dropped guard or future, an expired claim, or a shutdown.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use std::{slice, thread};

use tokio::runtime::Handle;
use tokio::task::coop::unconstrained;

use crate::claim::{ClaimRef, Leave, Manner};
use crate::client::Shared;
use crate::client::admission::breaker::Abandoned;
use crate::client::admission::window::{Window, Withdrawal};
use crate::client::hold::Hold;
use crate::client::registry::{Orphan, Sent};
use crate::client::runtime::FreeWorker;
use crate::clock::Moment;
use crate::engine::{Reply, Standing};
use crate::util::releases::{Release, Releases};

/// A `leave` that the driver retries until the engine confirms it, or until the claim has expired anyway.
#[derive(Debug)]
pub(crate) struct Leaving {
    pub(crate) leave: Leave,
    pub(crate) until: Moment,
    pub(crate) failures: u32,
    /// Keeps a withdrawn claim counted in the window until the engine answers or fails.
    pub(crate) slot: Option<Withdrawal>,
    /// Keeps a join that was not answered in time counted in the breaker, for as long as `slot`.
    pub(crate) abandoned: Option<Abandoned>,
    /// Makes a try of the same lock wait for this request. It is dropped after `slot`, so that the try finds the slot free.
    _release: Option<Release>,
}

impl Leaving {
    pub(super) fn new(leave: Leave, until: Moment) -> Self {
        Self { leave, until, failures: 0, _release: None, slot: None, abandoned: None }
    }

    /// Ends a claim whose caller never got the lock. No work was done under it, so its minimum hold does not apply.
    pub(super) fn withdrawal(claim: ClaimRef, (ttl, at_least): (Duration, Duration), now: Moment) -> Self {
        let manner = if at_least.is_zero() { Manner::Release } else { Manner::Evict };
        Self::new(Leave { claim, manner }, now + ttl.max(at_least))
    }

    pub(super) fn in_window(self, window: &Arc<Window>) -> Self {
        Self { slot: window.withdrawal(&self.leave.claim.name), ..self }
    }

    pub(super) fn before_tries(self, releases: &Releases) -> Self {
        Self { _release: Some(releases.begin(&self.leave.claim)), ..self }
    }
}

impl Shared {
    /// Releases or withdraws a registered claim on behalf of its owner.
    pub(crate) fn release_in_background(&self, hold: &Arc<Hold>, now: Moment) {
        if self.is_forked() {
            return;
        }
        let delivered = hold.state().delivered;
        let valid = hold.release(now);
        // If it was released before, that call has sent the request.
        if valid.is_some() {
            self.start_leave(hold, delivered, now);
            self.registry.remove(hold);
        }
        // This comes last, because observers may panic.
        self.report_end(hold, now, valid == Some(true));
    }

    /// Sends a `leave` from the current task if it can, and passes the reply to the driver. The task's next request then usually
    /// arrives after it, and finds the lock free. `delivered` says that the caller has had a guard.
    pub(super) fn start_leave(&self, hold: &Hold, delivered: bool, now: Moment) {
        let Ok(_request) = self.request("release") else { return };
        let registry = &self.registry;
        let leaving = hold.leaving(delivered, now);
        let counted = |leaving: Leaving| if delivered { leaving } else { leaving.in_window(&self.window) };
        let unconfirmed = |leaving: Leaving| counted(leaving).before_tries(&self.releases);
        // An engine that has panicked must not panic again, and the driver batches claims that end together.
        if thread::panicking() || registry.is_closed() || registry.is_backed_up() || !(self.rules.leaves)() {
            return self.leave(counted(leaving));
        }
        // A guard in a thread-local may be dropped after tokio's own thread-locals.
        if Handle::try_current().is_err_and(|e| e.is_thread_local_destroyed()) {
            return registry.leave(unconfirmed(leaving));
        }
        let _runtime = self.enter_runtime();
        let mut call = self.engine.leave_checked(slice::from_ref(&leaving.leave));
        let waker = Waker::from(Arc::clone(&registry.wakeup));
        let mut poll = || {
            let wake_count = registry.wakeup.wake_count();
            let mut free = pin!(unconstrained(&mut call));
            (free.as_mut().poll(&mut Context::from_waker(&waker)), wake_count)
        };
        let (mut answer, mut wake_count) = poll();
        if answer.is_pending() && registry.wakeup.wake_count() != wake_count {
            // Some engines yield once to collect a batch. A destructor cannot yield, so it polls again.
            (answer, wake_count) = poll();
        }
        if let Poll::Ready(answers) = &answer {
            self.report_request("leave", now, Some(answers));
        }
        match answer {
            Poll::Pending => {
                // Polling the call may have woken the driver.
                let _worker = FreeWorker;
                registry.await_sent(Sent { at: now, call, leaving: unconfirmed(leaving) }, wake_count)
            }
            Poll::Ready(answers) if matches!(answers[..], [Ok(_)]) => {}
            Poll::Ready(_) => registry.leave(unconfirmed(leaving)),
        }
    }

    /// Has the driver withdraw a claim, after the reply to its `join` or `try_claim` if one is in flight.
    pub(super) fn leave_after(&self, call: Option<Reply<Standing>>, leaving: Leaving) {
        let abandoned = call.is_some().then(|| self.throttle.breaker.record_abandoned());
        let leaving = Leaving { abandoned, ..leaving.in_window(&self.window) };
        match call {
            Some(call) if !self.registry.is_driver_gone() => {
                self.registry.adopt(Orphan { call, leaving: leaving.before_tries(&self.releases) })
            }
            _ => self.leave(leaving),
        }
    }

    /// Has the driver end a claim. If the driver has ended, the request is sent once.
    pub(super) fn leave(&self, leaving: Leaving) {
        if self.registry.is_driver_gone() {
            self.leave_detached(leaving.leave.clone());
        }
        self.registry.leave(leaving.before_tries(&self.releases));
    }

    /// Sends a `leave` once and ignores its reply, because there is no driver to retry it.
    pub(super) fn leave_detached(&self, leave: Leave) {
        // The driver's runtime may have ended. A request in it would then panic, whereas a spawned task is only dropped.
        let Some(runtime) = Handle::try_current().ok().or_else(|| self.runtime.get().cloned()) else {
            return;
        };
        if (self.rules.leaves)() && !self.is_forked() {
            let engine = Arc::clone(&self.engine);
            runtime.spawn(async move { engine.leave(&[leave]).await });
        }
    }
}
