//! Chooses one of several batchers for a transaction.
//!
//! A batcher sends about 15 locks in a round trip, which is too few on a slow link. A further one is used only while the earlier ones
//! have a full batch waiting, so batches stay full. The transactions of one lock share a batcher, which keeps them in order.

use hashbrown::HashMap;
use leasehold_core::Name;

/// How many batches of one kind may be in flight. Each takes a connection.
pub(crate) const BATCHERS: usize = 3;

#[derive(Debug, Default)]
pub(crate) struct Overflow {
    /// The size of the unsent transactions of each batcher.
    backlog: [usize; BATCHERS],
    /// The batcher of each lock with unanswered transactions, and their number.
    locks: HashMap<Name, (usize, usize)>,
}

impl Overflow {
    /// Returns the batcher for a new transaction. A batch of the size `full` takes no more.
    pub(crate) fn assign(&mut self, name: &Name, size: usize, full: usize) -> usize {
        let earliest = (0..BATCHERS).min_by_key(|at| self.backlog[*at] / full).unwrap_or_default();
        let (batcher, unanswered) = self.locks.entry(name.clone()).or_insert((earliest, 0));
        *unanswered += 1;
        self.backlog[*batcher] += size;
        *batcher
    }

    pub(crate) fn sent(&mut self, batcher: usize, size: usize) {
        self.backlog[batcher] -= size;
    }

    pub(crate) fn answered(&mut self, name: &Name) {
        match self.locks.get_mut(name) {
            Some((_, unanswered @ 2..)) => *unanswered -= 1,
            _ => drop(self.locks.remove(name)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_full_backlog_overflows_and_a_lock_keeps_its_batcher_until_it_is_answered() {
        let mut overflow = Overflow::default();
        let [a, b, c, d] = ["a", "b", "c", "d"].map(|name| Name::new(name).unwrap());
        assert_eq!([&a, &b, &c, &a, &c, &d].map(|name| overflow.assign(name, 4, 8)), [0, 0, 1, 0, 1, 2]);
        overflow.sent(0, 12);
        overflow.answered(&c);
        overflow.answered(&d);
        assert_eq!([&c, &d].map(|name| overflow.assign(name, 4, 8)), [1, 0]);
    }
}
