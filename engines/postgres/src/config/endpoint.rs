//! The address of one configured server.

use std::net::IpAddr;

use leasehold_core::url::format_address;
use tokio_postgres::config::{Config, Host};

use crate::system;

/// One server of the configuration.
#[derive(Clone)]
pub(crate) struct Endpoint {
    /// TLS verifies the certificate against this name.
    pub(crate) host: Host,
    /// `None` for a Unix socket, and until the name is resolved.
    pub(crate) ip: Option<IpAddr>,
    pub(crate) port: u16,
}

impl Endpoint {
    /// The configured servers, in order.
    pub(crate) fn all(server: &Config) -> Vec<Self> {
        let (hosts, ips, ports) = (server.get_hosts(), server.get_hostaddrs(), server.get_ports());
        let endpoints = (0..hosts.len().max(ips.len())).filter_map(|nth| {
            let ip = ips.get(nth).copied();
            let named = hosts.get(nth).filter(|host| ip.is_none() || matches!(host, Host::Tcp(_)));
            let host = named.cloned().or_else(|| Some(Host::Tcp(ip?.to_string())))?;
            Some(Self { host, ip, port: ports.get(nth).or(ports.first()).copied().unwrap_or(5432) })
        });
        endpoints.collect()
    }

    /// The host and port, for messages.
    pub(crate) fn address(&self) -> String {
        let (host, port) = (system::host_text(&self.host), self.port);
        if system::is_socket(&self.host) { format!("{host}:{port}") } else { format_address(&host, port) }
    }
}
