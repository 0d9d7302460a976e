//! The operations on sessions and on the queues of locks. A *contender* is the key that represents a claim in a queue.
//!
//! The operations are methods of `state::Inner`:
//!
//! - `session` opens, renews, watches and closes sessions.
//! - `join` adds contenders, and `leave` removes or revokes them.
//! - `wait` waits until a waiter has reason to recheck its position.
//! - `sweep` checks which claims a session still has.
//! - `read` reads queues for waiters.
//!
//! They build on these files:
//!
//! - `state` has the state that all operations share.
//! - `claims` is the registry of this client's claims, and does local handoff between them.
//! - `batch` merges concurrent joins and releases into one transaction.

pub(crate) mod batch;
pub(crate) mod claims;
pub(crate) mod join;
pub(crate) mod leave;
pub(crate) mod read;
pub(crate) mod session;
pub(crate) mod state;
pub(crate) mod sweep;
pub(crate) mod wait;
