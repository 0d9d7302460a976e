//! Converts MySQL failures into leasehold errors, with messages for users.

use std::{fmt, io};

use leasehold_core::examine::{Finding, Severity};
use leasehold_core::kit::dns;
use leasehold_core::kit::sql_table::Stall;
use leasehold_core::warnings::Reporter;
use leasehold_core::{Error, ErrorKind, Outcome, tls};
use mysql_async::{DriverError, Error as Cause, IoError, ServerError};

/// The name of a session variable that holds the time at which the session was set up. If a proxy moves the connection to
/// another session, it either loses the variable or repeats the assignment, which gives another value. The session check
/// detects both, and its error quotes this name.
pub(crate) const SESSION_VARIABLE: &str = "leasehold_session";

/// A server's refusal of a statement that defines a stored procedure.
#[derive(Debug)]
pub(crate) struct NoProcedures(pub(crate) ServerError);

impl fmt::Display for NoProcedures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl std::error::Error for NoProcedures {}

/// Converts a failure of the driver, during a request or while connecting, into a leasehold error.
pub(crate) fn request(operation: &'static str, address: &str, cause: Cause) -> Error {
    let error = match &cause {
        _ if is_session_replaced(&cause) => Error::new(
            ErrorKind::Unavailable,
            operation,
            "the server's `read_only` has changed, or a proxy has moved the connection to another session; a proxy must keep \
             each connection on one session",
        ),
        Cause::Server(err) => from_server_error(operation, err),
        Cause::Other(refusal) if refusal.is::<NoProcedures>() => Error::new(
            ErrorKind::Unsupported,
            operation,
            format!(
                "the server refused to create a stored procedure ({refusal}), and `mysql://` needs stored procedures; use a \
                 server that supports them, or another engine"
            ),
        ),
        _ if operation == "connect" => connect_failed(&cause),
        _ if is_too_large(&cause) => {
            let message =
                "a request exceeds the server's `max_allowed_packet`; raise that setting";
            Error::new(ErrorKind::InvalidInput, operation, message).with_outcome(Outcome::Unknown)
        }
        Cause::Io(_) | Cause::Driver(DriverError::ConnectionClosed) => Error::new(
            ErrorKind::Unavailable,
            operation,
            // The message lists all possible causes, because the server gives no reason when it closes a connection. The
            // exception is MySQL's `wait_timeout`, but the driver reports that notice only as a packet out of order.
            format!(
                "the connection to the database was lost ({}); the server closes it after `KILL`, after `wait_timeout` and \
                 at shutdown",
                describe(&cause)
            ),
        )
        .with_outcome(Outcome::Unknown),
        _ => Error::new(ErrorKind::Unexpected, operation, format!("protocol error: {}", describe(&cause)))
            .with_outcome(Outcome::Unknown),
    };
    error.with("database", address).with_source(cause)
}

/// The driver's message without its prefixes.
pub(crate) fn describe(cause: &Cause) -> String {
    match cause {
        Cause::Io(IoError::Io(e)) => e.to_string(),
        Cause::Io(IoError::Tls(e)) => e.to_string(),
        Cause::Driver(e) => e.to_string(),
        Cause::Other(e) => e.to_string(),
        Cause::Server(err) => err.message.clone(),
        Cause::Url(e) => e.to_string(),
    }
}

/// The driver's failure from which `error` was converted, if there is one.
pub(crate) fn cause(error: &Error) -> Option<&Cause> {
    std::error::Error::source(error)?.downcast_ref()
}

/// Whether the [session check](crate::session::Connection::session_check) failed, or the session does not know a statement that was
/// prepared on this connection.
pub(crate) fn is_session_replaced(cause: &Cause) -> bool {
    let Cause::Server(err) = cause else { return false };
    err.code == 1243 || err.code == 1690 && err.message.contains(SESSION_VARIABLE)
}

/// Whether a request was not sent, because it exceeds the server's size limit.
fn is_too_large(cause: &Cause) -> bool {
    matches!(cause, Cause::Driver(DriverError::PacketTooLarge))
}

/// Whether the server or a proxy has closed the connection, has announced that it is ending the session, or has replaced
/// the session.
pub(crate) fn is_closed(error: &Error) -> bool {
    match cause(error) {
        Some(cause @ Cause::Server(err)) => ends_the_session(err) || is_session_replaced(cause),
        Some(Cause::Io(_) | Cause::Driver(DriverError::ConnectionClosed)) => true,
        _ => false,
    }
}

/// The error for a connection that could not be opened. No request was sent.
fn connect_failed(cause: &Cause) -> Error {
    let (kind, hint) = match (cause, rustls_error(cause)) {
        (_, Some(failure)) => (ErrorKind::InvalidInput, tls::advice(failure)),
        (Cause::Io(IoError::Tls(_)) | Cause::Driver(DriverError::NoKeyFound), _) => {
            (ErrorKind::InvalidInput, "check the host name, and the PEM files in `ca`, `cert` and `key`")
        }
        (Cause::Driver(DriverError::NoClientSslFlagFromServer), _) => {
            let message = "the server does not offer TLS; enable it there, or use `sslmode=disable`";
            return Error::new(ErrorKind::InvalidInput, "connect", message);
        }
        (Cause::Driver(DriverError::CleartextPluginDisabled), _) => (
            ErrorKind::Unsupported,
            "this account's password or token is sent in clear text, which needs enforced TLS; add `sslmode=verify-full`",
        ),
        (Cause::Driver(DriverError::MysqlOldPasswordDisabled | DriverError::UnknownAuthPlugin { .. }), _) => {
            (ErrorKind::Unsupported, "use an account with `caching_sha2_password` or `mysql_native_password`")
        }
        (Cause::Other(_), _) => {
            return Error::new(
                ErrorKind::Unavailable,
                "connect",
                format!("cannot connect to the database: {}", describe(cause)),
            );
        }
        _ => (ErrorKind::Unavailable, "check that the server is running at this address"),
    };
    Error::new(kind, "connect", format!("cannot connect to the database: {}; {hint}", describe(cause)))
}

/// The error of a failed TLS handshake, which the driver wraps in I/O errors.
pub(crate) fn rustls_error(cause: &Cause) -> Option<&rustls::Error> {
    let Cause::Io(IoError::Io(outer)) = cause else { return None };
    let mut inner = outer.get_ref()?;
    while let Some(wrapper) = inner.downcast_ref::<io::Error>() {
        inner = wrapper.get_ref()?;
    }
    inner.downcast_ref()
}

/// Chooses the kind, message and outcome for an error that the server has returned.
fn from_server_error(operation: &'static str, err: &ServerError) -> Error {
    let message = &err.message;
    let (kind, text) = match err.code {
        1036 | 1290 | 1792 | 1836 | 1874 | 3906 => {
            (ErrorKind::Unavailable, format!("the server has become read-only or a replica: {message}"))
        }
        1044 | 1045 | 1130 | 1251 | 1524 | 1698 | 3159 => {
            (ErrorKind::Denied, format!("the database refused the login: {message}"))
        }
        1820 | 1862 => (
            ErrorKind::Denied,
            format!("this user's password has expired ({message}); set a new one with `ALTER USER`"),
        ),
        // The first two codes are MySQL's, and the other two MariaDB's.
        3118 | 3955 | 4150 | 4151 if operation == "connect" => (
            ErrorKind::Denied,
            format!(
                "this user's account is locked ({message}); ask an administrator to run `ALTER USER ... ACCOUNT UNLOCK`, or \
                 `FLUSH PRIVILEGES` after failed logins"
            ),
        ),
        1142 | 1143 | 1227 | 1370 => (
            ErrorKind::Denied,
            format!(
                "this user lacks a privilege ({message}); ask an administrator to run the output of `leasehold schema mysql`, \
                 including the grants for this user"
            ),
        ),
        1095 => (
            ErrorKind::Denied,
            format!("this user lacks the privilege to kill another user's session ({message})"),
        ),
        1049 => (
            ErrorKind::InvalidInput,
            format!("the database does not exist ({message}); create it, or correct the URL"),
        ),
        _ if is_at_connection_limit(err) => (
            ErrorKind::Unavailable,
            format!("the connection limit is reached ({message}); raise it, or run fewer clients"),
        ),
        1226 => (
            ErrorKind::Unavailable,
            format!("this user has reached an hourly limit ({message}); raise it with `ALTER USER`"),
        ),
        1205 => return row_lock_timeout(operation),
        _ if is_rolled_back(err) => {
            (ErrorKind::Unavailable, format!("the transaction was rolled back after a conflict: {message}"))
        }
        1054 | 1146 | 1305 | 1318 => (
            ErrorKind::Corrupt,
            format!(
                "the lock tables are missing or were altered ({message}); ask an administrator to run the output of \
                 `leasehold schema mysql`"
            ),
        ),
        1048 | 1062 | 1264 | 1292 | 1366 | 1406 => {
            (ErrorKind::InvalidInput, format!("the database cannot store this value: {message}"))
        }
        1665 => (
            ErrorKind::InvalidInput,
            format!(
                "statement-based replication is not supported ({message}); set `binlog_format` to `ROW` or `MIXED`"
            ),
        ),
        9006 => (
            ErrorKind::Unsupported,
            format!(
                "a query rule of the proxy sends this request to another server than the session's ({message}); add a rule \
                 that sends all requests of this user to the writer"
            ),
        ),
        1969 | 3024 => (ErrorKind::Unavailable, format!("the database cancelled the request: {message}")),
        1021 | 1114 => (
            ErrorKind::Unavailable,
            format!("the database's disk or tablespace is full ({message}); free some space on the server"),
        ),
        1037 | 1041 | 1047 | 1129 | 1135 | 1180 | 1206 | 3032 | 3100 | 3170 => {
            (ErrorKind::Unavailable, format!("the database is temporarily unavailable: {message}"))
        }
        2000..3000 | 9000.. if ends_the_session(err) => {
            (ErrorKind::Unavailable, format!("the proxy cannot reach the database ({message}); retry later"))
        }
        _ if ends_the_session(err) => {
            (ErrorKind::Unavailable, format!("the database ended the connection: {message}"))
        }
        code => (ErrorKind::Unexpected, format!("database error {code}: {message}")),
    };
    // When a statement fails, its transaction is rolled back, so the request was not applied. There are two exceptions: a
    // session may be ended just after its commit, and a commit that fails on one node of a cluster may have reached the
    // other nodes.
    let unknown = (ends_the_session(err) || matches!(err.code, 1180 | 3100)) && operation != "connect";
    let outcome = if unknown { Outcome::Unknown } else { Outcome::NotApplied };
    Error::new(kind, operation, text).with_outcome(outcome)
}

fn row_lock_timeout(operation: &'static str) -> Error {
    let text = "another transaction has locked a row of `distributed_locks`; check whether the server is overloaded or a \
                transaction was left open";
    Error::new(ErrorKind::Unavailable, operation, text)
}

/// The error for a request whose row lock was not granted in time.
pub(crate) fn row_locked(address: &str) -> Error {
    row_lock_timeout("request").with("database", address)
}

/// Whether the server is shutting down, the session or its statement was killed, or a proxy has no session on the server.
fn ends_the_session(err: &ServerError) -> bool {
    match err.code {
        1053 | 1077 | 1079 | 1080 | 1152..=1161 | 1184 | 1317 | 1927 | 3169 | 4031 => true,
        // The errors of a proxy's client library, which it passes on; ProxySQL's own; and RDS Proxy's.
        2002 | 2003 | 2006 | 2013 | 2055 | 9001 | 9002 | 9004 | 9005 | 9501 => true,
        // Aurora and ProxySQL use codes that also have other meanings.
        1105 => err.message.contains("The last transaction was aborted"),
        1907 => err.message.contains("query_timeout"),
        _ => false,
    }
}

fn code(cause: &Cause) -> Option<u16> {
    match cause {
        Cause::Server(err) => Some(err.code),
        _ => None,
    }
}

/// Whether a batch failed for a reason that may concern only some of its locks, so that each should be retried separately.
pub(crate) fn is_splittable(cause: &Cause) -> bool {
    // Splitting the batch also helps with two errors that only the batch statements can cause: the server refuses to
    // prepare a statement (1461), or, on MySQL, a batch procedure of schema 102 fails because of the table's collation
    // (1267).
    is_retryable(cause)
        || is_too_large(cause)
        || matches!(code(cause), Some(1205 | 1048 | 1062 | 1206 | 1264 | 1267 | 1292 | 1366 | 1406 | 1461))
}

/// Whether the same request may succeed when it is made again at once.
pub(crate) fn is_retryable(cause: &Cause) -> bool {
    matches!(cause, Cause::Server(err) if is_rolled_back(err))
}

/// Whether one of the engine's tables, sequences or procedures is missing. A new connection recreates it.
pub(crate) fn is_dropped(cause: &Cause) -> bool {
    matches!(cause, Cause::Server(err) if matches!(err.code, 1146 | 1305 | 4091)
        && [".leasehold_", "'leasehold_", ".distributed_locks"].iter().any(|name| err.message.contains(name)))
}

/// Whether a row lock was not granted in time. MySQL has its own code for `NOWAIT`.
pub(crate) fn is_lock_wait_timeout(cause: &Cause) -> bool {
    matches!(code(cause), Some(1205 | 3572))
}

/// Whether a statement exceeded its time limit. The engine's sessions have no such limit, and it sets one only on the
/// statement that waits for a lock's row, so this means that the row was still locked.
pub(crate) fn is_statement_timeout(cause: &Cause) -> bool {
    matches!(code(cause), Some(1969 | 3024))
}

/// Whether connecting failed because the server, or this user, has no free connection.
pub(crate) fn is_connection_limit(error: &Error) -> bool {
    matches!(cause(error), Some(Cause::Server(err)) if is_at_connection_limit(err))
}

/// Warns, once, that the connection limit is reached, if `why` shows that the limit prevented an additional connection.
pub(crate) fn report_connection_limit(reporter: &Reporter, address: &str, why: &Error) {
    if is_connection_limit(why) {
        let message = format!(
            "the server {address} has reached its connection limit, so this client continues with the connections that it has"
        );
        let remedy = "raise the server's `max_connections` or `max_user_connections`, or run fewer clients";
        reporter.warn(Finding::new("limits", Severity::Warning, message, remedy));
    }
}

fn is_at_connection_limit(err: &ServerError) -> bool {
    matches!(err.code, 1040 | 1203) || err.code == 1226 && err.message.contains("connections")
}

/// Whether the transaction lost a conflict with another. On Galera, a missing savepoint or marker row may be the only sign of that.
fn is_rolled_back(err: &ServerError) -> bool {
    matches!(err.code, 1213 | 1020 | 1614 | 3101)
        || matches!(err.code, 1305 | 1690) && err.message.contains("leasehold_begun")
}

/// Whether the connection on which this failure occurred must be discarded: it is broken, its session was replaced, or its
/// server no longer accepts writes.
pub(crate) fn is_connection_broken(cause: &Cause) -> bool {
    let cannot_serve = |code| matches!(code, 1036 | 1047 | 1290 | 1792 | 1836 | 1874 | 3032 | 3100 | 3906);
    let Cause::Server(err) = cause else { return true };
    is_session_replaced(cause) || ends_the_session(err) || cannot_serve(err.code)
}

/// The error for an operation that got no response within the timeout.
pub(crate) fn timed_out(operation: &'static str, address: &str) -> Error {
    dns::explain(Stall { cause: None }.error(operation, address), address)
}
