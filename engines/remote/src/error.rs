//! Converts failures of the network, of a proxy and of the service into leasehold errors.

use std::time::Duration;

use hyper::StatusCode;
use leasehold_core::kit::http::Failure;
use leasehold_core::kit::outage::foreign_reply;
use leasehold_core::url::format_duration;
use leasehold_core::{Error, ErrorKind, Outcome, tls};

use crate::wire::{Code, Problem};

/// The operation name in the errors of requests for job records.
pub(crate) const JOB: &str = "job";

const CHECK_URL: &str = "check the host, port and path in the engine URL";
const USE_TLS: &str = "if the service uses TLS, write `leaseholds://`";

/// Why one address did not serve a request.
pub(crate) enum Fault {
    /// The request is for a claim that only another replica of the service can serve.
    Misdirected(Error),
    /// This replica could not serve the request, but another address may be able to.
    Unserved(Error),
    /// The request is invalid, or the engine has rejected it. Another address would give the same answer.
    Refused(Error),
}

impl Fault {
    pub(crate) fn of(operation: &'static str, mut problem: Problem) -> Self {
        match problem.code {
            Code::WrongReplica => {
                problem.detail =
                    "the replica that has the claim was not reached, or has been restarted".into();
                Self::Misdirected(problem.into_error(operation))
            }
            code if is_refusal_code(code) => Self::Refused(problem.into_error(operation)),
            Code::NotFound => {
                problem.detail = match operation {
                    JOB => "this release of the lock service has no job records; upgrade `leasehold serve`"
                        .into(),
                    _ => format!("the lock service has no such route; {CHECK_URL}"),
                };
                Self::Unserved(problem.into_error(operation))
            }
            Code::Unauthenticated => {
                problem.detail = "the lock service got no bearer token that it knows; give a valid one with \
                                  `?token_file=FILE`, `?token=` or LEASEHOLD_BEARER_TOKEN"
                    .into();
                Self::Unserved(problem.into_error(operation))
            }
            _ => Self::Unserved(problem.into_error(operation)),
        }
    }

    pub(crate) fn error(&self) -> &Error {
        let (Self::Misdirected(error) | Self::Unserved(error) | Self::Refused(error)) = self;
        error
    }

    pub(crate) fn into_error(self) -> Error {
        let (Self::Misdirected(error) | Self::Unserved(error) | Self::Refused(error)) = self;
        error
    }
}

/// Whether the code rejects the request itself, so that every replica would return it. Any other code concerns only one replica:
/// its engine, its limits or its file of bearer tokens.
pub(crate) fn is_refusal_code(code: Code) -> bool {
    use Code::{Busy, Conflict, Gone, Invalid, NotJson, QueueFull, TooLarge, Unsupported};
    matches!(code, Invalid | Unsupported | TooLarge | NotJson | Busy | Conflict | Gone | QueueFull)
}

/// Like [`is_refusal_code`], for the error of a `join`. `QueueFull` is not a refusal here. A full queue in the engine is reported
/// as `State::QueueFull` and not as an error, so an error of that kind means that one replica has reached its own limit.
pub(crate) fn is_refusal(error: &Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::InvalidInput | ErrorKind::Unsupported | ErrorKind::Refused | ErrorKind::Lost
    )
}

/// The error for a response that did not come from the service. The body is not shown, because a proxy's error page may repeat
/// the request's headers, including the bearer token.
pub(crate) fn foreign(operation: &'static str, status: StatusCode, is_tls: bool) -> Error {
    let in_place = || {
        format!("a proxy answered `{status}` in place of the lock service; check that the service is running")
    };
    let (kind, message) = match status.as_u16() {
        408 | 421 | 429 | 500.. => (ErrorKind::Unavailable, in_place()),
        401 | 403 | 407 => (
            ErrorKind::Denied,
            format!("a proxy or another server refused the request with `{status}`; check its access rules"),
        ),
        _ if operation != "connect" => (ErrorKind::Unavailable, in_place()),
        _ => return not_a_service(operation, &format!("it answered `{status}` with another body"), is_tls),
    };
    foreign_reply(kind, operation, message)
}

fn not_a_service(operation: &'static str, evidence: &str, is_tls: bool) -> Error {
    let tls = if is_tls { String::new() } else { format!(", and {USE_TLS}") };
    let message = format!("the server is not a leasehold service: {evidence}; {CHECK_URL}{tls}");
    foreign_reply(ErrorKind::InvalidInput, operation, message)
}

pub(crate) fn no_response(operation: &'static str, failure: &Failure, is_tls: bool) -> Error {
    match failure {
        Failure::NotSent(_) => not_reached(operation, failure),
        Failure::Broken(_) => broken(operation, failure, is_tls),
    }
}

fn not_reached(operation: &'static str, failure: &Failure) -> Error {
    let advice = match failure.find::<rustls::Error>() {
        Some(rustls::Error::InvalidMessage(_)) => "the server does not use TLS, so write `leasehold://`",
        Some(error) => tls::advice(error),
        None => "check that `leasehold serve` is running at this address",
    };
    let message = format!("the lock service cannot be reached: {}; {advice}", failure.root_cause());
    Error::new(ErrorKind::Unavailable, operation, message)
}

fn broken(operation: &'static str, failure: &Failure, is_tls: bool) -> Error {
    if failure.find().is_some_and(hyper::Error::is_parse) {
        return not_a_service(operation, "its answer is not HTTP", is_tls).with_outcome(Outcome::Unknown);
    }
    let advice = match failure.find::<rustls::Error>() {
        Some(error) => tls::advice(error),
        None if !is_tls && operation == "connect" => USE_TLS,
        None => "check the service and the network",
    };
    let message = format!("the connection to the lock service broke: {}; {advice}", failure.root_cause());
    Error::new(ErrorKind::Unavailable, operation, message).with_outcome(Outcome::Unknown)
}

/// The error for a timeout. The caller must set the error's `Outcome`, because only the caller knows whether the request was
/// sent.
pub(crate) fn timed_out(operation: &'static str, timeout: Duration) -> Error {
    let message = format!(
        "the lock service did not answer within {}; check the service and the network",
        format_duration(timeout)
    );
    Error::new(ErrorKind::Unavailable, operation, message)
}

/// The error for a response that is the service's JSON, but violates the protocol.
pub(crate) fn malformed(operation: &'static str, what: &str) -> Error {
    let message =
        format!("the lock service answered with {what}; check that its version matches this client's");
    Error::new(ErrorKind::Unexpected, operation, message).with_outcome(Outcome::Unknown)
}

/// The error for a try that found the lock busy while an earlier attempt of the same try is still unanswered. The caller must set
/// the error's `Outcome`.
pub(crate) fn try_in_doubt() -> Error {
    let message = "the lock is taken, but an earlier attempt of this request got no answer; check the service and the network";
    Error::new(ErrorKind::Unavailable, "join", message)
}

pub(crate) fn not_removed() -> Error {
    let message = "the removal was acknowledged, but the claim is unchanged; a proxy may have answered in place of the lock \
                   service, or the claim belongs to another program";
    foreign_reply(ErrorKind::Unavailable, "unlock", message)
}

pub(crate) fn runtime_ended(operation: &'static str) -> Error {
    Error::new(
        ErrorKind::Closed,
        operation,
        "the runtime in which the engine was opened has ended; connect again",
    )
    .with_outcome(Outcome::Unknown)
}
