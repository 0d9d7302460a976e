//! Connects to the servers through the client library, `zookeeper-client`.
//!
//! - `connector` opens sessions, logs in, and discovers the ensemble's settings.
//! - `addresses` chooses the addresses that the library tries.
//! - `leader` finds out whether connecting failed because the ensemble has no leader.
//! - `tls` loads certificates, and explains failed handshakes.
//! - `spawner` makes the library run its task on tokio.

mod addresses;
pub(crate) mod connector;
pub(crate) mod leader;
pub(crate) mod spawner;
#[cfg(feature = "tls")]
mod tls;
