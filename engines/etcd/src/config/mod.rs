//! The engine's settings.
//!
//! - This file defines [`Config`] and its defaults.
//! - `url` parses an engine URL.
//! - `environment` reads the `ETCDCTL_` variables.
//! - `address` parses lists of members.

mod address;
mod environment;
#[cfg(test)]
mod tests;
mod url;

use std::fmt;
use std::time::Duration;

use leasehold_core::credentials::Login;
use leasehold_core::credentials::logins::Logins;
use leasehold_core::examine::Finding;
use leasehold_core::tls::{Mode, Tls};
use leasehold_core::{Error, ErrorKind};

/// The key prefix if the URL has no `prefix` option.
pub(crate) const PREFIX_DEFAULT: &str = "lock/";

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(2);
const EXAMPLE: &str = "etcd://a:2379,b:2379,c:2379";

/// The cluster to connect to, and where its locks are stored.
#[derive(Clone)]
#[non_exhaustive]
pub struct Config {
    /// The members, as `HOST:PORT`. The first that answers is used until it fails, then the next.
    pub members: Vec<String>,
    /// The user and the password.
    pub login: Option<(String, String)>,
    /// The certificate files, or `None` for plain text.
    pub tls: Option<Tls>,
    /// What to verify if `tls` is set. The default is [`Mode::VerifyFull`].
    pub tls_mode: Mode,
    /// The text before a lock's name in its keys. It may be empty; the default is `lock/`.
    pub prefix: String,
    /// How long a request may take before its outcome is unknown and another member is tried. The default is 2 s.
    pub timeout: Duration,
    /// Whether to trust the system's CAs too. Set if the CA comes from `ETCDCTL_CACERT` and may belong to another
    /// cluster.
    pub(crate) also_system_cas: bool,
    /// Supplies the current credentials, which start as `login` and may rotate.
    pub(crate) logins: Logins,
    pub(crate) warnings: Vec<Finding>,
}

fn refuse(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidInput, "engine URL", message)
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config")
            .field("members", &self.members)
            .field("user", &self.login.as_ref().map(|(user, _)| user))
            .field("tls", &self.tls)
            .field("tls_mode", &self.tls_mode)
            .field("prefix", &self.prefix)
            .field("timeout", &self.timeout)
            .finish_non_exhaustive()
    }
}

impl Config {
    /// The default options for these members. It reads no environment variables.
    pub fn new(members: Vec<String>) -> Self {
        Self {
            members,
            login: None,
            tls: None,
            tls_mode: Mode::VerifyFull,
            prefix: PREFIX_DEFAULT.to_owned(),
            timeout: TIMEOUT_DEFAULT,
            also_system_cas: false,
            logins: Logins::default(),
            warnings: Vec::new(),
        }
    }

    pub(crate) fn first_login(&self) -> Login {
        self.login.clone().map(Login::from).unwrap_or_default()
    }
}

/// Splits `USER[:PASSWORD]`.
fn split_login(login: &str) -> (String, Option<String>) {
    match login.split_once(':') {
        Some((user, password)) => (user.to_owned(), Some(password.to_owned())),
        None => (login.to_owned(), None),
    }
}
