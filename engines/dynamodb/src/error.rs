//! Converts DynamoDB failures into leasehold errors, with messages for users.

use std::error::Error as StdError;
use std::{fmt, io};

use hyper::StatusCode;
use leasehold_core::{Error, ErrorKind, Outcome, tls};
use reqsign_core::ErrorKind as Signing;
use serde_json::Value;

use crate::endpoint::Endpoint;

/// How the error of a table begins that is not there.
const NOT_THERE: &str = "there is no such table";
/// How that of a table begins that is there.
const IN_USE: &str = "the table already exists or is in use";
/// How the error begins if IAM denies the operation.
const FORBIDDEN: &str = "the AWS credentials lack a permission";
/// Throttling and conflicts: the request was not applied, and AWS says to retry it.
const REJECTED_FOR_NOW: [&str; 8] = [
    "ItemCollectionSizeLimitExceededException",
    "LimitExceededException",
    "ProvisionedThroughputExceededException",
    "ReplicatedWriteConflictException",
    "RequestLimitExceeded",
    "Throttling",
    "ThrottlingException",
    "TransactionConflictException",
];
/// How many characters of a response that is not DynamoDB's appear in an error.
const EXCERPT_MAX: usize = 200;

/// Why there is no answer.
#[derive(Debug)]
pub(crate) enum Fault {
    /// The condition was not met; the item as it is, if the server says so.
    Condition(Option<Value>),
    /// Asking again may help.
    Again(Error),
    /// It does not.
    Failed(Error),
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

/// The start of a response body, on one line.
fn excerpt(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    text.trim().chars().take(EXCERPT_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// No answer in time.
pub(crate) fn late(operation: &'static str) -> Error {
    Error::new(ErrorKind::Unavailable, operation, "DynamoDB does not answer in time")
        .with_outcome(Outcome::Unknown)
}

/// The TLS error among the causes. An I/O error does not give the error that it wraps as its source.
fn tls_error<'a>(why: &'a (dyn StdError + 'static)) -> Option<&'a rustls::Error> {
    let cause = |why: &&'a (dyn StdError + 'static)| match why.downcast_ref::<io::Error>() {
        Some(error) => error.get_ref().map(|inner| inner as _),
        None => (*why).source(),
    };
    std::iter::successors(Some(why), cause).find_map(|why| why.downcast_ref())
}

/// Whether the server's certificate was refused.
pub(crate) fn is_untrusted(why: &(dyn StdError + 'static)) -> bool {
    matches!(tls_error(why), Some(rustls::Error::InvalidCertificate(_)))
}

/// No server was reached, so nothing was sent.
pub(crate) fn not_reached(operation: &'static str, why: impl StdError + Send + Sync + 'static) -> Error {
    let advice = match tls_error(&why) {
        Some(rustls::Error::InvalidMessage(_)) => "the endpoint does not use TLS; write `endpoint=http://…`",
        Some(error) => tls::advice(error),
        None => "check `region=` or `endpoint=` in the engine URL, and the network",
    };
    let message = format!("DynamoDB cannot be reached ({}); {advice}", causes(&why));
    Error::new(ErrorKind::Unavailable, operation, message).with_source(why)
}

/// The connection ended before the answer did.
pub(crate) fn broken(operation: &'static str, why: impl StdError + Send + Sync + 'static) -> Error {
    Error::new(
        ErrorKind::Unavailable,
        operation,
        format!("the connection to DynamoDB broke: {}", causes(&why)),
    )
    .with_outcome(Outcome::Unknown)
    .with_source(why)
}

/// Nothing was sent: nobody has said yet who we are.
pub(crate) fn no_credentials_yet(operation: &'static str, refresh_failure: Option<String>) -> Error {
    let message = match refresh_failure {
        Some(reason) => format!("the AWS credentials cannot be refreshed: {reason}"),
        None => "the AWS credentials did not arrive in time; log in again, or if their provider is slow, \
                 write `timeout=10s` in the engine URL"
            .to_owned(),
    };
    Error::new(ErrorKind::Unavailable, operation, message)
}

/// A request that cannot be built.
pub(crate) fn unsigned(operation: &'static str, why: &str) -> Error {
    Error::new(ErrorKind::Unexpected, operation, format!("the request cannot be signed: {why}"))
}

/// A request that could not be signed.
pub(crate) fn signing(operation: &'static str, why: reqsign_core::Error) -> Fault {
    match why.kind() {
        _ if why.is_retryable() => Fault::Again(Error::new(ErrorKind::Unavailable, operation, causes(&why))),
        Signing::ConfigInvalid => Fault::Failed(Error::new(ErrorKind::Denied, operation, causes(&why))),
        Signing::CredentialInvalid | Signing::PermissionDenied => {
            let message = format!("the AWS credentials cannot be used: {why}");
            Fault::Failed(Error::new(ErrorKind::Denied, operation, message).with_source(why))
        }
        _ => Fault::Failed(unsigned(operation, &why.to_string())),
    }
}

/// An answer that is not what was asked for.
pub(crate) fn refused(
    operation: &'static str,
    status: StatusCode,
    body: &[u8],
    endpoint: &Endpoint,
) -> Fault {
    let mut said: Value = serde_json::from_slice(body).unwrap_or_default();
    let code = said["__type"].as_str().unwrap_or_default();
    let code = code.rsplit_once('#').map_or(code, |(_, code)| code).to_owned();
    // A proxy gives its reason as text.
    let words = ["message", "Message"].iter().find_map(|key| said[*key].as_str());
    let words = words.map_or_else(|| excerpt(body), str::to_owned);
    let new = |kind, message: String| Error::new(kind, operation, message);
    let reason = || [status.as_str(), &code, &words].join(" ").replace("  ", " ");
    let error = match code.as_str() {
        "ConditionalCheckFailedException" => {
            return Fault::Condition(Some(said["Item"].take()).filter(Value::is_object));
        }
        code if REJECTED_FOR_NOW.contains(&code) || status == StatusCode::TOO_MANY_REQUESTS => {
            let message =
                format!("DynamoDB is throttling this table or lock, or a write conflicted: {}", reason());
            return Fault::Again(new(ErrorKind::Unavailable, message));
        }
        "ResourceNotFoundException" => new(
            ErrorKind::InvalidInput,
            format!(
                "{NOT_THERE} in {}; `leasehold schema dynamodb --apply` creates it ({words})",
                endpoint.region
            ),
        ),
        "ResourceInUseException" => new(ErrorKind::InvalidInput, format!("{IN_USE}: {words}")),
        "AccessDeniedException" => new(
            ErrorKind::Denied,
            format!(
                "{FORBIDDEN}; they need dynamodb:DescribeTable, GetItem, UpdateItem, and Scan to list locks ({words})"
            ),
        ),
        "ExpiredTokenException" | "ExpiredToken" => {
            new(ErrorKind::Denied, format!("the AWS credentials have expired; log in again ({words})"))
        }
        "InvalidSignatureException"
            if words.contains("Signature expired") || words.contains("not yet current") =>
        {
            new(ErrorKind::Denied, format!("this machine's clock is too far off for AWS; set it ({words})"))
        }
        "UnrecognizedClientException"
        | "InvalidSignatureException"
        | "MissingAuthenticationTokenException"
        | "MissingAuthenticationToken"
        | "IncompleteSignatureException"
        | "InvalidClientTokenId" => new(
            ErrorKind::Denied,
            format!(
                "AWS does not know these credentials in {}; check them, and `region=` in the engine URL ({words})",
                endpoint.region
            ),
        ),
        code if status.is_server_error()
            || status == StatusCode::REQUEST_TIMEOUT
            || code.starts_with("RequestTimeout") =>
        {
            let message = format!("the request failed in DynamoDB: {}", reason());
            return Fault::Again(new(ErrorKind::Unavailable, message).with_outcome(Outcome::Unknown));
        }
        "" => odd(operation, reason()),
        code => new(ErrorKind::Unexpected, format!("DynamoDB returned {code}: {words}")),
    };
    Fault::Failed(error)
}

/// What a server has answered makes no sense to us.
pub(crate) fn odd(operation: &'static str, why: impl fmt::Display) -> Error {
    let message = format!("the response is not from DynamoDB: {why}; check `endpoint=` in the engine URL");
    Error::new(ErrorKind::Unexpected, operation, message).with_outcome(Outcome::Unknown)
}

/// An item of the table is not one of ours. It has not been touched.
pub(crate) fn not_ours(operation: &'static str, key: &str, why: impl fmt::Display) -> Error {
    let message = format!(
        "the item `{key}` is not a leasehold lock ({why}), and was left unchanged; use a separate table for locks"
    );
    Error::new(ErrorKind::Corrupt, operation, message)
}

/// A claim that would not fit into an item even if it were the only one.
pub(crate) fn too_large(owner_bytes: usize) -> Error {
    let message = format!(
        "an owner of {owner_bytes} bytes does not fit into a DynamoDB item of 400 KB; use a shorter owner"
    );
    Error::new(ErrorKind::InvalidInput, "lock", message)
}

/// `takeover_margin` on a server that does not reveal its clock.
pub(crate) fn no_date() -> Error {
    let message = "`takeover_margin` needs the `Date` header, which the server's responses lack; remove the option from the \
                   engine URL, or let the proxy forward that header";
    Error::new(ErrorKind::Unsupported, "connect", message)
}

/// Whether IAM denies the operation to valid credentials.
pub(crate) fn is_forbidden(error: &Error) -> bool {
    error.to_string().starts_with(FORBIDDEN)
}

/// Whether there is no such table.
pub(crate) fn is_not_there(error: &Error) -> bool {
    error.to_string().starts_with(NOT_THERE)
}

/// Whether a table cannot be made because it is there.
pub(crate) fn is_there_already(error: &Error) -> bool {
    error.to_string().starts_with(IN_USE)
}

/// Whether a table deletes by this attribute already.
pub(crate) fn is_enabled_already(error: &Error) -> bool {
    error.to_string().contains("TimeToLive is already enabled")
}
