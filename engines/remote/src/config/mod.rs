//! The engine's settings, and how a URL gives them.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use hyper::Uri;
use hyper::header::HeaderValue;
use leasehold_core::credentials::Login;
use leasehold_core::credentials::logins::Logins;
use leasehold_core::examine::Finding;
use leasehold_core::mark::Mark;
use leasehold_core::tls::{Mode, Options, Tls};
use leasehold_core::url::{EngineUrl, format_address, host_and_port, parse_duration};
use leasehold_core::{Error, ErrorKind, Result};

use crate::wire::PORT_DEFAULT;

const EXAMPLE: &str = "leasehold://HOST:PORT";
const TOKEN_VARIABLE: &str = "LEASEHOLD_BEARER_TOKEN";
const TOKEN_BYTES_MAX: usize = 4096;
/// The default timeout of a request. It is longer than the service's timeout for its own engine, so that the service's more
/// precise error arrives first.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);

/// The settings of the engine. `Debug` does not show the bearer token.
#[derive(Clone)]
pub struct Config {
    /// Each replica's URL, without a trailing slash.
    pub(crate) addresses: Vec<String>,
    pub(crate) tls: Option<(Mode, Tls)>,
    pub(crate) timeout: Duration,
    pub(crate) warnings: Vec<Finding>,
    /// The original URL with all its options. It is kept so that the bearer token can be read again when it changes.
    url: EngineUrl,
}

enum Bearer {
    Token(String),
    File(String),
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config").field("addresses", &self.addresses).finish_non_exhaustive()
    }
}

impl Config {
    /// Parses `leasehold://HOST[:PORT][,HOST...][/PATH]`, or the same with `leaseholds://` for TLS. The options are `token`,
    /// `token_file`, `timeout` and the TLS options. Without a bearer token in the URL, `LEASEHOLD_BEARER_TOKEN` is read.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] for an invalid address or option.
    pub fn from_url(mut url: EngineUrl) -> Result<Self> {
        let whole = url.clone();
        let has_token = take_bearer(&mut url)?.is_some() || url.has_callback();
        let timeout = take_timeout(&mut url)?;
        let options = Options::take(&mut url)?;
        let tls =
            options.without_negotiation(url.scheme() == "leaseholds")?.map(|mode| (mode, options.files));
        let (login, hosts, path) = url.login_hosts_path(EXAMPLE)?;
        if login.is_some() {
            return Err(refuse(format!(
                "the lock service takes no user or password; give a bearer token with `?token_file=FILE` or {TOKEN_VARIABLE}"
            )).with_mark(Mark::UrlLogin));
        }
        let hosts = hosts.split(',').map(|host| host_and_port(host, PORT_DEFAULT, EXAMPLE));
        let hosts = hosts.collect::<Result<Vec<_>>>()?;
        let scheme = if tls.is_some() { "https" } else { "http" };
        let addresses = hosts.iter().map(|(host, port)| address(scheme, host, *port, path));
        let addresses = addresses.collect::<Result<_>>()?;
        if has_token && tls.is_none() && !hosts.iter().all(|(host, _)| is_loopback(host)) {
            url.warn("the bearer token crosses the network in plain text", "use `leaseholds://`");
        }
        Ok(Self { addresses, tls, timeout, url: whole, warnings: url.finish()? })
    }

    /// The source of bearer tokens for an engine that is being opened. Fails if the URL names a token file that cannot be used.
    pub(crate) fn logins(&self) -> Result<Logins> {
        Ok(Logins::of_url(self.url.clone(), read_login(self.url.clone())?, read_login))
    }
}

fn refuse(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidInput, "engine URL", message)
}

fn address(scheme: &str, host: &str, port: u16, path: &str) -> Result<String> {
    let address = format!("{scheme}://{}/{path}", format_address(host, port));
    if path.contains('#') || address.parse::<Uri>().is_err() {
        return Err(refuse(format!(
            "the host or the path has a character that HTTP does not allow; write `{EXAMPLE}/PATH`, with the path percent-encoded"
        )));
    }
    Ok(address.trim_end_matches('/').to_owned())
}

fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

fn take_timeout(url: &mut EngineUrl) -> Result<Duration> {
    let timeout = url.take("timeout").map_or(Ok(TIMEOUT_DEFAULT), |text| parse_duration(&text))?;
    if timeout.is_zero() {
        return Err(refuse("`timeout` is zero; write a duration such as `timeout=10s`"));
    }
    Ok(timeout)
}

fn take_bearer(url: &mut EngineUrl) -> Result<Option<Bearer>> {
    Ok(match (url.take("token"), url.take("token_file")) {
        (Some(_), Some(_)) => return Err(refuse("the URL has both `token` and `token_file`; remove one")),
        (Some(token), None) => Some(Bearer::Token(checked(&token, "`token`")?)),
        (None, Some(path)) => Some(Bearer::File(path)),
        (None, None) => {
            let token = url.variable(TOKEN_VARIABLE);
            token.map(|token| checked(&token, TOKEN_VARIABLE)).transpose()?.map(Bearer::Token)
        }
    })
}

/// Reads the current bearer token from the URL, the token file or the environment.
fn read_login(mut url: EngineUrl) -> Result<Login> {
    match take_bearer(&mut url)? {
        None => Ok(Login::default()),
        Some(Bearer::Token(token)) => Ok(token.into()),
        Some(Bearer::File(path)) => {
            // The path is not shown, because it may be a token that was given to the wrong option.
            let unreadable = |why| refuse(format!("cannot read `token_file`: {why}"));
            checked(&url.read_secret_file(path).map_err(unreadable)?, "`token_file`").map(Login::from)
        }
    }
}

fn checked(token: &str, source: &str) -> Result<String> {
    let token = token.trim();
    if (1..=TOKEN_BYTES_MAX).contains(&token.len()) && token.bytes().all(|b| b.is_ascii_graphic()) {
        return Ok(token.to_owned());
    }
    Err(refuse(format!(
        "{source} does not hold a bearer token; give only the word that `leasehold token create` printed"
    )))
}

/// The `Authorization` header for a login's token.
pub(crate) fn authorization(login: &Login) -> Result<Option<HeaderValue>> {
    let Some(token) = &login.password else { return Ok(None) };
    let header = format!("Bearer {}", checked(token, "the result of the password command or callback")?);
    let mut header = HeaderValue::try_from(header).expect("the token is printable ASCII");
    header.set_sensitive(true);
    Ok(Some(header))
}

#[cfg(test)]
mod tests;
