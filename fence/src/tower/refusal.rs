//! The responses to refused requests.

use std::fmt;

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde_json::json;

use super::HEADER;
use crate::Stale;

/// The characters that gRPC percent-encodes in a status message.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// The metadata keys of a gRPC status for the refused token and for the mark.
const PRESENTED: &str = "fencing-token-presented";
const SEEN: &str = "fencing-token-seen";

/// Why a request is refused.
#[derive(Debug)]
pub(super) enum Refusal {
    Missing,
    Malformed(leasehold_core::Error),
    OtherLock {
        presented: String,
        expected: String,
    },
    OtherRoot {
        presented: String,
        expected: String,
    },
    Stale(Stale),
    /// The handler had started when a later holder arrived.
    Interrupted(Stale),
}

impl Refusal {
    fn status(&self) -> StatusCode {
        match self {
            Self::Missing => StatusCode::PRECONDITION_REQUIRED,
            Self::Malformed(_) | Self::OtherLock { .. } | Self::OtherRoot { .. } => StatusCode::BAD_REQUEST,
            Self::Stale(_) | Self::Interrupted(_) => StatusCode::CONFLICT,
        }
    }

    /// The response, in the protocol of the request.
    pub(super) fn respond<B: From<String>>(&self, is_grpc: bool) -> Response<B> {
        if !is_grpc {
            return self.problem();
        }
        self.grpc::<String>().map(B::from)
    }

    fn problem<B: From<String>>(&self) -> Response<B> {
        let status = self.status();
        let mut problem = json!({
            "type": "about:blank",
            "title": status.canonical_reason(),
            "status": status.as_u16(),
            "detail": self.to_string(),
        });
        if let Self::Stale(stale) | Self::Interrupted(stale) = self {
            // The tokens are sent as strings, because some JSON parsers lose digits of large numbers.
            problem["presented"] = json!(stale.presented.to_string());
            problem["seen"] = json!(stale.seen.to_string());
        }
        let mut response = Response::new(B::from(problem.to_string()));
        *response.status_mut() = status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        response
    }

    /// A headers-only gRPC response.
    ///
    /// A stale caller must lock and read again, which is the meaning of `ABORTED`, gRPC's equivalent of 409.
    /// `FAILED_PRECONDITION` is for a caller without a token.
    pub(super) fn grpc<B: Default>(&self) -> Response<B> {
        const INVALID_ARGUMENT: &str = "3";
        const FAILED_PRECONDITION: &str = "9";
        const ABORTED: &str = "10";
        let code = match self {
            Self::Missing => FAILED_PRECONDITION,
            Self::Malformed(_) | Self::OtherLock { .. } | Self::OtherRoot { .. } => INVALID_ARGUMENT,
            Self::Stale(_) | Self::Interrupted(_) => ABORTED,
        };
        let mut response = Response::new(B::default());
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers.insert("grpc-status", HeaderValue::from_static(code));
        let text = self.to_string();
        let text = utf8_percent_encode(&text, ESCAPED).to_string();
        if let Ok(text) = HeaderValue::try_from(text) {
            headers.insert("grpc-message", text);
        }
        if let Self::Stale(stale) | Self::Interrupted(stale) = self {
            headers.insert(PRESENTED, HeaderValue::from(stale.presented.get()));
            headers.insert(SEEN, HeaderValue::from(stale.seen));
        }
        response
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing => {
                write!(
                    f,
                    "this request needs a lock: send its token as `{HEADER}: exclusive:34:inventory/42`"
                )
            }
            Self::Malformed(why) => write!(f, "{HEADER}: {why}"),
            Self::OtherLock { presented, expected } => {
                write!(
                    f,
                    "this resource is under the lock `{expected}`, but the token belongs to `{presented}`"
                )
            }
            Self::OtherRoot { presented, expected } => write!(
                f,
                "this resource is in the hierarchy `{expected}`, but the token's root is `{presented}`; lock a node of `{expected}`"
            ),
            Self::Stale(stale) => stale.fmt(f),
            Self::Interrupted(stale) => {
                write!(f, "{stale}; the request was interrupted and may have been handled in part")
            }
        }
    }
}
