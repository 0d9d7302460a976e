//! The API server's requests, and what their responses mean.

use std::time::Duration;

use hyper::body::Bytes;
use hyper::header::RETRY_AFTER;
use hyper::http::response::Parts;
use hyper::{Method, StatusCode};
use leasehold_core::Result;
use leasehold_core::kit::retry::Attempts;
use serde_json::{Value, json};

use crate::error;
use crate::record::Lease;

const GROUP: &str = "coordination.k8s.io";
/// The most Leases in one page of a list.
const PAGE: usize = 500;
/// The pause after a 429 response without `Retry-After`. `PAUSE_MAX` is the longest pause that the client obeys.
const PAUSE_DEFAULT: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// One request.
pub(crate) struct Call<'a> {
    /// The caller's operation, for errors.
    pub(crate) operation: &'static str,
    pub(crate) method: Method,
    /// The URL's path and query.
    pub(crate) path: String,
    pub(crate) body: Bytes,
    /// The `kind` of a successful response.
    pub(crate) kind: &'static str,
    /// Tracks the attempts of a request that changes something. `None` for a read.
    pub(crate) attempts: Option<&'a Attempts>,
    /// If a held lock depends on this request, that lock's TTL. The rate limiter gives such requests priority.
    pub(crate) holder_ttl: Option<Duration>,
}

/// The path of a namespace's Leases.
fn leases(namespace: &str) -> String {
    format!("/apis/{GROUP}/v1/namespaces/{namespace}/leases")
}

fn escape(text: &str) -> String {
    let escape = |byte: u8| match byte.is_ascii_alphanumeric() {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    text.bytes().map(escape).collect()
}

impl Call<'_> {
    fn new(operation: &'static str, kind: &'static str, path: String) -> Self {
        Self {
            operation,
            method: Method::GET,
            path,
            body: Bytes::new(),
            kind,
            attempts: None,
            holder_ttl: None,
        }
    }

    /// Reads the discovery document of the Leases' API group, which every authenticated user may do.
    pub(crate) fn discover() -> Self {
        Self::new("connect", "APIResourceList", format!("/apis/{GROUP}/v1"))
    }

    /// Asks whether the server is ready. Only the status of the response matters.
    pub(crate) fn readiness() -> Self {
        Self::new("connect", "", "/readyz".to_owned())
    }

    pub(crate) fn get(operation: &'static str, namespace: &str, key: &str) -> Self {
        Self::new(operation, "Lease", format!("{}/{key}", leases(namespace)))
    }

    pub(crate) fn put(operation: &'static str, namespace: &str, lease: &Lease) -> Self {
        Self {
            method: Method::PUT,
            body: lease.to_json().into(),
            ..Self::get(operation, namespace, lease.key())
        }
    }

    /// Deletes a Lease, unless its `uid` or `resourceVersion` differs from that in `preconditions`.
    pub(crate) fn delete(namespace: &str, key: &str, preconditions: &Value) -> Self {
        let options = json!({"apiVersion": "v1", "kind": "DeleteOptions", "preconditions": preconditions});
        Self {
            method: Method::DELETE,
            body: options.to_string().into(),
            ..Self::get("prune", namespace, key)
        }
    }

    /// Lists one page of Leases. `after` is the `continue` token of the previous page, or empty for the first page.
    pub(crate) fn list(namespace: &str, labels: &str, after: &str) -> Self {
        let query = format!("limit={PAGE}&labelSelector={}&continue={}", escape(labels), escape(after));
        Self::new("look", "LeaseList", format!("{}?{query}", leases(namespace)))
    }

    /// Watches one Lease. The request has no `resourceVersion`, because that of an idle Lease is too old for the server to start
    /// a watch from.
    pub(crate) fn watch(namespace: &str, key: &str) -> Self {
        Self::new(
            "watch",
            "Lease",
            format!("{}?watch=true&fieldSelector=metadata.name%3D{key}", leases(namespace)),
        )
    }

    /// Asks whether this user is allowed to use `verb` on all Leases of the namespace.
    pub(crate) fn review(namespace: &str, verb: &str) -> Self {
        let what = json!({"namespace": namespace, "verb": verb, "group": GROUP, "resource": "leases"});
        let body = json!({"spec": {"resourceAttributes": what}}).to_string().into();
        let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews".to_owned();
        Self { method: Method::POST, body, ..Self::new("examine", "SelfSubjectAccessReview", path) }
    }

    /// Whether this request reads or writes a single Lease.
    pub(crate) fn is_for_lease(&self) -> bool {
        self.kind == "Lease"
    }

    /// The object in a response. `None` means that the Lease to read does not exist, or that the condition of a write failed.
    pub(crate) fn decode(&self, namespace: &str, status: StatusCode, body: &[u8]) -> Result<Option<Value>> {
        let json: Value = serde_json::from_slice(body).unwrap_or_default();
        let is_deleted = self.method == Method::DELETE && json["status"] == "Success";
        if status.is_success() && (json["kind"] == self.kind || is_deleted) {
            return Ok(Some(json));
        }
        // Only a `Status` object from the API server counts, because a proxy's 404 must not be mistaken for a free lock.
        let is_about_lease = self.is_for_lease() && json["kind"] == "Status";
        let is_absent = match status {
            StatusCode::NOT_FOUND => json["details"]["kind"] == "leases",
            StatusCode::CONFLICT => self.method != Method::GET,
            // The request tried to create a Lease that already exists.
            StatusCode::UNPROCESSABLE_ENTITY => {
                json["details"]["causes"][0]["field"] == "metadata.resourceVersion"
            }
            _ => false,
        };
        match is_about_lease && is_absent {
            true => Ok(None),
            false => Err(error::refused(self.operation, namespace, status, &json, body)),
        }
    }
}

/// The pause that a response asks for.
pub(crate) fn retry_after(head: &Parts) -> Option<Duration> {
    let seconds = head.headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.trim().parse().ok());
    let pause = seconds.map(Duration::from_secs).map(|pause| pause.min(PAUSE_MAX));
    (head.status == StatusCode::TOO_MANY_REQUESTS).then(|| pause.unwrap_or(PAUSE_DEFAULT))
}
