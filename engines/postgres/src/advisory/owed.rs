//! The answers that a session owes. One timer watches over all of them, so that no request needs its own.

use std::sync::{Mutex, MutexGuard, PoisonError};

use leasehold_core::Moment;

/// How many requests are under way, and since when there have been some.
#[derive(Default)]
pub(super) struct Owed(Mutex<Option<(usize, Moment)>>);

/// One of them, until it is dropped.
pub(super) struct Debt<'a>(&'a Owed);

impl Owed {
    fn lock(&self) -> MutexGuard<'_, Option<(usize, Moment)>> {
        // Nothing in here panics half-way.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn begin(&self, now: Moment) -> Debt<'_> {
        self.lock().get_or_insert((0, now)).0 += 1;
        Debt(self)
    }

    /// Since when something has been owed without a break.
    pub(super) fn since(&self) -> Option<Moment> {
        self.lock().map(|(_, since)| since)
    }
}

impl Drop for Debt<'_> {
    fn drop(&mut self) {
        let mut owed = self.0.lock();
        *owed = owed.filter(|(count, _)| *count > 1).map(|(count, since)| (count - 1, since));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn something_is_owed_until_the_last_answer() {
        let (owed, at) = (Owed::default(), Moment::from_nanos);
        let (first, second) = (owed.begin(at(1)), owed.begin(at(2)));
        drop(first);
        assert_eq!(owed.since(), Some(at(1)));
        drop(second);
        assert_eq!(owed.since(), None);
        let _third = owed.begin(at(3));
        assert_eq!(owed.since(), Some(at(3)));
    }
}
