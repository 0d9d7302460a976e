//! Using the standard library's locks without regard to poisoning.

use std::sync::{LockResult, PoisonError};

/// Takes the guard of a mutex even if another thread has panicked under it.
///
/// A panic in one task must not keep the others from renewing and releasing their claims. So code under a mutex must not be able to
/// panic between two changes that belong together. `parking_lot` is no substitute, because `fork` copies its process-wide table.
pub trait Unpoisoned<T> {
    /// The guard or value, whether or not the lock is poisoned.
    fn unpoisoned(self) -> T;
}

impl<T> Unpoisoned<T> for LockResult<T> {
    fn unpoisoned(self) -> T {
        self.unwrap_or_else(PoisonError::into_inner)
    }
}
