//! Chooses one of several batchers for a transaction.
//!
//! A batcher sends about 15 locks in a round trip, which is too few if latency is high. An additional batcher is used
//! only while the earlier ones have a full batch waiting, so batches stay full. All pending transactions of one lock
//! use the same batcher, which keeps them in order.

use hashbrown::HashMap;
use leasehold_core::Name;

/// How many batches of one kind may be in flight. Each takes a connection.
pub(crate) const BATCHERS: usize = 3;

#[derive(Debug, Default)]
pub(crate) struct Overflow {
    /// The size of the unsent transactions of each batcher.
    backlog: [usize; BATCHERS],
    /// For each lock with unanswered transactions: its batcher, and the number of those transactions.
    locks: HashMap<Name, (usize, usize)>,
}

impl Overflow {
    /// Returns the index of the batcher for a new transaction. `full` is the size of a full batch.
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
    fn a_full_backlog_overflows_but_pending_locks_keep_their_batcher() {
        let mut overflow = Overflow::default();
        let [a, b, c, d] = ["a", "b", "c", "d"].map(|name| Name::new(name).unwrap());
        assert_eq!([&a, &b, &c, &a, &c, &d].map(|name| overflow.assign(name, 4, 8)), [0, 0, 1, 0, 1, 2]);
        overflow.sent(0, 12);
        overflow.answered(&c);
        overflow.answered(&d);
        assert_eq!([&c, &d].map(|name| overflow.assign(name, 4, 8)), [1, 0]);
    }
}
