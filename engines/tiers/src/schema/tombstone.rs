//! The job record that marks a removed record, so that a move cannot bring an older copy back.

use leasehold_core::Env;

/// The prefix of every tombstone. A client that connects to the engine directly reads a tombstone as an empty job history.
const TOMBSTONE: &str = r#"{"version":1,"runs":[],"forgotten":"#;

pub(crate) fn is_tombstone(record: &str) -> bool {
    record.starts_with(TOMBSTONE)
}

/// Creates a tombstone. Each has a random value, so that the compare-and-set of a delayed copy cannot match and replace a later
/// tombstone.
pub(crate) fn tombstone(env: &Env) -> String {
    format!(r#"{TOMBSTONE}"{:016x}"}}"#, env.rng.next() as u64)
}
