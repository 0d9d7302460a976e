//! The queue of one lock, and the rule that decides which of its claims are held.

use std::collections::VecDeque;
use std::time::Duration;

use crate::claim::{Claim, ClaimId, Manner, Meta, WAITING_TTL_MAX};
use crate::clock::Moment;
use crate::engine::{ClaimView, QueueView, Refusal, Standing};
use crate::name::Name;
use crate::token::{Mint, Token};

/// The maximum number of claims in one queue.
pub const QUEUE_CLAIMS_MAX: usize = 10_000;

/// A claim in a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The claim's id.
    pub id: ClaimId,
    /// The lock's capacity.
    pub capacity: u32,
    /// How much of the capacity the claim takes.
    pub weight: u32,
    /// The minimum hold; zero for none.
    pub at_least: Duration,
    /// The metadata that `inspect` shows.
    pub meta: Meta,
    /// When the claim joined the queue.
    pub joined: Moment,
    /// When the claim expires unless it is renewed. Never before `keep_until`.
    pub deadline: Moment,
    /// When the minimum hold ends; [`Moment::BOOT`] if there is none or the claim is waiting.
    pub keep_until: Moment,
    /// The fencing token; `None` while the claim is waiting.
    pub token: Option<Token>,
    /// Whether renewals are refused, after a revocation or a release during the minimum hold. The claim's weight counts
    /// until it expires.
    pub revoked: bool,
}

impl Entry {
    fn waiting(claim: &Claim, now: Moment) -> Self {
        Self {
            id: claim.id,
            capacity: claim.capacity,
            weight: claim.weight,
            at_least: claim.at_least,
            meta: claim.meta.clone(),
            joined: now,
            deadline: now + claim.waiting_ttl(),
            keep_until: Moment::BOOT,
            token: None,
            revoked: false,
        }
    }

    /// Grants the lock to this claim.
    fn grant(&mut self, now: Moment, token: Token) {
        self.token = Some(token);
        // A revoked claim gets its minimum hold too, because its owner may start work before it learns of the
        // revocation.
        if !self.at_least.is_zero() {
            self.keep_until = now + self.at_least;
            self.deadline = self.deadline.max(self.keep_until);
        }
    }

    /// Extends the deadline. A deadline never moves earlier, because the owner may rely on a previous reply.
    fn renew(&mut self, now: Moment, ttl: Duration, ahead: Ahead) -> Standing {
        let ttl = if self.token.is_some() { ttl } else { ttl.min(WAITING_TTL_MAX) };
        self.deadline = self.deadline.max(now + ttl);
        match self.token {
            Some(token) => Standing::Held { token, ttl },
            None => Standing::Queued {
                ahead: ahead.claims as u32,
                ttl,
                look_again: ahead.first_expiry.since(now),
            },
        }
    }
}

/// A summary of the claims ahead of one claim.
#[derive(Clone, Copy, Debug)]
struct Ahead {
    claims: usize,
    /// The sum of their weights.
    weight: u64,
    first_expiry: Moment,
}

impl Ahead {
    fn fits(&self, claim: &Claim) -> bool {
        self.weight + u64::from(claim.weight) <= u64::from(claim.capacity)
    }
}

/// A grant to a waiting claim, caused by a request for another claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HandOver {
    /// The claim that is now held.
    pub id: ClaimId,
    /// Its new token.
    pub token: Token,
}

/// The queue of one lock. *A claim is held if and only if the weights of all live claims up to and including it fit the
/// capacity.*
///
/// Three invariants make this rule safe:
///
/// - Claims join only at the back, with the same capacity, and are never reordered. The holders are therefore a prefix
///   of the queue that fits the capacity, and a holder never becomes a waiter again.
/// - A claim stays until the latest deadline that was reported for it, unless it is released or evicted.
/// - A token is issued in the same step as the grant, so it exceeds the tokens of all earlier holders.
///
/// The queue does no I/O and takes the time as an argument. An engine that stores queues must load one, apply a request
/// and write the result in one atomic step.
#[derive(Clone, Debug, Default)]
pub struct Queue {
    entries: VecDeque<Entry>,
    /// No claim expires before this time, so until then no scan for expired claims is needed.
    next_expiry: Moment,
}

impl Queue {
    /// A queue from stored entries, in order.
    pub fn from_entries(entries: impl IntoIterator<Item = Entry>) -> Self {
        // `BOOT` makes the first request scan for expired claims.
        Self { entries: entries.into_iter().collect(), next_expiry: Moment::BOOT }
    }

    /// The entries in queue order, including those that have expired since the last [`settle`](Self::settle).
    pub fn entries(&self) -> impl ExactSizeIterator<Item = &Entry> {
        self.entries.iter()
    }

    /// Whether the queue has no entries.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The capacity that all claims in the queue share; `None` if it is empty.
    pub fn capacity(&self) -> Option<u32> {
        self.entries.front().map(|e| e.capacity)
    }

    /// Removes expired claims, and grants the lock to the waiters that now fit. Appends those grants to `out`.
    pub fn settle(&mut self, now: Moment, mint: &mut Mint, out: &mut Vec<HandOver>) {
        if self.next_expiry <= now {
            self.entries.retain(|e| e.deadline > now);
            self.next_expiry = self.entries.iter().map(|e| e.deadline).min().unwrap_or(Moment::NEVER);
        }
        let mut taken: u64 = 0;
        for entry in &mut self.entries {
            taken += u64::from(entry.weight);
            if taken > u64::from(entry.capacity) {
                break;
            }
            if entry.token.is_none() {
                let token = mint.mint();
                entry.grant(now, token);
                out.push(HandOver { id: entry.id, token });
            }
        }
    }

    /// Appends a claim, and grants it if it fits. A claim that is already in the queue is renewed instead, so a retry
    /// never queues it twice.
    pub fn join(&mut self, now: Moment, claim: &Claim, mint: &mut Mint, out: &mut Vec<HandOver>) -> Standing {
        let (found, mut ahead) = self.locate(claim.id);
        if found {
            return self.refresh(now, claim.id, (claim.ttl, claim.raise), mint, out);
        }
        if self.next_expiry <= now {
            // Expired claims must neither block this one nor determine the capacity.
            self.settle(now, mint, out);
            (_, ahead) = self.locate(claim.id);
        }
        if let Some(current) = self.capacity().filter(|&c| c != claim.capacity) {
            return Standing::Refused(Refusal::Capacity { current });
        }
        if ahead.claims >= QUEUE_CLAIMS_MAX {
            return Standing::Refused(Refusal::QueueFull { max: QUEUE_CLAIMS_MAX as u32 });
        }
        let mut entry = Entry::waiting(claim, now);
        if ahead.fits(claim) {
            entry.grant(now, mint.grant(claim.raise));
        }
        let standing = entry.renew(now, claim.ttl, ahead);
        self.next_expiry = ahead.first_expiry.min(entry.deadline);
        self.entries.push_back(entry);
        standing
    }

    /// Grants a claim if it fits, or renews it if it is held. Otherwise the claim is not in the queue afterwards.
    pub fn try_claim(
        &mut self,
        now: Moment,
        claim: &Claim,
        mint: &mut Mint,
        out: &mut Vec<HandOver>,
    ) -> Standing {
        match self.join(now, claim, mint, out) {
            Standing::Queued { .. } => _ = self.leave(now, claim.id, Manner::Evict, mint, out),
            Standing::Refused(Refusal::QueueFull { .. }) if !self.locate(claim.id).1.fits(claim) => {}
            standing => return standing,
        }
        Standing::Refused(Refusal::Busy)
    }

    /// Renews a claim for `ttl`. A missing, expired or revoked claim is [`Standing::Gone`]. `raise` is a [proposed
    /// token](crate::Refresh::raise), which applies only to a held claim.
    pub fn refresh(
        &mut self,
        now: Moment,
        id: ClaimId,
        (ttl, raise): (Duration, Option<Token>),
        mint: &mut Mint,
        out: &mut Vec<HandOver>,
    ) -> Standing {
        self.settle(now, mint, out);
        let (found, ahead) = self.locate(id);
        let Some(entry) = self.entries.get_mut(ahead.claims).filter(|e| found && !e.revoked) else {
            return Standing::Gone;
        };
        // The proposed token `raise` is ignored unless it exceeds the claim's token, because it may come from a
        // duplicate of an old request.
        if entry.token.is_some() && raise > entry.token {
            entry.token = Some(mint.grant(raise));
        }
        // If `settle` has just granted this claim, drop the notification, because the reply reports the grant.
        out.retain(|h| h.id != id);
        entry.renew(now, ttl, ahead)
    }

    /// Ends a claim, and grants the lock to the waiters that now fit. Returns whether the claim was in the queue.
    pub fn leave(
        &mut self,
        now: Moment,
        id: ClaimId,
        manner: Manner,
        mint: &mut Mint,
        out: &mut Vec<HandOver>,
    ) -> bool {
        let found = self.entries.iter().position(|e| e.id == id);
        if let Some(at) = found {
            let entry = &mut self.entries[at];
            match manner {
                // The entry stays until it expires, because its owner still relies on the lease. A waiter stays too,
                // because it may be granted before it learns of the revocation.
                Manner::Revoke => entry.revoked = true,
                Manner::Release if entry.keep_until > now => {
                    // Shortening the deadline is safe here, because the owner has given up the lease.
                    entry.deadline = entry.keep_until;
                    self.next_expiry = self.next_expiry.min(entry.keep_until);
                    entry.revoked = true;
                }
                Manner::Release | Manner::Evict => drop(self.entries.remove(at)),
            }
        }
        self.settle(now, mint, out);
        found.is_some()
    }

    /// Returns whether a claim is in the queue, and a summary of the claims ahead of it, in one pass. For a missing
    /// claim, the summary covers the whole queue.
    fn locate(&self, id: ClaimId) -> (bool, Ahead) {
        let mut ahead = Ahead { claims: 0, weight: 0, first_expiry: Moment::NEVER };
        let found = self.entries.iter().position(|entry| {
            let found = entry.id == id;
            if !found {
                ahead.weight += u64::from(entry.weight);
                ahead.first_expiry = ahead.first_expiry.min(entry.deadline);
            }
            found
        });
        ahead.claims = found.unwrap_or(self.entries.len());
        (found.is_some(), ahead)
    }

    /// The live claims as `inspect` shows them; `None` if there are none.
    pub fn view(&self, now: Moment, name: &Name) -> Option<QueueView> {
        let claims: Vec<ClaimView> = self
            .entries
            .iter()
            .filter(|e| e.deadline > now)
            .map(|e| ClaimView {
                id: e.id,
                weight: e.weight,
                token: e.token,
                age: now.since(e.joined),
                ttl_left: e.deadline.since(now),
                revoked: e.revoked,
                minimum_hold: e.revoked && e.deadline <= e.keep_until,
                is_overdue: false,
                meta: e.meta.clone(),
            })
            .collect();
        Some(QueueView { name: name.clone(), capacity: self.capacity()?, claims })
            .filter(|v| !v.claims.is_empty())
    }
}
