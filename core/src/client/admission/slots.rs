//! One lock's part of the window: which callers have slots, and which are in the backlog.

use std::collections::BTreeMap;
use std::ops::Range;
use std::task::{Context, Poll, Waker};

use smallvec::SmallVec;

use crate::client::admission::window::{Admission, Caller, Entry, Outage, SWEEP_INTERVAL};
use crate::clock::Moment;
use crate::error::Error;
use crate::ledger::QUEUE_CLAIMS_MAX;

/// The base number of slots that a client has for one lock, however long the engine's queue is. Each pending claim needs a
/// slot. The window shrinks below this size if callers from the backlog give up, and while the engine is refusing tries.
pub(super) const SIZE_MIN: usize = 16;
/// While recent callers are preferred because of overload, the oldest caller still gets one turn in this many.
pub(super) const OLDEST_EVERY: usize = 8;

/// Wakers to call after the window is unlocked.
pub(super) type Wakers = SmallVec<[Waker; 1]>;

/// The callers of one lock. Each is identified by its number, which is its position in the order of arrival.
#[derive(Debug, Default)]
pub(super) struct LockWindow {
    slots: SmallVec<[Slot; 1]>,
    backlog: Option<Box<Backlog>>,
    /// The number of the latest caller.
    newest: u64,
    /// For each caller with this number or a lower one, the lock is known to have been taken at some time during its call.
    taken_for: u64,
    /// Whether the latest answer refused a try. The window then has fewer slots, because that one refusal is also passed on to
    /// many tries in the backlog, so more tries in flight would only delay the holder's release.
    pub(super) is_refusing: bool,
    outage: Option<Box<Outage>>,
}

#[derive(Debug)]
struct Slot {
    number: u64,
    stage: Stage,
    /// Whether the future of the slot's caller has not been polled since the last sweep, the periodic check for such futures.
    idle: bool,
}

/// What a slot's claim is waiting for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    /// The claim waits for the answer to its `join`. Its caller came from the backlog, so newer callers must not overtake that
    /// `join`.
    OrderedJoin,
    /// The claim waits for its turn in the engine's queue.
    Queued,
    /// The claim waits for the answer to any other request.
    Other,
}

/// How a call has ended.
#[derive(Clone, Copy, Debug)]
pub(super) enum Ending {
    Granted { is_exclusive: bool },
    GaveUp,
}

#[derive(Debug, Default)]
struct Backlog {
    with_timeout: Waiters,
    without_timeout: Waiters,
    /// The weight of each waiter that is a try, by number. A try is removed from here once the lock is known to be busy.
    tries: BTreeMap<u64, u32>,
    /// The caller that was admitted last, until it has submitted its `join`. The next caller is not admitted before then, so
    /// that joins are submitted in order.
    posting: Option<u64>,
    last_sweep: Option<Moment>,
    /// How many slots the lock has in addition to [`SIZE_MIN`].
    extra_slots: usize,
    /// How many of the [`SIZE_MIN`] slots are closed, because callers have been giving up before their turn in the engine's
    /// queue.
    closed_slots: usize,
    turn: usize,
}

#[derive(Debug, Default)]
struct Waiters {
    by_number: BTreeMap<u64, Waiter>,
    /// How many of these callers have given up after getting a slot, since the oldest one last got the lock. For callers
    /// without a timeout, giving up means being cancelled.
    misses: usize,
}

#[derive(Debug)]
struct Waiter {
    waker: Option<Waker>,
    /// Whether this waiter is a try, and the lock has been found busy.
    busy: bool,
    /// Whether this waiter's future has not been polled since the last sweep, the periodic check for such futures.
    idle: bool,
}

impl Waiters {
    /// The next waiter to admit, which is normally the oldest. Once `SIZE_MIN` callers have given up after getting a slot, it
    /// is the first of the newest quarter of the waiters, because in FIFO order each caller would get its slot just before it
    /// gives up.
    fn next(&self, is_oldest_turn: bool) -> Option<u64> {
        let (&oldest, &newest) = (self.by_number.first_key_value()?.0, self.by_number.last_key_value()?.0);
        if is_oldest_turn || self.misses < SIZE_MIN {
            return Some(oldest);
        }
        self.by_number.range(newest - (newest - oldest) / 4..).next().map(|(number, _)| *number)
    }
}

impl Backlog {
    fn len(&self) -> usize {
        self.with_timeout.by_number.len() + self.without_timeout.by_number.len()
    }

    fn all(&mut self) -> [&mut Waiters; 2] {
        [&mut self.with_timeout, &mut self.without_timeout]
    }

    fn group_of(&mut self, caller: Caller) -> &mut Waiters {
        if caller.until == Moment::NEVER { &mut self.without_timeout } else { &mut self.with_timeout }
    }

    fn get_mut(&mut self, number: u64) -> Option<&mut Waiter> {
        self.all().into_iter().find_map(|waiters| waiters.by_number.get_mut(&number))
    }

    fn remove(&mut self, number: u64) -> Option<Waiter> {
        self.tries.remove(&number);
        self.all().into_iter().find_map(|waiters| waiters.by_number.remove(&number))
    }

    fn pop(&mut self) -> Option<(u64, Waiter)> {
        let is_oldest_turn = self.turn == 0;
        let number = self.all().into_iter().filter_map(|waiters| waiters.next(is_oldest_turn)).min()?;
        self.turn = (self.turn + 1) % OLDEST_EVERY;
        Some((number, self.remove(number)?))
    }
}

impl LockWindow {
    /// Whether no caller has a slot. After [`admit`](Self::admit), none is in the backlog either.
    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    fn size(&self, size_max: usize) -> usize {
        let backlog =
            self.backlog.as_ref().filter(|backlog| backlog.len() > 0 || self.slots.len() >= SIZE_MIN);
        backlog
            .map_or(SIZE_MIN, |backlog| SIZE_MIN + backlog.extra_slots - backlog.closed_slots)
            .min(size_max)
            .min(if self.is_refusing { SIZE_MIN / 4 } else { usize::MAX })
    }

    /// Narrows the window when a caller from the backlog has given up, and widens it again when one has got the lock.
    pub(super) fn record_ending(&mut self, caller: Caller, ending: Ending) {
        let Some(backlog) = self.backlog.as_mut().filter(|_| self.outage.is_none()) else { return };
        match ending {
            Ending::GaveUp => {
                backlog.closed_slots = (backlog.closed_slots + 4).min(SIZE_MIN - 1);
                backlog.extra_slots /= 2;
                // Cancelling a claim that has waited in the engine is no sign of overload.
                let was_queued =
                    self.slots.iter().any(|slot| slot.number == caller.number && slot.stage == Stage::Queued);
                backlog.group_of(caller).misses +=
                    usize::from(caller.until != Moment::NEVER || !(caller.is_try || was_queued));
            }
            Ending::Granted { .. } => {
                backlog.closed_slots = backlog.closed_slots.saturating_sub(1);
                let waiters = backlog.group_of(caller);
                if waiters.by_number.range(..caller.number).next().is_none() {
                    waiters.misses = 0;
                }
            }
        }
    }

    /// Adapts the number of slots to the length of the engine's queue, which all clients share. Adds a slot while that queue
    /// is short and callers wait for slots, and removes half of the extra slots when it is long.
    pub(super) fn resize(&mut self, ahead: usize, size_max: usize) {
        let size = self.size(size_max);
        let Some(backlog) = &mut self.backlog else { return };
        if ahead >= 2 * size_max {
            backlog.extra_slots /= 2;
        } else if ahead < size_max && size < size_max && backlog.len() > 0 && backlog.closed_slots == 0 {
            backlog.extra_slots += 1;
        }
    }

    pub(super) fn occupy(&mut self, number: u64, stage: Stage) {
        self.slots.push(Slot { number, stage, idle: false });
    }

    /// Records that the future of the caller with this number is being polled, and the stage of its claim. Returns whether that
    /// caller has a slot.
    pub(super) fn touch(&mut self, number: u64, stage: Stage) -> bool {
        let slot = self.slots.iter_mut().find(|slot| slot.number == number);
        slot.map(|slot| (slot.stage, slot.idle) = (stage, false)).is_some()
    }

    /// Returns whether a caller may keep its slot for another claim. If more slots are in use than the window allows, the
    /// caller loses its slot.
    pub(super) fn reuse_slot(&mut self, number: u64, size_max: usize) -> bool {
        if self.slots.len() > self.size(size_max) {
            self.remove(number);
        }
        self.touch(number, Stage::Other)
    }

    fn has_queued_claim(&self) -> bool {
        self.slots.iter().any(|slot| slot.stage == Stage::Queued)
    }

    pub(super) fn has_ordered_join(&self) -> bool {
        self.slots.iter().any(|slot| slot.stage == Stage::OrderedJoin)
    }

    pub(super) fn enter(&mut self, caller: Caller, size_max: usize) -> Entry {
        self.newest = self.newest.max(caller.number);
        if self.has_queued_claim() {
            self.taken_for = self.newest;
        }
        let (waiting, posting) = self.backlog.as_ref().map_or((0, false), |b| (b.len(), b.posting.is_some()));
        let ahead = self.slots.len() + waiting;
        if waiting == 0 && !posting && ahead < self.size(size_max) {
            self.occupy(caller.number, Stage::Other);
            return Entry::Slot;
        }
        if ahead >= QUEUE_CLAIMS_MAX {
            return Entry::Full;
        }
        self.push(caller);
        Entry::Backlog { ahead }
    }

    fn push(&mut self, caller: Caller) {
        let busy = caller.is_try && self.has_queued_claim();
        let backlog = self.backlog.get_or_insert_default();
        if caller.is_try && !busy {
            backlog.tries.insert(caller.number, caller.weight);
        }
        let waiters = backlog.group_of(caller);
        if waiters.by_number.is_empty() {
            waiters.misses = 0;
        }
        waiters.by_number.insert(caller.number, Waiter { waker: None, busy, idle: false });
    }

    pub(super) fn poll_admission(
        &mut self,
        caller: Caller,
        size_max: usize,
        cx: &Context<'_>,
    ) -> Poll<Admission> {
        loop {
            if let Some(waiter) = self.backlog.as_mut().and_then(|backlog| backlog.get_mut(caller.number)) {
                (waiter.waker, waiter.idle) = (Some(cx.waker().clone()), false);
                return if waiter.busy { Poll::Ready(Admission::Busy) } else { Poll::Pending };
            }
            if self.touch(caller.number, Stage::OrderedJoin) {
                return Poll::Ready(Admission::Slot);
            }
            // The caller is neither in the backlog nor in a slot, so a sweep removed it while it was not being polled. Add
            // it again.
            if matches!(self.enter(caller, size_max), Entry::Full) {
                self.push(caller);
            }
        }
    }

    /// Gives a free slot to the next waiter.
    pub(super) fn admit(&mut self, size_max: usize, wakers: &mut Wakers) {
        if self.slots.len() < self.size(size_max)
            && let Some(backlog) = &mut self.backlog
            && backlog.posting.is_none()
            && let Some((number, waiter)) = backlog.pop()
        {
            backlog.posting = Some(number);
            self.occupy(number, Stage::OrderedJoin);
            wakers.extend(waiter.waker);
        }
    }

    pub(super) fn posted(&mut self, number: u64) {
        if let Some(backlog) = &mut self.backlog {
            backlog.posting.take_if(|posting| *posting == number);
        }
    }

    pub(super) fn remove(&mut self, number: u64) {
        if let Some(at) = self.slots.iter().position(|slot| slot.number == number) {
            self.slots.remove(at);
            self.posted(number);
        } else if let Some(backlog) = &mut self.backlog {
            backlog.remove(number);
        }
    }

    /// Tells the tries in the backlog that the lock is busy, if their number is at most `last` and their weight at least
    /// `weight_min`.
    pub(super) fn end_tries(&mut self, last: u64, weight_min: u32, wakers: &mut Wakers) {
        let Some(backlog) = &mut self.backlog else { return };
        let ended: Vec<_> = backlog.tries.extract_if(..=last, |_, weight| *weight >= weight_min).collect();
        for (number, _) in ended {
            if let Some(waiter) = backlog.get_mut(number) {
                waiter.busy = true;
                wakers.extend(waiter.waker.take());
            }
        }
    }

    /// Records that the engine has queued or refused a claim.
    pub(super) fn record_taken(&mut self) {
        (self.taken_for, self.outage, self.is_refusing) = (self.newest, None, false);
    }

    pub(super) fn record_grant(&mut self, is_exclusive: bool) {
        if is_exclusive {
            self.taken_for = self.newest;
        }
        (self.outage, self.is_refusing) = (None, false);
    }

    pub(super) const fn was_taken_for(&self, number: u64) -> bool {
        number <= self.taken_for
    }

    pub(super) fn record_failure(&mut self, error: &Error, attempt: Range<Moment>) {
        let since = self.outage.as_ref().map_or(attempt.start, |outage| outage.since);
        self.outage = Some(Box::new(Outage { since, latest: attempt, error: error.clone() }));
    }

    pub(super) fn outage(&self) -> Option<Outage> {
        self.outage.as_deref().filter(|_| !self.has_queued_claim()).cloned()
    }

    pub(super) fn sweep(&mut self, now: Moment) {
        let Some(backlog) = &mut self.backlog else { return };
        if backlog.last_sweep.is_some_and(|last| now.since(last) < SWEEP_INTERVAL) {
            return;
        }
        backlog.last_sweep = Some(now);
        self.slots.retain(|slot| !std::mem::replace(&mut slot.idle, true));
        for waiters in backlog.all() {
            waiters.by_number.retain(|_, waiter| !std::mem::replace(&mut waiter.idle, true));
        }
        backlog.posting.take_if(|posting| self.slots.iter().all(|slot| slot.number != *posting));
    }
}
