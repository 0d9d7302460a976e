//! Server addresses, as an engine URL or `CONSUL_HTTP_ADDR` gives them.

use std::fmt;

use leasehold_core::Result;
use leasehold_core::url::{format_address, host_and_port};

use crate::error::bad_url;

/// A host and a port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Address {
    /// A host name or an IP address.
    pub host: String,
    /// The port of the HTTP or HTTPS API.
    pub port: u16,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format_address(&self.host, self.port))
    }
}

impl Address {
    /// Parses one address of an engine URL. If the address has no scheme of its own, the default port is that of
    /// Consul's API: 8500, or 8501 with TLS.
    pub(crate) fn of_url(text: &str, encrypted: bool) -> Result<Self> {
        match (text.contains("://"), encrypted) {
            (true, _) => Self::native(text, encrypted),
            (false, true) => Self::parse(text, 8501),
            (false, false) => Self::parse(text, 8500),
        }
    }

    /// Parses `[http[s]://]HOST[:PORT]` as Consul's own client does: the default port is 80, or 443 with TLS.
    pub(crate) fn native(text: &str, encrypted: bool) -> Result<Self> {
        let rest = match text.split_once("://") {
            None => text,
            Some(("http" | "https", rest)) => rest,
            Some(_) => {
                return Err(bad_url("Consul is reached only over HTTP or HTTPS; write `consul://HOST:8500`"));
            }
        };
        Self::parse(rest, if encrypted { 443 } else { 80 })
    }

    fn parse(text: &str, port: u16) -> Result<Self> {
        let (text, path) = text.split_once('/').unwrap_or((text, ""));
        let path = path.trim_matches('/');
        if !path.is_empty() {
            return Err(bad_url(format!(
                "a Consul URL has no path; to keep the locks under `{path}/`, write `?prefix={path}/`"
            )));
        }
        let (host, port) = host_and_port(text, port, "consul://HOST:8500")?;
        if host.contains('%') {
            return Err(bad_url(format!(
                "`{host}` names a network interface, which an HTTP request cannot carry; use another address of the server"
            )));
        }
        Ok(Self { host, port })
    }

    /// Whether both addresses name the same server, as far as that can be known without DNS.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        let is_local = |address: &Self| matches!(&*address.host, "localhost" | "127.0.0.1" | "::1");
        self.port == other.port
            && (self.host.eq_ignore_ascii_case(&other.host) || is_local(self) && is_local(other))
    }
}

/// Whether an address requests TLS by beginning with `https://`.
pub(crate) fn is_https(text: &str) -> bool {
    text.starts_with("https://")
}
