//! The engine's options, and how a URL and the environment set them. This file has [`Config`].
//!
//! - [`parameters`] collects libpq's parameters from the URL, the [`service`] file and the environment. [`foreign`] lists the
//!   options of other clients, which are ignored or refused, and [`demands`] checks their variables.
//! - [`server`] and [`tls`] turn those parameters into the driver's configuration and the TLS settings.
//! - [`keywords`] converts libpq's keyword form to a URL, and [`passfile`] reads its password file.
//! - [`endpoint`] is the address of one server.

mod demands;
mod endpoint;
mod foreign;
mod keywords;
mod parameters;
pub(crate) mod passfile;
mod server;
mod service;
mod tls;

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use leasehold_core::credentials::Login;
use leasehold_core::credentials::logins::Logins;
use leasehold_core::examine::Finding;
use leasehold_core::tls::{Mode, Tls};
use leasehold_core::url::{EngineUrl, parse_duration};
use leasehold_core::{Error, Result};

pub(crate) use self::endpoint::Endpoint;
pub use self::keywords::url_from_keywords;
use self::parameters::{Parameters, Source};
use self::tls::{TlsSettings, UrlTls};
use crate::error::bad_url;

/// The default of [`Config::timeout`].
const TIMEOUT: Duration = Duration::from_secs(5);

/// The default of [`Config::max_connections`]. An engine never needs more.
const MAX_CONNECTIONS: usize = 3;

/// PostgreSQL truncates longer identifiers.
const SCHEMA_BYTES_MAX: usize = 63;

/// The configuration of [`Postgres`](crate::Postgres).
#[derive(Clone)]
#[non_exhaustive]
pub struct Config {
    /// The servers, the user, the password and the database.
    pub server: tokio_postgres::Config,
    /// With `Some`, TLS is required and the server's certificate is verified. With `None`, the `sslmode` of the URL, or of the
    /// argument of [`new`](Self::new), decides: by default TLS is used without verification if the server offers it.
    pub tls: Option<Tls>,
    /// How long a request may take before its outcome counts as unknown.
    pub timeout: Duration,
    /// Whether waiters are notified through `LISTEN`. Without it they poll, more often near the head of the queue.
    pub listen: bool,
    /// The most connections that stay open. The engine uses one, and more only under sustained load of its own. A connection that
    /// is being replaced does not count.
    pub max_connections: usize,
    /// Whether a release may grant the lock to a waiter of this engine before the server knows of it. It has no effect in a process
    /// that has [disabled local handoff](leasehold_core::kit::forward::disable_local_handoff), as the lock service does.
    pub local_handoff: bool,
    /// The exact name of the schema that holds the tables. With `None` they are found through the role's `search_path`, and
    /// are not created if another schema has lock tables.
    pub schema: Option<String>,
    /// Replaces the role's `search_path`, unless there is a `schema`.
    pub(crate) search_path: Option<String>,
    pub(crate) tls_settings: TlsSettings,
    /// Supplies the password if `server` has none.
    pub(crate) passfile: Option<PathBuf>,
    /// The current user, password and password file.
    pub(crate) logins: Logins,
    /// The warnings about the URL and the environment.
    pub(crate) warnings: Vec<Finding>,
}

impl Config {
    /// The default configuration for this database. It reads no environment variable and no password file.
    pub fn new(server: tokio_postgres::Config) -> Self {
        Self {
            tls_settings: TlsSettings::of_driver(&server),
            server,
            tls: None,
            timeout: TIMEOUT,
            listen: true,
            max_connections: MAX_CONNECTIONS,
            local_handoff: true,
            schema: None,
            search_path: None,
            passfile: None,
            logins: Logins::default(),
            warnings: Vec::new(),
        }
    }

    /// Parses `postgres://USER:PASSWORD@HOST:PORT/DATABASE`. Several hosts, separated by commas, are a primary and its standbys.
    ///
    /// The options are `schema`, `timeout`, `listen`, `max_connections` and libpq's parameters. As in libpq, a service file, the `PG*` variables and
    /// `~/.pgpass` supply what the URL leaves out, but variables that select the server or the database apply only if the URL names
    /// no host. For libpq's keyword form, see [`url_from_keywords`].
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`](leasehold_core::ErrorKind::InvalidInput) for a malformed URL, or an unknown or unsupported option.
    pub fn from_url(mut url: EngineUrl) -> Result<Self> {
        let whole = url.clone();
        let url_tls = UrlTls::take(&mut url)?;
        let parameters = Parameters::collect(&mut url)?;
        let mut config = Self::new(server::configure(&parameters, &mut url)?);
        let names_mode = url_tls.mode.is_some() || parameters.get("sslmode").is_some();
        (config.tls, config.tls_settings) = url_tls.complete(&parameters, &mut url)?;
        let mut shares_password = parameters.source("password").is_some_and(|source| source != Source::Url);
        if config.server.get_password().is_none()
            && let Some((file, has_password)) = server::passfile(&parameters, &config.server, &mut url)
        {
            (config.passfile, shares_password) = (Some(file), has_password);
        }
        demands::check(&config, &parameters, &mut url, shares_password && !whole.has_callback(), names_mode)?;
        if let Some(timeout) = url.take("timeout") {
            config.timeout = parse_duration(&timeout)?;
            if config.timeout.is_zero() {
                return Err(bad_url("`timeout` must be greater than zero, as in `timeout=5s`"));
            }
        }
        let pooled = url.take_either("pgbouncer", "true", "false")?.unwrap_or(false);
        config.listen = url.take_either("listen", "on", "off")?.unwrap_or(!pooled);
        if let Some(count) = url.take("max_connections") {
            config.max_connections = count.parse().unwrap_or(0);
        }
        config.schema = url.take("schema");
        config.search_path = url.take_any(&["search_path", "currentSchema", "schema_search_path"]);
        url.warn_of_hash_in_path();
        config.warnings = url.finish()?;
        config.check()?;
        config.logins = Logins::of_url(whole, config.login(), |url| {
            let config = Self::from_url(url)?;
            let mut login = config.login();
            login.password_file =
                config.passfile.and_then(|file| passfile::read(&file).ok()).unwrap_or_default();
            Ok(login)
        });
        Ok(config)
    }

    /// The user and the password of `server`.
    pub(crate) fn login(&self) -> Login {
        Login::new(self.server.get_user(), self.server.get_password().map(String::from_utf8_lossy).as_deref())
    }

    /// Whether the configuration says where the tables are, by a schema or a search path, and does not leave that to the role.
    pub(crate) fn names_schema(&self) -> bool {
        let settings = self.server.get_options().unwrap_or_default().to_ascii_lowercase().replace('-', "_");
        self.schema.is_some() || self.search_path.is_some() || settings.contains("search_path=")
    }

    /// Refuses values that the public fields allow and the engine cannot use.
    pub(crate) fn check(&self) -> Result<()> {
        if Endpoint::all(&self.server).is_empty() {
            return Err(bad_url("the configuration names no server; add a host"));
        }
        if self.max_connections == 0 {
            return Err(bad_url(
                "`max_connections` must be a number of at least 1, as in `max_connections=1`",
            ));
        }
        if self.search_path.as_ref().is_some_and(|path| path.is_empty() || path.contains('\0')) {
            return Err(bad_url("`search_path` must name a schema, as in `search_path=public`"));
        }
        match &self.schema {
            Some(name) if name.is_empty() || name.len() > SCHEMA_BYTES_MAX || name.contains('\0') => {
                Err(bad_url(format!(
                    "`schema` must be a name of 1 to {SCHEMA_BYTES_MAX} bytes without NUL, as in `schema=public`"
                )))
            }
            _ => Ok(()),
        }
    }

    /// The TLS mode and the files to use. The public field `tls` takes precedence, because a program may have changed it
    /// after parsing a URL.
    pub(crate) fn tls_in_effect(&self) -> (Mode, &Tls) {
        let TlsSettings { mode, files, .. } = &self.tls_settings;
        match (&self.tls, *mode) {
            (Some(files), Mode::VerifyCa) => (Mode::VerifyCa, files),
            (Some(files), _) => (Mode::VerifyFull, files),
            (None, Mode::VerifyCa | Mode::VerifyFull) => (Mode::Disable, files),
            (None, mode) => (mode, files),
        }
    }

    /// The servers' addresses, for error messages.
    pub(crate) fn address(&self) -> String {
        Endpoint::all(&self.server).iter().map(Endpoint::address).collect::<Vec<_>>().join(",")
    }

    /// Adds the configuration's warnings to the error of an engine's first connection. They often explain the error, and no
    /// engine exists yet that could report them.
    pub(crate) fn with_warnings(&self, error: Error) -> Error {
        self.warnings.iter().fold(error, |error, warning| error.with("warning", warning))
    }
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config")
            .field("server", &self.address())
            .field("user", &self.server.get_user())
            .field("database", &self.server.get_dbname())
            .field("tls", &self.tls_in_effect())
            .field("timeout", &self.timeout)
            .field("listen", &self.listen)
            .field("schema", &self.schema)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
