//! What the routing engine stores in other engines, as plain data without I/O. The crate's documentation describes the formats.
//!
//! - `record`: an engine's *move record*, which lists the routes that have moved to or from it, with their token offsets.
//! - `entry`: the part of that record that describes one move.
//! - `scope`: the lock names that an entry applies to.
//! - `identity`: the random number in the record that identifies the engine.
//! - `pattern`: a pattern as a JSON string.
//! - `tag`: the suffix of a claim's owner that preserves the claim's token across a cut-over.
//! - `tombstone`: the job record that replaces a removed one.

pub(crate) mod entry;
pub(crate) mod identity;
pub(crate) mod pattern;
pub(crate) mod record;
pub(crate) mod scope;
pub(crate) mod tag;
pub(crate) mod tombstone;
