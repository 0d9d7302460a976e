//! The reference implementation of an engine: a [`Queue`] for each lock, and one token counter for all of them.
//!
//! It does no I/O and takes the time as an argument. The memory engine and the simulator run it, and differential tests
//! compare other engines with it. [`Queue`] explains why holders never exceed a lock's capacity.

mod queue;

use hashbrown::HashMap;

use crate::claim::{Claim, Leave, Refresh};
use crate::clock::Moment;
use crate::engine::{Left, Page, Query, Standing};
use crate::name::Name;
use crate::token::Mint;

pub use queue::{Entry, HandOver, QUEUE_CLAIMS_MAX, Queue};

/// Queues whose claims have all expired are swept away only once the ledger has at least this many queues.
const SWEEP_QUEUES_MIN: usize = 1024;

/// The queues of all locks in an engine, and their token counter.
#[derive(Clone, Debug)]
pub struct Ledger {
    queues: HashMap<Name, Queue>,
    mint: Mint,
    /// The number of queues that triggers the next sweep.
    sweep_at: usize,
    hand_overs: Vec<HandOver>,
    /// An empty queue, kept so that the next new queue can reuse its allocation.
    spare: Queue,
}

impl Ledger {
    /// An empty ledger whose first token is above `floor`.
    pub fn new(floor: u64) -> Self {
        Self {
            queues: HashMap::new(),
            mint: Mint::above(floor),
            sweep_at: SWEEP_QUEUES_MIN,
            hand_overs: Vec::new(),
            spare: Queue::default(),
        }
    }

    /// Adds a claim to its lock's queue, or renews it if it is already there; see [`Queue::join`].
    pub fn join(&mut self, now: Moment, claim: &Claim) -> Standing {
        if self.queues.len() >= self.sweep_at {
            self.sweep(now);
        }
        let Self { queues, mint, hand_overs, spare, .. } = self;
        match queues.entry_ref(claim.name.as_str()) {
            hashbrown::hash_map::EntryRef::Occupied(mut queue) => {
                queue.get_mut().join(now, claim, mint, hand_overs)
            }
            hashbrown::hash_map::EntryRef::Vacant(slot) => {
                let name = claim.name.clone();
                slot.insert_entry_with_key(name, std::mem::take(spare))
                    .get_mut()
                    .join(now, claim, mint, hand_overs)
            }
        }
    }

    /// Grants a claim if it fits, and never leaves it waiting; see [`Engine::try_claim`](crate::Engine::try_claim).
    pub fn try_claim(&mut self, now: Moment, claim: &Claim) -> Standing {
        match self.queues.get_mut(claim.name.as_str()) {
            Some(queue) => queue.try_claim(now, claim, &mut self.mint, &mut self.hand_overs),
            None => self.join(now, claim),
        }
    }

    /// Renews a claim; see [`Queue::refresh`].
    pub fn refresh(&mut self, now: Moment, request: &Refresh) -> Standing {
        let Some(queue) = self.queues.get_mut(request.claim.name.as_str()) else { return Standing::Gone };
        let standing = queue.refresh(
            now,
            request.claim.id,
            (request.ttl, request.raise),
            &mut self.mint,
            &mut self.hand_overs,
        );
        if queue.is_empty() {
            self.recycle(&request.claim.name);
        }
        standing
    }

    /// Ends a claim, and returns whether it was already missing; see [`Queue::leave`].
    pub fn leave(&mut self, now: Moment, request: &Leave) -> Left {
        let Some(queue) = self.queues.get_mut(request.claim.name.as_str()) else { return Left::Missing };
        let found = queue.leave(now, request.claim.id, request.manner, &mut self.mint, &mut self.hand_overs);
        if queue.is_empty() {
            self.recycle(&request.claim.name);
        }
        Left::missing_if(!found)
    }

    /// Drains the grants to waiting claims since the last call. The engine should notify their owners.
    pub fn hand_overs(&mut self) -> std::vec::Drain<'_, HandOver> {
        self.hand_overs.drain(..)
    }

    /// The source of this ledger's tokens.
    pub fn mint(&mut self) -> &mut Mint {
        &mut self.mint
    }

    /// The queue of one lock, if the ledger has one. It can still contain expired claims.
    pub fn queue(&self, name: &Name) -> Option<&Queue> {
        self.queues.get(name.as_str())
    }

    /// Lists holders and waiters, ordered by lock name.
    pub fn inspect(&self, now: Moment, query: &Query) -> Page {
        if let Some(name) = query.first() {
            let queue = self.queue(&name).and_then(|queue| queue.view(now, &name));
            return Page { queues: queue.into_iter().collect(), next: Some(name), incomplete: None };
        }
        let mut names: Vec<&Name> = self
            .queues
            .keys()
            .filter(|n| n.as_str().starts_with(&query.prefix) && query.after.as_ref().is_none_or(|a| *n > a))
            .collect();
        names.sort_unstable();
        let mut queues = names.into_iter().filter_map(|n| self.queues[n].view(now, n));
        let mut page =
            Page { queues: queues.by_ref().take(query.limit).collect(), next: None, incomplete: None };
        if queues.next().is_some() {
            page.next = page.queues.last().map(|q| q.name.clone());
        }
        page
    }

    /// Removes an empty queue. Tokens keep rising, because the counter is not part of the queue.
    fn recycle(&mut self, name: &Name) {
        if let Some(queue) = self.queues.remove(name.as_str()) {
            self.spare = queue;
        }
    }

    /// Removes queues whose claims have all expired. Doubling the threshold keeps the amortized cost per join constant.
    fn sweep(&mut self, now: Moment) {
        self.queues.retain(|_, queue| queue.entries().any(|e| e.deadline > now));
        self.sweep_at = SWEEP_QUEUES_MIN.max(self.queues.len() * 2);
    }
}

#[cfg(test)]
mod tests;
