//! The window: a limit on how many claims one client has pending at the engine for each lock.
//!
//! A caller needs a slot from before its `join` until its claim is granted or withdrawn. Callers without a slot wait in the
//! backlog, a local FIFO queue that costs the engine nothing. Holders need no slot.
//!
//! The window does no I/O, reads no clock and knows no engine.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;

use hashbrown::HashMap;
use hashbrown::hash_map::EntryRef;

use crate::claim::WAITING_TTL_MAX;
use crate::client::admission::slots::{Ending, LockWindow, Stage, Wakers};
use crate::client::runtime::FreeWorker;
use crate::clock::Moment;
use crate::error::Error;
use crate::ledger::QUEUE_CLAIMS_MAX;
use crate::name::Name;
use crate::sync::Unpoisoned;

/// The time between two sweeps, which remove futures that are no longer polled. A caller that is not polled between two sweeps
/// loses its slot, or is skipped in the backlog. A caller that is being polled keeps its position, because it reports to the
/// window at least every [`WAITING_TTL_MAX`].
pub(super) const SWEEP_INTERVAL: Duration = WAITING_TTL_MAX.saturating_add(Duration::from_secs(1));

/// The slots and backlogs of all locks of one client.
#[derive(Debug)]
pub struct Window {
    /// The most slots for one lock.
    size_max: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Has an entry only for the locks that have a slot in use.
    locks: HashMap<Name, LockWindow>,
    last_number: u64,
}

/// What the window knows of a caller.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller {
    /// Its position in the order of arrival, from 1. Zero before it has asked for a slot.
    pub(super) number: u64,
    pub(super) is_try: bool,
    pub(super) weight: u32,
    /// When its timeout ends.
    pub(super) until: Moment,
}

/// A period during which every `join` for a lock has failed.
#[derive(Clone, Debug)]
pub(crate) struct Outage {
    /// When the first failed `join` was sent.
    pub(crate) since: Moment,
    /// When the latest failed `join` was sent, and when it failed.
    pub(crate) latest: Range<Moment>,
    pub(crate) error: Error,
}

/// The result of asking for a slot.
#[derive(Debug)]
pub enum Entry {
    /// The caller has a slot.
    Slot,
    /// The caller is in the backlog.
    Backlog {
        /// How many callers of the same client are ahead of it.
        ahead: usize,
    },
    /// The client already has as many callers for this lock as a queue can hold.
    Full,
}

/// How a wait in the backlog ends.
#[derive(Debug)]
pub enum Admission {
    /// The caller has a slot.
    Slot,
    /// The lock is busy. Only a try gets this result: when the engine has queued an earlier claim, or has refused a try of
    /// equal or lower weight during this call.
    Busy,
}

/// A caller's position among the callers of one lock. It stays the same over all of the caller's claims. Dropping the ticket
/// frees its slot.
#[derive(Debug)]
pub struct Ticket<'a> {
    window: &'a Window,
    name: &'a Name,
    caller: Caller,
    /// Whether this caller's next `join` must follow those of the callers that were admitted before it.
    in_order: bool,
    /// Whether other callers wanted the lock when this one entered.
    pub(crate) has_other_callers: bool,
    /// Whether this caller belongs to a `Client` and got its slot from the backlog. Only such calls show whether the lock has
    /// too many slots: the window narrows when one gives up, and widens again when one gets the lock.
    from_backlog: bool,
    ending: Ending,
    /// The number of the latest caller at the time when this one got its slot. All callers up to that number began before
    /// this caller's request was sent.
    last_caller: u64,
}

/// The slot of a claim that its caller has abandoned, and that may still be in the engine's queue. Dropping it frees the slot.
#[derive(Debug)]
pub(crate) struct Withdrawal {
    window: Arc<Window>,
    name: Name,
    number: u64,
}

impl Window {
    /// A window with at most this many slots for one lock, usually [`EngineInfo::window`](crate::EngineInfo::window).
    pub fn new(size_max: usize) -> Self {
        Self { size_max: size_max.max(1), state: Mutex::default() }
    }

    /// Whether the window is as large as the longest possible queue, so that slots need not be counted.
    fn is_unlimited(&self) -> bool {
        self.size_max >= QUEUE_CLAIMS_MAX
    }

    /// A ticket for a caller whose timeout ends at `until`. A try leaves the backlog as soon as the engine has queued another claim.
    pub fn ticket<'a>(&'a self, name: &'a Name, is_try: bool, until: Moment) -> Ticket<'a> {
        let caller = Caller { number: 0, is_try, weight: 1, until };
        Ticket {
            window: self,
            name,
            caller,
            in_order: false,
            has_other_callers: false,
            from_backlog: false,
            ending: Ending::GaveUp,
            last_caller: 0,
        }
    }

    /// Takes a slot for a withdrawal, even if none is free. Exceeding the limit is acceptable, because the caller that
    /// withdraws the claim is about to free its own slot.
    pub(crate) fn withdrawal(self: &Arc<Self>, name: &Name) -> Option<Withdrawal> {
        if self.is_unlimited() {
            return None;
        }
        let State { locks, last_number } = &mut *self.lock();
        *last_number += 1;
        locks.entry_ref(name).or_default().occupy(*last_number, Stage::Other);
        Some(Withdrawal { window: Arc::clone(self), name: name.clone(), number: *last_number })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }

    /// Changes a lock's entry if it exists, and then admits the next caller if there is room.
    fn update(&self, name: &Name, change: impl FnOnce(&mut LockWindow, &mut Wakers)) {
        if self.is_unlimited() {
            return;
        }
        let mut wakers = Wakers::new();
        let mut state = self.lock();
        let EntryRef::Occupied(mut entry) = state.locks.entry_ref(name) else { return };
        let lock = entry.get_mut();
        change(lock, &mut wakers);
        lock.admit(self.size_max, &mut wakers);
        if lock.is_empty() {
            entry.remove();
        }
        drop(state);
        let _worker = (!wakers.is_empty()).then(|| FreeWorker);
        for waker in wakers {
            waker.wake();
        }
    }
}

impl Ticket<'_> {
    /// Sets the weight of the caller's claims, which [`refused`](Self::refused) compares. The default is 1.
    #[must_use]
    pub fn with_weight(mut self, weight: u32) -> Self {
        self.caller.weight = weight;
        self
    }

    /// Asks for a slot; call this before each claim. A caller keeps the slot of its previous claim, unless the window is over
    /// its limit, as it can be while the withdrawal of that claim occupies a further slot. In that case the caller enters the
    /// backlog, where its original number puts it at the front.
    pub fn enter(&mut self) -> Entry {
        if self.window.is_unlimited() {
            return Entry::Slot;
        }
        let State { locks, last_number } = &mut *self.window.lock();
        let lock = locks.entry_ref(self.name).or_default();
        if self.caller.number == 0 {
            *last_number += 1;
            self.caller.number = *last_number;
        } else if lock.reuse_slot(self.caller.number, self.window.size_max) {
            return Entry::Slot;
        }
        (self.in_order, self.has_other_callers) = (lock.has_ordered_join(), !lock.is_empty());
        lock.enter(self.caller, self.window.size_max)
    }

    /// Waits in the backlog.
    pub fn poll_admission(&mut self, cx: &Context<'_>) -> Poll<Admission> {
        let mut state = self.window.lock();
        self.last_caller = state.last_number;
        let lock = state.locks.entry_ref(self.name).or_default();
        let admission = lock.poll_admission(self.caller, self.window.size_max, cx);
        self.in_order = matches!(admission, Poll::Ready(Admission::Slot));
        admission
    }

    /// Whether the caller must send its `join` behind those of the callers that were admitted before it, and then call
    /// [`posted`](Self::posted).
    pub(crate) fn must_join_in_order(&self) -> bool {
        self.in_order
    }

    /// Reports that later joins can no longer overtake this one.
    pub fn posted(&mut self) {
        if std::mem::take(&mut self.in_order) {
            self.window.update(self.name, |lock, _| lock.posted(self.caller.number));
        }
    }

    /// Reports that the engine has queued the claim behind `ahead` others.
    pub fn queued(&self, ahead: u32) {
        self.window.update(self.name, |lock, wakers| {
            lock.touch(self.caller.number, Stage::Queued);
            lock.record_taken();
            lock.resize(ahead as usize, self.window.size_max);
            lock.end_tries(u64::MAX, 0, wakers);
        });
    }

    /// Reports that the engine has answered this try with [`Busy`](crate::engine::Refusal::Busy). The same answer is given
    /// to the tries in the backlog that began before this one was sent, unless their weight is lower.
    pub fn refused(&self) {
        self.window.update(self.name, |lock, wakers| {
            lock.record_taken();
            lock.is_refusing = self.caller.is_try;
            lock.end_tries(self.last_caller, self.caller.weight, wakers);
        });
    }

    /// Reports that the claim is still queued and its caller still polled. Call it at least every [`WAITING_TTL_MAX`].
    pub(crate) fn keep(&self) {
        self.window.update(self.name, |lock, _| _ = lock.touch(self.caller.number, Stage::Queued));
    }

    /// Reports that the engine was unavailable during an attempt to join.
    pub(crate) fn failed(&self, error: &Error, attempt: Range<Moment>) {
        self.window.update(self.name, |lock, _| lock.record_failure(error, attempt));
    }

    /// Reports that the caller has left the backlog, and is about to join.
    pub(crate) const fn admitted(&mut self) {
        self.from_backlog = true;
    }

    /// Reports that the claim is held. Drop the ticket next.
    pub(crate) const fn granted(&mut self, is_exclusive: bool) {
        self.ending = Ending::Granted { is_exclusive };
    }

    /// Whether the lock is known to have been taken at some time during this call.
    pub(crate) fn was_taken(&self) -> bool {
        self.window.lock().locks.get(self.name).is_some_and(|lock| lock.was_taken_for(self.caller.number))
    }

    /// The current outage for this lock. `None` if there is none, or if one of this client's claims is still queued in the
    /// engine.
    pub(crate) fn outage(&self) -> Option<Outage> {
        self.window.lock().locks.get(self.name)?.outage()
    }

    /// Removes the callers whose futures are kept but not polled. Callers in the backlog call this every
    /// [`WAITING_TTL_MAX`].
    pub(crate) fn sweep(&self, now: Moment) {
        self.window.update(self.name, |lock, _| lock.sweep(now));
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.window.update(self.name, |lock, _| {
            if self.from_backlog {
                lock.record_ending(self.caller, self.ending);
            }
            lock.remove(self.caller.number);
            if let Ending::Granted { is_exclusive } = self.ending {
                lock.record_grant(is_exclusive);
            }
        });
    }
}

impl Drop for Withdrawal {
    fn drop(&mut self) {
        self.window.update(&self.name, |lock, _| lock.remove(self.number));
    }
}
