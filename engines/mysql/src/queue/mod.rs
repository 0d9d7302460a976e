//! Joins, renews and releases claims, and notifies waiters. Each file uses only those that are listed after it.
//!
//! - [`sweep`] deletes rows that expired long ago.
//! - [`failover`] reconnects while there are claims, and starts the pause.
//! - [`batch`] validates and sorts a batch of requests.
//! - [`routes`] lists the ways to apply a request, from the cheapest to the most general.
//! - [`transaction`] runs requests through the general procedure, `leasehold_work`, and retries when a row is locked.
//! - [`crowd`] saves calls of the general procedure while the server is overloaded.
//! - [`answer`] converts the server's results into standings.
//! - [`entry`] pairs an item of a batch with its answer.
//! - [`notify`] tells waiting claims that they were granted the lock, and polls for grants by other engines.
//! - [`state`] holds what all of these share.
//! - [`waiters`] decides when to poll.

mod answer;
pub(crate) mod batch;
mod crowd;
mod entry;
mod failover;
mod notify;
mod routes;
pub(crate) mod state;
mod sweep;
mod transaction;
mod waiters;
