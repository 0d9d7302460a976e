//! The safety-critical decisions as values, so that the simulator can mutate each one and show that it catches the
//! fault. Applications have no reason to change them.

use std::time::Duration;

/// The decisions. `Rules::default()` is the correct set.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    /// How many votes there are, given those of earlier rounds and those of distinct nodes in this one.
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
            // A `leave` may arrive late, or twice: it must not end what was joined after it was sent.
            fresh_ids: || true,
        }
    }
}
