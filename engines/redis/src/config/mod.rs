//! The engine's configuration.
//!
//! This file has the public types. `url` parses each form of URL, and `options` parses the options that all forms
//! share.

mod options;
#[cfg(test)]
mod tests;
mod url;

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use leasehold_core::credentials::Login;
use leasehold_core::credentials::logins::Logins;
use leasehold_core::examine::Finding;
use leasehold_core::tls::{Mode, Setup, Tls};
use leasehold_core::url::format_address;
use leasehold_core::{Error, ErrorKind, Result};

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(2);
/// The prefix that redis-py users commonly choose.
const PREFIX_DEFAULT: &str = "lock:";

/// Where locks are stored, and how to connect. `Debug` shows no credentials.
#[derive(Clone)]
#[non_exhaustive]
pub struct Config {
    /// The server, or how to find it.
    pub target: Target,
    /// The login, the database and TLS.
    pub access: Access,
    /// Precedes a lock's name in its key. May be empty.
    pub prefix: String,
    /// How long a reply may take. After that the outcome is unknown, and the engine reconnects.
    pub timeout: Duration,
    /// How many replicas must have a grant or a renewal before it counts. `None` means all that are live.
    pub wait_replicas: Option<u32>,
    /// Whether to connect to a server that evicts keys by an `allkeys-*` policy, where a lock can have two holders.
    pub allow_eviction: bool,
    /// Whether a release may grant the lock to a waiter of this engine before the server knows of it. It has no effect in a process
    /// that has [disabled local handoff](leasehold_core::kit::forward::disable_local_handoff), as the lock service does.
    pub local_handoff: bool,
    /// Warnings about the URL, which the engine adds to its [`EngineInfo`](leasehold_core::EngineInfo).
    pub warnings: Vec<Finding>,
}

/// A host and a port.
#[derive(Clone, PartialEq, Eq, Debug, Hash, PartialOrd, Ord)]
pub struct Address {
    /// A host name or an IP address.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

/// The server or servers to connect to.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Target {
    /// One server.
    Server(Address),
    /// One server, on a Unix socket.
    Socket(PathBuf),
    /// The master that Sentinels monitor under this name.
    Sentinel {
        /// The Sentinels' addresses.
        sentinels: Vec<Address>,
        /// The name of the master.
        master: String,
    },
    /// A cluster, by its seed nodes.
    Cluster(Vec<Address>),
}

/// The login, the database and TLS.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct Access {
    /// The ACL user.
    pub user: Option<String>,
    /// The password.
    pub password: Option<String>,
    /// The number of the database.
    pub db: i64,
    /// The certificate files, or `None` for plain text.
    pub tls: Option<Tls>,
    /// What TLS verifies, if [`tls`](Self::tls) is set. `None`, or a mode that allows plain text, means [`Mode::VerifyFull`].
    pub tls_mode: Option<Mode>,
    /// The user and the password for the Sentinels, which do not get the server's.
    pub sentinel: Option<(Option<String>, String)>,
    /// The TLS configuration that is loaded from the files in `tls` when the engine opens.
    pub(crate) tls_setup: Option<Setup>,
    /// The source of the server's current user and password, which can change while the engine runs.
    pub(crate) logins: Logins,
    /// The source of the Sentinels' current user and password.
    pub(crate) sentinel_logins: Logins,
    pub(crate) env_password: Option<EnvPassword>,
    /// Whether the URL has `USER@` without a colon, which redis-cli reads as a password.
    pub(crate) user_may_be_password: bool,
}

/// A password from an environment variable.
#[derive(Clone)]
pub(crate) struct EnvPassword {
    pub(crate) variable: &'static str,
    pub(crate) password: String,
}

impl Access {
    fn login(&self) -> Login {
        Login::new(self.user.as_deref(), self.password.as_deref())
    }

    fn sentinel_login(&self) -> Login {
        self.sentinel
            .as_ref()
            .map(|(user, password)| Login::new(user.as_deref(), Some(password)))
            .unwrap_or_default()
    }

    /// Gives the engine that is being opened its own login state, starting from the current values of the public
    /// fields.
    pub(crate) fn open_logins(&mut self) {
        self.logins = self.logins.opened(self.login());
        self.sentinel_logins = self.sentinel_logins.opened(self.sentinel_login());
    }
}

fn refuse(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidInput, "engine URL", message)
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config")
            .field("target", &self.target)
            .field("db", &self.access.db)
            .field("prefix", &self.prefix)
            .finish_non_exhaustive()
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format_address(&self.host, self.port))
    }
}

impl Target {
    /// Whether this is one server, so that nobody is known who could replace it.
    pub(crate) fn is_plain(&self) -> bool {
        matches!(self, Self::Server(_) | Self::Socket(_))
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server(address) => address.fmt(f),
            Self::Socket(path) => path.display().fmt(f),
            Self::Sentinel { sentinels, master } => write!(f, "{master} of {}", list(sentinels)),
            Self::Cluster(seeds) => f.write_str(&list(seeds)),
        }
    }
}

fn list(addresses: &[Address]) -> String {
    addresses.iter().map(Address::to_string).collect::<Vec<_>>().join(",")
}

impl Config {
    /// The default configuration for this target.
    pub fn new(target: Target) -> Self {
        Self {
            target,
            access: Access::default(),
            prefix: PREFIX_DEFAULT.to_owned(),
            timeout: TIMEOUT_DEFAULT,
            wait_replicas: None,
            allow_eviction: false,
            local_handoff: true,
            warnings: Vec::new(),
        }
    }

    /// Reads the certificate files. In a cluster or with Sentinels, a certificate for any host name of the URL is
    /// accepted, because servers are often announced by IP address while their certificates have that name.
    pub(crate) fn load_tls(&mut self) -> Result<()> {
        let announcers = match &self.target {
            Target::Socket(_) => return Ok(()),
            Target::Server(_) => &[][..],
            Target::Sentinel { sentinels: hosts, .. } | Target::Cluster(hosts) => hosts,
        };
        let Some(files) = &self.access.tls else { return Ok(()) };
        let mode = self.access.tls_mode.filter(|mode| mode.always_encrypts()).unwrap_or(Mode::VerifyFull);
        let mut setup = Setup::load(mode, files)?;
        setup.accept_names(announcers.iter().map(|address| address.host.as_str()));
        self.access.tls_setup = Some(setup);
        Ok(())
    }

    /// The engine's name in `EngineInfo`.
    pub(crate) fn engine(&self) -> &'static str {
        match self.target {
            Target::Server(_) | Target::Socket(_) => "redis",
            Target::Sentinel { .. } => "redis+sentinel",
            Target::Cluster(_) => "redis+cluster",
        }
    }
}
