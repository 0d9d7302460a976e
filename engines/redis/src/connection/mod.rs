//! Opens the connection to the server or cluster, checks it, and replaces it when it fails.
//!
//! Each file uses only those listed after it:
//! - `reconnect`: the handle that requests use, and the background task that replaces a failed session and
//!   checks for lost claims.
//! - `replicas`: waits until the replicas have a request's writes.
//! - `open`: opens one session to the configured target.
//! - `confirm`: with Sentinels, confirms that the server is still the master.
//! - `sentinel`: asks the Sentinels for the master, and listens for failovers.
//! - `subscriptions`: subscribes to notifications, and delivers them to waiters.
//! - `setup`: the checks of the server that connecting and `doctor` share.
//! - `shared`: the state that outlives each session, and the pause after a loss of locks.
//! - `session`: sends requests over one open connection.
//! - `batch_queue`: a session's joins and leaves that wait to be sent in a batch.
//! - `foreign`: the claims that wait behind other libraries' locks.
//! - `cluster`: connects to the nodes of a cluster.
//! - `dial`: opens one socket, with TLS and the login.
//! - `login`: chooses the credentials.

pub(crate) mod batch_queue;
pub(crate) mod cluster;
mod confirm;
pub(crate) mod dial;
mod foreign;
mod login;
mod open;
pub(crate) mod reconnect;
pub(crate) mod replicas;
pub(crate) mod sentinel;
pub(crate) mod session;
pub(crate) mod setup;
pub(crate) mod shared;
mod subscriptions;
