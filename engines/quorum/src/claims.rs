//! The registry of this process's claims: their ids on each node, where they are queued, and which token a
//! majority has accepted.
//!
//! A claim that was withdrawn from a node never joins that node again under the same id, because a `leave`
//! may arrive late or twice and would end the later join. Each node therefore has its own attempt counter,
//! and the id of an attempt differs from the claim's id in the last 16 bits.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Waker;

use hashbrown::HashMap;
use leasehold_core::claim::WAITING_TTL_MAX;
use leasehold_core::{Claim, ClaimId, ClaimRef, Moment, Token};
use smallvec::smallvec;

use crate::round::PerNode;

/// The bits of an id that tell tries apart.
const TRY_BITS: u32 = u16::BITS;
/// Below this many claims nobody goes looking for dead ones.
const SWEEP_MIN: usize = 1024;

/// The id of a try.
pub(crate) fn id_of(claim: ClaimId, nth: u16) -> ClaimId {
    ClaimId(claim.0 ^ u128::from(nth))
}

/// Whether two ids are tries of one claim.
pub(crate) fn is_same(one: ClaimId, other: ClaimId) -> bool {
    one.0 >> TRY_BITS == other.0 >> TRY_BITS
}

/// What is known of a claim.
#[derive(Debug)]
pub(crate) struct Entry {
    /// What was joined.
    pub(crate) claim: Claim,
    /// The token that a majority has accepted: it is held.
    pub(crate) accepted: Option<Token>,
    /// The token that it has at each node, if it is held, as far as a majority has confirmed the hold since. It tells lives
    /// apart: where the claim has another one, it was let in later (or anew), and somebody else may have been there before.
    pub(crate) lives: PerNode<Token>,
    /// The node in whose queue it waits.
    pub(crate) queue: Option<usize>,
    /// Which try is the current one, by node.
    pub(crate) tries: PerNode<u16>,
    /// It may stand at other nodes than that.
    pub(crate) scattered: bool,
    /// The queue's node has said that it is the head.
    pub(crate) hinted: bool,
    /// How often it was the head in vain.
    pub(crate) vain: u32,
    /// How often in a row the queue's node has not answered.
    pub(crate) misses: u32,
    /// A request that may change the above is under way.
    pub(crate) busy: bool,
    /// Requests that wait for that one to be done.
    pub(crate) waiting: Vec<Waker>,
    /// It is over, or wanted no more; what is left of it is known so that its owner can leave it.
    pub(crate) leaving: bool,
    /// A bit for each node to which the cleanup has sent a `leave` since then, which may overtake the owner's.
    pub(crate) left_again: u64,
    /// Whether it is `leaving` because its try was refused. A repeated request then starts over, under the next ids.
    refused: bool,
    /// When it is dead at the latest.
    pub(crate) until: Moment,
    /// Who watches it and must be told when it waits at another node.
    pub(crate) watcher: Option<Waker>,
}

impl Entry {
    fn new(claim: Claim, nodes: usize, until: Moment) -> Self {
        Self {
            claim,
            accepted: None,
            lives: PerNode::new(),
            queue: None,
            tries: smallvec![0; nodes],
            scattered: false,
            hinted: false,
            vain: 0,
            misses: 0,
            busy: false,
            waiting: Vec::new(),
            leaving: false,
            left_again: 0,
            refused: false,
            until,
            watcher: None,
        }
    }

    /// What is sent to a node about it.
    pub(crate) fn key(&self, node: usize) -> ClaimRef {
        ClaimRef { name: self.claim.name.clone(), id: id_of(self.claim.id, self.tries[node]) }
    }

    /// It waits at this node from now on.
    pub(crate) fn waits_at(&mut self, node: usize) {
        if self.queue.replace(node) != Some(node) {
            self.hinted = false;
            if let Some(watcher) = self.watcher.take() {
                watcher.wake();
            }
        }
    }
}

/// The claims of this process.
#[derive(Debug, Default)]
pub(crate) struct LocalClaims {
    entries: Mutex<Entries>,
}

#[derive(Debug, Default)]
struct Entries {
    by_id: HashMap<ClaimId, Entry>,
    sweep_at: usize,
}

impl LocalClaims {
    fn lock(&self) -> MutexGuard<'_, Entries> {
        // Plain assignments: a panic elsewhere cannot leave one half done.
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Looks at a claim, or changes what is known of it.
    pub(crate) fn with<T>(&self, id: ClaimId, look: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        self.lock().by_id.get_mut(&id).map(look)
    }

    /// The same; a claim that nothing is known of is entered first.
    pub(crate) fn enter<T>(
        &self,
        claim: &Claim,
        nodes: usize,
        now: Moment,
        look: impl FnOnce(&mut Entry) -> T,
    ) -> T {
        let mut entries = self.lock();
        if entries.by_id.len() >= entries.sweep_at.max(SWEEP_MIN) {
            entries.by_id.retain(|_, entry| entry.until > now || entry.busy);
            entries.sweep_at = entries.by_id.len() * 2;
        }
        let until = now + claim.ttl;
        let new = || Entry::new(claim.clone(), nodes, until);
        let entry = entries.by_id.entry(claim.id).or_insert_with(new);
        if entry.refused && !entry.busy {
            *entry = Entry { tries: std::mem::take(&mut entry.tries), ..new() };
        }
        look(entry)
    }

    /// Ends a claim whose try was refused. If it has left a node, its counters are kept for as long as the client may repeat the
    /// try, which must not use those ids again.
    pub(crate) fn end_refused(&self, id: ClaimId, now: Moment) {
        let has_left = self.with(id, |entry| {
            (entry.leaving, entry.refused, entry.until) = (true, true, now + WAITING_TTL_MAX);
            entry.tries.iter().any(|&nth| nth > 0)
        });
        if has_left == Some(false) {
            self.forget(id);
        }
    }

    /// Nothing is to be known of a claim any more.
    pub(crate) fn forget(&self, id: ClaimId) {
        let gone = self.lock().by_id.remove(&id);
        gone.into_iter().flat_map(|entry| entry.waiting).for_each(Waker::wake);
    }

    /// Whether what a node has under this try is wanted.
    pub(crate) fn wants(&self, id: ClaimId, node: usize, nth: u16) -> bool {
        self.with(id, |entry| !entry.leaving && entry.tries[node] == nth).unwrap_or(false)
    }
}
