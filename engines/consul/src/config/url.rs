//! Parses an engine URL into a [`Config`].

use std::time::Duration;

use leasehold_core::Result;
use leasehold_core::credentials::logins::Logins;
use leasehold_core::tls::Options;
use leasehold_core::url::{EngineUrl, decode, parse_duration};

use super::address::{Address, is_https};
use super::{Config, Credentials, RESERVED, environment, token_header};
use crate::error::bad_url;

/// The longest lock-delay that Consul accepts.
const LOCK_DELAY_MAX: Duration = Duration::from_secs(60);

impl Config {
    /// Parses `consul://[:TOKEN@]HOST[:PORT],…`, or `consuls://…` for TLS. Without a host, the server is that of
    /// `CONSUL_HTTP_ADDR`. Consul's variables for the token and for TLS supply what the URL leaves out.
    ///
    /// The options are `token`, `token_file`, `dc`, `ns`, `prefix`, `suffix`, `lock_delay`, `timeout`, `sslmode`, `ca`, `cert`, `key`
    /// and `tls_server_name`.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`](leasehold_core::ErrorKind::InvalidInput) for an invalid URL, option or variable.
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
        let names_mode = tls.mode.is_some();
        let mut config = Self::new(servers);
        config.tls_server_name = url.take_any(&["tls_server_name", "tls-server-name"]);
        match mode {
            Some(mode) => (config.tls, config.tls_mode) = (Some(tls.files), mode),
            None if config.tls_server_name.is_some() => {
                return Err(bad_url("`tls_server_name` needs TLS; write `consuls://`"));
            }
            None => {}
        }
        config.take_options(&mut url)?;
        let token = take_token(&mut url, login)?;
        let credentials = Credentials::read(&mut url, &config, token.is_some() || whole.has_callback());
        if !names_mode && credentials.as_ref().is_some_and(|found| found.token.is_some()) {
            environment::check_demands(&url, &config)?;
        }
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
                return Err(bad_url(format!(
                    "`lock_delay={delay}` exceeds Consul's limit; write `60s` or less"
                )));
            }
        }
        if let Some(timeout) = url.take("timeout") {
            self.timeout = parse_duration(&timeout)?;
            if self.timeout.is_zero() {
                return Err(bad_url("a `timeout` of zero leaves no time for an answer; write `timeout=3s`"));
            }
        }
        Ok(())
    }
}

/// Splits `//[:TOKEN@]HOSTS`.
fn login_and_hosts(url: &EngineUrl) -> Result<(Option<String>, String)> {
    let rest = url.behind_slashes(&format!("{}://HOST", url.scheme()))?;
    let (login, hosts) = rest.rsplit_once('@').map_or((None, rest), |(login, hosts)| (Some(login), hosts));
    let token = login.map(|login| match login.strip_prefix(':') {
        Some(token) => decode(token),
        None => Err(bad_url(
            "Consul has tokens, not users; write `:TOKEN@` before the host, or set CONSUL_HTTP_TOKEN",
        )),
    });
    Ok((token.transpose()?, hosts.trim_end_matches('/').to_owned()))
}

/// The token that the URL gives, which may be empty.
fn take_token(url: &mut EngineUrl, login: Option<String>) -> Result<Option<String>> {
    match (url.take("token").or(login), url.take_any(&["token_file", "token-file"])) {
        (Some(_), Some(_)) => {
            Err(bad_url("the engine URL has both a token and `token_file`; remove one of them"))
        }
        (None, Some(path)) => environment::read_token(url, &path)
            .map(Some)
            .map_err(|why| bad_url(format!("cannot use `token_file`: {why}"))),
        (token, None) => Ok(token.map(|token| token.trim().to_owned())),
    }
}

/// Validates a key prefix or suffix. Rejects a value that Consul would normalize, or that could collide with queue
/// keys.
fn part_of_key(option: &str, value: String) -> Result<String> {
    let bad = |why: &str| Err(bad_url(format!("`{option}={}` {why}", value.escape_debug())));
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
    if value.contains(RESERVED) {
        return bad("contains `.leasehold`, which is reserved for queues; choose another");
    }
    if value.chars().any(char::is_control) {
        return bad("has control characters; use printable ones");
    }
    Ok(value)
}
