//! A set of hash slots, with one bit for each.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::schema::slots::SLOTS;

/// A set of slots that many threads may read and write concurrently. Accesses are relaxed, so it cannot be used to
/// synchronize other data.
#[derive(Debug)]
pub(crate) struct SlotSet(Box<[AtomicU64]>);

impl Default for SlotSet {
    fn default() -> Self {
        Self((0..SLOTS / 64).map(|_| AtomicU64::new(0)).collect())
    }
}

impl SlotSet {
    pub(crate) fn contains(&self, slot: usize) -> bool {
        self.0[slot / 64].load(Ordering::Relaxed) & (1 << (slot % 64)) != 0
    }

    /// Adds or removes a slot. It reads first to avoid the write, because the bit usually has the right value already.
    pub(crate) fn set(&self, slot: usize, present: bool) {
        if self.contains(slot) != present {
            let (word, bit) = (&self.0[slot / 64], 1 << (slot % 64));
            if present {
                word.fetch_or(bit, Ordering::Relaxed);
            } else {
                word.fetch_and(!bit, Ordering::Relaxed);
            }
        }
    }
}
