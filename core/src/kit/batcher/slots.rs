//! The result slots of a [`Batcher`](super::Batcher): one for each caller, holding its waker and then its result.

use std::task::Waker;

/// The slots in which results are stored until their callers take them.
pub(super) struct Slots<Out> {
    all: Vec<Slot<Out>>,
    free: Vec<usize>,
    /// How many slots hold a waker.
    wakers: usize,
}

pub(super) enum Slot<Out> {
    Free,
    Waiting(Option<Waker>),
    /// The item's result, or `None` if its batch panicked.
    Done(Option<Out>),
    /// The caller was dropped before its result arrived. The slot is freed when the item's batch ends.
    Abandoned,
}

impl<Out> Default for Slots<Out> {
    fn default() -> Self {
        Self { all: Vec::new(), free: Vec::new(), wakers: 0 }
    }
}

impl<Out> Slots<Out> {
    /// Whether every slot is free.
    #[cfg(test)]
    pub(super) fn are_free(&self) -> bool {
        self.free.len() == self.all.len()
    }

    /// Allocates a slot for a new caller, and returns its index.
    pub(super) fn allocate(&mut self) -> usize {
        let slot = self.free.pop().unwrap_or(self.all.len());
        if slot == self.all.len() {
            self.all.push(Slot::Free);
        }
        self.all[slot] = Slot::Waiting(None);
        slot
    }

    pub(super) fn release(&mut self, slot: usize) -> Slot<Out> {
        self.set_waker(slot, None);
        self.free.push(slot);
        std::mem::replace(&mut self.all[slot], Slot::Free)
    }

    /// Sets or clears the waker of a slot. Does nothing unless the slot is waiting for its result.
    pub(super) fn set_waker(&mut self, slot: usize, waker: Option<&Waker>) {
        let Slot::Waiting(kept) = &mut self.all[slot] else { return };
        self.wakers -= usize::from(kept.is_some());
        self.wakers += usize::from(waker.is_some());
        *kept = waker.cloned();
    }

    /// A clone of this slot's waker, if the slot is waiting and has one.
    pub(super) fn waker(&self, slot: usize) -> Option<Waker> {
        match &self.all[slot] {
            Slot::Waiting(waker) => waker.clone(),
            _ => None,
        }
    }

    /// Takes the wakers out of all waiting slots. The caller must wake them.
    pub(super) fn take_wakers(&mut self) -> Vec<Waker> {
        if self.wakers == 0 {
            return Vec::new();
        }
        self.wakers = 0;
        let take = |slot: &mut Slot<Out>| match slot {
            Slot::Waiting(waker) => waker.take(),
            _ => None,
        };
        self.all.iter_mut().filter_map(take).collect()
    }

    pub(super) fn fill(&mut self, slot: usize, out: Option<Out>) {
        match self.all[slot] {
            Slot::Abandoned => drop(self.release(slot)),
            _ => self.all[slot] = Slot::Done(out),
        }
    }

    /// Takes the slot's result and frees the slot, or returns `None` if there is no result yet. `Some(None)` means that the
    /// batch panicked.
    pub(super) fn take_result(&mut self, slot: usize) -> Option<Option<Out>> {
        if !matches!(self.all[slot], Slot::Done(_)) {
            return None;
        }
        match self.release(slot) {
            Slot::Done(out) => Some(out),
            _ => None,
        }
    }

    pub(super) fn abandon(&mut self, slot: usize) {
        if let Slot::Waiting(_) = self.release(slot) {
            // The item is still queued or in flight and refers to this slot, so the slot must not be reused yet.
            self.free.pop();
            self.all[slot] = Slot::Abandoned;
        }
    }
}
