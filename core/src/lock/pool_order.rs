//! The order in which a caller tries the members of a large pool. ADR 73 gives the reasons.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, Weak};

use xxhash_rust::xxh64::xxh64;

use super::{Lease, Pool};
use crate::client::hold::Hold;
use crate::clock::Env;
use crate::name::Name;
use crate::sync::Unpoisoned;

/// The members of large pools that one client was granted most recently, each with its hold, oldest first.
#[derive(Debug, Default)]
pub(crate) struct RecentMembers(Mutex<VecDeque<(Name, Weak<Hold>)>>);

impl RecentMembers {
    pub(super) fn record(&self, lease: &Lease) {
        let mut recent = self.0.lock().unpoisoned();
        recent.retain(|(name, _)| name != lease.name());
        if recent.len() == Pool::MEMBERS_MAX {
            recent.pop_front();
        }
        recent.push_back((lease.name().clone(), Arc::downgrade(lease.parts().1)));
    }

    /// Returns the members in a random order, but begins with one that this client has released, because that is probably free.
    /// Each release is offered to one caller. `prefix` is the start of all the members' names.
    pub(super) fn order(&self, prefix: &str, members: &[Name], env: &Env) -> Vec<Name> {
        let (mut order, seed, now) = (members.to_vec(), env.rng.next() as u64, env.now());
        order.sort_by_cached_key(|name| xxh64(name.as_str().as_bytes(), seed));
        let mut recent = self.0.lock().unpoisoned();
        let is_released = |hold: &Weak<Hold>| hold.upgrade().is_none_or(|hold| !hold.is_valid(now));
        let latest =
            recent.iter().rposition(|(name, hold)| name.as_str().starts_with(prefix) && is_released(hold));
        let released = latest.and_then(|nth| recent.remove(nth));
        if let Some(nth) = released.and_then(|(released, _)| order.iter().position(|name| *name == released))
        {
            order.swap(0, nth);
        }
        order
    }
}
