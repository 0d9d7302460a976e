//! Errors, as `application/problem+json` (RFC 9457).

use leasehold_core::engine::word;
use leasehold_core::mark::Mark;
use leasehold_core::{Error, ErrorKind, Outcome};
use serde::{Deserialize, Serialize};

/// The marks that travel in a problem's `causes`.
const CAUSES: [(Mark, &str); 2] =
    [(Mark::SlowDns, "slow-dns"), (Mark::OnlyListingFailed, "only-listing-failed")];

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Problem {
    /// The HTTP status.
    pub status: u16,
    /// What happened, for programs.
    pub code: Code,
    /// The cause and the remedy, for people.
    pub detail: String,
    /// The library's error kind, such as `invalid-input` or `unavailable`.
    pub kind: String,
    /// Whether the request took effect: `not-applied`, `applied` or `unknown`.
    pub outcome: String,
    /// What is known about the cause: `slow-dns`, or `only-listing-failed` if the engine answers other reads. A later version may
    /// add words.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub causes: Vec<String>,
}

/// The reason for an error. A later version may add codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Code {
    /// 400: the request is malformed or breaks a rule.
    Invalid,
    /// 400: the engine lacks the feature.
    Unsupported,
    /// 401: the bearer token is missing or unknown.
    Unauthenticated,
    /// 403: the principal lacks the right, or the name is outside its prefixes.
    Forbidden,
    /// 404: there is no such route.
    NotFound,
    /// 405: the route takes another method.
    MethodNotAllowed,
    /// 408: the body arrived too slowly.
    Timeout,
    /// 409: the lock is taken.
    Busy,
    /// 409: the lock is in use as another kind of lock, or the engine refused the request.
    Conflict,
    /// 410: the claim has ended for good.
    Gone,
    /// 413: the body is too large.
    TooLarge,
    /// 415: the body is not `application/json`.
    NotJson,
    /// 421: the claim is bound to another replica.
    WrongReplica,
    /// 429: the lock's queue is full.
    QueueFull,
    /// 429: the principal or the service has reached a limit.
    Limit,
    /// 503: the engine did not answer, or the service is stopping.
    Unavailable,
    /// 500: the engine or the service has failed.
    #[serde(other)]
    Internal,
}

impl Code {
    /// The HTTP status and the library's error kind.
    const fn meaning(self) -> (u16, ErrorKind) {
        match self {
            Self::Invalid => (400, ErrorKind::InvalidInput),
            Self::Unsupported => (400, ErrorKind::Unsupported),
            Self::Unauthenticated => (401, ErrorKind::Denied),
            Self::Forbidden => (403, ErrorKind::Denied),
            Self::NotFound => (404, ErrorKind::Unsupported),
            Self::MethodNotAllowed => (405, ErrorKind::Unsupported),
            Self::Timeout => (408, ErrorKind::Unavailable),
            Self::Busy | Self::Conflict => (409, ErrorKind::Refused),
            Self::Gone => (410, ErrorKind::Lost),
            Self::TooLarge => (413, ErrorKind::InvalidInput),
            Self::NotJson => (415, ErrorKind::InvalidInput),
            Self::WrongReplica => (421, ErrorKind::Unavailable),
            Self::QueueFull | Self::Limit => (429, ErrorKind::QueueFull),
            Self::Unavailable => (503, ErrorKind::Unavailable),
            Self::Internal => (500, ErrorKind::Unexpected),
        }
    }
}

impl Problem {
    /// A problem with a request that had no effect.
    pub fn new(code: Code, detail: impl Into<String>) -> Self {
        let (status, kind) = code.meaning();
        Self {
            status,
            code,
            detail: detail.into(),
            kind: word(&kind),
            outcome: word(&Outcome::NotApplied),
            causes: Vec::new(),
        }
    }

    /// Sets whether the request took effect.
    #[must_use]
    pub fn with_outcome(self, outcome: Outcome) -> Self {
        Self { outcome: word(&outcome), ..self }
    }

    /// Converts the problem to the library's error. An `outcome` that this version does not recognize becomes
    /// [`Outcome::Unknown`].
    pub fn into_error(self, operation: &'static str) -> Error {
        let mut stated = [ErrorKind::Denied, ErrorKind::Corrupt].into_iter();
        let kind = stated.find(|kind| word(kind) == self.kind).unwrap_or(self.code.meaning().1);
        let mut known = [Outcome::NotApplied, Outcome::Applied].into_iter();
        let outcome = known.find(|outcome| word(outcome) == self.outcome).unwrap_or(Outcome::Unknown);
        let error = Error::new(kind, operation, &self.detail).with_outcome(outcome);
        let causes = CAUSES.into_iter().filter(|(_, word)| self.causes.iter().any(|cause| cause == word));
        causes.fold(error, |error, (mark, _)| error.with_mark(mark))
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let code = match error.kind() {
            ErrorKind::InvalidInput => Code::Invalid,
            ErrorKind::Unsupported => Code::Unsupported,
            ErrorKind::Refused => Code::Conflict,
            ErrorKind::QueueFull => Code::QueueFull,
            ErrorKind::Unavailable | ErrorKind::Closed => Code::Unavailable,
            // This includes `Denied`. It means that the engine has rejected the service's own credentials or rights, which no
            // client can fix.
            _ => Code::Internal,
        };
        let causes = CAUSES
            .into_iter()
            .filter(|(mark, _)| error.has_mark(*mark))
            .map(|(_, word)| word.into())
            .collect();
        Self { kind: word(&error.kind()), causes, ..Self::new(code, error.to_string()) }
            .with_outcome(error.outcome())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_field_names_a_cause() {
        for (causes, is_slow) in [("", false), (r#","causes":["new","slow-dns"]"#, true)] {
            let json = format!(
                r#"{{"status":503,"code":"unavailable","detail":"slow DNS","kind":"unavailable","outcome":"unknown"{causes}}}"#
            );
            let error = serde_json::from_str::<Problem>(&json).unwrap().into_error("lock");
            assert_eq!((error.kind(), error.has_mark(Mark::SlowDns)), (ErrorKind::Unavailable, is_slow));
        }
    }
}
