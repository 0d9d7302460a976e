//! Converts ZooKeeper failures into leasehold errors, with messages for users.

use std::time::Duration;

use leasehold_core::kit::dns;
use leasehold_core::{Error, ErrorKind, Outcome};
use zookeeper_client::{Error as Cause, SessionState};

use crate::config::{Config, Tls};

/// The error code `EPHEMERALONLOCALSESSION`, which the library does not know.
const EPHEMERAL_ON_LOCAL_SESSION: i32 = -120;

const SESSION_ENDED: &str = "the ZooKeeper session has ended";

/// The operation and the path that an error names.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request<'a> {
    pub(crate) operation: &'static str,
    pub(crate) path: &'a str,
}

/// Whether the session has ended.
pub(crate) fn is_lost(cause: &Cause) -> bool {
    matches!(cause, Cause::SessionExpired | Cause::ClientClosed)
}

/// Whether the server has processed the request and rejected it.
pub(crate) fn is_rejection(cause: &Cause) -> bool {
    matches!(
        cause,
        Cause::NoNode
            | Cause::NoAuth
            | Cause::BadVersion
            | Cause::NodeExists
            | Cause::NotEmpty
            | Cause::NoChildrenForEphemerals
            | Cause::InvalidAcl
            | Cause::QuotaExceeded
            | Cause::Unimplemented
    )
}

/// Converts the error for a lost session into a transient one. Use it for requests that involve no claim, because those
/// can be retried on a new session.
pub(crate) fn lost_as_transient(error: Error) -> Error {
    match error.kind() {
        ErrorKind::Lost => Error::new(
            ErrorKind::Unavailable,
            error.operation(),
            "the ZooKeeper session ended during the request; a retry opens a new one",
        ),
        _ => error,
    }
}

/// Converts a request's error. A broken connection or an unreadable reply has an unknown outcome.
pub(crate) fn request(request: Request<'_>, cause: Cause) -> Error {
    let Request { operation, path } = request;
    let not_applied = |kind, message: String| Error::new(kind, operation, message);
    let error = match &cause {
        _ if is_lost(&cause) => not_applied(ErrorKind::Lost, SESSION_ENDED.to_owned()),
        Cause::NoAuth => not_applied(
            ErrorKind::Denied,
            format!(
                "the ACL of `{path}` denies this request; locking needs the create, read, write and delete permissions \
                 there; check the login in the engine URL (`zookeeper://USER:PASSWORD@…`), because ZooKeeper treats a \
                 wrong password as another user"
            ),
        ),
        Cause::AuthFailed => not_applied(
            ErrorKind::Denied,
            "the servers require a valid login; write `USER:PASSWORD@` before the hosts"
                .to_owned(),
        ),
        Cause::InvalidAcl => not_applied(
            ErrorKind::InvalidInput,
            "`acl=creator` needs an authenticated session; log in, or write `acl=open`"
                .to_owned(),
        ),
        Cause::NoChildrenForEphemerals => not_a_lock(operation, path, "it is an ephemeral node"),
        Cause::NotReadOnly => not_applied(
            ErrorKind::Unavailable,
            "the server has lost its quorum and is read-only".to_owned(),
        ),
        Cause::QuotaExceeded => not_applied(
            ErrorKind::Unavailable,
            format!("the quota of `{path}` is exceeded; raise it, or delete nodes under it"),
        ),
        Cause::Throttled | Cause::SessionMoved => {
            not_applied(ErrorKind::Unavailable, format!("the server did not process the request ({cause}); retry it"))
        }
        Cause::Unimplemented => not_applied(
            ErrorKind::Unsupported,
            "the server is too old: leasehold needs ZooKeeper 3.6 or later".to_owned(),
        ),
        Cause::UnexpectedErrorCode(EPHEMERAL_ON_LOCAL_SESSION) => not_applied(
            ErrorKind::Unsupported,
            "the server allows no ephemeral nodes in local sessions; set `localSessionsUpgradingEnabled=true`"
                .to_owned(),
        ),
        Cause::NoNode | Cause::BadVersion | Cause::NodeExists | Cause::NotEmpty | Cause::BadArguments(_) => {
            not_applied(ErrorKind::Unexpected, format!("unexpected reply from ZooKeeper for `{path}`: {cause}"))
        }
        Cause::UnmarshalError { .. } | Cause::MarshallingError | Cause::UnexpectedErrorCode(_) => {
            let message = format!("ZooKeeper protocol error: {cause}");
            not_applied(ErrorKind::Unexpected, message).with_outcome(Outcome::Unknown)
        }
        _ => {
            let message = format!("the connection to ZooKeeper was lost ({cause})");
            not_applied(ErrorKind::Unavailable, message).with_outcome(Outcome::Unknown)
        }
    };
    with_cause(error, cause)
}

/// Attaches `cause` as the error's source, and adds its text to the message unless it is already there.
fn with_cause(error: Error, cause: Cause) -> Error {
    let reason = cause.to_string();
    let error = if error.to_string().contains(&reason) { error } else { error.with("ZooKeeper", reason) };
    error.with_source(cause)
}

/// The error for a session that has ended. `state` is the session's final state, if known.
pub(crate) fn session_over(state: Option<SessionState>) -> Error {
    let error = Error::new(ErrorKind::Lost, "session", SESSION_ENDED);
    match state {
        Some(SessionState::Expired) => with_cause(error, Cause::SessionExpired),
        Some(SessionState::AuthFailed) => with_cause(error, Cause::AuthFailed),
        Some(_) => with_cause(error, Cause::ClientClosed),
        None => error,
    }
}

/// The error for a `missing` node that cannot be created because of its parent's ACL.
pub(crate) fn may_not_create(operation: &'static str, missing: &str) -> Error {
    let above = &missing[..missing.rfind('/').unwrap_or_default().max(1)];
    let message = format!(
        "`{missing}` does not exist, and the ACL of `{above}` does not allow creating it; check the login in the engine \
         URL (`zookeeper://USER:PASSWORD@…`), or ask an administrator to create `{missing}` for this user"
    );
    with_cause(Error::new(ErrorKind::Denied, operation, message), Cause::NoAuth)
}

/// The error for a lock whose path is used for something else. Nothing was written.
pub(crate) fn not_a_lock(operation: &'static str, path: &str, why: &str) -> Error {
    let message = format!(
        "`{path}` is not a lock ({why}), and was left unchanged; choose another lock name, or another chroot in the engine URL"
    );
    Error::new(ErrorKind::Refused, operation, message)
}

/// The error for a session that could not be opened. No request was sent.
pub(crate) fn connect(config: &Config, cause: Option<Cause>) -> Error {
    let servers = config.servers();
    let error = match cause {
        Some(cause @ (Cause::AuthFailed | Cause::BadArguments(_) | Cause::InvalidAcl)) => {
            return request(Request { operation: "connect", path: config.chroot.as_str() }, cause)
                .with("servers", servers);
        }
        // The library does not report network errors to its caller, so a `Custom` error must come from its TLS setup.
        Some(cause @ Cause::Custom(_)) => Error::new(
            ErrorKind::InvalidInput,
            "connect",
            format!("`ca`, `cert` and `key` must be matching PEM files: {cause}"),
        )
        .with_source(cause),
        Some(cause) => cannot_connect(config).with_source(cause),
        None => cannot_connect(config),
    };
    dns::explain(error.with("servers", &servers), &servers)
}

fn cannot_connect(config: &Config) -> Error {
    let tls = match &config.tls {
        None => "and whether they require TLS (`ca=FILE`)",
        Some(Tls { identity: None, .. }) => {
            "that they use TLS with certificates for their host names from the CA in `ca`, and whether they require a \
             client certificate (`cert=`, `key=`)"
        }
        Some(_) => {
            "that they use TLS with certificates for their host names from the CA in `ca`, and that they accept the client \
             certificate"
        }
    };
    let message = format!(
        "cannot open a ZooKeeper session; check that the servers are running and have a leader, that this host is below \
         their `maxClientCnxns`, {tls}"
    );
    Error::new(ErrorKind::Unavailable, "connect", message)
}

/// The error for an ensemble whose reachable servers have no leader.
pub(crate) fn no_leader(operation: &'static str, config: &Config) -> Error {
    let message =
        "the ensemble has no leader; a majority of its servers must be up and able to reach each other";
    Error::new(ErrorKind::Unavailable, operation, message).with("servers", config.servers())
}

/// The error for a request that has timed out, usually while the library was reconnecting.
pub(crate) fn unanswered(operation: &'static str, config: &Config, timeout: Duration) -> Error {
    let message = format!("no ZooKeeper server answered within {timeout:?}");
    Error::new(ErrorKind::Unavailable, operation, message).with("servers", config.servers())
}

/// The error for a zxid that is too large for a token. A zxid has 64 bits, and a token only 53.
pub(crate) fn out_of_tokens(path: &str) -> Error {
    Error::new(
        ErrorKind::Unsupported,
        "lock",
        format!(
            "the zxid of `{path}` is 2^53 or more, too large for a token because Lua and JSON would round it; an \
             ensemble reaches this after two million elections, so move the locks to a new one"
        ),
    )
}
