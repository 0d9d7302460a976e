//! Failures of the network and of signing, as leasehold errors.

use std::error::Error as StdError;

use leasehold_core::kit::http::{Failure, proxy_note};
use leasehold_core::{Error, ErrorKind, Outcome, tls};
use reqsign_core::ErrorKind as Signing;

use crate::Service;

/// Why an attempt has failed. The error's outcome says whether the attempt may have been applied.
#[derive(Debug)]
pub enum Fault {
    /// A retry may succeed.
    Again(Error),
    /// A retry would fail too.
    Failed(Error),
}

/// The start of a server's text, on one line, for an error message.
pub fn excerpt(body: &[u8]) -> String {
    const CHARS_MAX: usize = 200;
    let text = String::from_utf8_lossy(body);
    text.trim().chars().take(CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// An error with its sources, on one line.
pub(crate) fn causes(error: &(dyn StdError + 'static)) -> String {
    let mut line = String::new();
    for cause in std::iter::successors(Some(error), |&error| error.source()) {
        let cause = cause.to_string();
        if !line.contains(cause.trim()) {
            line += if line.is_empty() { "" } else { ": " };
            line += cause.trim();
        }
    }
    line
}

/// The error for a mistake in the engine URL, or in the environment variables that complete it.
pub fn refuse(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidInput, "engine URL", message)
}

pub(crate) fn timed_out(service: Service, operation: &'static str) -> Error {
    Error::new(
        ErrorKind::Unavailable,
        operation,
        format!("{} does not answer in time{}", service.title, proxy_note()),
    )
    .with_outcome(Outcome::Unknown)
}

pub(crate) fn no_response(service: Service, operation: &'static str, failure: Failure) -> Error {
    let (title, causes) = (service.title, causes(&failure));
    let error = match failure {
        Failure::NotSent(_) => {
            let advice = match failure.find() {
                Some(rustls::Error::InvalidMessage(_)) => {
                    "the endpoint does not use TLS; write `endpoint=http://…`"
                }
                Some(error) => tls::advice(error),
                None => "check `region=` or `endpoint=` in the engine URL, and the network",
            };
            Error::new(
                ErrorKind::Unavailable,
                operation,
                format!("{title} cannot be reached ({causes}); {advice}{}", proxy_note()),
            )
        }
        Failure::Broken(_) => Error::new(
            ErrorKind::Unavailable,
            operation,
            format!("the connection to {title} broke: {causes}"),
        )
        .with_outcome(Outcome::Unknown),
    };
    error.with_source(failure)
}

/// The error for a request that was not applied, because usable credentials did not arrive in time.
pub(crate) fn no_credentials_yet(operation: &'static str, refresh_failure: Option<String>) -> Error {
    let message = match refresh_failure {
        Some(reason) => format!("the AWS credentials cannot be refreshed: {reason}"),
        None => "the AWS credentials did not arrive in time; log in again, or if their provider is slow, \
                 write `timeout=2m` in the engine URL"
            .to_owned(),
    };
    Error::new(ErrorKind::Unavailable, operation, message)
}

/// The error for a request that cannot be built or signed for an unexpected reason.
pub(crate) fn unsigned(operation: &'static str, why: &str) -> Error {
    Error::new(ErrorKind::Unexpected, operation, format!("the request cannot be signed: {why}"))
}

/// Converts an error of the signer or of a credential provider, and decides whether a retry may succeed.
pub(crate) fn signing(operation: &'static str, why: reqsign_core::Error) -> Fault {
    match why.kind() {
        _ if why.is_retryable() => Fault::Again(Error::new(ErrorKind::Unavailable, operation, causes(&why))),
        Signing::ConfigInvalid => Fault::Failed(Error::new(ErrorKind::Denied, operation, causes(&why))),
        _ => Fault::Failed(unsigned(operation, &why.to_string())),
    }
}
