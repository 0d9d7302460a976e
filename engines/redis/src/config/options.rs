//! The options that every Redis URL may have, with their spellings in other clients.

use leasehold_core::Result;
use leasehold_core::tls::{self, Mode};
use leasehold_core::url::{EngineUrl, parse_duration};

use super::{Access, Config, EnvPassword, refuse};

/// The fragment with which redis-rs turns verification off.
pub(super) const INSECURE: &str = "#insecure";

/// The name of the Sentinels' master in go-redis, Lettuce and redis-py.
pub(super) const MASTER: &[&str] = &["master_name", "sentinelMasterId", "service_name"];

/// Variables that hold a password. The first that is set is used.
const PASSWORD_VARIABLES: [&str; 2] = ["REDISCLI_AUTH", "VALKEYCLI_AUTH"];

/// Options of other clients that affect neither which locks are used nor the security of the connection.
#[rustfmt::skip]
const IGNORED: &[&str] = &[
    // redis-py and Celery
    "client_name", "decode_responses", "encoding", "encoding_errors", "health_check_interval", "legacy_responses", "lib_name",
    "lib_version", "max_connections", "retry_on_error", "retry_on_timeout", "socket_connect_timeout", "socket_keepalive",
    "socket_read_size", "socket_timeout",
    // go-redis
    "conn_max_idle_time", "conn_max_lifetime", "conn_max_lifetime_jitter", "dial_timeout", "disable_identity", "idle_check_frequency",
    "idle_timeout", "identity_suffix", "max_active_conns", "max_concurrent_dials", "max_conn_age", "max_idle_conns", "max_redirects",
    "max_retries", "max_retry_backoff", "min_idle_conns", "min_retry_backoff", "pool_fifo", "pool_size", "pool_timeout", "read_only",
    "read_timeout", "route_by_latency", "route_randomly", "write_timeout",
    // ioredis
    "autoResendUnfulfilledCommands", "autoResubscribe", "commandTimeout", "connectionName", "connectTimeout", "disableClientInfo",
    "enableAutoPipelining", "enableOfflineQueue", "enableReadyCheck", "family", "keepAlive", "lazyConnect", "maxRetriesPerRequest",
    "noDelay", "showFriendlyErrorStack", "socketTimeout", "stringNumbers",
    // Lettuce
    "clientName", "libraryName", "libraryVersion",
    // Predis
    "alias", "persistent", "read_write_timeout", "tcp_nodelay",
];

/// Takes the options out of `url`. `db` is the database in the path, or empty; `insecure` is whether [`INSECURE`] follows the path.
pub(super) fn take(url: &mut EngineUrl, config: &mut Config, db: &str, insecure: bool) -> Result<()> {
    url.ignore(IGNORED);
    // ioredis's `keyPrefix` is refused, because ignoring it would make this engine lock different keys than the
    // application does.
    if !url.take_all(&["keyPrefix"]).is_empty() {
        return Err(refuse(
            "`keyPrefix` is not supported; write `prefix=` with all that precedes a lock's name in its key",
        ));
    }
    if let Some(prefix) = url.take("prefix") {
        config.prefix = prefix;
    }
    if let Some(timeout) = url.take("timeout") {
        config.timeout = parse_duration(&timeout)?;
        if config.timeout.is_zero() {
            return Err(refuse("`timeout` must be more than zero; write `timeout=2s`"));
        }
    }
    config.allow_eviction = url.take_either("allow_eviction", "true", "false")?.unwrap_or(false);
    let in_path = Some(db.to_owned()).filter(|db| !db.is_empty());
    let numbers = in_path.into_iter().chain(values(url, "db", &["database", "virtual_host"]));
    let numbers = numbers.map(|db| database(&db)).collect::<Result<Vec<_>>>()?;
    config.access.db = agreed("databases", numbers)?.unwrap_or(0);
    take_login(url, &mut config.access)?;
    take_tls(url, &mut config.access, insecure)
}

/// Returns the value on which all parts of a URL agree, or an error if they differ. The error shows none of the values,
/// because they may be passwords.
pub(super) fn agreed<T: PartialEq>(what: &str, values: impl IntoIterator<Item = T>) -> Result<Option<T>> {
    let mut values = values.into_iter();
    let first = values.next();
    if values.any(|other| Some(&other) != first.as_ref()) {
        return Err(refuse(format!("the URL names two different {what}; remove one of them")));
    }
    Ok(first)
}

/// The values of an option and of its aliases.
fn values(url: &mut EngineUrl, option: &'static str, aliases: &[&str]) -> Vec<String> {
    url.take(option).into_iter().chain(url.take_all(aliases).into_iter().map(|(_, value)| value)).collect()
}

fn database(text: &str) -> Result<i64> {
    let number = text.parse().ok().filter(|db| *db >= 0);
    number.ok_or_else(|| refuse(format!("`{text}` is not a database number; write `/0`, or leave it out")))
}

fn take_login(url: &mut EngineUrl, access: &mut Access) -> Result<()> {
    let (users, passwords) = (values(url, "user", &["username"]), values(url, "password", &["pass"]));
    access.user_may_be_password &= users.is_empty();
    access.user = agreed("users", access.user.take().into_iter().chain(users))?;
    // A password in an option overrides the empty password of `USER:@`.
    let in_login = access.password.take().filter(|password| !password.is_empty() || passwords.is_empty());
    access.password = agreed("passwords", in_login.into_iter().chain(passwords))?;
    access.env_password = PASSWORD_VARIABLES
        .into_iter()
        .find_map(|variable| Some(EnvPassword { variable, password: url.variable(variable)? }));
    Ok(())
}

/// The user and the password for the Sentinels.
pub(super) fn sentinel_login(
    url: &mut EngineUrl,
    access: &Access,
) -> Result<Option<(Option<String>, String)>> {
    let user = url.take_any(&["sentinel_user", "sentinel_username"]);
    match (url.take("sentinel_password"), &access.env_password) {
        (Some(password), _) => Ok(Some((user, password))),
        (None, _) if user.is_none() => Ok(None),
        (None, Some(from_env)) => Ok(Some((user, from_env.password.clone()))),
        (None, None) => {
            Err(refuse("`sentinel_user` needs a password; add `sentinel_password=`, or set `REDISCLI_AUTH`"))
        }
    }
}

fn take_tls(url: &mut EngineUrl, access: &mut Access, insecure: bool) -> Result<()> {
    let by_scheme = matches!(url.scheme().split('+').next(), Some("rediss" | "valkeys"));
    let has_sslmode = url.clone().take("sslmode").is_some();
    let options = tls::Options::take(url)?;
    let mode = match (options.without_negotiation(by_scheme)?, relaxed_mode(url, insecure)?) {
        (mode, None) | (mode @ Some(Mode::NoVerify), _) => mode,
        (None, Some(_)) => {
            return Err(refuse(
                "the URL relaxes certificate checks but does not turn TLS on; use `rediss://`, or only `sslmode`",
            ));
        }
        (mode, relaxed) if has_sslmode && mode != relaxed => {
            return Err(refuse("the TLS options contradict each other; keep only `sslmode`"));
        }
        (_, relaxed) => {
            if relaxed == Some(Mode::NoVerify) {
                url.warn(tls::Options::NO_VERIFY_WARNING, tls::Options::NO_VERIFY_REMEDY);
            }
            relaxed
        }
    };
    (access.tls, access.tls_mode) = (mode.map(|_| options.files), mode);
    Ok(())
}

/// The TLS mode that other Redis clients' options ask for, if that mode verifies less than the default.
fn relaxed_mode(url: &mut EngineUrl, mut insecure: bool) -> Result<Option<Mode>> {
    // `protocol` is the only option of redis-rs, so `#insecure` can end up in its value. The value is otherwise
    // ignored, because the engine always speaks RESP3.
    insecure |= url.take_all(&["protocol"]).iter().any(|(_, value)| value.ends_with(INSECURE));
    let mut skips_name = false;
    for (option, value) in url.take_all(&["skip_verify", "verifyPeer", "ssl_check_hostname"]) {
        match (option.to_ascii_lowercase().as_str(), value.to_ascii_lowercase().as_str()) {
            ("skip_verify", "true" | "1") | ("verifypeer", "none") => insecure = true,
            ("ssl_check_hostname", "false" | "0" | "no") | ("verifypeer", "ca") => skips_name = true,
            ("skip_verify", "false" | "0")
            | ("verifypeer", "full")
            | ("ssl_check_hostname", "true" | "1" | "yes") => {}
            _ => {
                return Err(refuse(format!(
                    "`{option}` has an unknown value; write `sslmode=verify-full`, `sslmode=verify-ca` or `sslmode=no-verify`"
                )));
            }
        }
    }
    Ok(if insecure { Some(Mode::NoVerify) } else { skips_name.then_some(Mode::VerifyCa) })
}
