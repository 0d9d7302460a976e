//! Joins, renews and releases claims, and notifies the waiters that become holders.
//!
//! - `instance` is the state of an open engine. It chooses the thread for each batch of requests, and retries it.
//! - `batch` runs one batch in one transaction.
//! - `stored` is the cached queue of one lock, and writes its changes.
//! - `notify` sends and receives notifications of grants.
//! - `side_requests` runs the requests that change no queue, each on a connection of its own.

pub(crate) mod batch;
pub(crate) mod instance;
mod notify;
pub(crate) mod side_requests;
pub(crate) mod stored;
