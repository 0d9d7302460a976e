//! The advisory engine's options and their URL form.

use leasehold_core::url::EngineUrl;
use leasehold_core::{Error, ErrorKind, Result};

use crate::advisory::keys::Keys;

/// The default of [`Config::waiters`].
const WAITERS: usize = 8;

/// The configuration of [`Advisory`](super::Advisory).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The connection settings. `listen` and `max_connections` do not apply.
    pub database: crate::Config,
    /// How a lock name is mapped to an advisory lock key.
    pub keys: Keys,
    /// Set by `keys=number`: a numeric name is its own key, and `keys` maps the other names. This is a separate flag because
    /// [`Keys`] is an exhaustive public enum, which cannot gain a variant.
    pub(super) has_numeric_keys: bool,
    /// The most connections that wait in the server, or hold a lock that they waited for. Further waiters poll.
    pub waiters: usize,
}

impl Config {
    /// The default configuration for this database.
    pub fn new(database: crate::Config) -> Self {
        Self { database, keys: Keys::default(), has_numeric_keys: false, waiters: WAITERS }
    }

    /// Parses `postgres+advisory://USER:PASSWORD@HOST:PORT/DATABASE`. The options are `keys`, `waiters`, and those of
    /// [`crate::Config::from_url`] except `listen`, `max_connections` and `pgbouncer=true`.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] for a malformed URL, or an unknown or unsupported option.
    pub fn from_url(mut url: EngineUrl) -> Result<Self> {
        let refuse = |message: String| Err(Error::new(ErrorKind::InvalidInput, "engine URL", message));
        let (keys, has_numeric_keys) = match url.take("keys").as_deref() {
            None | Some("sqlx") => (Keys::Sqlx, false),
            Some("madelson") => (Keys::Madelson, false),
            Some("number") => (Keys::Sqlx, true),
            Some(other) => {
                return refuse(format!(
                    "unknown value in `keys={other}`; use `keys=sqlx` or `keys=madelson`, or `keys=number` for numeric keys"
                ));
            }
        };
        let waiters = match url.take("waiters").map(|count| (count.parse(), count)) {
            None => WAITERS,
            Some((Ok(count @ 1..=1000), _)) => count,
            Some((_, text)) => {
                return refuse(format!(
                    "`waiters={text}` is not a valid number of connections; use 1 to 1000"
                ));
            }
        };
        if url.take("listen").is_some() {
            return refuse(
                "`listen` applies only to `postgres://`, because the server wakes advisory waiters itself; remove it".into(),
            );
        }
        if url.take("max_connections").is_some() {
            return refuse(
                "`max_connections` applies only to `postgres://`; limit the connections that wait with `waiters`".into(),
            );
        }
        if url.take_either("pgbouncer", "true", "false")? == Some(true) {
            return refuse(
                "`pgbouncer=true` declares a transaction pooler, but advisory locks belong to a session; connect to the server \
                 directly, or use `postgres://`".into(),
            );
        }
        Ok(Self { keys, has_numeric_keys, waiters, ..Self::new(crate::Config::from_url(url)?) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url: &str) -> Result<Config> {
        Config::from_url(EngineUrl::parse(url).unwrap().with_variables([("", ""); 0]))
    }

    #[test]
    fn urls() {
        let config = parse("postgres+advisory://me@h/db?keys=madelson&waiters=3&timeout=1s").unwrap();
        assert_eq!((config.keys, config.waiters), (Keys::Madelson, 3));
        assert_eq!(config.database.address(), "h:5432");
        let config = parse("postgres+advisory://me@h/db").unwrap();
        assert_eq!((config.keys, config.waiters), (Keys::Sqlx, WAITERS));
    }

    #[test]
    fn bad_urls_say_what_to_do() {
        let text: Vec<String> = [
            "postgres+advisory://me@h?pgbouncer=true",
            "postgres+advisory://me@h?keys=md5",
            "postgres+advisory://me@h?waiters=0",
            "postgres+advisory://me@h?waiters=many",
            "postgres+advisory://me@h?listen=off",
            "postgres+advisory://me@h?max_connections=2",
            "postgres+advisory://me@h?wiaters=2",
        ]
        .iter()
        .map(|url| format!("{url}: {}", parse(url).unwrap_err()))
        .collect();
        insta::assert_debug_snapshot!(text);
    }
}
