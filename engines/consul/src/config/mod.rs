//! The engine's settings, and how a URL gives them.

pub(crate) mod address;
mod environment;

use std::fmt;
use std::time::Duration;

use leasehold_core::credentials::Login;
use leasehold_core::credentials::logins::Logins;
use leasehold_core::tls::{Mode, Options, Tls};
use leasehold_core::url::{EngineUrl, decode, parse_duration};
use leasehold_core::{Error, ErrorKind, Result};

use self::address::{Address, is_https};
use self::environment::{self, Credentials};
use crate::connection::transport::token_header;
use crate::schema::keys::OURS;

/// With this timeout, a session of ten seconds survives two servers that do not answer.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(3);
/// The suffix of `consul lock`.
const SUFFIX_DEFAULT: &str = "/.lock";
/// Consul's own clients use 15 s and retry every 5 s, so they would retry just as that delay ends. The remaining holders of a
/// shared lock must get its key first.
const LOCK_DELAY_DEFAULT: Duration = Duration::from_millis(17_500);
/// Consul's limit.
const LOCK_DELAY_MAX: Duration = Duration::from_secs(60);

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
    /// The current value of `token`.
    pub(crate) logins: Logins,
    pub(crate) warnings: Vec<String>,
}

pub(crate) fn refuse(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidInput, "engine URL", message)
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

    /// Parses `consul://[:TOKEN@]HOST[:PORT],…`, or `consuls://…` for TLS. Without a host, the server is that of
    /// `CONSUL_HTTP_ADDR`. Consul's variables for the token and for TLS supply what the URL leaves out.
    ///
    /// The options are `token`, `token_file`, `dc`, `ns`, `prefix`, `suffix`, `lock_delay`, `timeout`, `sslmode`, `ca`, `cert`, `key`
    /// and `tls_server_name`.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] for an invalid URL, option or variable.
    pub fn from_url(mut url: EngineUrl) -> Result<Self> {
        let whole = url.clone();
        let (login, hosts) = login_and_hosts(&url)?;
        let tls = Options::take(&mut url)?;
        let (servers, mode) = if hosts.is_empty() {
            environment::server(&mut url, &tls).map(|(server, mode)| (vec![server], mode))?
        } else {
            let mode =
                tls.without_negotiation(url.scheme() == "consuls" || hosts.split(',').any(is_https))?;
            let servers = hosts.split(',').map(|text| Address::of_url(text, mode.is_some()));
            (servers.collect::<Result<_>>()?, mode)
        };
        let mut config = Self::new(servers);
        config.tls_server_name = url.take_any(&["tls_server_name", "tls-server-name"]);
        match mode {
            Some(mode) => (config.tls, config.tls_mode) = (Some(tls.files), mode),
            None if config.tls_server_name.is_some() => {
                return Err(refuse("`tls_server_name` needs TLS; write `consuls://`"));
            }
            None => {}
        }
        config.take_options(&mut url)?;
        let token = take_token(&mut url, login)?;
        let credentials = Credentials::read(&mut url, &config, token.is_some() || whole.has_callback());
        config.token = token.filter(|token| !token.is_empty());
        if hosts.is_empty() {
            config.ns = config.ns.or_else(|| environment::namespace(&url));
            if let Some(credentials) = credentials {
                config = credentials.complete(config);
            }
        } else {
            config.credentials = credentials;
        }
        environment::warn_of_differences(&mut url, &config);
        config.warnings = url.finish()?;
        config.logins = Logins::of_url(whole, config.login(), |url| {
            let login = Self::from_url(url)?.login();
            token_header(&login).map(|_| login)
        });
        Ok(config)
    }

    /// The configured token, or else the one in `credentials`.
    pub(crate) fn login(&self) -> Login {
        let from_environment = || self.credentials.as_ref()?.token.as_deref();
        Login::new(None, self.token.as_deref().or_else(from_environment))
    }

    fn take_options(&mut self, url: &mut EngineUrl) -> Result<()> {
        self.dc = url.take_any(&["dc", "datacenter"]);
        self.ns = url.take_any(&["ns", "namespace"]);
        if let Some(prefix) = url.take("prefix") {
            self.prefix = part_of_key("prefix", prefix)?;
        }
        if let Some(suffix) = url.take("suffix") {
            self.suffix = part_of_key("suffix", suffix)?;
        }
        if let Some(delay) = url.take("lock_delay") {
            self.lock_delay = parse_duration(&delay)?;
            if self.lock_delay > LOCK_DELAY_MAX {
                return Err(refuse(format!(
                    "`lock_delay={delay}` exceeds Consul's limit; write `60s` or less"
                )));
            }
        }
        if let Some(timeout) = url.take("timeout") {
            self.timeout = parse_duration(&timeout)?;
            if self.timeout.is_zero() {
                return Err(refuse("a `timeout` of zero leaves no time for an answer; write `timeout=3s`"));
            }
        }
        Ok(())
    }

    /// The servers, for messages.
    pub(crate) fn servers(&self) -> String {
        self.servers.iter().map(Address::to_string).collect::<Vec<_>>().join(",")
    }
}

/// Splits `//[:TOKEN@]HOSTS`.
fn login_and_hosts(url: &EngineUrl) -> Result<(Option<String>, String)> {
    let rest = url.behind_slashes(&format!("{}://HOST", url.scheme()))?;
    let (login, hosts) = rest.rsplit_once('@').map_or((None, rest), |(login, hosts)| (Some(login), hosts));
    let token = login.map(|login| match login.strip_prefix(':') {
        Some(token) => decode(token),
        None => Err(refuse(
            "Consul has tokens, not users; write `:TOKEN@` before the host, or set CONSUL_HTTP_TOKEN",
        )),
    });
    Ok((token.transpose()?, hosts.trim_end_matches('/').to_owned()))
}

/// The token that the URL gives, which may be empty.
fn take_token(url: &mut EngineUrl, login: Option<String>) -> Result<Option<String>> {
    match (url.take("token").or(login), url.take_any(&["token_file", "token-file"])) {
        (Some(_), Some(_)) => {
            Err(refuse("the engine URL has both a token and `token_file`; remove one of them"))
        }
        (None, Some(path)) => environment::read_token(url, &path).map(Some).map_err(|why| {
            refuse(format!("cannot use `token_file`: {why}; name a readable file that holds the token"))
        }),
        (token, None) => Ok(token.map(|token| token.trim().to_owned())),
    }
}

/// Refuses a prefix or suffix that Consul would normalize, or that overlaps the queue keys.
fn part_of_key(option: &str, value: String) -> Result<String> {
    let bad = |why: &str| Err(refuse(format!("`{option}={}` {why}", value.escape_debug())));
    if value.starts_with('/') && option == "prefix" {
        return bad("begins with a slash, which Consul's keys do not; remove the slash");
    }
    if value.contains("//") {
        return bad("has two slashes in a row; write one");
    }
    if value.split('/').any(|part| matches!(part, "." | "..")) {
        return bad("has a `.` or `..` segment, which Consul would remove from the key; leave it out");
    }
    if value.ends_with('/') && option == "suffix" {
        return bad("ends with a slash, so the key would be a directory; remove the slash");
    }
    if value.contains(OURS) {
        return bad("contains `.leasehold`, which is reserved for queues; choose another");
    }
    if value.chars().any(char::is_control) {
        return bad("has control characters; use printable ones");
    }
    Ok(value)
}

#[cfg(test)]
mod tests;
