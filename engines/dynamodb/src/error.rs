//! Converts DynamoDB failures into leasehold errors, with messages for users.

use std::fmt;

use hyper::StatusCode;
use leasehold_aws::{Fault, excerpt};
use leasehold_core::kit::http::Response;
use leasehold_core::kit::outage::foreign_reply;
use leasehold_core::mark::Mark;
use leasehold_core::{Error, ErrorKind, Outcome};
use serde_json::Value;

/// The table does not exist.
pub(crate) const NO_TABLE: Mark = Mark::OfEngine1;
/// The table already exists, or is being changed.
pub(crate) const TABLE_IN_USE: Mark = Mark::OfEngine2;
/// The table's expiry of items is already enabled.
pub(crate) const TTL_ENABLED: Mark = Mark::OfEngine3;

/// Throttling and conflicts: the request was not applied, and AWS says to retry it.
const RETRYABLE: [&str; 8] = [
    "ItemCollectionSizeLimitExceededException",
    "LimitExceededException",
    "ProvisionedThroughputExceededException",
    "ReplicatedWriteConflictException",
    "RequestLimitExceeded",
    "Throttling",
    "ThrottlingException",
    "TransactionConflictException",
];

/// The name of the exception in a response's JSON, or the empty string if there is none.
pub(crate) fn code(json: &Value) -> &str {
    let code = json["__type"].as_str().unwrap_or_default();
    code.rsplit_once('#').map_or(code, |(_, code)| code)
}

/// Converts a response that is neither a success nor a failed condition into a fault. `json` is its body, or null.
pub(crate) fn refused(operation: &'static str, response: &Response, json: &Value, region: &str) -> Fault {
    let (status, code) = (response.head.status, code(json));
    // DynamoDB gives its reason in a JSON field, whereas a proxy gives it as plain text.
    let words = ["message", "Message"].iter().find_map(|key| json[*key].as_str());
    let words = words.map_or_else(|| excerpt(&response.body), str::to_owned);
    let new = |kind, message: String| Error::new(kind, operation, message);
    let reason = || [status.as_str(), code, &words].join(" ").replace("  ", " ");
    let error = match code {
        code if RETRYABLE.contains(&code) || status == StatusCode::TOO_MANY_REQUESTS => {
            let message =
                format!("DynamoDB is throttling this table or lock, or a write conflicted: {}", reason());
            let outcome = if code.is_empty() { Outcome::Unknown } else { Outcome::NotApplied };
            return Fault::Again(new(ErrorKind::Unavailable, message).with_outcome(outcome));
        }
        "ResourceNotFoundException" => new(
            ErrorKind::InvalidInput,
            format!("there is no such table in {region}; `leasehold schema dynamodb --apply` creates it ({words})"),
        ).with_mark(NO_TABLE),
        "ResourceInUseException" => new(ErrorKind::InvalidInput, format!("the table already exists or is in use: {words}")).with_mark(TABLE_IN_USE),
        "AccessDeniedException" => new(
            ErrorKind::Denied,
            format!(
                "the AWS credentials lack a permission; they need dynamodb:DescribeTable, GetItem, UpdateItem, and Scan to \
                 list locks ({words})"
            ),
        ).with_mark(Mark::Forbidden),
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
                "AWS does not know these credentials in {region}; check them, and `region=` in the engine URL ({words})"
            ),
        ),
        code if status.is_server_error()
            || status == StatusCode::REQUEST_TIMEOUT
            || code.starts_with("RequestTimeout") =>
        {
            let message = format!("the request failed in DynamoDB: {}", reason());
            return Fault::Again(new(ErrorKind::Unavailable, message).with_outcome(Outcome::Unknown));
        }
        // These operations are sent only after DynamoDB has answered a `DescribeTable`. So the endpoint is right, and this
        // response probably comes from a proxy during an outage.
        "" if matches!(operation, "GetItem" | "UpdateItem" | "Scan") => foreign_reply(
            ErrorKind::Unexpected,
            operation,
            format!("the response is not from DynamoDB: {}", reason()),
        ),
        "" => malformed(operation, reason()),
        code => new(ErrorKind::Unexpected, format!("DynamoDB returned {code}: {words}")),
    };
    // DynamoDB has no code of its own for this.
    let is_ttl_enabled = words.contains("TimeToLive is already enabled");
    Fault::Failed(if is_ttl_enabled { error.with_mark(TTL_ENABLED) } else { error })
}

/// The error for a response that does not have the form that DynamoDB's would have.
pub(crate) fn malformed(operation: &'static str, why: impl fmt::Display) -> Error {
    let message = format!("the response is not from DynamoDB: {why}; check `endpoint=` in the engine URL");
    Error::new(ErrorKind::Unexpected, operation, message).with_outcome(Outcome::Unknown)
}

/// The error for an item that cannot be decoded as a lock. The item is left unchanged.
pub(crate) fn not_a_lock(operation: &'static str, key: &str, why: impl fmt::Display) -> Error {
    let message = format!(
        "the item `{key}` is not a leasehold lock ({why}), and was left unchanged; use a separate table for locks"
    );
    Error::new(ErrorKind::Corrupt, operation, message)
}

/// The error for a claim that would not fit into an item even if it were the only one.
pub(crate) fn too_large(owner_bytes: usize) -> Error {
    let message = format!(
        "an owner of {owner_bytes} bytes does not fit into a DynamoDB item of 400 KB; use a shorter owner"
    );
    Error::new(ErrorKind::InvalidInput, "lock", message)
}
