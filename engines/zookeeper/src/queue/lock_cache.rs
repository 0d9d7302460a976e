//! A cache that saves requests when this client takes a lock again. It records which nodes were checked to be locks
//! and, for each lock, the last contender that this client released from the head of the queue.

use std::collections::HashMap;

use futures_util::FutureExt;
use leasehold_core::kit::Work;
use leasehold_core::{Name, Token};

use crate::queue::watch_budget::{LOCK_BYTES_MAX, Reservation, WatchBudget};

/// The cache. Each entry has a watch on the lock's node, so the watch budget bounds its size.
pub(crate) struct LockCache {
    known: HashMap<Name, Lock>,
    watches: WatchBudget,
}

impl Default for LockCache {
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

impl LockCache {
    /// Whether the node was checked to be a lock, and no change has been reported since.
    pub(crate) fn contains(&mut self, name: &Name) -> bool {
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
    pub(crate) fn insert(&mut self, name: &Name, changed: Work<()>, reservation: Reservation) {
        self.known.insert(name.clone(), Lock { changed, _reservation: reservation, released: None });
    }

    /// Records that one of this client's contenders was deleted while at the head of the queue.
    pub(crate) fn record_release(&mut self, name: &Name, number: i32, token: Token) {
        if let Some(lock) = self.known.get_mut(name) {
            lock.released = Some(Released { number, token });
        }
    }

    /// Whether a new contender is certainly at the head of its queue, so that the queue need not be listed. That is the
    /// case if this client released sequence number `n` from the head, the new contender has `n + 1`, and the lock's
    /// node (their parent) has not been recreated in between.
    ///
    /// Sequence numbers restart if the parent is deleted and recreated, and the watch may report that too late. But
    /// reaching `n + 1` again takes at least `n + 5` transactions: deleting the released contender, deleting and
    /// creating the parent, and creating the contenders 0 to `n + 1`. Tokens are zxids, which rise with every
    /// transaction. So if the two tokens differ by less than `n + 5`, the parent is still the same.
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

    fn insert(locks: &mut LockCache, name: &Name, changed: Work<()>) {
        let reservation = locks.reserve(name.as_str()).unwrap();
        locks.insert(name, changed, reservation);
    }

    #[test]
    fn the_next_number_is_first_unless_the_parent_may_be_new() {
        let (name, mut locks) = (Name::new("m").unwrap(), LockCache::default());
        assert!(!locks.contains(&name) && !locks.is_first(&name, 0, token(9)));
        locks.record_release(&name, 7, token(100));
        assert!(!locks.contains(&name), "a release does not check the node");
        insert(&mut locks, &name, Box::pin(pending()));
        assert!(locks.contains(&name) && !locks.is_first(&name, 0, token(9)));
        locks.record_release(&name, 7, token(100));
        assert!(locks.is_first(&name, 8, token(102)));
        assert!(!locks.is_first(&name, 9, token(102)), "another contender has the number 8");
        // The earliest that a recreated parent can reach number 8: transaction 101 deletes the contender, 102 and 103
        // recreate the parent, 104 to 111 create the contenders 0 to 7, and 112 creates contender 8.
        assert!(locks.is_first(&name, 8, token(111)));
        assert!(!locks.is_first(&name, 8, token(112)));
        assert!(!locks.is_first(&name, 8, token(50)), "the servers have been restored");
    }

    #[test]
    fn a_wrapped_number_is_never_taken_for_first() {
        let (name, mut locks) = (Name::new("m").unwrap(), LockCache::default());
        insert(&mut locks, &name, Box::pin(pending()));
        for last in [i32::MAX - 1, i32::MAX, i32::MIN] {
            locks.record_release(&name, last, token(100));
            assert!(!locks.is_first(&name, last.wrapping_add(1), token(102)));
        }
    }

    #[test]
    fn a_changed_node_leaves_the_cache() {
        let (name, mut locks) = (Name::new("m").unwrap(), LockCache::default());
        insert(&mut locks, &name, Box::pin(ready(())));
        locks.record_release(&name, 7, token(100));
        assert!(!locks.contains(&name) && !locks.is_first(&name, 8, token(102)));
    }

    #[test]
    fn a_full_cache_makes_room_for_new_locks() {
        let mut locks = LockCache::default();
        let names: Vec<_> =
            (0..=LOCK_BYTES_MAX / 8).map(|nth| Name::new(&format!("{nth:08}")).unwrap()).collect();
        for name in &names {
            insert(&mut locks, name, Box::pin(pending()));
        }
        assert!(!locks.contains(&names[0]) && locks.contains(names.last().unwrap()));
    }
}
