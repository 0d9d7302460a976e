//! Opens, checks and pools connections.
//!
//! - [`pool`] keeps the table engine's main connection, and a second one on demand.
//! - [`context`] holds what those connections share, and opens a new one: it finds the primary and prepares the schema.
//! - [`endpoint`] tries the servers' addresses and logs in. Both engines use it.
//! - [`transport`] chooses between TLS and plain text.
//! - [`topology`] asks a server how it flushes and replicates.
//! - [`guarantees`] derives the durability and the warnings from that.
//! - [`stall`] finds out what blocks requests that get no response.

pub(crate) mod context;
pub(crate) mod endpoint;
pub(crate) mod guarantees;
pub(crate) mod pool;
pub(crate) mod stall;
pub(crate) mod topology;
mod transport;
