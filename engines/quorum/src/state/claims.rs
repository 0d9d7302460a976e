//! The registry of this process's claims: their ids on each node, where they are queued, and which token a majority has
//! accepted.
//!
//! A claim that was withdrawn from a node must not rejoin it under the same id, because a late or duplicated `leave`
//! would remove a vote that the holder relies on. So a claim has a *generation* for each node, which every withdrawal
//! increments. Its id on that node is its own id XOR the generation, which wraps after 65,536 withdrawals.

use std::sync::{Mutex, MutexGuard};
use std::task::Waker;

use hashbrown::HashMap;
use leasehold_core::claim::WAITING_TTL_MAX;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Claim, ClaimId, ClaimRef, Moment, Token};
use smallvec::smallvec;

use crate::state::node::PerNode;

/// How many low bits of an id vary with the generation.
const GENERATION_BITS: u32 = u16::BITS;
/// The smallest number of claims at which expired ones are swept.
pub(crate) const SWEEP_MIN: usize = 1024;

/// The id under which a node stores this generation of a claim.
pub(crate) fn id_of(claim: ClaimId, generation: u16) -> ClaimId {
    ClaimId(claim.0 ^ u128::from(generation))
}

/// Whether two ids are generations of the same claim.
pub(crate) fn is_same(one: ClaimId, other: ClaimId) -> bool {
    one.0 >> GENERATION_BITS == other.0 >> GENERATION_BITS
}

/// The local state of a claim.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) claim: Claim,
    /// The token that a majority has accepted; `None` until the claim is held.
    pub(crate) accepted: Option<Token>,
    /// The token that each node must report for its vote to count in a renewal. Another token means that the node
    /// granted the claim later or again, possibly after a conflicting holder.
    pub(crate) node_tokens: PerNode<Token>,
    /// The node in whose queue the claim waits.
    pub(crate) queue: Option<usize>,
    /// The claim's current generation on each node.
    pub(crate) generations: PerNode<u16>,
    /// Whether nodes other than `queue` may have the claim.
    pub(crate) on_other_nodes: bool,
    /// Whether the `queue` node is known to have granted the claim, so the next refresh can ask all nodes.
    pub(crate) is_head: bool,
    /// How often the claim has withdrawn for lack of a majority since it reached the head of its queue. The backoff
    /// grows with this count.
    pub(crate) withdrawals: u32,
    /// The number of consecutive polls that the `queue` node has not answered.
    pub(crate) misses: u32,
    /// Whether a request has locked this claim with `lock_claim`.
    pub(crate) busy: bool,
    /// The requests that wait for `busy` to clear.
    pub(crate) waiting: Vec<Waker>,
    /// Whether the claim has ended or is being released. The entry remains so that `leave` can find its ids.
    pub(crate) leaving: bool,
    /// Whether a renewal found that the claim has lost its majority. Unlike `leaving`, this does not let cleanup remove
    /// the claim: a revoked holder may still be working, so its nodes must exclude others until it leaves or expires.
    pub(crate) lost: bool,
    /// A bit for each node that was sent a background `leave` after `leaving` was set. That `leave` may remove the
    /// claim before the holder's own release arrives, so a `Missing` reply from such a node does not prove that the
    /// lock was lost.
    pub(crate) left_again: u64,
    /// Whether the claim ended because its `try_claim` was refused. If so, a later `try_claim` or `join` with the same
    /// claim id starts over with a fresh entry, which keeps only `generations`.
    refused: bool,
    /// When the claim expires unless it is renewed. After that, the entry may be swept.
    pub(crate) until: Moment,
    /// The waker of the claim's `watch` stream. It is woken when the claim moves to another node's queue.
    pub(crate) watcher: Option<Waker>,
}

impl Entry {
    fn new(claim: Claim, nodes: usize, until: Moment) -> Self {
        Self {
            claim,
            accepted: None,
            node_tokens: PerNode::new(),
            queue: None,
            generations: smallvec![0; nodes],
            on_other_nodes: false,
            is_head: false,
            withdrawals: 0,
            misses: 0,
            busy: false,
            waiting: Vec::new(),
            leaving: false,
            lost: false,
            left_again: 0,
            refused: false,
            until,
            watcher: None,
        }
    }

    /// The claim's name and current id on a node.
    pub(crate) fn key(&self, node: usize) -> ClaimRef {
        ClaimRef { name: self.claim.name.clone(), id: id_of(self.claim.id, self.generations[node]) }
    }

    /// Records the node in whose queue the claim waits, and makes the claim's `watch` stream listen to that node.
    pub(crate) fn waits_at(&mut self, node: usize) {
        if self.queue.replace(node) != Some(node) {
            self.is_head = false;
            if let Some(watcher) = self.watcher.take() {
                watcher.wake();
            }
        }
    }
}

/// The phase of a claim, according to the local registry.
pub(crate) enum Phase {
    /// The claim is neither queued nor held.
    Fresh,
    /// A majority has accepted this token.
    Held(Token),
    /// The claim waits at this node. The flag is whether that node is known to have granted it.
    Waits(usize, bool),
    /// The claim has ended or is being released.
    Leaving,
}

impl Phase {
    pub(crate) fn of(entry: &Entry) -> Self {
        match (entry.accepted, entry.queue) {
            _ if entry.leaving || entry.lost => Self::Leaving,
            (Some(token), _) => Self::Held(token),
            (None, Some(node)) => Self::Waits(node, entry.is_head),
            (None, None) => Self::Fresh,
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
        self.entries.lock().unpoisoned()
    }

    /// Calls `access` on a claim's entry; `None` if the claim is unknown.
    pub(crate) fn with<T>(&self, id: ClaimId, access: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        self.lock().by_id.get_mut(&id).map(access)
    }

    /// Calls `access` on a claim's entry, which is created if necessary.
    pub(crate) fn enter<T>(
        &self,
        claim: &Claim,
        nodes: usize,
        now: Moment,
        access: impl FnOnce(&mut Entry) -> T,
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
            *entry = Entry { generations: std::mem::take(&mut entry.generations), ..new() };
        }
        access(entry)
    }

    /// Ends a claim whose try was refused. If the claim was withdrawn from any node, its entry is kept for as long as
    /// the client may repeat the try. The repeated try needs the entry's `generations` to avoid ids that a late `leave`
    /// could remove.
    pub(crate) fn end_refused(&self, id: ClaimId, now: Moment) {
        let has_left = self.with(id, |entry| {
            (entry.leaving, entry.refused, entry.until) = (true, true, now + WAITING_TTL_MAX);
            entry.generations.iter().any(|&generation| generation > 0)
        });
        if has_left == Some(false) {
            self.forget(id);
        }
    }

    /// Removes a claim's entry, and wakes the requests that wait for it.
    pub(crate) fn forget(&self, id: ClaimId) {
        let gone = self.lock().by_id.remove(&id);
        gone.into_iter().flat_map(|entry| entry.waiting).for_each(Waker::wake);
    }

    /// Whether the claim should stay on `node` under `generation`: it has neither ended nor been withdrawn from there.
    pub(crate) fn wants(&self, id: ClaimId, node: usize, generation: u16) -> bool {
        self.with(id, |entry| !entry.leaving && entry.generations[node] == generation).unwrap_or(false)
    }
}
