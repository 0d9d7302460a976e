//! An HTTP request as plain data, and the encoding of its query.

use std::sync::OnceLock;

use hyper::body::Bytes;
use leasehold_core::Query;
use leasehold_core::kit::retry::Attempts;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;

use crate::wire::PAGE_MAX;

/// A request that may be sent several times.
pub(crate) struct Call {
    pub(crate) operation: &'static str,
    pub(super) path: String,
    pub(super) body: Option<Bytes>,
    pub(crate) attempts: Attempts,
    /// For a `leave`: the positions in the batch of the claims that the service reported as already missing.
    pub(crate) missing: OnceLock<Vec<usize>>,
}

impl Call {
    pub(crate) fn get(operation: &'static str, path: impl Into<String>) -> Self {
        Self {
            operation,
            path: path.into(),
            body: None,
            attempts: Attempts::default(),
            missing: OnceLock::new(),
        }
    }

    pub(crate) fn post(operation: &'static str, path: &str, body: &impl Serialize) -> Self {
        let body = serde_json::to_vec(body).expect("the wire types have only strings, numbers and lists");
        Self { body: Some(body.into()), ..Self::get(operation, path) }
    }
}

/// Encodes the value of a query parameter.
pub(crate) fn encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// The query string for a page of a listing.
pub(crate) fn page_parameters(query: &Query) -> String {
    let (prefix, limit) = (encode(&query.prefix), query.limit.clamp(1, PAGE_MAX));
    let after =
        query.after.as_ref().map(|name| format!("&after={}", encode(name.as_str()))).unwrap_or_default();
    format!("limit={limit}&prefix={prefix}{after}")
}
