//! Converts PostgreSQL failures into leasehold errors, with messages for users.

use std::sync::OnceLock;

use leasehold_core::kit::dns;
use leasehold_core::kit::sql_table::Stall;
use leasehold_core::{Error, ErrorKind, Outcome};
use tokio_postgres::error::{DbError, Severity, SqlState};

/// The result of a call to the driver, before its error is converted.
pub(crate) type PgResult<T> = Result<T, tokio_postgres::Error>;

/// The SQLSTATE that leasehold's routines raise if the isolation level is not `read committed`.
const WRONG_ISOLATION: &str = "LH001";
/// The SQLSTATE with which `schema/namespace.sql` and `schema/begin.sql` refuse a schema. Its message is shown unchanged.
const NO_SCHEMA: &str = "LH005";

/// Parts of the messages, in lower case, with which poolers say that they have no room. Their SQLSTATEs do not show that, because
/// most poolers use one for all their errors.
#[rustfmt::skip]
const POOLER_IS_FULL: [&str; 19] = [
    // Supavisor
    "(emaxconn", "max clients reached", "max client connections reached", "max pools count reached", "unable to check out",
    "(emaxproxyconn)",
    // PgBouncer
    "no more connections allowed", "client connections exceeded", "query_wait_timeout",
    // RDS Proxy
    "to the proxy exceeded", "to proxy exceeded", "too many competing requests", "waiting to acquire database connection",
    // PgCat
    "could not get connection from the pool",
    // Neon's proxy, which also passes on the server's messages
    "too many connections", "too many database connection attempts", "too many clients", "remaining connection slots",
    "concurrently active endpoints",
];

/// The same for messages with which poolers say that they cannot reach the server for now. PgBouncer and Odyssey use class 08 for that.
#[rustfmt::skip]
const POOLER_HAS_NO_SERVER: &[&str] = &[
    // Supavisor, whose codes `EAUTHQUERY` and `ECIRCUITBREAKER` also stand for an unknown user and for wrong passwords
    "connection to database not available", "query failed: tcp", "query failed: ssl", "secret check timed out", "auth_query connection failed",
    "failed to retrieve database credentials", "failed attempts to connect", "unable to establish connection", "failed to connect to database",
    "dbhandler exited", "connection to database closed", "failed to check out", "pool checkout failed", "failed to subscribe",
    "(eworkernotfound)", "(epoolranchnotfound)", "(eproxystartfailed)", "(eproxysupervisorunavailable)",
    // Neon
    "connect to compute node", "control plane request failed", "console request failed", "endpoint is in transition",
    // PgCat and RDS Proxy
    "pool down for database", "error receiving data from server", "pool statement timeout", "associated read/write instances",
    // The server's messages, which poolers repeat under their own SQLSTATE
    "the database system is ", "terminating connection due to",
];

/// Parts of messages that give a permanent cause for one of the above.
const PERMANENT_CAUSES: [&str; 3] =
    ["authentication failed", "endpoint cannot be found", "endpoint is disabled"];

const ROW_LOCKED: &str = "another transaction has locked a row of `distributed_locks`; check `pg_stat_activity` for an open transaction";

pub(crate) const LOCAL_COMMIT: &str = "the wait for the synchronous standby was cancelled, so the commit is only local and a \
                                       failover may undo it; restore the standby, or change `synchronous_standby_names`";

/// Whether this is the server's warning that it has stopped waiting for a synchronous standby. It is recognized by the
/// routine that raises it, because it has no SQLSTATE of its own and its text may be translated.
pub(crate) fn is_local_commit(notice: &DbError) -> bool {
    notice.routine() == Some("SyncRepWaitForLSN") && notice.parsed_severity() == Some(Severity::Warning)
}

/// The error for an engine URL or a configuration that cannot be used.
pub(crate) fn bad_url(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidInput, "engine URL", message)
}

/// The error for a request that did nothing because another transaction kept the lock's row locked.
pub(crate) fn row_locked(address: &str) -> Error {
    Error::new(ErrorKind::Unavailable, "request", ROW_LOCKED)
        .with_outcome(Outcome::NotApplied)
        .with("database", address)
}

/// The error for a request that did nothing because it waited too long behind other leasehold requests for the same lock.
pub(crate) fn overloaded(address: &str) -> Error {
    let message = "the database is overloaded with requests for this lock; retry later";
    Error::new(ErrorKind::Unavailable, "request", message)
        .with_outcome(Outcome::NotApplied)
        .with("database", address)
}

/// Converts the driver's error for a request or a connection attempt.
pub(crate) fn request(operation: &'static str, address: &str, cause: tokio_postgres::Error) -> Error {
    let error = match cause.as_db_error() {
        Some(report) => from_sqlstate(operation, report),
        None if operation == "connect" => not_reached(&describe(&cause)),
        None if cause.is_closed() || is_io(&cause) => {
            Error::new(ErrorKind::Unavailable, operation, "the connection to the database was lost")
                .with_outcome(Outcome::Unknown)
        }
        None => Error::new(
            ErrorKind::Unexpected,
            operation,
            format!("protocol error on the database connection: {cause}"),
        )
        .with_outcome(Outcome::Unknown),
    };
    error.with("database", address).with_source(cause)
}

/// Records why a connection ended, if `cause` says that.
pub(crate) fn remember_end(reason: &OnceLock<String>, cause: &tokio_postgres::Error) {
    let report = match cause.as_db_error() {
        Some(report) => ends_the_session(report).then(|| report.message().to_owned()),
        None => std::error::Error::source(cause).filter(|_| is_io(cause)).map(ToString::to_string),
    };
    if let Some(report) = report {
        reason.get_or_init(|| report);
    }
}

/// Whether the error ends the session. A pooler's error names no routine, and is assumed to end it.
pub(crate) fn ends_the_session(report: &DbError) -> bool {
    report.routine().is_none()
        || report
            .parsed_severity()
            .is_none_or(|severity| matches!(severity, Severity::Fatal | Severity::Panic))
}

fn is_io(cause: &tokio_postgres::Error) -> bool {
    std::error::Error::source(cause).is_some_and(|source| source.is::<std::io::Error>())
}

/// The driver's message, followed by those of its causes.
pub(crate) fn describe(cause: &tokio_postgres::Error) -> String {
    let causes = std::iter::successors(Some(cause as &dyn std::error::Error), |cause| cause.source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

/// The error for a connection that could not be opened. No request was sent.
pub(crate) fn not_reached(cause: &str) -> Error {
    let (kind, hint) = if cause.contains("does not support TLS") {
        (
            ErrorKind::InvalidInput,
            "enable `ssl` on the server, or connect in plain text with `sslmode=disable`",
        )
    } else if cause.contains("password") {
        (ErrorKind::Denied, "put the password in `PGPASSWORD`, in `~/.pgpass` or in the URL")
    } else if cause.contains("channel binding") {
        (ErrorKind::Denied, "`channel_binding=require` needs TLS and `scram-sha-256` in `pg_hba.conf`")
    } else {
        (ErrorKind::Unavailable, "check that the server is running and listens on this address")
    };
    Error::new(kind, "connect", format!("cannot connect to the database: {cause}; {hint}"))
}

fn from_sqlstate(operation: &'static str, report: &DbError) -> Error {
    let state = report.code();
    let message = report.message();
    let class = &state.code()[..2];
    let hint = report.hint().map_or_else(String::new, |hint| format!("; hint: {hint}"));
    let is_undefined = matches!(
        *state,
        SqlState::UNDEFINED_FUNCTION | SqlState::UNDEFINED_TABLE | SqlState::UNDEFINED_COLUMN
    );
    let (kind, text) = if *state == SqlState::READ_ONLY_SQL_TRANSACTION {
        (
            ErrorKind::Unavailable,
            format!(
                "the server has become a standby or read-only ({message}); the next request reconnects to the primary"
            ),
        )
    } else if *state == SqlState::INSUFFICIENT_PRIVILEGE && operation == "unlock" {
        let text = format!(
            "this user may not end another user's session ({message}); grant it the role `pg_signal_backend`"
        );
        (ErrorKind::Denied, text)
    } else if *state == SqlState::INSUFFICIENT_PRIVILEGE {
        let text = format!(
            "this user lacks a privilege ({message}); ask an administrator to run the output of \
             `leasehold schema postgres`, including the grants for this user"
        );
        (ErrorKind::Denied, text)
    } else if *state == SqlState::QUERY_CANCELED {
        (ErrorKind::Unavailable, format!("the database cancelled the request: {message}"))
    } else if *state == SqlState::LOCK_NOT_AVAILABLE {
        (ErrorKind::Unavailable, ROW_LOCKED.to_owned())
    } else if *state == SqlState::DISK_FULL {
        (
            ErrorKind::Unavailable,
            format!("the database's disk is full ({message}); free some space on the server"),
        )
    } else if reports_limit(report) {
        let text = format!(
            "the database has reached its connection limit ({message}); raise the limit, or run fewer clients"
        );
        (ErrorKind::Unavailable, text)
    } else if has_no_server(report) {
        (ErrorKind::Unavailable, format!("the pooler cannot reach the database ({message}); retry later"))
    } else if class == "28" || message.contains("authentication failed") {
        // The message is checked too, because PgBouncer uses one SQLSTATE for all its errors.
        (ErrorKind::Denied, format!("the database refused the login: {message}"))
    } else if message.contains("statement pooling") {
        let text = "statement pooling allows no transaction, which creating or upgrading the tables needs; connect to the server \
                    directly once, or run the output of `leasehold schema postgres` there";
        (ErrorKind::Unavailable, text.to_owned())
    } else if matches!(class, "08" | "25" | "26" | "40" | "53" | "57") {
        (ErrorKind::Unavailable, format!("the database is unavailable: {message}{hint}"))
    } else if state.code() == WRONG_ISOLATION {
        let text = "behind a transaction pooler, the isolation level must be `read committed`; set \
                    `default_transaction_isolation` to that for this user";
        (ErrorKind::InvalidInput, text.into())
    } else if state.code() == NO_SCHEMA {
        (ErrorKind::InvalidInput, message.to_owned())
    } else if class == "3D" {
        (ErrorKind::InvalidInput, format!("{message}; create it, or name another database in the URL"))
    } else if matches!(class, "22" | "23") {
        (ErrorKind::InvalidInput, format!("the database cannot store this value: {message}"))
    } else if is_undefined && message.contains("pg_") && !message.contains("leasehold")
        || operation == "connect"
            && matches!(*state, SqlState::FEATURE_NOT_SUPPORTED | SqlState::UNDEFINED_OBJECT)
    {
        let text = format!(
            "the server or its proxy lacks something that leasehold needs ({message}); enable it, or use another database"
        );
        (ErrorKind::Unsupported, text)
    } else if is_undefined {
        let text = format!(
            "the lock tables were dropped or changed ({message}); ask an administrator to run the output of \
             `leasehold schema postgres`"
        );
        (ErrorKind::Corrupt, text)
    } else {
        (ErrorKind::Unexpected, format!("unexpected database error: {message} ({}){hint}", state.code()))
    };
    // A statement that fails rolls its transaction back. But an error that ends the session can arrive after the commit, so
    // the outcome is then unknown.
    let ended = ends_the_session(report);
    let outcome = if ended && operation != "connect" { Outcome::Unknown } else { Outcome::NotApplied };
    Error::new(kind, operation, text).with_outcome(outcome)
}

/// Repeats a request for as long as the server cancels it. Until a session has set its own `statement_timeout`, the role's
/// applies, which may be too short for even the smallest request. The caller must limit the total time.
pub(crate) async fn retry_cancelled<T, F: Future<Output = PgResult<T>>>(send: impl Fn() -> F) -> PgResult<T> {
    loop {
        match send().await {
            Err(e) if is_cancelled(&e) => {}
            answer => return answer,
        }
    }
}

/// Whether a connection was refused because the server or a pooler has reached its connection limit.
pub(crate) fn is_full(error: &Error) -> bool {
    let cause = std::error::Error::source(error).and_then(|e| e.downcast_ref::<tokio_postgres::Error>());
    cause.and_then(tokio_postgres::Error::as_db_error).is_some_and(reports_limit)
}

/// Whether the server or a pooler reports that it has reached its connection limit.
pub(crate) fn reports_limit(report: &DbError) -> bool {
    *report.code() == SqlState::TOO_MANY_CONNECTIONS || pooler_says(report, &POOLER_IS_FULL)
}

fn has_no_server(report: &DbError) -> bool {
    pooler_says(report, POOLER_HAS_NO_SERVER) && !pooler_says(report, &PERMANENT_CAUSES)
}

/// Whether a pooler has refused a request for now. It may have lost its session on the server after that had run the request.
pub(crate) fn is_pooler_outage(cause: &tokio_postgres::Error) -> bool {
    cause.as_db_error().is_some_and(|report| has_no_server(report) || pooler_says(report, &POOLER_IS_FULL))
}

/// Whether this is a pooler's error, and its message has one of these parts. The server's errors name the routine that raised them.
fn pooler_says(report: &DbError, parts: &[&str]) -> bool {
    // The search ends at the first opening quote, because the name of a user or a database may follow.
    let message = report.message().replace(" '", "\"").to_ascii_lowercase();
    let words = message.split('"').next().unwrap_or_default();
    report.routine().is_none() && parts.iter().any(|part| words.contains(part))
}

/// Whether the server or a proxy has answered with an error that is not transient.
pub(crate) fn is_final(cause: &tokio_postgres::Error) -> bool {
    cause.as_db_error().is_some_and(|report| !from_sqlstate("request", report).is_transient())
}

/// Whether the role lacks a privilege.
pub(crate) fn is_denied(cause: &tokio_postgres::Error) -> bool {
    cause.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE)
}

/// Whether a prepared statement is no longer usable. Either a proxy has moved the connection to another session, or the
/// statement calls a procedure that was dropped: some server versions do not look up the procedure of a prepared `CALL`
/// again.
pub(crate) fn is_unprepared(cause: &tokio_postgres::Error) -> bool {
    cause.as_db_error().filter(|_| !is_pooler_outage(cause)).is_some_and(|report| {
        let is_missing = matches!(*report.code(), SqlState::UNDEFINED_FUNCTION | SqlState::INTERNAL_ERROR);
        *report.code() == SqlState::INVALID_SQL_STATEMENT_NAME || is_missing && report.where_().is_none()
    })
}

/// Whether a table, a function or their schema is missing. A new session recreates them.
pub(crate) fn is_dropped(cause: &tokio_postgres::Error) -> bool {
    matches!(
        cause.code(),
        Some(&SqlState::UNDEFINED_TABLE | &SqlState::UNDEFINED_FUNCTION | &SqlState::INVALID_SCHEMA_NAME)
    )
}

/// Whether this error can occur after `leasehold_request` has made its first commit. That is true of a cancellation and of a
/// failure of the server.
pub(crate) fn may_follow_commit(cause: &tokio_postgres::Error) -> bool {
    cause.code().is_some_and(|state| matches!(&state.code()[..2], "53" | "57" | "58" | "XX"))
}

/// The error for a connection whose database has changed again, right after a new session had checked it.
pub(crate) fn unstable(operation: &'static str, address: &str) -> Error {
    let message = "the server or session behind this connection keeps changing; a proxy must send all requests to one primary";
    Error::new(ErrorKind::Unavailable, operation, message).with("database", address)
}

/// Whether just one of a statement's locks may have caused this error. The caller then retries the locks separately.
pub(crate) fn is_per_lock(cause: &tokio_postgres::Error) -> bool {
    cause.code().is_some_and(|state| matches!(&state.code()[..2], "22" | "23" | "40" | "53" | "54" | "55"))
}

/// Whether a request failed because of another transaction, and may succeed when it is repeated.
pub(crate) fn is_conflict(cause: &tokio_postgres::Error) -> bool {
    cause.code().is_some_and(|state| &state.code()[..2] == "40" || *state == SqlState::LOCK_NOT_AVAILABLE)
}

/// Whether the statement was cancelled, by a request or by `statement_timeout`.
pub(crate) fn is_cancelled(cause: &tokio_postgres::Error) -> bool {
    cause.code().is_some_and(|state| *state == SqlState::QUERY_CANCELED)
}

/// Whether the connection must be replaced after this error: it has broken, its pooler has an outage, or the server has become
/// read-only, is shutting down or has cancelled the statement (class 57).
pub(crate) fn needs_reconnect(cause: &tokio_postgres::Error) -> bool {
    cause
        .code()
        .is_none_or(|state| *state == SqlState::READ_ONLY_SQL_TRANSACTION || &state.code()[..2] == "57")
        || is_pooler_outage(cause)
}

/// The error for a request or a connection attempt that has timed out.
pub(crate) fn timed_out(operation: &'static str, address: &str) -> Error {
    dns::explain(Stall { cause: None }.error(operation, address), address)
}
