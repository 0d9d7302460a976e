//! This client's waiting claims on one lock, and the hints that they get when the record changes.

use std::collections::BTreeSet;

use super::Record;
use crate::{Batch, ClaimId, Hint};

/// The set is ordered so that a simulation delivers hints in the same order in every run.
#[derive(Debug, Default)]
pub(super) struct Waiters(BTreeSet<ClaimId>);

impl Waiters {
    pub(super) fn set(&mut self, id: ClaimId, is_waiting: bool) {
        if is_waiting {
            self.0.insert(id);
        } else {
            self.0.remove(&id);
        }
    }

    /// Returns the hints that `record` gives the waiters. Waiters that hold the lock in `record`, or are missing from it,
    /// are removed from the set.
    pub(super) fn hints(&mut self, record: &Record) -> Batch<(ClaimId, Hint)> {
        let mut hints = Batch::new();
        if self.0.is_empty() {
            return hints;
        }
        let mut missing = self.0.clone();
        // A foreign holder does not grant the lock to the next claim when it releases, so a waiter must refresh to write its
        // own grant.
        let is_free = record.claims.first().is_some_and(|first| first.token.is_none());
        for claim in &record.claims {
            missing.remove(&claim.id);
            match claim.token {
                Some(token) if self.0.remove(&claim.id) => hints.push((claim.id, Hint::Held(token))),
                None if is_free && self.0.contains(&claim.id) => hints.push((claim.id, Hint::Look)),
                _ => {}
            }
        }
        for id in missing {
            self.0.remove(&id);
            hints.push((id, Hint::Look));
        }
        hints
    }
}
