//! The engine's settings, and how a URL gives them.

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hyper::Uri;
use hyper::header::HeaderValue;
use leasehold_core::tls::{Mode, Options, Tls};
use leasehold_core::url::{EngineUrl, format_address, host_and_port, parse_duration};
use leasehold_core::{Error, ErrorKind, Result};

use crate::wire::PORT_DEFAULT;

const EXAMPLE: &str = "leasehold://HOST:PORT";
const TOKEN_VARIABLE: &str = "LEASEHOLD_BEARER_TOKEN";
const TOKEN_BYTES_MAX: usize = 4096;
/// Longer than the service waits for its engine, so that the service's own error arrives.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);

/// The settings of the engine. `Debug` does not show the bearer token.
#[derive(Clone)]
pub struct Config {
    /// Each replica's URL, without a trailing slash.
    pub(crate) addresses: Vec<String>,
    pub(crate) tls: Option<(Mode, Tls)>,
    pub(crate) timeout: Duration,
    pub(crate) warnings: Vec<String>,
    bearer: Option<Bearer>,
}

#[derive(Clone)]
enum Bearer {
    Header(HeaderValue),
    File(PathBuf),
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
        let bearer = take_bearer(&mut url)?;
        let timeout = take_timeout(&mut url)?;
        let options = Options::take(&mut url)?;
        let tls =
            options.without_negotiation(url.scheme() == "leaseholds")?.map(|mode| (mode, options.files));
        let (login, hosts, path) = url.login_hosts_path(EXAMPLE)?;
        if login.is_some() {
            return Err(refuse(format!(
                "the lock service takes no user or password; give a bearer token with `?token_file=FILE` or {TOKEN_VARIABLE}"
            )));
        }
        let hosts = hosts.split(',').map(|host| host_and_port(host, PORT_DEFAULT, EXAMPLE));
        let hosts = hosts.collect::<Result<Vec<_>>>()?;
        let scheme = if tls.is_some() { "https" } else { "http" };
        let addresses = hosts.iter().map(|(host, port)| address(scheme, host, *port, path));
        let addresses = addresses.collect::<Result<_>>()?;
        if bearer.is_some() && tls.is_none() && !hosts.iter().all(|(host, _)| is_loopback(host)) {
            url.warn("the bearer token crosses the network in plain text; use `leaseholds://`");
        }
        Ok(Self { addresses, tls, timeout, bearer, warnings: url.finish()? })
    }

    /// The `Authorization` header. A token file is read now.
    pub(crate) fn authorization(&self) -> Result<Option<HeaderValue>> {
        let header = self.bearer.as_ref().map(|bearer| match bearer {
            Bearer::Header(header) => Ok(header.clone()),
            Bearer::File(path) => read_token(path),
        });
        header.transpose()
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
        (Some(token), None) => Some(Bearer::Header(header(&token, "`token`")?)),
        (None, Some(path)) => Some(Bearer::File(path.into())),
        (None, None) => {
            let token = url.variable(TOKEN_VARIABLE);
            token.map(|token| header(&token, TOKEN_VARIABLE)).transpose()?.map(Bearer::Header)
        }
    })
}

fn read_token(path: &Path) -> Result<HeaderValue> {
    let mut token = String::new();
    // The path is not shown, because it may be a token that was given to the wrong option.
    File::open(path)
        .and_then(|file| file.take(2 * TOKEN_BYTES_MAX as u64).read_to_string(&mut token))
        .map_err(|why| refuse(format!("cannot read `token_file`: {why}; check its path and permissions")))?;
    header(&token, "`token_file`")
}

fn header(token: &str, source: &str) -> Result<HeaderValue> {
    let token = token.trim();
    let is_valid =
        (1..=TOKEN_BYTES_MAX).contains(&token.len()) && token.bytes().all(|b| b.is_ascii_graphic());
    let mut header = HeaderValue::try_from(format!("Bearer {token}")).ok().filter(|_| is_valid).ok_or_else(|| {
        refuse(format!(
            "{source} does not hold a bearer token; give only the word that `leasehold token create` printed"
        ))
    })?;
    header.set_sensitive(true);
    Ok(header)
}

#[cfg(test)]
mod tests;
