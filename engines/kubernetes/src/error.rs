//! Converts the API server's failures into leasehold errors, with messages for users.

use hyper::StatusCode;
use leasehold_core::kit::http::{Failure, proxy_note};
use leasehold_core::kit::outage::foreign_reply;
use leasehold_core::mark::Mark;
use leasehold_core::{Error, ErrorKind, Outcome};
use rustls::CertificateError;
use serde_json::Value;

/// The server has treated the request as anonymous.
pub(crate) const ANONYMOUS: Mark = Mark::OfEngine1;

/// The verbs that the engine uses on Leases.
pub(crate) const VERBS: [&str; 5] = ["get", "list", "watch", "create", "update"];
/// How many characters of another program's text appear in an error.
const EXCERPT_MAX: usize = 400;

/// The start of a text, on one line.
pub(crate) fn excerpt(text: &[u8]) -> String {
    let text = String::from_utf8_lossy(text);
    text.trim().chars().take(EXCERPT_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// The error for a kubeconfig or a service account that cannot be used.
pub(crate) fn invalid(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidInput, "connect", message)
}

/// The remedy for a missing permission.
pub(crate) fn grant(namespace: &str, user: Option<&str>) -> String {
    let is_plain = |user: &&str| user.chars().all(|c| c.is_ascii_alphanumeric() || ":@._-/".contains(c));
    format!(
        "check that the namespace `{namespace}` exists, and grant the rule `{{apiGroups: [coordination.k8s.io], resources: \
         [leases], verbs: [{}]}}` there: `kubectl -n {namespace} create role leasehold --verb={} --resource=leases`, then \
         `kubectl -n {namespace} create rolebinding leasehold --role=leasehold --user={}`",
        VERBS.join(", "),
        VERBS.join(","),
        user.filter(is_plain).unwrap_or("USER"),
    )
}

/// The error for a response that is neither a success nor a failed precondition. `json` is the parsed body, or null if the body
/// is not JSON.
pub(crate) fn refused(
    operation: &'static str,
    namespace: &str,
    status: StatusCode,
    json: &Value,
    body: &[u8],
) -> Error {
    let words = excerpt(json["message"].as_str().map_or(body, str::as_bytes));
    let new = |kind, message: String| Error::new(kind, operation, message);
    let user = words.split_once("User \"").and_then(|(_, rest)| Some(rest.split_once('"')?.0));
    let foreign_response = || foreign(operation, &format!("{status}: {words}"));
    match status.as_u16() {
        429 => new(
            ErrorKind::Unavailable,
            format!("the API server is throttling requests (429 {words}); try again later, or lower `rate`"),
        ),
        408 | 410 | 500.. => {
            new(ErrorKind::Unavailable, format!("the request failed in the API server: {status}: {words}"))
                .with_outcome(Outcome::Unknown)
        }
        401 => new(
            ErrorKind::Denied,
            format!(
                "the API server rejected the credentials ({words}); they may have expired, or belong to another cluster"
            ),
        ),
        _ if json["kind"] != "Status" || status.is_success() => foreign_response(),
        404 if json["details"]["kind"] == "namespaces" => new(
            ErrorKind::InvalidInput,
            format!(
                "the namespace `{namespace}` does not exist; create it with `kubectl create namespace {namespace}`"
            ),
        ),
        404 => foreign_response(),
        403 if json["details"]["causes"][0]["reason"] == "NamespaceTerminating" => new(
            ErrorKind::InvalidInput,
            format!(
                "the namespace `{namespace}` is being deleted; once it is gone, create it with `kubectl create namespace {namespace}`"
            ),
        ),
        403 if user == Some("system:anonymous") => new(
            ErrorKind::Denied,
            "the API server got no credentials that it knows; give the context's user a token, a client certificate or an \
             `exec` plug-in"
                .to_owned(),
        ).with_mark(ANONYMOUS),
        403 if words.contains("cannot delete resource") => new(
            ErrorKind::Denied,
            format!(
                "a Kubernetes permission is missing ({words}); grant `list` and `delete` on `leases` in `{namespace}`"
            ),
        ),
        // Older servers name neither the user nor the verb when they refuse to create a Lease.
        403 if user.is_some() || words.ends_with("is forbidden:") => new(
            ErrorKind::Denied,
            format!("a Kubernetes permission is missing ({words}); {}", grant(namespace, user)),
        ),
        _ => new(
            ErrorKind::Denied,
            format!(
                "the API server refused the request ({status}: {words}); check the quotas and admission policies of the namespace `{namespace}`"
            ),
        ),
    }
}

/// The error for a response that cannot have come from a Kubernetes API server.
pub(crate) fn foreign(operation: &'static str, why: &str) -> Error {
    let message =
        format!("the response is not from a Kubernetes API server ({why}); check the cluster's `server`");
    foreign_reply(ErrorKind::Unexpected, operation, message)
}

pub(crate) fn no_response(operation: &'static str, failure: Failure) -> Error {
    let remedy = match failure.find() {
        Some(rustls::Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        )) => "; set the cluster's `tls-server-name` to a name in the certificate",
        Some(rustls::Error::InvalidCertificate(_)) => {
            "; check the cluster's `certificate-authority`, and this machine's clock"
        }
        Some(_) => "; check the cluster's `server`, and the user's client certificate",
        None => &proxy_note(),
    };
    let message = format!("no response from the API server: {}{remedy}", failure.root_cause());
    Error::new(ErrorKind::Unavailable, operation, message).with_source(failure)
}

pub(crate) fn timed_out(operation: &'static str) -> Error {
    Error::new(
        ErrorKind::Unavailable,
        operation,
        format!("the API server did not answer in time{}", proxy_note()),
    )
}

/// The transient error for a denial by a server that may not have loaded its roles yet.
pub(crate) fn not_ready(operation: &'static str, denial: &Error) -> Error {
    let message =
        format!("the API server is not ready, or denies this user every request; if that lasts: {denial}");
    Error::new(ErrorKind::Unavailable, operation, message)
}

/// The error for a request that waited too long for the rate limiter, and was never sent.
pub(crate) fn rate_limited(operation: &'static str) -> Error {
    let message = "the request was not sent in time, because the API server asked for a pause or this client is at its request \
                   rate; use fewer locks or longer TTLs, or raise `rate` in the engine URL";
    Error::new(ErrorKind::Unavailable, operation, message)
}

/// The error for a value that would not fit into a Lease even on its own. `what` describes the value.
pub(crate) fn too_large(operation: &'static str, what: &str, bytes_max: usize) -> Error {
    let message =
        format!("{what} does not fit into the {} KiB of a Lease's record; shorten it", bytes_max / 1024);
    Error::new(ErrorKind::InvalidInput, operation, message)
}

/// The error for a write whose record annotation the server changed or removed while storing the Lease.
pub(crate) fn altered(operation: &'static str) -> Error {
    let message = "the API server changed the annotation `leasehold/record` while it stored the Lease; exempt Leases from the \
                   mutating admission webhook or policy that does so";
    Error::new(ErrorKind::Unexpected, operation, message).with_outcome(Outcome::Unknown)
}
