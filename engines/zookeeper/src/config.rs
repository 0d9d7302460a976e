//! The engine's options, and how a URL sets them.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use leasehold_core::credentials::Login;
use leasehold_core::credentials::logins::Logins;
use leasehold_core::examine::Finding;
use leasehold_core::mark::Mark;
use leasehold_core::tls::{Mode, Options};
use leasehold_core::url::{EngineUrl, decode, format_address, host_and_port, parse_duration};
use leasehold_core::{Error, ErrorKind, Result};

const PORT_DEFAULT: u16 = 2181;
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
const EXAMPLE: &str = "zookeeper://zk1:2181,zk2:2181,zk3:2181/locks";

/// The ensemble to connect to, and where its locks are stored.
#[derive(Clone)]
#[non_exhaustive]
pub struct Config {
    /// The servers of one ensemble. The client connects to any of them.
    pub servers: Vec<Address>,
    /// The parent of the locks' nodes, such as `/app/locks`. It is empty for the root.
    pub chroot: String,
    /// The user and the password, for the authentication scheme `digest`.
    pub login: Option<(String, String)>,
    /// The certificate files, or `None` for plain text.
    pub tls: Option<Tls>,
    /// The ACL of the nodes that the client creates.
    pub acl: Acl,
    /// How long opening a session may take. The default is 10 s.
    pub timeout: Duration,
    /// The servers' `tickTime`. By default it is derived from the session timeouts that they allow.
    pub tick: Option<Duration>,
    /// Supplies the current credentials, which start as `login` and may rotate.
    pub(crate) logins: Logins,
    pub(crate) warnings: Vec<Finding>,
}

/// The address of a server.
#[derive(Clone, PartialEq, Eq, Debug, Hash, PartialOrd, Ord)]
pub struct Address {
    /// The host name or IP address.
    pub host: String,
    /// The client port.
    pub port: u16,
}

/// The ACL of new nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Acl {
    /// All permissions for every client (`OPEN_ACL_UNSAFE`).
    Open,
    /// All permissions for the authenticated identity that created the node (`CREATOR_ALL_ACL`).
    Creator,
}

/// The certificate files for TLS. The server's certificate and host name are always verified.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Tls {
    /// The CA that signed the servers' certificates, in PEM.
    pub ca: PathBuf,
    /// The client's certificate and its key, in PEM, for servers that ask for one.
    pub identity: Option<(PathBuf, PathBuf)>,
}

fn invalid_url(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidInput, "engine URL", message)
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config")
            .field("servers", &self.servers)
            .field("chroot", &self.chroot)
            .finish_non_exhaustive()
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format_address(&self.host, self.port))
    }
}

impl Config {
    /// The default options for these servers.
    pub fn new(servers: Vec<Address>) -> Self {
        Self {
            servers,
            chroot: String::new(),
            login: None,
            tls: None,
            acl: Acl::Open,
            timeout: TIMEOUT_DEFAULT,
            tick: None,
            logins: Logins::default(),
            warnings: Vec::new(),
        }
    }

    /// Parses `zookeeper://[USER:PASSWORD@]HOST[:PORT],…[/CHROOT]`, with the options `acl` (`open` or `creator`), `timeout`,
    /// `tick`, `sslmode`, `ca`, `cert` and `key`.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] for a malformed URL, an unknown option, or a TLS mode that the client library lacks.
    pub fn from_url(mut url: EngineUrl) -> Result<Self> {
        let mut config = hosts(&url)?;
        config.logins =
            Logins::of_url(url.clone(), config.first_login(), |url| Ok(hosts(&url)?.first_login()));
        let has_login = config.login.is_some() || url.has_callback();
        config.acl = match url.take("acl").as_deref() {
            None if has_login => Acl::Creator,
            None | Some("open") => Acl::Open,
            Some("creator") => Acl::Creator,
            Some(other) => {
                return Err(invalid_url(format!(
                    "unknown value in `acl={other}`; write `acl=open` (all clients) or `acl=creator` (only this user)"
                )));
            }
        };
        if let Some(timeout) = url.take("timeout") {
            config.timeout = positive("timeout", &timeout)?;
        }
        config.tick = url.take("tick").map(|tick| positive("tick", &tick)).transpose()?;
        config.tls = tls(&mut url)?;
        url.warn_of_hash_in_path();
        if config.chroot.split_once(',').is_some_and(|(_, rest)| rest.contains([':', '/'])) {
            url.warn_of_exclusion(
                format!("the chroot `{}` seems to contain more servers", config.chroot),
                "write the chroot once, after the last server, in all clients at the same time",
            );
        }
        config.warnings = url.finish()?;
        if config.acl == Acl::Creator && !has_login && config.tls.is_none() {
            return Err(invalid_url(
                "`acl=creator` needs an authenticated client; write `USER:PASSWORD@` before the hosts, or use TLS with a \
                 client certificate",
            ));
        }
        Ok(config)
    }

    pub(crate) fn first_login(&self) -> Login {
        self.login.clone().map(Login::from).unwrap_or_default()
    }

    /// The servers' addresses, separated by commas, for error messages.
    pub(crate) fn servers(&self) -> String {
        self.servers.iter().map(Address::to_string).collect::<Vec<_>>().join(",")
    }
}

fn positive(option: &str, text: &str) -> Result<Duration> {
    match parse_duration(text)? {
        Duration::ZERO => Err(invalid_url(format!("`{option}` must be more than zero; write `{option}=2s`"))),
        span => Ok(span),
    }
}

/// Parses `//[USER:PASSWORD@]HOST[:PORT],…[/CHROOT]`.
fn hosts(url: &EngineUrl) -> Result<Config> {
    let (login, hosts, path) = url.login_hosts_path(EXAMPLE)?;
    let address = |text: &str| {
        host_and_port(text.trim(), PORT_DEFAULT, EXAMPLE).map(|(host, port)| Address { host, port })
    };
    let mut config = Config::new(hosts.split(',').map(address).collect::<Result<_>>()?);
    if let Some(login) = login {
        let (user, password) =
            login.split_once(':').or_else(|| url.has_callback().then_some((login, ""))).ok_or_else(|| {
                invalid_url("the engine URL has a user but no password; write `USER:PASSWORD@`")
                    .with_mark(Mark::UrlLogin)
            })?;
        config.login = Some((decode(user)?, decode(password)?));
    }
    config.chroot = chroot(&decode(path)?)?;
    Ok(config)
}

fn chroot(path: &str) -> Result<String> {
    let path = path.trim_end_matches('/');
    if path.is_empty() {
        return Ok(String::new());
    }
    let bad = |part: &str| matches!(part, "" | "." | "..") || part.chars().any(char::is_control);
    if let Some(part) = path.split('/').find(|part| bad(part)) {
        return Err(invalid_url(format!(
            "`/{path}` is not a valid ZooKeeper path, because `{part}` cannot name a node; write `{EXAMPLE}`"
        )));
    }
    Ok(format!("/{path}"))
}

fn tls(url: &mut EngineUrl) -> Result<Option<Tls>> {
    let options = Options::take(url)?;
    match (options.without_negotiation(false)?, options.files.ca) {
        (None, _) => Ok(None),
        (Some(Mode::VerifyFull), Some(ca)) => Ok(Some(Tls { ca, identity: options.files.identity })),
        (Some(Mode::VerifyFull), None) => Err(invalid_url(
            "TLS for ZooKeeper needs `ca=FILE`, the CA of the servers' certificates in PEM; for a public CA, name the \
             system's bundle, such as `/etc/ssl/certs/ca-certificates.crt`",
        )),
        (Some(_), _) => Err(invalid_url(
            "the ZooKeeper client always verifies the server's certificate and host name; write \
             `sslmode=verify-full&ca=FILE`, and connect by a name that the certificate has",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url: &str) -> Result<Config> {
        Config::from_url(EngineUrl::parse(url)?)
    }

    /// Describes the servers, the chroot, and each option that differs from its default.
    fn summary(config: &Config) -> String {
        let mut parts = vec![format!("{}{}", config.servers(), config.chroot)];
        parts.extend(config.login.as_ref().map(|(user, password)| format!("login={user}/{password}")));
        parts.extend((config.acl == Acl::Creator).then(|| "creator".to_owned()));
        if let Some(Tls { ca, identity }) = &config.tls {
            parts.push(format!("ca={}", ca.display()));
            parts.extend(
                identity.as_ref().map(|(cert, key)| format!("cert={}/{}", cert.display(), key.display())),
            );
        }
        parts.extend((config.timeout != TIMEOUT_DEFAULT).then(|| format!("timeout={:?}", config.timeout)));
        parts.extend(config.tick.map(|tick| format!("tick={tick:?}")));
        parts.join(" ")
    }

    #[test]
    fn accepted_forms() {
        for (url, expected, warning) in [
            (
                "zookeeper://a,b:7,[::1]:2/x/y/?timeout=500ms&tick=1",
                "a:2181,b:7,[::1]:2/x/y timeout=500ms tick=1s",
                "",
            ),
            ("zookeeper://a:1, b:2/app", "a:1,b:2/app", ""),
            ("zookeeper://a:1\n", "a:1", ""),
            ("zookeeper://a:1/app\n", "a:1/app", ""),
            ("zookeeper://a:1/app ", "a:1/app", ""),
            ("zookeeper://a:1/app,b:2/app", "a:1/app,b:2/app", "once, after the last server"),
            ("zookeeper://me:hunter2%40@a:1", "a:1 login=me/hunter2@ creator", ""),
            ("zookeeper://me:hunter2@a:1?acl=open", "a:1 login=me/hunter2", ""),
            ("zookeeper://a:1?tls=true&ca=ca&cert=c&key=k", "a:1 ca=ca cert=c/k", ""),
            ("zookeeper://a:1?sslmode=verify-full&ca=ca", "a:1 ca=ca", ""),
            ("zookeeper://a:1?ssl=True&cacert=ca", "a:1 ca=ca", ""),
            ("zookeeper://a:1?ca=ca", "a:1 ca=ca", ""),
            ("zookeeper://a:1?sslmode=disable", "a:1", ""),
            ("zookeeper://a:1?tls=false", "a:1", ""),
        ] {
            let config = parse(url).unwrap_or_else(|error| panic!("{url}: {error}"));
            assert_eq!(summary(&config), expected, "{url}");
            let warnings: String = config.warnings.iter().map(ToString::to_string).collect();
            assert!(
                warnings.contains(warning) && warnings.is_empty() == warning.is_empty(),
                "{url}: {warnings}"
            );
            assert!(!format!("{config:?}").contains("hunter2"), "{url}");
        }
    }

    #[test]
    fn refused_forms() {
        for (url, remedy) in [
            ("zookeeper:localhost", EXAMPLE),
            ("zookeeper://", EXAMPLE),
            ("zookeeper://me:hunter2", EXAMPLE),
            ("zookeeper://a,,b", EXAMPLE),
            ("zookeeper://[::1", EXAMPLE),
            ("zookeeper://me@h", "write `USER:PASSWORD@`"),
            ("zookeeper://h/a//b", "not a valid ZooKeeper path"),
            ("zookeeper://h/a/../b", "`..` cannot name a node"),
            ("zookeeper://h?acl=mine", "write `acl=open`"),
            ("zookeeper://h?acl=creator", "write `USER:PASSWORD@`"),
            ("zookeeper://h?timeout=0s", "write `timeout=2s`"),
            ("zookeeper://h?timeuot=1s", "did you mean `timeout`?"),
            ("zookeeper://h?tls=maybe", "`sslmode=verify-full`"),
            ("zookeeper://h?tls=true", "needs `ca=FILE`"),
            ("zookeeper://h?ca=ca&cert=c", "`cert` and `key` go together"),
            ("zookeeper://h?sslmode=prefer", "cannot negotiate TLS"),
            ("zookeeper://h?sslmode=no-verify", "always verifies"),
            ("zookeeper://h?sslmode=verify-ca&ca=ca", "always verifies"),
        ] {
            let error = parse(url).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidInput, "{url}");
            assert!(error.to_string().contains(remedy), "{url}: {error}");
            assert!(!format!("{error:?}").contains("hunter2"), "{url}: {error:?}");
        }
    }
}
