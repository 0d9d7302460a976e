//! Caches which nodes are locks and, for each lock, the last contender that this client released from the head of the
//! queue.

use std::collections::HashMap;

use futures_util::FutureExt;
use leasehold_core::kit::Work;
use leasehold_core::{Name, Token};

use crate::queue::watch_budget::{LOCK_BYTES_MAX, Reservation, WatchBudget};

/// The cache. Each entry has a watch on the lock's node, so the watch budget bounds its size.
pub(crate) struct Locks {
    known: HashMap<Name, Lock>,
    watches: WatchBudget,
}

impl Default for Locks {
    fn default() -> Self {
        Self { known: HashMap::new(), watches: WatchBudget::new(LOCK_BYTES_MAX) }
    }
}

struct Lock {
    /// Resolves when the lock's node is changed or deleted, after which the path may no longer be a lock.
    changed: Work<()>,
    _reservation: Reservation,
    released: Option<Released>,
}

/// One of this client's contenders, deleted while at the head of the queue. No contender with this sequence number or a
/// lower one remains.
#[derive(Clone, Copy, Debug)]
struct Released {
    number: i32,
    token: Token,
}

impl Locks {
    /// Whether the node was checked to be a lock, and no change has been reported since.
    pub(crate) fn knows(&mut self, name: &Name) -> bool {
        let known =
            self.known.get_mut(name).is_some_and(|lock| lock.changed.as_mut().now_or_never().is_none());
        if !known {
            self.known.remove(name);
        }
        known
    }

    /// Reserves room to watch a lock's node. A full cache is emptied; each lock is cached again at its next use.
    pub(crate) fn reserve(&mut self, path: &str) -> Option<Reservation> {
        self.watches.try_reserve(path).or_else(|| {
            self.known.clear();
            self.watches.try_reserve(path)
        })
    }

    /// Caches that the node of `name` is a lock. The entry is valid until `changed` resolves.
    pub(crate) fn learn(&mut self, name: &Name, changed: Work<()>, reservation: Reservation) {
        self.known.insert(name.clone(), Lock { changed, _reservation: reservation, released: None });
    }

    /// Records that one of this client's contenders was deleted while at the head of the queue.
    pub(crate) fn record_release(&mut self, name: &Name, number: i32, token: Token) {
        if let Some(lock) = self.known.get_mut(name) {
            lock.released = Some(Released { number, token });
        }
    }

    /// Whether a new contender is certainly at the head of its queue, so that the queue need not be listed. That holds
    /// if this client released sequence number `n` from the head, and the new contender is `n + 1` under the same
    /// parent node.
    ///
    /// Numbers restart if the parent is deleted and recreated, and the watch may report that too late. But
    /// reaching `n + 1` again takes at least `n + 5` transactions: deleting the released contender, deleting
    /// and creating the parent, and creating the contenders 0 to `n + 1`. Tokens are zxids, so a smaller
    /// difference between the two tokens proves that the parent is the same.
    ///
    /// This assumes that no client combines two of those steps in one transaction.
    pub(crate) fn is_first(&self, name: &Name, number: i32, token: Token) -> bool {
        let Some(released) = self.known.get(name).and_then(|lock| lock.released) else { return false };
        let Ok(number_before) = u64::try_from(released.number) else { return false };
        // Tokens go back if the servers were restored from older data.
        let Some(between) = token.get().checked_sub(released.token.get()) else { return false };
        released.number.checked_add(1) == Some(number) && number != i32::MAX && between < number_before + 5
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};

    fn token(number: u64) -> Token {
        Token::new(number).unwrap()
    }

    fn learn(locks: &mut Locks, name: &Name, changed: Work<()>) {
        let reservation = locks.reserve(name.as_str()).unwrap();
        locks.learn(name, changed, reservation);
    }

    #[test]
    fn the_next_number_is_first_if_nothing_else_can_have_happened() {
        let (name, mut locks) = (Name::new("m").unwrap(), Locks::default());
        assert!(!locks.knows(&name) && !locks.is_first(&name, 0, token(9)));
        locks.record_release(&name, 7, token(100));
        assert!(!locks.knows(&name), "a release does not check the node");
        learn(&mut locks, &name, Box::pin(pending()));
        assert!(locks.knows(&name) && !locks.is_first(&name, 0, token(9)));
        locks.record_release(&name, 7, token(100));
        assert!(locks.is_first(&name, 8, token(102)));
        assert!(!locks.is_first(&name, 9, token(102)), "another contender has the number 8");
        // 101 deletes the contender, 102 and 103 recreate the parent, 104 to 111 create the contenders 0 to
        // 7, and 112 this one.
        assert!(locks.is_first(&name, 8, token(111)));
        assert!(!locks.is_first(&name, 8, token(112)));
        assert!(!locks.is_first(&name, 8, token(50)), "the servers have been restored");
    }

    #[test]
    fn wrapped_numbers_prove_nothing() {
        let (name, mut locks) = (Name::new("m").unwrap(), Locks::default());
        learn(&mut locks, &name, Box::pin(pending()));
        for last in [i32::MAX - 1, i32::MAX, i32::MIN] {
            locks.record_release(&name, last, token(100));
            assert!(!locks.is_first(&name, last.wrapping_add(1), token(102)));
        }
    }

    #[test]
    fn a_changed_node_leaves_the_cache() {
        let (name, mut locks) = (Name::new("m").unwrap(), Locks::default());
        learn(&mut locks, &name, Box::pin(ready(())));
        locks.record_release(&name, 7, token(100));
        assert!(!locks.knows(&name) && !locks.is_first(&name, 8, token(102)));
    }

    #[test]
    fn a_full_cache_makes_room_for_new_locks() {
        let mut locks = Locks::default();
        let names: Vec<_> =
            (0..=LOCK_BYTES_MAX / 8).map(|nth| Name::new(&format!("{nth:08}")).unwrap()).collect();
        for name in &names {
            learn(&mut locks, name, Box::pin(pending()));
        }
        assert!(!locks.knows(&names[0]) && locks.knows(names.last().unwrap()));
    }
}
