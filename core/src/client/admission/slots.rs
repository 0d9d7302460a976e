//! One lock's part of the window: which callers have slots, and which are in the backlog.

use std::collections::BTreeMap;
use std::ops::Range;
use std::task::{Context, Poll, Waker};

use smallvec::SmallVec;

use crate::client::admission::window::{Admission, Caller, Entry, Outage, SWEEP_INTERVAL};
use crate::clock::Moment;
use crate::error::Error;
use crate::ledger::QUEUE_CLAIMS_MAX;

/// The slots that a client has for a lock however long the engine's queue is.
const SIZE_MIN: usize = 16;

/// Wakers to call after the window is unlocked.
pub(super) type Wakers = SmallVec<[Waker; 1]>;

/// The callers of one lock, identified by their numbers.
#[derive(Debug, Default)]
pub(super) struct LockWindow {
    slots: SmallVec<[Slot; 1]>,
    backlog: Option<Box<Backlog>>,
    /// Whether the engine has answered any `join`.
    answered: bool,
    outage: Option<Box<Outage>>,
}

#[derive(Debug)]
struct Slot {
    number: u64,
    stage: Stage,
    /// The owner has not been polled since the last sweep.
    idle: bool,
}

/// What a slot's claim is waiting for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    /// The answer to the `join` of a caller from the backlog, which newer callers must not overtake.
    OrderedJoin,
    /// Its turn in the engine's queue.
    Queued,
    /// The answer to another request.
    Other,
}

#[derive(Debug, Default)]
struct Backlog {
    waiters: BTreeMap<u64, Waiter>,
    /// Waiters whose timeouts end before the cutoff. They get only the slots that no other waiter wants.
    late: BTreeMap<u64, Waiter>,
    cutoff: Moment,
    /// The waiters that only try, with their weights, until the lock is known to be busy.
    tries: BTreeMap<u64, u32>,
    /// The caller that was admitted last, until it has posted its `join`. The next one waits for that, so joins are posted in order.
    posting: Option<u64>,
    last_sweep: Option<Moment>,
    /// The slots beyond [`SIZE_MIN`].
    extra_slots: usize,
}

#[derive(Debug)]
struct Waiter {
    until: Moment,
    waker: Option<Waker>,
    /// It is a try, and the lock is busy.
    busy: bool,
    /// It has not been polled since the last sweep.
    idle: bool,
}

impl Backlog {
    fn len(&self) -> usize {
        self.waiters.len() + self.late.len()
    }

    fn get_mut(&mut self, number: u64) -> Option<&mut Waiter> {
        self.waiters.get_mut(&number).or_else(|| self.late.get_mut(&number))
    }

    fn pop(&mut self) -> Option<(u64, Waiter)> {
        while let Some((number, waiter)) = self.waiters.pop_first() {
            if waiter.until >= self.cutoff {
                return Some((number, waiter));
            }
            self.late.insert(number, waiter);
        }
        self.late.pop_first()
    }
}

impl LockWindow {
    /// Whether no caller has a slot. After [`admit`](Self::admit), none is in the backlog either.
    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    fn size(&self, size_max: usize) -> usize {
        (SIZE_MIN + self.backlog.as_ref().map_or(0, |backlog| backlog.extra_slots)).min(size_max)
    }

    /// Adapts the number of slots to the length of the engine's queue, which all clients share: one more while it is short and
    /// callers wait for slots, and half of the extra ones when it is long.
    pub(super) fn resize(&mut self, ahead: usize, size_max: usize) {
        let size = self.size(size_max);
        let Some(backlog) = &mut self.backlog else { return };
        if ahead >= 2 * size_max {
            backlog.extra_slots /= 2;
        } else if ahead < size_max && size < size_max && backlog.len() > 0 {
            backlog.extra_slots += 1;
        }
    }

    pub(super) fn occupy(&mut self, number: u64, stage: Stage) {
        self.slots.push(Slot { number, stage, idle: false });
    }

    /// Notes that a slot's owner is being polled, and the stage of its claim. Returns whether it has a slot.
    pub(super) fn touch(&mut self, number: u64, stage: Stage) -> bool {
        let slot = self.slots.iter_mut().find(|slot| slot.number == number);
        slot.map(|slot| (slot.stage, slot.idle) = (stage, false)).is_some()
    }

    /// Whether a caller may use its slot for another claim. If not, it has no slot afterwards.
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
        backlog.waiters.insert(caller.number, Waiter { until: caller.until, waker: None, busy, idle: false });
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
            // A sweep has removed it while it was not polled.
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
            backlog.tries.remove(&number);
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
            backlog.waiters.remove(&number);
            backlog.late.remove(&number);
            backlog.tries.remove(&number);
        }
    }

    /// Ends as busy the tries in the backlog whose numbers are at most `last`, and whose weights are at least `weight_min`.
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

    pub(super) fn raise_cutoff(&mut self, cutoff: Moment) {
        if let Some(backlog) = &mut self.backlog {
            backlog.cutoff = backlog.cutoff.max(cutoff);
        }
    }

    pub(super) fn record_answer(&mut self) {
        self.answered = true;
        self.outage = None;
    }

    pub(super) fn record_failure(&mut self, error: &Error, attempt: Range<Moment>) {
        let since = self.outage.as_ref().map_or(attempt.start, |outage| outage.since);
        self.outage = Some(Box::new(Outage { since, latest: attempt, error: error.clone() }));
    }

    pub(super) fn engine_status(&self) -> (bool, Option<Outage>) {
        (self.answered, self.outage.as_deref().filter(|_| !self.has_queued_claim()).cloned())
    }

    pub(super) fn sweep(&mut self, now: Moment) {
        let Some(backlog) = &mut self.backlog else { return };
        if backlog.last_sweep.is_some_and(|last| now.since(last) < SWEEP_INTERVAL) {
            return;
        }
        backlog.last_sweep = Some(now);
        self.slots.retain(|slot| !std::mem::replace(&mut slot.idle, true));
        for waiters in [&mut backlog.waiters, &mut backlog.late] {
            waiters.retain(|_, waiter| !std::mem::replace(&mut waiter.idle, true));
        }
        backlog.posting.take_if(|posting| self.slots.iter().all(|slot| slot.number != *posting));
    }
}
