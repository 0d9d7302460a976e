//! The names of a lock's keys, and of a client's inbox.

use crate::schema::slots::{self, Tag};

/// The random name of a client's inbox, the pub/sub channel on which its waiters are notified.
pub(crate) type InboxName = [u8; 8];

/// A lock's key and its hash slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LockKey {
    /// The lock's own key: the prefix followed by the lock's name.
    pub(crate) key: String,
    pub(crate) slot: usize,
    pub(crate) tag: Tag,
}

impl LockKey {
    pub(crate) fn new(prefix: &str, name: &str) -> Self {
        let key = [prefix, name].concat();
        let slot = slots::of(key.as_bytes());
        Self { key, slot, tag: slots::tag(slot) }
    }

    /// Whether the key has the form that leasehold uses for token counters and queues. That can happen if the prefix is
    /// empty.
    pub(crate) fn is_reserved(&self) -> bool {
        let rest = self.key.strip_prefix("leasehold:{").and_then(|rest| rest.split_once('}'));
        rest.is_some_and(|(tag, rest)| {
            tag.len() == self.tag.len() && (rest.is_empty() || rest.starts_with(':'))
        })
    }

    /// The other keys that a script may use for this lock: those of its queue and of its slot's counter.
    pub(crate) fn derived(&self) -> [Vec<u8>; 2] {
        [[&self.counter()[..], b":", self.key.as_bytes()].concat(), self.counter().into()]
    }

    /// The key of the slot's counter.
    pub(crate) fn counter(&self) -> [u8; 15] {
        let mut key = *b"leasehold:{xyz}";
        key[11..14].copy_from_slice(&self.tag);
        key
    }
}

/// The key of a master's list of slow replicas, in one of its slots.
pub(crate) fn slow_replicas(slot: usize) -> Vec<u8> {
    [b"leasehold:{", &slots::tag(slot)[..], b"}.replicas"].concat()
}
