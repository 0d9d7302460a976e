//! Converts S3's failures into leasehold errors, with messages for users.

use std::fmt;

use hyper::StatusCode;
use leasehold_aws::{Fault, excerpt};
use leasehold_core::kit::http::Response;
use leasehold_core::kit::outage::foreign_reply;
use leasehold_core::mark::Mark;
use leasehold_core::{Error, ErrorKind, Outcome};
use serde::Deserialize;

/// The remedy for a store without conditional writes.
const USE_ANOTHER: &str =
    "use a store or a version that supports `If-Match` and `If-None-Match` on writes, or another engine";
/// A remedy that is added to every denied write, because S3 does not say which condition of a policy the write has failed.
const ADD_HEADERS: &str =
    "if the bucket demands encryption or an ACL, set `sse`, `sse_kms_key_id` or `acl` in the engine URL";

/// The kind of a request, which decides the permission that it needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Get,
    Put,
    List,
    GetLifecycle,
}

/// The bucket, as messages name it.
#[derive(Clone, Copy)]
pub(crate) struct Target<'a> {
    pub(crate) name: &'a str,
    pub(crate) prefix: &'a str,
    pub(crate) region: &'a str,
}

/// What an error message needs to know about the request that failed.
#[derive(Clone, Copy)]
pub(crate) struct Call<'a> {
    pub(crate) bucket: Target<'a>,
    pub(crate) operation: &'static str,
    pub(crate) action: Action,
}

/// The body of an error response. It is empty if the response is not S3's.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Body {
    code: String,
    message: String,
    region: String,
}

fn body(response: &Response) -> Body {
    quick_xml::de::from_reader(&*response.body).unwrap_or_default()
}

/// The error code of a response, or the empty string if there is none.
pub(crate) fn code(response: &Response) -> String {
    body(response).code
}

impl Action {
    /// The remedy that names the IAM permissions for this action.
    pub(crate) fn grant(self, bucket: Target<'_>) -> String {
        let partition = match bucket.region {
            region if region.starts_with("cn-") => "aws-cn",
            region if region.starts_with("us-gov-") => "aws-us-gov",
            _ => "aws",
        };
        let arn = format!("arn:{partition}:s3:::{}", bucket.name);
        let objects = format!("{arn}/{}*", bucket.prefix);
        match self {
            // Without ListBucket, S3 denies the read of a missing key.
            Self::Get => format!("allow s3:GetObject on {objects} and s3:ListBucket on {arn}"),
            Self::Put => format!("allow s3:PutObject and s3:GetObject on {objects}; {ADD_HEADERS}"),
            Self::List => format!("allow s3:ListBucket on {arn}"),
            Self::GetLifecycle => format!("allow s3:GetLifecycleConfiguration on {arn}"),
        }
    }
}

impl Call<'_> {
    /// Converts a response that is neither a success nor a failed condition into a fault.
    pub(crate) fn refused(self, response: &Response) -> Fault {
        let (status, Body { code, message, region }) = (response.head.status, body(response));
        // A response without an error code may be a proxy's, which gives its reason as plain text, so quote its body. Do
        // not quote the body of a success, because it may be another program's data.
        let words = match code.is_empty() {
            true if status.is_success() => "without the expected headers or content".to_owned(),
            true => excerpt(&response.body),
            false => format!("{}: {}", excerpt(code.as_bytes()), excerpt(message.as_bytes())),
        };
        let reason = format!("{} {words}", status.as_str());
        let new =
            |kind, message: &str| Error::new(kind, self.operation, format!("{message} ({})", reason.trim()));
        let again =
            |message| Fault::Again(new(ErrorKind::Unavailable, message).with_outcome(Outcome::Unknown));
        let (bucket, signed_for) = (self.bucket.name, self.bucket.region);
        let header = response.head.headers.get("x-amz-bucket-region");
        let region = excerpt(header.map_or(region.as_bytes(), |header| header.as_bytes()));
        let is_misdirected = status.is_redirection() || status == StatusCode::BAD_REQUEST;
        let is_about = |topics: &[&str]| {
            matches!(status.as_u16(), 400 | 403 | 501)
                && !code.is_empty()
                && topics.iter().any(|topic| words.to_ascii_lowercase().contains(topic))
        };
        Fault::Failed(match code.as_str() {
            _ if is_misdirected && !region.is_empty() && region != *signed_for => new(
                ErrorKind::InvalidInput,
                &format!(
                    "the bucket `{bucket}` is in {region}, not in {signed_for}; write `region={region}` in the engine URL"
                ),
            ),
            "PermanentRedirect" | "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException" => {
                new(
                    ErrorKind::InvalidInput,
                    &format!(
                        "the bucket `{bucket}` is not served for {signed_for}; check `region=` and `endpoint=` in the engine URL"
                    ),
                )
            }
            "NoSuchBucket" | "InvalidBucketName" => new(
                ErrorKind::InvalidInput,
                &format!("there is no bucket `{bucket}`; create it, or correct the engine URL"),
            ),
            "AccessDenied" | "AllAccessDisabled" => new(
                ErrorKind::Denied,
                &format!("the credentials lack a permission; {}", self.action.grant(self.bucket)),
            )
            .with_mark(Mark::Forbidden),
            "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "InvalidToken" | "InvalidTokenId" => new(
                ErrorKind::Denied,
                "the store does not accept these credentials; check the access key, its secret and any session token",
            ),
            "ExpiredToken" | "TokenRefreshRequired" => {
                new(ErrorKind::Denied, "the AWS credentials have expired; log in again")
            }
            "RequestTimeTooSkewed" => new(
                ErrorKind::Denied,
                "this machine's clock is too far from the store's; set it, and run NTP",
            ),
            "KMS.ThrottlingException" | "ThrottlingException" => {
                return again("KMS is throttling the store; enable S3 Bucket Keys");
            }
            _ if is_about(&["kms", "encrypt"]) => new(
                ErrorKind::Unsupported,
                "the store cannot use this encryption; check its KMS key, and `sse` and `sse_kms_key_id` in the engine URL",
            ),
            "AccessControlListNotSupported" => {
                new(ErrorKind::InvalidInput, "the bucket has no ACLs; remove `acl` from the engine URL")
            }
            "BadDigest" => return again("the request was damaged on its way to the store"),
            _ if is_about(&["checksum", "md5"]) => new(
                ErrorKind::Unsupported,
                "the store demands another checksum than `Content-MD5`; use another bucket",
            ),
            "NotImplemented" if self.action == Action::Put => {
                new(ErrorKind::Unsupported, &format!("the store has no conditional writes; {USE_ANOTHER}"))
            }
            code if code.starts_with("SlowDown") || status == StatusCode::TOO_MANY_REQUESTS => {
                return again(
                    "the store is throttling requests; hold fewer locks, or use a longer TTL or `poll`",
                );
            }
            // S3 redirects for a while after a bucket has been created.
            "RequestTimeout" | "TemporaryRedirect" => return again("the request failed in the store"),
            _ if status.is_server_error() || status == StatusCode::REQUEST_TIMEOUT => {
                return again("the request failed in the store");
            }
            "" => foreign(self.operation, reason.trim()),
            _ => new(ErrorKind::Unexpected, "the store refused the request"),
        })
    }
}

/// The error for a response that does not have the form that S3's would have.
pub(crate) fn foreign(operation: &'static str, why: impl fmt::Display) -> Error {
    let message = format!("the response is not from S3 ({why}); check `endpoint=` in the engine URL");
    foreign_reply(ErrorKind::Unexpected, operation, message)
}

/// The error for a store that has applied a write whose condition was false.
pub(crate) fn ignores(operation: &'static str, header: &str) -> Error {
    let message = format!(
        "the store ignores `{header}` on writes, so its locks would not exclude each other; {USE_ANOTHER}"
    );
    Error::new(ErrorKind::Unsupported, operation, message)
}

/// The error for a store that refuses writes whose condition is true.
pub(crate) fn never_matches(operation: &'static str) -> Error {
    let message = "the store refuses `If-Match` with an object's own ETag, so a lock could not be renewed or released; upgrade the \
                   store, and let any proxy forward both headers unchanged";
    Error::new(ErrorKind::Unsupported, operation, message)
}

pub(crate) fn probe_contended(operation: &'static str) -> Error {
    let message = "the object `_probe` changed during every check of conditional writes; try again";
    Error::new(ErrorKind::Unavailable, operation, message)
}
