//! Converts Consul failures into leasehold errors, with messages for users.

use std::error::Error as StdError;
use std::time::Duration;
use std::{fmt, io};

use hyper::StatusCode;
use hyper::body::Bytes;
use leasehold_core::kit::outage::foreign_reply;
use leasehold_core::mark::Mark;
use leasehold_core::{Error, ErrorKind, Outcome, tls};
use tokio_rustls::rustls::{self, CertificateError};

/// The reply did not come from Consul.
pub(crate) const FOREIGN_REPLY: Mark = Mark::OfEngine1;

/// The start of the error message for a reply that came from a proxy, or from a server that is not Consul.
const NOT_CONSUL: &str = "the answer is not from Consul's API";

/// An HTTP response.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: StatusCode,
    /// The `X-Consul-Index` of a read, or 0. A blocking query passes it to wait for a later change.
    pub(crate) index: u64,
    /// Whether the server reports that it omitted results that the token may not read. Not every server reports this.
    pub(crate) filtered: bool,
    pub(crate) body: Bytes,
}

/// Why a request got no response.
#[derive(Debug)]
pub(crate) enum NoReply {
    /// No server was reached, so nothing was sent.
    NotReached(Box<dyn StdError + Send + Sync>),
    /// No address was available, so nothing was sent.
    NotSent(Error),
    /// The response did not arrive in time.
    TimedOut,
    /// The connection closed before the response was complete.
    Closed(Box<dyn StdError + Send + Sync>),
}

/// Displays an error with all its sources, because the outermost message of an HTTP or TLS error says little.
struct Causes<'a>(&'a (dyn StdError + 'static));

impl fmt::Display for Causes<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)?;
        let mut source = self.0.source();
        while let Some(cause) = source {
            write!(f, ": {cause}")?;
            source = cause.source();
        }
        Ok(())
    }
}

/// Whether the response's body contains these words.
fn mentions(answer: &Reply, words: &[u8]) -> bool {
    answer.body.windows(words.len()).any(|part| part == words)
}

/// Whether the request failed because the server has no leader, or cannot reach it.
fn knows_no_leader(answer: &Reply) -> bool {
    answer.status == StatusCode::INTERNAL_SERVER_ERROR
        && (mentions(answer, b"No cluster leader") || mentions(answer, b"failed to get conn"))
}

/// Whether the server rejected the request without forwarding it, so that a retry at another address is safe.
pub(crate) fn is_rejected(answer: &Reply) -> bool {
    answer.status == StatusCode::TOO_MANY_REQUESTS && mentions(answer, b"rate limit")
        || knows_no_leader(answer)
        || answer.status == StatusCode::INTERNAL_SERVER_ERROR && mentions(answer, b"No known Consul servers")
}

/// Whether the failure is caused by this address rather than by the request, so that another address may succeed.
pub(crate) fn cannot_serve(answer: &Reply) -> bool {
    is_rejected(answer)
        || answer.status == StatusCode::TOO_MANY_REQUESTS
        || answer.status.is_server_error() && !is_node_missing(answer) && refused("", answer).is_transient()
}

/// The response's body as text, which is the server's error message.
pub(crate) fn body_text(answer: &Reply) -> String {
    String::from_utf8_lossy(&answer.body).trim().to_owned()
}

/// Whether creating a session failed because its node is not registered in the catalog.
pub(crate) fn is_node_missing(answer: &Reply) -> bool {
    answer.status == StatusCode::INTERNAL_SERVER_ERROR && mentions(answer, b"Missing node registration")
}

/// Whether Consul itself, and not a proxy, reports that a session does not exist.
pub(crate) fn is_session_missing(answer: &Reply) -> bool {
    answer.status == StatusCode::NOT_FOUND
        && mentions(answer, b"Session id")
        && mentions(answer, b"not found")
}

/// The cluster has no leader, so the request was not applied.
pub(crate) fn no_leader(operation: &'static str) -> Error {
    let message = "the cluster has no leader, so no lock can be acquired; a majority of its servers must be up and connected";
    Error::new(ErrorKind::Unavailable, operation, message)
}

/// No address responded in time, so the request was not sent.
pub(crate) fn timed_out(timeout: Duration) -> Error {
    Error::new(ErrorKind::Unavailable, "connect", format!("the server did not answer within {timeout:?}"))
}

/// The background task that was handling the request was dropped, because its runtime has shut down.
pub(crate) fn shutting_down(operation: &'static str) -> Error {
    Error::new(ErrorKind::Unavailable, operation, "the runtime is shutting down")
        .with_outcome(Outcome::Unknown)
}

/// The error for a request that got no response.
pub(crate) fn no_reply(operation: &'static str, failure: &NoReply, timeout: Duration) -> Error {
    match failure {
        NoReply::NotReached(why) => not_reached(operation, &**why),
        NoReply::NotSent(error) => {
            let is_outage = operation != "connect" && error.has_mark(FOREIGN_REPLY);
            let kind = if is_outage { ErrorKind::Unavailable } else { error.kind() };
            Error::new(kind, operation, error.to_string()).with_causes_of(error)
        }
        NoReply::TimedOut => {
            let message = format!("the server did not answer within {timeout:?}");
            Error::new(ErrorKind::Unavailable, operation, message).with_outcome(Outcome::Unknown)
        }
        NoReply::Closed(why) => {
            let text = Causes(&**why).to_string();
            if asks_for_a_certificate(&text) {
                // The TLS handshake failed, so the server has not read the request.
                return not_reached(operation, &**why);
            }
            let message = format!(
                "the connection to the server is lost ({text}); Consul also closes connections beyond its \
                 `limits.http_max_conns_per_client`"
            );
            Error::new(ErrorKind::Unavailable, operation, message).with_outcome(Outcome::Unknown)
        }
    }
}

fn asks_for_a_certificate(text: &str) -> bool {
    text.contains("CertificateRequired") || text.contains("certificate required")
}

/// Finds the TLS error among the causes. It needs a downcast, because `io::Error::source` skips the error that the
/// `io::Error` wraps.
fn tls_error<'a>(why: &'a (dyn StdError + 'static)) -> Option<&'a rustls::Error> {
    std::iter::successors(Some(why), |&why| why.source())
        .find_map(|why| why.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref())
}

fn not_reached(operation: &'static str, why: &(dyn StdError + 'static)) -> Error {
    let text = Causes(why).to_string();
    let (kind, hint) = match tls_error(why) {
        _ if asks_for_a_certificate(&text) => (
            ErrorKind::InvalidInput,
            "the server requires a client certificate; name one with `cert=` and `key=`",
        ),
        Some(rustls::Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. })) => (
            ErrorKind::InvalidInput,
            "name the certificate's host with `tls_server_name=`, or skip the name with `sslmode=verify-ca&ca=FILE`",
        ),
        Some(error @ rustls::Error::InvalidCertificate(_)) => (ErrorKind::InvalidInput, tls::advice(error)),
        Some(rustls::Error::InvalidMessage(_)) => (
            ErrorKind::InvalidInput,
            "this port does not use TLS; write `consul://`, or use the port of the HTTPS API",
        ),
        Some(error) => (ErrorKind::Unavailable, tls::advice(error)),
        None => {
            (ErrorKind::Unavailable, "check that it is running, and that this is the address of its HTTP API")
        }
    };
    Error::new(kind, operation, format!("cannot connect to the server: {text}; {hint}"))
}

/// The error for a response with a failure status.
pub(crate) fn refused(operation: &'static str, answer: &Reply) -> Error {
    let text = &*body_text(answer);
    if knows_no_leader(answer) {
        return no_leader(operation).with("reason", text);
    }
    let says = |reasons: &[&str]| reasons.iter().any(|reason| text.contains(reason));
    match answer.status {
        StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED
            if says(&["Permission denied", "ACL", "Access is restricted", "blocked by agent"]) =>
        {
            forbidden(operation, text)
        }
        StatusCode::TOO_MANY_REQUESTS if is_rejected(answer) => {
            let message = format!(
                "the server is rate-limiting this client ({text}); raise the limit in its `limits`: \
                 `http_max_conns_per_client`, `rpc_rate` or `request_limits`"
            );
            Error::new(ErrorKind::Unavailable, operation, message)
        }
        StatusCode::PAYLOAD_TOO_LARGE if says(&["too large", "too many"]) => {
            let message = format!(
                "the server refuses the size of the request ({text}); leasehold needs the defaults of its \
                 `limits.txn_max_req_len` and `limits.kv_max_value_size`"
            );
            Error::new(ErrorKind::InvalidInput, operation, message)
        }
        StatusCode::INTERNAL_SERVER_ERROR if text.contains("Invalid Session TTL") => {
            let bounds = ttl_bounds(text).unwrap_or_else(|| text.to_owned());
            let message = format!(
                "the servers accept only session TTLs from {bounds}; use a TTL in that range, or lower their `session_ttl_min`"
            );
            Error::new(ErrorKind::InvalidInput, operation, message)
        }
        StatusCode::INTERNAL_SERVER_ERROR if text.contains("No path to datacenter") => Error::new(
            ErrorKind::InvalidInput,
            operation,
            "the server knows no such datacenter; check `dc=` in the engine URL",
        ),
        StatusCode::BAD_REQUEST if text.contains("HTTPS server") => Error::new(
            ErrorKind::InvalidInput,
            operation,
            "this port requires TLS; write `consuls://`, or use the port of the HTTP API",
        ),
        status if status.is_server_error() => {
            let message = format!("the request failed on the server: {text}");
            let outcome = if is_rejected(answer) { Outcome::NotApplied } else { Outcome::Unknown };
            Error::new(ErrorKind::Unavailable, operation, message).with_outcome(outcome)
        }
        StatusCode::BAD_REQUEST => {
            let message = format!("the server answered with status 400: {text}");
            Error::new(ErrorKind::Unexpected, operation, message).with_outcome(Outcome::Unknown)
        }
        _ => not_consul(operation, answer),
    }
}

/// The error for a reply that did not come from Consul. It omits the body, because a proxy's error page may echo the
/// request's token.
pub(crate) fn not_consul(operation: &'static str, answer: &Reply) -> Error {
    let kind = match answer.status {
        StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED => ErrorKind::Denied,
        StatusCode::TOO_MANY_REQUESTS => ErrorKind::Unavailable,
        _ => ErrorKind::Unexpected,
    };
    let message = format!(
        "{NOT_CONSUL}: `{}` with another body; check the proxy, and the host and the port in the engine URL",
        answer.status
    );
    foreign_reply(kind, operation, message).with_mark(FOREIGN_REPLY)
}

/// Extracts the allowed TTL range from a message such as `must be between [20s=24h0m0s]`.
fn ttl_bounds(text: &str) -> Option<String> {
    let (least, most) = text.split_once('[')?.1.split_once(']')?.0.split_once('=')?;
    Some(format!("{least} to {most}"))
}

/// Whether the server's reason for a refusal is that it does not know the token.
pub(crate) fn is_unknown_token(text: &str) -> bool {
    text.contains("ACL not found")
}

/// The ACL token is unknown, or lacks a permission.
pub(crate) fn forbidden(operation: &'static str, text: &str) -> Error {
    let message = if is_unknown_token(text) {
        "the servers do not know this ACL token; check `token=` in the engine URL, or CONSUL_HTTP_TOKEN"
            .to_owned()
    } else {
        format!(
            "the ACL token lacks a permission ({text}); set `token=` or CONSUL_HTTP_TOKEN to a token with `write` on the locks' \
             keys, on `.leasehold/` under the prefix, on sessions and on the node `leasehold`; docs/engines/consul.md has the policy"
        )
    };
    Error::new(ErrorKind::Denied, operation, message)
}

fn token(has_token: bool) -> &'static str {
    match has_token {
        true => "the configured ACL token",
        false => {
            "the agent's default or anonymous ACL token (the engine URL has no `token=`, and CONSUL_HTTP_TOKEN is not in use)"
        }
    }
}

/// The token may not read some of the keys that the operation needs.
pub(crate) fn unreadable(operation: &'static str, has_token: bool, prefix: &str) -> Error {
    let message = format!(
        "{} may not read all keys that begin with \"{prefix}\", so Consul would hide held locks; it needs `read` on \
         `key_prefix \"{prefix}\"`",
        token(has_token)
    );
    Error::new(ErrorKind::Denied, operation, message)
}

/// A narrower rule of the token may hide keys under a prefix.
pub(crate) fn narrower_rule(operation: &'static str, has_token: bool, prefix: &str) -> Error {
    let message = format!(
        "{} has narrower rules under `key_prefix \"{prefix}\"`, so Consul may hide held locks; list a longer prefix, or use \
         a token with `read` on all of this one",
        token(has_token)
    );
    Error::new(ErrorKind::Denied, operation, message)
}

/// The lock key exists without the flags of a Consul lock. It was left unchanged.
pub(crate) fn not_a_lock(operation: &'static str, key: &str) -> Error {
    Error::new(
        ErrorKind::Refused,
        operation,
        format!(
            "the key `{key}` is not a lock (its flags are not those of Consul's locks), and was left unchanged; choose \
             another name, or another `prefix` or `suffix` in the engine URL"
        ),
    )
}

/// The session has expired or was destroyed.
pub(crate) fn lost(operation: &'static str) -> Error {
    Error::new(ErrorKind::Lost, operation, "the session has ended")
}

/// The response does not have the form of Consul's API.
pub(crate) fn malformed(operation: &'static str, why: impl fmt::Display) -> Error {
    let message = format!("{NOT_CONSUL}: {why}; check the host and the port in the engine URL");
    Error::new(ErrorKind::Unexpected, operation, message)
        .with_outcome(Outcome::Unknown)
        .with_mark(FOREIGN_REPLY)
}

/// Every retry conflicted with another client's transaction.
pub(crate) fn too_many_conflicts(operation: &'static str) -> Error {
    let message =
        "other clients changed the lock's queue during every retry; try again, or reduce the contention";
    Error::new(ErrorKind::Unavailable, operation, message)
}

/// The `tls_server_name` is not a valid host name.
pub(crate) fn invalid_server_name() -> Error {
    let message =
        "the TLS server name is not a host name; write one such as `tls_server_name=server.dc1.consul`";
    Error::new(ErrorKind::InvalidInput, "engine URL", message)
}

/// The token cannot be sent in an HTTP header. The message omits the token, because it is a secret.
pub(crate) fn invalid_token() -> Error {
    Error::new(
        ErrorKind::InvalidInput,
        "engine URL",
        "the ACL token has invalid characters; check that it is a single line",
    )
}

/// An invalid engine URL, option or environment variable.
pub(crate) fn bad_url(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidInput, "engine URL", message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unsent_request_keeps_the_marks_of_its_failure_to_connect() {
        let unsent = |operation, error| no_reply(operation, &NoReply::NotSent(error), Duration::ZERO);
        assert!(unsent("join", timed_out(Duration::ZERO).with_mark(Mark::SlowDns)).has_mark(Mark::SlowDns));
        for (operation, kind) in [("connect", ErrorKind::Unexpected), ("join", ErrorKind::Unavailable)] {
            let error = unsent(operation, malformed("connect", "no JSON"));
            assert_eq!((error.kind(), error.outcome()), (kind, Outcome::NotApplied));
        }
    }
}
