//! The configuration of both engines, and how a URL sets it.

mod ignored;
mod native_tls;
mod option_file;
mod servers;
mod ssl;

use std::fmt;
use std::time::Duration;

use leasehold_core::credentials::Login;
use leasehold_core::credentials::logins::Logins;
use leasehold_core::examine::Finding;
use leasehold_core::mark::Mark;
use leasehold_core::tls::{Mode, Tls};
use leasehold_core::url::{EngineUrl, decode, format_address, parse_duration};
use leasehold_core::{Error, ErrorKind, Result};

/// The default of [`Config::timeout`].
const TIMEOUT: Duration = Duration::from_secs(5);
const PORT: u16 = 3306;

/// Which database to use, and how to connect to it.
#[derive(Clone)]
#[non_exhaustive]
pub struct Config {
    /// Host names or addresses, with their ports. Of several, the first that is writable and not a replica is used.
    pub servers: Vec<(String, u16)>,
    /// A Unix socket, used in place of `servers`.
    pub socket: Option<String>,
    /// The user to log in as.
    pub user: String,
    /// The user's password. If it is `None`, a configuration that was parsed from a URL uses the password from `~/.my.cnf`
    /// or `MYSQL_PWD`.
    pub password: Option<String>,
    /// The database that holds the tables. It may be empty for [`GetLock`](crate::getlock::GetLock), which has none.
    pub database: String,
    /// The certificate files. If this is `Some`, TLS is required and fully verified, unless `sslmode` selects another mode
    /// that uses TLS.
    pub tls: Option<Tls>,
    /// Whether to encrypt, and what to verify. If this and `tls` are `None`, TLS is used when the server offers it.
    pub sslmode: Option<Mode>,
    /// How long a request may take before its outcome counts as unknown.
    pub timeout: Duration,
    /// Whether waiters are notified of handoffs. Without that, they refresh their claims every 500 ms.
    pub listen: bool,
    /// The maximum number of connections to keep open. The engine never needs more than 2. An overdue renewal may open one
    /// connection beyond this limit.
    pub max_connections: usize,
    /// The password of `~/.my.cnf` or `MYSQL_PWD`.
    pub(crate) default_password: Option<String>,
    /// Describes the TLS that `~/.my.cnf` demands for that password beyond the URL's. `tls` and `sslmode` include it.
    pub(crate) demanded_tls: Option<String>,
    /// Supplies the current user and password for each new connection.
    pub(crate) logins: Logins,
    /// Warnings about the URL.
    pub(crate) warnings: Vec<Finding>,
}

pub(crate) fn refuse(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidInput, "engine URL", message)
}

impl Config {
    /// The defaults for this database on port 3306 of `host`.
    pub fn new(host: &str, user: &str, database: &str) -> Self {
        Self {
            servers: vec![(host.to_owned(), PORT)],
            socket: None,
            user: user.to_owned(),
            password: None,
            database: database.to_owned(),
            tls: None,
            sslmode: None,
            timeout: TIMEOUT,
            listen: true,
            max_connections: 2,
            default_password: None,
            demanded_tls: None,
            logins: Logins::default(),
            warnings: Vec::new(),
        }
    }

    /// Parses `mysql://USER:PASSWORD@HOST:PORT/DATABASE`, or the same with `mariadb:`. The options are `user`, `password`, `socket`,
    /// `sslmode`, `ca`, `cert`, `key`, `timeout`, `listen` and `max_connections`. [The crate's page](crate#urls) lists other clients'
    /// spellings, and what is read from the environment.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] for a malformed URL, an unknown option, or a `~/.my.cnf` that is needed and cannot be read.
    pub fn from_url(url: EngineUrl) -> Result<Self> {
        Self::read(url, true)
    }

    /// Like [`from_url`](Self::from_url), but the URL must name a database only if `has_tables` is set.
    pub(crate) fn read(mut url: EngineUrl, has_tables: bool) -> Result<Self> {
        let whole = url.clone();
        let path = if has_tables { "/DATABASE" } else { "" };
        let example = format!("{}://USER:PASSWORD@HOST:3306{path}", url.scheme());
        let servers::Location { login, servers, socket, database } = servers::take(&mut url, &example)?;
        let (user, password) = match login.split_once(':') {
            Some((user, password)) => (user, Some(password)),
            None => (login.as_str(), None),
        };
        let user = take_login(&mut url, &["user", "username"], Some(user).filter(|user| !user.is_empty()))?
            .filter(|user| !user.is_empty())
            // With a credentials callback, the URL needs no user, because the callback may supply one.
            .or_else(|| url.has_callback().then(String::new))
            .ok_or_else(|| {
                refuse(format!("the URL names no user; write `{example}`")).with_mark(Mark::UrlLogin)
            })?;
        if has_tables && database.is_empty() || database.contains('/') {
            return Err(refuse(format!("the URL's path must be one database name; write `{example}`")));
        }
        let mut config = Self { servers, socket, ..Self::new("", &user, &decode(&database)?) };
        config.password = take_login(&mut url, &["password", "passwd"], password)?;
        let mut with_password = Vec::new();
        if config.password.is_none() && !url.has_callback() {
            // The password and its TLS come from one reading, because the files may be changing.
            let entries = option_file::of_user(&url)?;
            config.default_password =
                option_file::password(&entries, &user)?.or_else(|| url.variable("MYSQL_PWD"));
            if config.default_password.is_some() {
                with_password = entries;
            }
        }
        ssl::take(&mut url, &mut config, &with_password)?;
        if config.socket.is_some() && config.effective_sslmode().always_encrypts() {
            return Err(refuse(
                "TLS is not available on a Unix socket; remove the socket or the TLS options",
            ));
        }
        if let Some(timeout) = url.take("timeout") {
            config.timeout = parse_duration(&timeout)?;
            if config.timeout.is_zero() {
                return Err(refuse("`timeout` must not be zero; remove it, or write `timeout=5s`"));
            }
        }
        config.listen = url.take_either("listen", "on", "off")?.unwrap_or(true);
        if let Some(count) = url.take("max_connections") {
            config.max_connections = count.parse().ok().filter(|count| *count > 0).ok_or_else(|| {
                refuse(format!("`max_connections={count}` is not a positive number; write 1 or 2"))
            })?;
        }
        url.ignore(&ignored::OPTIONS.split_whitespace().collect::<Vec<_>>());
        config.warnings = url.finish()?;
        config.logins = Logins::of_url(whole, config.login(), |url| Ok(Self::read(url, false)?.login()));
        Ok(config)
    }

    pub(crate) fn login(&self) -> Login {
        let mut login =
            Login::new(Some(&self.user), self.password.as_deref().or(self.default_password.as_deref()));
        login.demanded_tls.clone_from(&self.demanded_tls);
        login
    }

    /// The TLS mode that results from `sslmode` and `tls` together.
    pub(crate) fn effective_sslmode(&self) -> Mode {
        match (self.sslmode, &self.tls) {
            (None | Some(Mode::Disable), Some(_)) => Mode::VerifyFull,
            (None, None) => Mode::Prefer,
            (Some(mode), _) => mode,
        }
    }

    /// The servers' addresses, as error messages show them.
    pub(crate) fn address(&self) -> String {
        let address = |(host, port): &(String, u16)| format_address(host, *port);
        let servers = || self.servers.iter().map(address).collect::<Vec<_>>().join(",");
        self.socket.clone().unwrap_or_else(servers)
    }
}

/// The text between `open` and a final `)`. MySQL's URLs may put a path in parentheses instead of encoding it.
fn enclosed<'a>(text: &'a str, open: &str) -> Option<&'a str> {
    text.strip_prefix(open)?.strip_suffix(')')
}

/// Takes the user or the password, which the URL may give before the host or as one of the options `names`.
fn take_login(
    url: &mut EngineUrl,
    names: &[&'static str],
    before_host: Option<&str>,
) -> Result<Option<String>> {
    match (before_host.map(decode).transpose()?, url.take_any(names)) {
        (Some(one), Some(other)) if one != other => Err(refuse(format!(
            "the URL has one {0} before the host and another in `{0}=`; remove one of them",
            names[0]
        ))),
        (one, other) => Ok(one.or(other)),
    }
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config")
            .field("server", &self.address())
            .field("user", &self.user)
            .field("database", &self.database)
            .field("tls", &self.tls)
            .field("sslmode", &self.sslmode)
            .field("timeout", &self.timeout)
            .field("listen", &self.listen)
            .field("max_connections", &self.max_connections)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
