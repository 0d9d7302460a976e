//! The job record that marks a removed record, so that a move cannot bring an older copy back.

use leasehold_core::Env;

/// How a tombstone begins. A client with the engine's own URL reads it as an empty history.
const TOMBSTONE: &str = r#"{"version":1,"runs":[],"forgotten":"#;

pub(crate) fn is_tombstone(record: &str) -> bool {
    record.starts_with(TOMBSTONE)
}

/// No two are equal, so that a delayed copy cannot replace a later one.
pub(crate) fn tombstone(env: &Env) -> String {
    format!(r#"{TOMBSTONE}"{:016x}"}}"#, env.rng.next() as u64)
}
