//! Joining, renewing, leaving and waking waiters.
//!
//! - [`join`]: `join`, `try_claim` and `refresh`.
//! - [`leave`]: ending this client's claims, and those of other clients.
//! - [`watch`]: hints for waiters, by long poll.
//! - [`batch`]: groups requests by replica, and splits them into batches.
//! - [`delivery`]: sends one batch, and fails over for the claims that were not served.
//! - [`homes`]: finds another replica for new claims, on engines that bind each claim to one replica.
//! - [`request`]: the request for one claim.

mod batch;
mod delivery;
mod homes;
mod join;
mod leave;
mod request;
mod watch;
