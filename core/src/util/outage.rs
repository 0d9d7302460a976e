//! Which failures of an engine that has already worked are outages.
//!
//! Before the first success, a refusal usually means a mistake in the URL or the set-up, and is reported at once. Afterwards the
//! same refusal usually means maintenance or a deployment, so a process that runs without end retries it.

use crate::engine::EngineInfo;
use crate::error::{Error, ErrorKind, Outcome};

/// Whether a request that has succeeded before may succeed again after this error. `info` describes the engine of its lock.
pub fn may_pass(error: &Error, info: &EngineInfo) -> bool {
    match error.kind() {
        ErrorKind::Refused | ErrorKind::Closed => false,
        // A lock service refuses a route with these. Another server reports a missing database or table with them.
        ErrorKind::InvalidInput | ErrorKind::Unsupported => !info.is_service,
        _ => true,
    }
}

/// The error for a reply that came from a proxy or another server instead of the engine. It has `kind` during the operation
/// `connect`, because the URL is probably wrong. Later it is an outage, and the proxy may or may not have forwarded the request.
pub fn foreign_reply(kind: ErrorKind, operation: &'static str, message: impl Into<String>) -> Error {
    if operation == "connect" {
        return Error::new(kind, operation, message);
    }
    Error::new(ErrorKind::Unavailable, operation, message).with_outcome(Outcome::Unknown)
}
