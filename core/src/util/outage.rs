//! Decides which failures of an engine that has already worked count as outages, and what to log about them.
//!
//! Before the first success, a refusal usually means a mistake in the URL or the setup, and is reported at once. Afterwards
//! the same refusal usually means maintenance or a deployment, so a long-running process retries it.

use crate::engine::EngineInfo;
use crate::error::{Error, ErrorKind, Outcome};

/// Whether a request that has succeeded before may succeed again after this error. `info` describes the engine of its lock.
pub fn may_pass(error: &Error, info: &EngineInfo) -> bool {
    match error.kind() {
        ErrorKind::Refused | ErrorKind::Closed => false,
        // From a lock service, these errors mean that it refuses the route, which is permanent. From another server, they
        // mean a missing database or table, which may come back.
        ErrorKind::InvalidInput | ErrorKind::Unsupported => !info.is_service,
        _ => true,
    }
}

/// The error for a reply that came from a proxy or another server instead of the engine. During the operation `connect` it
/// has the given `kind`, because the URL is probably wrong. Later it counts as an outage with an unknown outcome, because
/// the proxy may or may not have forwarded the request.
pub fn foreign_reply(kind: ErrorKind, operation: &'static str, message: impl Into<String>) -> Error {
    if operation == "connect" {
        return Error::new(kind, operation, message);
    }
    Error::new(ErrorKind::Unavailable, operation, message).with_outcome(Outcome::Unknown)
}

/// Identifies the cause of a failure, so that repeats can be recognized. It consists of the error's kind and its message,
/// without the words that contain digits, such as times and ids.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Cause(ErrorKind, String);

impl Cause {
    pub(crate) fn of(error: &Error) -> Self {
        let root = std::iter::successors(std::error::Error::source(error), |cause| cause.source()).last();
        let text = format!("{} {}", error.message(), root.map(ToString::to_string).unwrap_or_default());
        Self(error.kind(), text.split(' ').filter(|word| !word.contains(char::is_numeric)).collect())
    }
}

/// Produces the log messages for an outage: one for its start, one for each new cause, and one for its end. Not part of the
/// stable API.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct OutageLog(Vec<Cause>);

impl OutageLog {
    /// Takes the error that is being retried, if there is one, and returns what to log.
    pub fn update(&mut self, outage: Option<&Error>) -> Option<String> {
        let Some(error) = outage else {
            return self.0.drain(..).next().map(|_| "the engine is reachable again".into());
        };
        self.0.push(Some(Cause::of(error)).filter(|cause| !self.0.contains(cause))?);
        let report = error.report();
        Some(if self.0.len() == 1 {
            format!("{report}; retrying")
        } else {
            format!("still failing: {report}")
        })
    }
}
