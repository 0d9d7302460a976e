//! What the engine stores, and under which keys.
//!
//! - `keys` maps lock names to keys, and back.
//! - `record` encodes a claim as the value of its key.

pub(crate) mod keys;
pub(crate) mod record;
