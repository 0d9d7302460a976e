//! Joining, renewing and leaving on behalf of callers.
//!
//! - [`key`]: finds a claim from its *key*, the caller's secret for that claim.
//! - [`terms`]: validates what the request asks for.
//! - [`repeat`]: checks whether an earlier request has already made the claim.
//! - [`reservations`]: records whose a reservation is, renews one without its key, and finishes its end.
//! - [`client`]: lets core's logic for reservations act for a principal.
//! - [`wait`]: the task that waits for a lock across several long polls.
//! - [`forward`]: sends `join`, `refresh` and `leave` to the engine.
//! - [`sweep`]: removes unconfirmed claims, and forgets expired ones.

mod client;
mod forward;
pub(crate) mod key;
pub(crate) mod repeat;
pub(crate) mod reservations;
mod sweep;
pub(crate) mod terms;
pub(crate) mod wait;
