//! The claims that wait behind other libraries' locks.
//!
//! Those libraries send no notification when they release a lock. If the server has `notify-keyspace-events` turned on,
//! the engine subscribes to the events of the lock's key. Otherwise the first waiter polls.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};

use leasehold_core::claim::ClaimId;
use leasehold_core::sync::Unpoisoned;

/// The waiting claims, by key.
#[derive(Debug, Default)]
pub(crate) struct ForeignWaiters(Mutex<BTreeMap<String, BTreeSet<ClaimId>>>);

impl ForeignWaiters {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, BTreeSet<ClaimId>>> {
        self.0.lock().unpoisoned()
    }

    /// Records that a claim waits behind the lock at `key`. Returns `true` if no other claim was waiting there.
    pub(crate) fn add(&self, key: &str, id: ClaimId) -> bool {
        let mut keys = self.lock();
        if let Some(ids) = keys.get_mut(key) {
            ids.insert(id);
            return false;
        }
        keys.insert(key.to_owned(), BTreeSet::from([id])).is_none()
    }

    /// Removes a claim; `true` if it was the last behind that key.
    pub(crate) fn remove(&self, key: &str, id: ClaimId) -> bool {
        let mut keys = self.lock();
        let Some(ids) = keys.get_mut(key) else { return false };
        ids.remove(&id);
        ids.is_empty() && keys.remove(key).is_some()
    }

    /// The claims that wait behind a key.
    pub(crate) fn behind(&self, key: &str) -> Vec<ClaimId> {
        self.lock().get(key).map(|ids| ids.iter().copied().collect()).unwrap_or_default()
    }

    /// The keys that have waiters.
    pub(crate) fn keys(&self) -> Vec<String> {
        self.lock().keys().cloned().collect()
    }
}
