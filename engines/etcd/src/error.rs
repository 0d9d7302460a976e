//! Converts etcd failures into leasehold errors, with messages for users.

use std::time::Duration;

use leasehold_core::kit::dns;
use leasehold_core::kit::outage::foreign_reply;
use leasehold_core::tls::{Tls, advice};
use leasehold_core::{Error, ErrorKind, Outcome};
use tonic::{Code, Status};

/// How the connection recovers from a failed request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Recovery {
    /// Keep the connection, and return the error.
    None,
    /// Log in again for a new authentication token.
    Login,
    /// Connect to another member.
    FailOver,
}

fn server_message(status: &Status) -> &str {
    status.message().strip_prefix("etcdserver: ").unwrap_or(status.message())
}

/// Whether etcd itself returned the error, and not a proxy or the transport.
fn is_from_etcd(status: &Status) -> bool {
    status.message().starts_with("etcdserver: ")
}

/// The errors for an authentication token that is invalid, outdated or missing.
const LOGIN: [&str; 3] = ["invalid auth token", "revision of auth store is old", "user name is empty"];

/// Prefixes of the errors of a member that is temporarily unable to serve. They are matched by text, because a gRPC
/// proxy may forward them without their status code.
const CANNOT_SERVE: [&str; 7] = [
    "no leader",
    "not leader",
    "leader changed",
    "request timed out",
    "server stopped",
    "not capable",
    "rpc not supported for learner",
];

fn is_unavailable(status: &Status) -> bool {
    status.code() == Code::Unavailable
        || CANNOT_SERVE.iter().any(|start| server_message(status).starts_with(start))
}

pub(crate) fn recovery(status: &Status) -> Recovery {
    match (status.code(), server_message(status)) {
        (_, why) if LOGIN.contains(&why) => Recovery::Login,
        _ if is_unavailable(status) => Recovery::FailOver,
        _ if is_from_etcd(status) => Recovery::None,
        (Code::Unknown | Code::Internal | Code::Cancelled | Code::DeadlineExceeded, _) => Recovery::FailOver,
        _ => Recovery::None,
    }
}

/// Whether the server has refused the user or the password.
pub(crate) fn is_wrong_login(status: &Status) -> bool {
    server_message(status).starts_with("authentication failed")
}

/// Whether the user lacks a permission.
pub(crate) fn is_forbidden(status: &Status) -> bool {
    server_message(status) == "permission denied"
}

/// Whether a failed batch should be retried item by item: nothing was applied, and the cause may be a single item or
/// the size of the batch.
pub(crate) fn may_be_item_error(error: &Error) -> bool {
    error.outcome() == Outcome::NotApplied && error.kind() != ErrorKind::Unavailable
}

fn status(error: &Error) -> Option<&Status> {
    std::error::Error::source(error).and_then(|cause| cause.downcast_ref())
}

/// Whether the transaction exceeded the server's limit on operations or bytes.
pub(crate) fn is_too_long(error: &Error) -> bool {
    status(error).is_some_and(|status| TOO_LONG.contains(&server_message(status)))
}

/// Whether the request asked for a revision that has been compacted.
pub(crate) fn is_compacted(error: &Error) -> bool {
    status(error).is_some_and(|status| server_message(status) == "mvcc: required revision has been compacted")
}

const TOO_LONG: [&str; 2] = ["too many operations in txn request", "request is too large"];

/// The message for a missing lease. It names both causes, because etcd does not report which one applies.
const LEASE_ENDED: &str = "the etcd lease expired or was revoked";

/// The server no longer has this lease.
pub(crate) fn lease_ended(operation: &'static str, lease: i64) -> Error {
    Error::new(ErrorKind::Lost, operation, LEASE_ENDED).with("lease", format!("{lease:x}"))
}

/// Converts the status of a failed request. The outcome is unknown unless the status proves that etcd applied nothing,
/// because a join that is wrongly reported as not applied would leave its key in the queue.
pub(crate) fn request(operation: &'static str, member: &str, status: Status) -> Error {
    let new = |kind, message: &str| Error::new(kind, operation, message);
    let unavailable = |message: &str| new(ErrorKind::Unavailable, message);
    let unknown = |error: Error| error.with_outcome(Outcome::Unknown);
    let text = server_message(&status).to_owned();
    let error = match text.as_str() {
        "requested lease not found" => new(ErrorKind::Lost, LEASE_ENDED),
        "permission denied" => new(
            ErrorKind::Denied,
            "the user needs a role that may read and write the keys under the prefix \
             (`etcdctl role grant-permission ROLE --prefix=true readwrite PREFIX`)",
        ),
        "user name is empty" => new(
            ErrorKind::Denied,
            "the server requires a login; write `USER:PASSWORD@` before the hosts, or set `ETCDCTL_USER`",
        ),
        "authentication failed, invalid user ID or password" => new(
            ErrorKind::Denied,
            "the server rejected the user or the password; check the engine URL, `ETCDCTL_USER` and `ETCDCTL_PASSWORD`",
        ),
        "too large lease TTL" => {
            new(ErrorKind::InvalidInput, "the TTL exceeds etcd's longest lease; use a shorter one")
        }
        "invalid auth token" | "revision of auth store is old" => {
            unavailable("users or roles are being changed; retry the request")
        }
        "no leader" | "not leader" => unavailable(
            "the cluster has no leader; a majority of its members must be up and able to reach each other",
        ),
        // The outcome is unknown, because etcd applies the write that exceeds the quota and still returns this error.
        "mvcc: database space exceeded" => unknown(unavailable(
            "the database is full; compact and defragment it, then run `etcdctl alarm disarm`, or raise \
             `--quota-backend-bytes`",
        )),
        // etcd checks these limits before it applies any operation.
        text if TOO_LONG.contains(&text) => {
            new(ErrorKind::Unexpected, &format!("etcd rejected the request: {text}"))
        }
        "too many requests" => unavailable("the server is overloaded"),
        "not capable" | "rpc not supported for learner" => {
            unavailable("this member does not serve requests yet")
        }
        "corrupt cluster" => {
            new(ErrorKind::Corrupt, "the cluster has detected corrupt data and rejects writes")
        }
        _ if is_unavailable(&status) && is_from_etcd(&status) => {
            unknown(unavailable(&format!("the cluster did not complete the request in time ({text})")))
        }
        _ if is_from_etcd(&status) => {
            unknown(new(ErrorKind::Unexpected, &format!("etcd returned an error: {text}")))
        }
        // A proxy's HTTP 404 also arrives as `Unimplemented`. While connecting, this suggests a wrong URL, so
        // `foreign_reply` returns `Unsupported` for "connect" and `Unavailable` for other operations. Logging in is
        // part of connecting, so pass "connect" for it too.
        _ if status.code() == Code::Unimplemented => foreign_reply(
            ErrorKind::Unsupported,
            if operation == "log in" { "connect" } else { operation },
            "the server does not implement the request, or a proxy has no route to it; leasehold needs etcd 3.4 or later",
        ),
        _ => unknown(unavailable(&format!("the connection was lost ({})", reason(&status)))),
    };
    let is_missing = is_from_etcd(&status) && !error.to_string().contains(&text);
    let error = if is_missing { error.with("etcd", text) } else { error };
    error.with("member", member).with_source(status)
}

/// The error for a request that timed out. etcd may still apply it.
pub(crate) fn timed_out(operation: &'static str, member: &str, timeout: Duration) -> Error {
    Error::new(ErrorKind::Unavailable, operation, format!("no answer within {timeout:?}"))
        .with_outcome(Outcome::Unknown)
        .with("member", member)
}

/// Converts a failure of the login or the first read on a new connection.
pub(crate) fn setup_failed(
    operation: &'static str,
    member: &str,
    tls: Option<&Tls>,
    status: Status,
) -> Error {
    // A transport error at this point often means that only one side uses TLS.
    if !is_from_etcd(&status) && recovery(&status) == Recovery::FailOver {
        return connect_failed(member, tls, &status);
    }
    request(operation, member, status).with_outcome(Outcome::NotApplied)
}

/// Converts a failure to connect. No request was sent.
pub(crate) fn connect_failed(
    member: &str,
    tls: Option<&Tls>,
    cause: &(dyn std::error::Error + 'static),
) -> Error {
    let text = reason(cause);
    let (kind, hint) = if let Some(rejected) = bad_certificate(cause) {
        (ErrorKind::InvalidInput, advice(rejected))
    } else if text.contains("CertificateRequired") || text.contains("BadCertificate") {
        (
            ErrorKind::InvalidInput,
            "the server requires a client certificate; name one with `cert=` and `key=`",
        )
    } else if text.contains("refused") {
        (ErrorKind::Unavailable, "check that etcd is running and listens on this address")
    } else {
        let hint = match tls {
            None => "check that etcd is running; if it uses TLS, write `etcds://`",
            // Mention client certificates even without a TLS alert. The client finishes its handshake before the server
            // checks the client certificate, so the server's alert may be lost with the connection.
            Some(Tls { identity: None, .. }) => {
                "check that etcd is running and uses TLS (otherwise write `etcd://`); if it requires a client certificate, \
                 name one with `cert=` and `key=`"
            }
            Some(_) => {
                "check that etcd is running, uses TLS (otherwise write `etcd://`) and accepts the client certificate"
            }
        };
        (ErrorKind::Unavailable, hint)
    };
    Error::new(kind, "connect", format!("cannot connect: {text}; {hint}")).with("member", member)
}

/// The error of a handshake that rejected the server's certificate, if this is one.
pub(crate) fn bad_certificate<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a rustls::Error> {
    let cause: &rustls::Error = error.downcast_ref::<std::io::Error>()?.get_ref()?.downcast_ref()?;
    matches!(cause, rustls::Error::InvalidCertificate(_)).then_some(cause)
}

pub(crate) fn connect_timed_out(member: &str, timeout: Duration) -> Error {
    let error = Error::new(ErrorKind::Unavailable, "connect", format!("no connection within {timeout:?}"));
    dns::explain(error.with("member", member), member)
}

/// A reply that etcd should never send.
pub(crate) fn unexpected_reply(operation: &'static str, what: &str) -> Error {
    Error::new(ErrorKind::Unexpected, operation, format!("unexpected reply from etcd: {what}"))
        .with_outcome(Outcome::Unknown)
}

/// The message of the root cause, which is the most specific.
fn reason(error: &(dyn std::error::Error + 'static)) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_without_a_route_is_an_outage_once_connected() {
        let [first, later] =
            ["connect", "lock"].map(|operation| request(operation, "a:2379", Status::unimplemented("")));
        assert_eq!(first.kind(), ErrorKind::Unsupported);
        assert_eq!((later.kind(), later.outcome()), (ErrorKind::Unavailable, Outcome::Unknown));
    }

    #[test]
    fn a_timeout_that_a_proxy_forwards_without_its_code_is_transient() {
        let status = Status::unknown("etcdserver: request timed out, possibly due to connection lost");
        assert_eq!(recovery(&status), Recovery::FailOver);
        let error = request("lock", "a:2379", status);
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Outcome::Unknown));
    }

    #[test]
    fn a_closed_connection_gets_advice_for_its_tls_settings() {
        let plain = Tls::default();
        let ours = Tls { identity: Some(("client.pem".into(), "client.key".into())), ..Tls::default() };
        let ended = std::io::Error::from(std::io::ErrorKind::BrokenPipe);
        let text =
            [None, Some(&plain), Some(&ours)].map(|tls| connect_failed("a:2379", tls, &ended).to_string());
        insta::assert_debug_snapshot!(text);
    }
}
