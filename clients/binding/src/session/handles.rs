//! Tables that map integer handles to objects. No handle is used twice in a process, so one that is stale, or belongs to
//! another table, finds nothing.

use std::collections::HashMap;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use leasehold_core::sync::Unpoisoned;

use crate::{Failure, Result};

/// One table of handles. Its map is `None` once the table is closed.
pub(super) struct Handles<T>(Mutex<Option<HashMap<u64, T>>>);

impl<T> Default for Handles<T> {
    fn default() -> Self {
        Self(Mutex::new(Some(HashMap::new())))
    }
}

impl<T> Handles<T> {
    pub(super) fn insert(&self, value: T) -> Result<u64> {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        self.insert_as(NEXT.fetch_add(1, Relaxed), value)
    }

    /// Adds an object that has a number of its own, to a table that has only such objects.
    pub(super) fn insert_as(&self, id: u64, value: T) -> Result<u64> {
        self.0.lock().unpoisoned().as_mut().ok_or_else(Failure::closed)?.insert(id, value);
        Ok(id)
    }

    pub(super) fn get(&self, id: u64) -> Option<T>
    where
        T: Clone,
    {
        self.0.lock().unpoisoned().as_ref()?.get(&id).cloned()
    }

    pub(super) fn remove(&self, id: u64) -> Option<T> {
        self.0.lock().unpoisoned().as_mut()?.remove(&id)
    }

    /// Takes all objects, and refuses new ones.
    pub(super) fn close(&self) -> impl Iterator<Item = T> {
        self.0.lock().unpoisoned().take().unwrap_or_default().into_values()
    }
}
