//! An error in the form from which the host language builds its exception.

use std::sync::OnceLock;

use leasehold::{Error, ErrorKind, Outcome};
use leasehold_core::client::FENCED_OPTION;
use serde::Serialize;

/// The result of an operation.
pub type Result<T, E = Failure> = std::result::Result<T, E>;

static USES_KEYWORDS: OnceLock<()> = OnceLock::new();

/// From now on, the messages of this process name options as Python's keyword arguments.
pub fn use_keyword_arguments() {
    FENCED_OPTION.get_or_init(|| "fenced=True");
    USES_KEYWORDS.get_or_init(|| ());
}

/// The words for an option in this process's language.
pub(crate) fn spelled(in_python: &'static str, otherwise: &'static str) -> &'static str {
    USES_KEYWORDS.get().map_or(otherwise, |()| in_python)
}

/// An error of the library or of a fence, or a request that was refused because it would deadlock with its own caller.
#[derive(Clone, Debug, Serialize)]
pub struct Failure {
    /// The name of an [`ErrorKind`], `Stale` or `Deadlock`.
    pub kind: &'static str,
    /// The cause and the remedy.
    pub message: String,
    /// `not-applied`, `applied` or `unknown`.
    pub outcome: &'static str,
    /// For `Stale`: the token that the fence refused.
    pub token: Option<u64>,
    /// For `Stale`: the fence's mark, which is the highest token that the storage has seen.
    pub seen: Option<u64>,
}

impl Failure {
    /// A failure that has changed nothing.
    pub fn new(kind: &'static str, message: impl Into<String>) -> Self {
        let message = leasehold_core::escape::message(&message.into()).into_owned();
        Self { kind, message, outcome: "not-applied", token: None, seen: None }
    }

    /// The failure for using a client that has been closed.
    pub fn closed() -> Self {
        Self::new("Closed", "the client has been closed; connect again")
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new("InvalidInput", message)
    }

    pub(crate) fn cancelled() -> Self {
        Self::new("Closed", "the call has been cancelled, or its result has been taken")
    }

    pub(crate) fn panicked() -> Self {
        let message =
            "leasehold has hit a bug, whose details are on the standard error output; please report it";
        Self { outcome: "unknown", ..Self::new("Unexpected", message) }
    }

    pub(crate) fn is_unavailable(&self) -> bool {
        self.kind == "Unavailable"
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let kind = match error.kind() {
            ErrorKind::InvalidInput => "InvalidInput",
            ErrorKind::Unsupported => "Unsupported",
            ErrorKind::Refused => "Refused",
            ErrorKind::QueueFull => "QueueFull",
            ErrorKind::Unavailable => "Unavailable",
            ErrorKind::Denied => "Denied",
            ErrorKind::Corrupt => "Corrupt",
            ErrorKind::Busy => "Busy",
            ErrorKind::Lost => "Lost",
            ErrorKind::Closed => "Closed",
            _ => "Unexpected",
        };
        let outcome = match error.outcome() {
            Outcome::NotApplied => "not-applied",
            Outcome::Applied => "applied",
            Outcome::Unknown => "unknown",
        };
        Self { outcome, ..Self::new(kind, error.report()) }
    }
}

impl From<leasehold_fence::Stale> for Failure {
    fn from(stale: leasehold_fence::Stale) -> Self {
        Self {
            token: Some(stale.presented.get()),
            seen: Some(stale.seen),
            ..Self::new("Stale", stale.to_string())
        }
    }
}
