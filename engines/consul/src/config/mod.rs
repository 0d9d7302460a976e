//! The engine's settings.
//!
//! - This file defines [`Config`] and its defaults.
//! - `url` parses an engine URL.
//! - `environment` reads the `CONSUL_` variables.
//! - `address` parses server addresses.

pub(crate) mod address;
mod environment;
mod url;

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use hyper::header::HeaderValue;
use leasehold_core::Result;
use leasehold_core::credentials::Login;
use leasehold_core::credentials::logins::Logins;
use leasehold_core::examine::Finding;
use leasehold_core::tls::{Mode, Tls};

use self::address::Address;
use crate::error;

/// With this timeout, a client can try two unresponsive servers and still renew a session of ten seconds in time.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(3);
/// The key suffix that `consul lock` uses.
const SUFFIX_DEFAULT: &str = "/.lock";
/// Consul's own clients use a lock-delay of 15 s and retry every 5 s, so with 15 s they would retry just as the delay
/// ends. This default ends between two of their retries, so that the remaining holders of a shared lock get the lock
/// key first.
const LOCK_DELAY_DEFAULT: Duration = Duration::from_millis(17_500);

/// The reserved path segment for a lock's queue keys, and for the notification keys under the prefix.
pub(crate) const RESERVED: &str = ".leasehold";

/// The settings of a Consul engine.
#[derive(Clone)]
#[non_exhaustive]
pub struct Config {
    /// The servers or client agents, in the order in which they are tried.
    pub servers: Vec<Address>,
    /// The ACL token.
    pub token: Option<String>,
    /// The datacenter; by default the server's.
    pub dc: Option<String>,
    /// The namespace (Consul Enterprise); by default the token's.
    pub ns: Option<String>,
    /// The part of a lock's key before its name; may be empty.
    pub prefix: String,
    /// The part of a lock's key after its name; may be empty.
    pub suffix: String,
    /// How long Consul blocks a lock after its session has ended without a release.
    pub lock_delay: Duration,
    /// How long to wait for an answer before the outcome is unknown and the next address is tried.
    pub timeout: Duration,
    /// The certificate files, or `None` to connect without TLS.
    pub tls: Option<Tls>,
    /// The TLS verification mode, if [`tls`](Self::tls) is set.
    pub tls_mode: Mode,
    /// The name that the server's certificate must have; by default its host.
    pub tls_server_name: Option<String>,
    /// Credentials from the environment. They are kept separate if the URL names a host, because they may be meant for another
    /// cluster.
    pub(crate) credentials: Option<Credentials>,
    /// Supplies the current token, which starts as `token` and may rotate.
    pub(crate) logins: Logins,
    pub(crate) warnings: Vec<Finding>,
}

/// The token and the TLS settings that the environment has and the URL lacks.
#[derive(Clone, Default)]
pub(crate) struct Credentials {
    pub(crate) token: Option<String>,
    ca: Option<PathBuf>,
    identity: Option<(PathBuf, PathBuf)>,
    server_name: Option<String>,
    /// The names of the variables that supplied these values.
    names: Vec<&'static str>,
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config")
            .field("servers", &self.servers)
            .field("prefix", &self.prefix)
            .finish_non_exhaustive()
    }
}

impl Config {
    /// The default settings for these servers. No environment variable is read.
    pub fn new(servers: Vec<Address>) -> Self {
        Self {
            servers,
            token: None,
            dc: None,
            ns: None,
            prefix: String::new(),
            suffix: SUFFIX_DEFAULT.to_owned(),
            lock_delay: LOCK_DELAY_DEFAULT,
            timeout: TIMEOUT_DEFAULT,
            tls: None,
            tls_mode: Mode::VerifyFull,
            tls_server_name: None,
            credentials: None,
            logins: Logins::default(),
            warnings: Vec::new(),
        }
    }

    /// The configured token, or else the one in `credentials`.
    pub(crate) fn login(&self) -> Login {
        let from_environment = || self.credentials.as_ref()?.token.as_deref();
        Login::new(None, self.token.as_deref().or_else(from_environment))
    }

    /// The list of servers, for use in messages.
    pub(crate) fn servers(&self) -> String {
        self.servers.iter().map(Address::to_string).collect::<Vec<_>>().join(",")
    }
}

pub(crate) fn token_header(login: &Login) -> Result<Option<HeaderValue>> {
    let Some(token) = &login.password else { return Ok(None) };
    let mut value = HeaderValue::from_str(token).map_err(|_| error::invalid_token())?;
    value.set_sensitive(true);
    Ok(Some(value))
}

#[cfg(test)]
mod tests;
