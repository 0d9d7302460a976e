//! Ends a claim without waiting for the engine: for a dropped guard or future, an expired claim, or a shutdown.
//!
//! # How a claim ends
//! A claim has one owner at a time, whose destructor ends it. So a future can be dropped at any point.
//!
//! | The claim is | Its owner | What ends it |
//! |---|---|---|
//! | held back by the scheduler | `Joining` | nothing: the `join` is cancelled |
//! | sent and not answered | `Joining`, or `Waiting` in its last try | [`leave_after`](Shared::leave_after): the driver awaits the answer first |
//! | queued | `Waiting` | [`start_leave`](Shared::start_leave) |
//! | held | the guard | an awaited [`release`](super::release), or `start_leave` if the guard is dropped |
//! | expired | the driver | [`leave`](Shared::leave) |
//!
//! ```text
//! release, start_leave -> room in the budget? -- yes --> the caller sends --+--> confirmed
//!                               | no                                        |
//! leave, leave_after ---> Task::Leave -> scheduler -> the driver sends -----+
//!                               ^                                           |
//!                               +----- a release, until its TTL ends -------+--- failed or unanswered
//!                                                                           |
//!                        Removals <--- a withdrawal ------------------------+
//! ```
//!
//! An owner gives the driver its task *before* it removes the claim from the registry, so `shutdown` always sees either the
//! claim or the task, and waits for it.
//!
//! If a copy of the claim's `join` may still arrive, repeated [`removals`](super::removals) follow the claim's end.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use std::{slice, thread};

use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::coop::unconstrained;

use crate::claim::{ClaimRef, Leave, Manner};
use crate::client::Shared;
use crate::client::admission::scheduler::Kind;
use crate::client::admission::window::{Window, Withdrawal};
use crate::client::hold::Hold;
use crate::client::registry::Task;
use crate::client::removals::Orphan;
use crate::client::runtime::FreeWorker;
use crate::client::send::Permit;
use crate::clock::Moment;
use crate::engine::{Left, Reply, Standing};
use crate::error::Result;
use crate::util::releases::{Release, Releases};

/// A `leave` that is retried until the engine confirms it, or until the claim has expired anyway.
#[derive(Debug)]
pub(crate) struct Leaving {
    pub(crate) leave: Leave,
    pub(crate) until: Moment,
    pub(crate) failures: u32,
    /// Whether this withdraws a claim whose `join` or try may still arrive.
    pub(super) may_join_late: bool,
    /// Set for a withdrawal, and not for the release of a lock that a caller has held.
    pub(super) orphan: Option<Orphan>,
    /// Keeps a withdrawn claim counted in the window, the limit on this client's pending claims for the lock, until the engine
    /// answers or fails the first attempt, or has been silent for too long.
    pub(super) slot: Option<Withdrawal>,
    /// The caller that awaits this release.
    pub(super) caller: Option<oneshot::Sender<Result<Left>>>,
    /// Makes a try of the same lock wait for this request. It is dropped after `slot`, so that the try finds the slot free.
    pub(super) release: Option<Release>,
}

impl Leaving {
    pub(super) fn new(leave: Leave, until: Moment) -> Self {
        Self {
            leave,
            until,
            failures: 0,
            may_join_late: false,
            orphan: None,
            release: None,
            slot: None,
            caller: None,
        }
    }

    /// Records that the engine has answered or failed the request, and so is no longer working on it.
    pub(super) fn answered(&mut self, answer: Result<Left>) {
        self.slot = None;
        if let Some(caller) = self.caller.take() {
            // After a failed attempt, do not report the claim as missing, because that attempt may have removed it.
            drop(caller.send(answer.map(|left| if self.failures > 0 { Left::Done } else { left })));
        }
    }

    /// Ends a claim whose caller never got the lock. No work was done under it, so its minimum hold does not apply.
    pub(super) fn withdrawal(claim: ClaimRef, (ttl, at_least): (Duration, Duration), now: Moment) -> Self {
        let manner = if at_least.is_zero() { Manner::Release } else { Manner::Evict };
        let orphan = Orphan { claim: claim.clone(), ttl, at_least, since: now };
        let until = now + orphan.blocks_for();
        Self { orphan: Some(orphan), ..Self::new(Leave { claim, manner }, until) }
    }

    pub(super) fn in_window(self, window: &Arc<Window>) -> Self {
        Self { slot: window.withdrawal(&self.leave.claim.name), ..self }
    }

    pub(super) fn before_tries(self, releases: &Releases) -> Self {
        Self { release: Some(releases.begin(&self.leave.claim)), ..self }
    }
}

impl Shared {
    /// Releases or withdraws a claim that is in the registry, without waiting for the engine's answer.
    pub(crate) fn release_in_background(&self, hold: &Arc<Hold>, now: Moment) {
        if self.is_forked() {
            return;
        }
        let delivered = hold.state().delivered;
        let valid = hold.release(now);
        // If the hold was already released, the earlier call has sent the request.
        if valid.is_some() {
            self.start_leave(hold, delivered, now);
            self.unregister(hold);
        }
        // This comes last, because observers may panic.
        self.report_end(hold, now, valid == Some(true));
    }

    /// Sends a `leave` from the current task if possible, and lets the driver await the reply. The task's next request then
    /// usually reaches the engine after the `leave`, and finds the lock free. `delivered` is whether the caller has had a
    /// guard. A reservation stays.
    pub(super) fn start_leave(&self, hold: &Hold, delivered: bool, now: Moment) {
        if hold.state().keeps_claim {
            return;
        }
        let Ok(_request) = self.request("release") else { return };
        let registry = &self.registry;
        let leaving = hold.leaving(delivered, now);
        let counted = |leaving: Leaving| if delivered { leaving } else { leaving.in_window(&self.window) };
        let unconfirmed = |leaving: Leaving| counted(leaving).before_tries(&self.releases);
        // Leave the request to the driver during a panic, because an engine that has panicked might panic again. Do the same
        // during a shutdown, because the driver batches claims that end together.
        if thread::panicking() || registry.is_closed() || !(self.rules.leaves)() {
            return self.leave(counted(leaving));
        }
        // A guard in a thread-local may be dropped after tokio's own thread-locals, so that the runtime cannot be entered
        // here.
        if Handle::try_current().is_err_and(|e| e.is_thread_local_destroyed()) {
            return registry.push(Task::Leave(unconfirmed(leaving)));
        }
        let Some(permit) = self.gate.admit(Kind::Leave, 1, None, now) else {
            return self.leave(counted(leaving));
        };
        let _runtime = self.enter_runtime();
        let mut call = self.engine.leave(slice::from_ref(&leaving.leave));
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
                // Polling the call may have woken the driver, so let another tokio worker run the driver.
                let _worker = FreeWorker;
                registry.push_polled(
                    Task::AwaitLeave { sent: now, call, permit, leaving: unconfirmed(leaving) },
                    wake_count,
                );
            }
            Poll::Ready(answers) if matches!(answers[..], [Ok(_)]) => {}
            Poll::Ready(_) => registry.push(Task::Leave(unconfirmed(leaving))),
        }
    }

    /// Makes the driver withdraw a claim. If its `join` or `try_claim` is in flight, the driver waits for the reply first.
    pub(super) fn leave_after(
        &self,
        call: Option<Reply<Standing>>,
        permit: Option<Permit>,
        leaving: Leaving,
    ) {
        let leaving = leaving.in_window(&self.window);
        match call {
            Some(call) if !self.registry.is_driver_gone() => {
                self.registry.push(Task::AfterJoin {
                    call,
                    permit,
                    leaving: leaving.before_tries(&self.releases),
                });
            }
            _ => {
                self.follow_up(&leaving);
                self.leave(leaving);
            }
        }
    }

    /// Schedules the evictions that a withdrawal needs. Call it only once no reply to the claim's `join` is awaited any more,
    /// because an engine that received one after an eviction would trust the claim's position for a local handoff.
    pub(super) fn follow_up(&self, leaving: &Leaving) {
        if let Some(orphan) = leaving.orphan.as_ref().filter(|_| leaving.may_join_late) {
            let now = self.env.now();
            self.evict_repeatedly(Orphan { since: now, ..orphan.clone() }, now);
        }
    }

    fn evict_repeatedly(&self, orphan: Orphan, ended: Moment) {
        if (self.rules.leaves)() {
            // This wakes the driver, which must not wait behind the caller's task.
            let _worker = FreeWorker;
            self.registry.removals.repeat(orphan, ended);
        }
    }

    /// Removes a claim that has ended from the registry, and schedules the evictions that it needs. Start its `leave` first, if it
    /// needs one.
    pub(super) fn unregister(&self, hold: &Arc<Hold>) {
        self.registry.remove(hold);
        if let Some((orphan, ended)) = hold.take_late_join() {
            self.evict_repeatedly(orphan, ended.max(self.env.now()));
        }
    }

    /// Makes the driver end a claim. If the driver has ended, sends the request once, without retries.
    pub(super) fn leave(&self, leaving: Leaving) {
        if self.registry.is_driver_gone() {
            self.leave_detached(leaving.leave.clone());
        }
        self.registry.push(Task::Leave(leaving.before_tries(&self.releases)));
    }

    /// Sends a `leave` once and ignores its reply, because there is no driver to retry it.
    pub(super) fn leave_detached(&self, leave: Leave) {
        // Spawn the request, because the driver's runtime may have ended. Polling a request in that runtime would panic,
        // whereas a spawned task is only dropped.
        let Some(runtime) = Handle::try_current().ok().or_else(|| self.runtime.get().cloned()) else {
            return;
        };
        if (self.rules.leaves)() && !self.is_forked() {
            let engine = Arc::clone(&self.engine);
            runtime.spawn(async move { engine.leave(&[leave]).await });
        }
    }
}
