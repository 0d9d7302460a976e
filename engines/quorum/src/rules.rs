//! The algorithm's safety rules as replaceable functions, so that the simulator can break each one and check that it
//! detects the bug. Applications have no reason to change them.

use std::time::Duration;

/// The safety rules of the quorum algorithm. `Rules::default()` is the correct set.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    /// The vote count to compare with the majority, given the votes of earlier rounds (`before`) and of this one
    /// (`now`).
    pub votes: fn(before: usize, now: usize) -> usize,
    /// Whether the nodes of a majority must all have accepted the same token.
    pub one_token: fn() -> bool,
    /// How long a hold lasts from the sending of the request, given the nodes' TTL and how long they took to reply.
    pub ttl: fn(ttl: Duration, took: Duration) -> Duration,
    /// Whether a failed attempt is removed from the nodes.
    pub leaves: fn() -> bool,
    /// Whether a claim that was withdrawn from a node rejoins it under a new id.
    pub fresh_ids: fn() -> bool,
}

impl Default for Rules {
    fn default() -> Self {
        Self {
            // Votes of earlier rounds do not count: they may have expired, or come from the same nodes.
            votes: |_before, now| now,
            one_token: || true,
            // Each node counts the TTL from receipt, so the lease lasts at least that long from sending.
            ttl: |ttl, _took| ttl,
            leaves: || true,
            // Rejoin under a new id, so that a late or duplicated `leave` for the old id cannot remove the claim.
            fresh_ids: || true,
        }
    }
}
