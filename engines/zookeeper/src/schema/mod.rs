//! What is stored in ZooKeeper, and how.
//!
//! - `keys` maps names to the paths of locks, job records and the setting.
//! - `node` writes and parses the name of a claim's node.
//! - `record` writes and parses the data of a claim's node.

pub(crate) mod keys;
pub(crate) mod node;
pub(crate) mod record;
