//! Sends requests to Consul. The first four files build on each other, in this order.
//!
//! - `transport` opens one HTTP connection, and sends a request on it.
//! - `pool` selects the address to use, and keeps its idle connections.
//! - `client` limits concurrent requests, and retries at the next address.
//! - `api` has a method for each call of Consul's API that the engine uses.
//! - `access` checks that the ACL token may see everything that a read covers.
//! - `watch` shares blocking queries among the waiters for one event.
//! - `checks` turns what the servers report into findings, for connecting and for `doctor`.

pub(crate) mod access;
pub(crate) mod api;
pub(crate) mod checks;
pub(crate) mod client;
pub(crate) mod pool;
pub(crate) mod transport;
pub(crate) mod watch;
