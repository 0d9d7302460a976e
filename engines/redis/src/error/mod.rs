//! Converts Redis failures into leasehold errors, with messages for users. `acl` recognizes the errors that an ACL
//! causes.

pub(crate) mod acl;

use std::error::Error as StdError;
use std::io;
use std::sync::Arc;

use leasehold_core::kit::dns;
use leasehold_core::mark::Mark;
use leasehold_core::{Error, ErrorKind, Outcome, tls};
use redis::{RedisError, ServerErrorKind};

use crate::config::{Config, Target};
use crate::error::acl::{Denial, Missing};

const NEEDS_PASSWORD: &str = "the server requires a password; set `REDISCLI_AUTH`, or put `:PASSWORD@` or `USER:PASSWORD@` \
                              before the host";
const WRONG_PASSWORD: &str = "the server rejected the user name or password";

/// The error for a lock whose key would be one of the engine's own keys.
pub(crate) fn reserved_key(key: &str) -> Error {
    let message = format!("the key `{key}` is reserved by leasehold; use another name, or set a `prefix`");
    Error::new(ErrorKind::InvalidInput, "lock", message)
}

/// The server's error message, such as `OOM command not allowed…`, without the text that is added inside a script.
/// `None` if the error did not come from the server.
pub(crate) fn reason(error: &RedisError) -> Option<String> {
    Some(unwrapped(&format!("{} {}", error.code()?, error.detail().unwrap_or_default())).to_owned())
}

/// Removes the text that servers add to the error of a command inside a script. Redis 6 adds a prefix, and later
/// versions add a suffix.
fn unwrapped(line: &str) -> &str {
    let mut text = line.strip_prefix("ERR ").unwrap_or(line);
    if let Some((_, rest)) = text.strip_prefix("Error running script").and_then(|rest| rest.split_once("): "))
    {
        text = rest;
    }
    while let Some((_, rest)) = text.strip_prefix("@user_script:").and_then(|rest| rest.split_once(": ")) {
        text = rest;
    }
    if let Some((before, _)) =
        text.rsplit_once(" script: ").filter(|(_, after)| after.contains("@user_script"))
    {
        text = before;
    }
    text.trim_start_matches('-').trim_end()
}

/// Whether the server's error has this code, even if it occurred inside a script.
pub(crate) fn has_code(error: &RedisError, code: &str) -> bool {
    reason(error).is_some_and(|reason| reason.split(' ').next() == Some(code))
}

/// Whether the server has refused a script's keys, because they are in several slots or the call has not declared them.
/// This compares words, because servers send these refusals with different codes.
pub(crate) fn refuses_keys(error: &RedisError) -> bool {
    let slots = ["crossslot", "same slot", "same hash slot"];
    says(error, &slots) || says(error, &["non local key", "undeclared", "dynamic key", "allowed keys"])
}

/// Whether a hosted server refuses requests for now. These errors have only the general code `ERR`.
pub(crate) fn is_throttled(error: &RedisError) -> bool {
    let upstash = ["max concurrent connections", "temporarily rate-limited"];
    let elasticache = ["service is not available", "limit of iam authentication"];
    says(error, &upstash) || says(error, &elasticache)
}

/// Whether the server's message has one of these parts, which are in lower case.
fn says(error: &RedisError, parts: &[&str]) -> bool {
    let reason = reason(error).unwrap_or_default().to_ascii_lowercase();
    parts.iter().any(|part| reason.contains(part))
}

/// Whether this reply to `EVAL` says that the server runs no scripts for any user.
pub(crate) fn lacks_scripting(error: &RedisError) -> bool {
    by_code("connect", error).kind() == ErrorKind::Unexpected
        && says(error, &["eval", "scripting", "unknown command"])
}

/// Whether the user lacks a right.
pub(crate) fn is_denied(error: &RedisError) -> bool {
    reason(error).is_some_and(|reason| Denial::of(&reason).is_some())
}

/// Whether the server does not offer a command, or denies it to this user. `WAIT` fails in the same way on a replica.
pub(crate) fn is_withheld(error: &RedisError) -> bool {
    let is_general = error.code().is_some() && by_code("connect", error).kind() == ErrorKind::Unexpected;
    is_denied(error) || is_general && !says(error, &["with replica instances"])
}

/// Converts an error of redis-rs. `server` names the server in the result.
pub(crate) fn request(operation: &'static str, server: &str, cause: RedisError) -> Error {
    use redis::ErrorKind as K;
    let new_error = |kind, message: String| Error::new(kind, operation, message);
    let unavailable = |message: &str| new_error(ErrorKind::Unavailable, message.to_owned());
    let error = match cause.kind() {
        // redis-rs has given up following redirects. Either the slot is moving, or its master is dead and the other
        // nodes still redirect to it.
        K::Server(ServerErrorKind::Moved | ServerErrorKind::Ask) => unavailable(
            "the lock's slot is being moved to another node, or its master is down and no replica has taken over yet; \
             retry later",
        ),
        K::AuthenticationFailed => {
            new_error(ErrorKind::Denied, format!("{WRONG_PASSWORD} ({})", describe(&cause)))
        }
        K::RESP3NotSupported => new_error(
            ErrorKind::Unsupported,
            "the server does not support `HELLO` and RESP3; use Redis 6 or later, or Valkey".to_owned(),
        ),
        K::InvalidClientConfig | K::Client => {
            new_error(ErrorKind::InvalidInput, format!("cannot use this configuration: {}", describe(&cause)))
        }
        K::Io | K::ClusterConnectionNotFound if operation == "connect" => not_reached(&cause),
        K::Io | K::ClusterConnectionNotFound if cause.is_timeout() => {
            unavailable("the server did not answer in time").with_outcome(Outcome::Unknown)
        }
        K::Io | K::ClusterConnectionNotFound => {
            let message = format!("the connection to the server was lost ({})", describe(&cause));
            new_error(ErrorKind::Unavailable, message).with_outcome(Outcome::Unknown)
        }
        _ => by_code(operation, &cause),
    };
    error.with("server", server).with_source(cause)
}

/// The error when no address of the server has answered in time. Nothing was sent.
pub(crate) fn no_answer(server: &str) -> Error {
    dns::explain(request("connect", server, io::Error::from(io::ErrorKind::TimedOut).into()), server)
}

/// The error when connecting has failed. Nothing was sent.
fn not_reached(cause: &RedisError) -> Error {
    let detail = if cause.is_timeout() { "no answer in time".to_owned() } else { describe(cause) };
    // The credential callback has failed, so advice about the server would mislead.
    if is_callback_failure(cause) {
        return Error::new(ErrorKind::Unavailable, "connect", detail);
    }
    // The cluster client passes on a node's reply only as text.
    if detail.contains("NOAUTH") {
        return Error::new(ErrorKind::Denied, "connect", NEEDS_PASSWORD);
    }
    if detail.contains("WRONGPASS") {
        return Error::new(ErrorKind::Denied, "connect", WRONG_PASSWORD);
    }
    let (kind, hint) = if let Some(error) = inner::<rustls::Error>(cause) {
        // A retry cannot cure a rejected certificate, the server's or the client's.
        let permanent = detail.to_ascii_lowercase().contains("certificate");
        (if permanent { ErrorKind::InvalidInput } else { ErrorKind::Unavailable }, tls::advice(error))
    } else if detail.contains("certificate") {
        (
            ErrorKind::InvalidInput,
            "every node needs a valid certificate from a trusted CA, for the address that the cluster announces or for a host \
             name of the URL",
        )
    } else if cause.is_connection_refusal() {
        (ErrorKind::Unavailable, "check that it is running and listens at this address")
    } else {
        (
            ErrorKind::Unavailable,
            "check that it is running, and that it and the URL agree on TLS (`rediss://`)",
        )
    };
    Error::new(kind, "connect", format!("cannot connect to the server: {detail}; {hint}"))
}

pub(crate) fn is_callback_failure(cause: &RedisError) -> bool {
    inner::<Error>(cause).is_some_and(|error| error.has_mark(Mark::CallbackFailed))
}

/// Finds the error of type `E` inside an I/O error, which redis-rs may have wrapped in an `Arc`.
fn inner<E: StdError + 'static>(cause: &RedisError) -> Option<&E> {
    let source = cause.source()?;
    let shared = || source.downcast_ref::<Arc<dyn StdError + Send + Sync>>()?.downcast_ref::<io::Error>();
    source.downcast_ref::<io::Error>().or_else(shared)?.get_ref()?.downcast_ref()
}

/// Converts an error by the server's error code. redis-rs's error kinds are not enough: it has none for most codes, and
/// on Redis 6 none for any error inside a script.
fn by_code(operation: &'static str, cause: &RedisError) -> Error {
    let reason = reason(cause).unwrap_or_else(|| describe(cause));
    if let Some(denial) = Denial::of(&reason) {
        return denial.error(operation);
    }
    let (code, detail) = reason.split_once(' ').unwrap_or((&reason, ""));
    let (kind, message) = match code {
        "READONLY" => (
            ErrorKind::Unavailable,
            format!("the server is no longer the master ({detail}); the next request looks for the master"),
        ),
        "LOADING" => (ErrorKind::Unavailable, "the server is loading its data; retry later".to_owned()),
        "MASTERDOWN" | "CLUSTERDOWN" | "TRYAGAIN" => {
            (ErrorKind::Unavailable, format!("the servers are not ready: {detail}"))
        }
        "OOM" => (
            ErrorKind::Unavailable,
            format!(
                "the server is out of memory and evicts nothing ({detail}); free memory or raise `maxmemory`"
            ),
        ),
        "BUSY" => (ErrorKind::Unavailable, format!("the server is busy running a script ({detail})")),
        "NOAUTH" => (ErrorKind::Denied, NEEDS_PASSWORD.to_owned()),
        "WRONGPASS" => (ErrorKind::Denied, format!("{WRONG_PASSWORD} ({detail})")),
        "MISCONF" => (
            ErrorKind::Unavailable,
            format!(
                "the server refuses writes, because it cannot write to its disk ({detail}); if that disk is full, free some space"
            ),
        ),
        "NOREPLICAS" | "UNBLOCKED" => {
            (ErrorKind::Unavailable, format!("the server refuses writes: {detail}"))
        }
        "LEASEHOLD" => (ErrorKind::Corrupt, detail.to_owned()),
        _ if reason.starts_with("max number of clients") => (
            ErrorKind::Unavailable,
            format!(
                "the server has reached its connection limit ({reason}); close some or raise `maxclients`"
            ),
        ),
        _ if reason.contains("non local key") => {
            (ErrorKind::Unavailable, "the lock's slot is being moved to another node; retry later".to_owned())
        }
        _ if reason.contains("DB index") || reason.contains("invalid DB") => {
            (ErrorKind::InvalidInput, format!("the server has no database with this number ({reason})"))
        }
        _ if refuses_keys(cause) => {
            let message = format!(
                "the server refuses to use a lock's keys in one script ({reason}); give it the hashing policy of Redis \
                 Cluster, or use a name and a `prefix` without braces"
            );
            return Error::new(ErrorKind::Unsupported, operation, message).with_outcome(Outcome::Unknown);
        }
        // The providers do not say whether a refused request can have run.
        _ if is_throttled(cause) => {
            let message = format!("the provider refuses requests for now ({reason}); retry later");
            let outcome = if operation == "connect" { Outcome::NotApplied } else { Outcome::Unknown };
            return Error::new(ErrorKind::Unavailable, operation, message).with_outcome(outcome);
        }
        _ => {
            let message = format!("unexpected error from the server: {reason}");
            return Error::new(ErrorKind::Unexpected, operation, message).with_outcome(Outcome::Unknown);
        }
    };
    Error::new(kind, operation, message)
}

/// The message of an error, as redis-rs reports it.
fn describe(cause: &RedisError) -> String {
    match cause.detail() {
        Some(detail) if !detail.is_empty() => detail.to_owned(),
        _ => cause.to_string(),
    }
}

/// The error when a lock's key has a type other than string. The key has not been changed.
pub(crate) fn wrong_type(operation: &'static str, server: &str, key: &str, kind: &str) -> Error {
    let hint = match kind {
        "hash" => " (possibly a Redisson lock)",
        _ => "",
    };
    let message = format!(
        "the key `{key}` is a {kind}{hint}, not a lock, and was not changed; use another name, or another \
             `prefix` in the engine URL"
    );
    Error::new(ErrorKind::Refused, operation, message).with("server", server)
}

/// The error when the master has stored a lock, setting or job record (`what`), but only `count` of the required replicas
/// have acknowledged it.
pub(crate) fn too_few_replicas(operation: &'static str, what: &str, config: &Config, count: u32) -> Error {
    let wanted = config.wait_replicas.unwrap_or(0);
    let message = format!(
        "only {count} of the {wanted} replicas that `wait_replicas` requires have acknowledged the {what}"
    );
    may_be_lost(operation, config, message)
}

/// The same for a replica that may be promoted. `laggard` is its name, and whether only the Sentinels or the cluster keep the
/// request from going on without it.
pub(crate) fn unreplicated(
    operation: &'static str,
    what: &str,
    config: &Config,
    laggard: Option<(&str, bool)>,
) -> Error {
    let monitors =
        if matches!(config.target, Target::Cluster(_)) { "cluster's masters" } else { "Sentinels" };
    let message = match laggard {
        None => format!("the replicas have not acknowledged the {what} in time; retry later"),
        Some((name, false)) => format!(
            "the replica {name} has not acknowledged the {what}, so a failover could lose it; retry later, because a \
             replica is waited for only until it has been failing for 8 s"
        ),
        Some((name, true)) => format!(
            "the replica {name} has not acknowledged the {what}, and the {monitors} do not confirm that the server is \
             still the master; retry after the failover, or restore the connections to them"
        ),
    };
    may_be_lost(operation, config, message)
}

/// The error for a write that a failover could lose. A retry is safe, and the replicas may have caught up by then.
fn may_be_lost(operation: &'static str, config: &Config, message: String) -> Error {
    Error::new(ErrorKind::Unavailable, operation, message)
        .with_outcome(Outcome::Unknown)
        .with("server", &config.target)
}

/// The error when there is no connection. Nothing was sent.
pub(crate) fn not_connected(server: &str, why: Option<&Error>) -> Error {
    let new = |message: &str| Error::new(ErrorKind::Unavailable, "connect", message).with("server", server);
    match why {
        Some(why) => new(&format!("not connected to the server: {why}")).with_causes_of(why),
        None => new("not connected to the server yet"),
    }
}

/// Converts the error of a request on an open session. Unlike [`request`], this uses the configuration to name the keys
/// that an ACL must allow, and to allow for resends in a cluster.
pub(crate) fn failed(config: &Config, operation: &'static str, error: RedisError) -> Error {
    let reason = reason(&error).unwrap_or_default();
    if let Some(denial) = Denial::of(&reason).filter(|denial| denial.missing == Missing::Key) {
        let rights = format!("the keys `~{}*` and `~leasehold:*`", config.prefix);
        return denial.error_naming(operation, &rights).with("server", &config.target).with_source(error);
    }
    let error = request(operation, &config.target.to_string(), error);
    match config.target {
        // redis-rs may have sent the request more than once before it gave up, and an earlier attempt may have been
        // applied.
        Target::Cluster(_) if error.is_transient() => error.with_outcome(Outcome::Unknown),
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_inside_scripts_read_the_same_on_every_version() {
        for line in [
            "OOM not allowed.",
            "ERR Error running script (call to f_7b55): @user_script:1: @user_script: 1: -OOM not allowed. ",
            "@user_script: 1: -OOM not allowed.",
            "OOM not allowed. script: 7b55, on @user_script:1.",
        ] {
            assert_eq!(unwrapped(line), "OOM not allowed.");
        }
        let denied = "ACL failure in script: No permissions to access a key";
        assert_eq!(unwrapped(&format!("ERR {denied}")), denied);
        assert_eq!(unwrapped(&format!("ERR {denied} script: eb11, on @user_script:1.")), denied);
    }

    #[test]
    fn a_request_without_a_connection_has_the_causes_of_the_last_attempt() {
        let why = Error::new(ErrorKind::Unavailable, "connect", "no answer").with_mark(Mark::SlowDns);
        assert!(not_connected("db", Some(&why)).has_mark(Mark::SlowDns));
    }

    #[test]
    fn a_failed_callback_gets_no_advice_about_the_server() {
        let failure = Error::new(ErrorKind::Unavailable, "connect", "no vault");
        let said = |error: Error| not_reached(&io::Error::other(error).into()).to_string();
        assert_eq!(said(failure.clone().with_mark(Mark::CallbackFailed)), "no vault");
        assert_ne!(said(failure), "no vault");
    }
}
