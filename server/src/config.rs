//! The service's settings.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use leasehold::Pattern;
use leasehold::remote::wire::PORT_DEFAULT;

/// The settings of a [`Server`](crate::Server). The default listens on loopback, without tokens or TLS.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The address to listen on. Port 0 picks a free port.
    pub listen: SocketAddr,
    /// The file of bearer tokens. Without one, every caller has all rights.
    pub tokens: Option<PathBuf>,
    /// The certificate for HTTPS.
    pub tls: Option<Tls>,
    /// Whether a proxy in front of the service provides TLS.
    pub behind_proxy: bool,
    /// The limits on requests.
    pub limits: Limits,
    /// The patterns that give metrics their `group` label.
    pub metric_groups: Vec<Pattern>,
    /// Receives each line of the service's log. It must not block. The default discards the lines.
    pub log: fn(log::Level, &str),
}

impl Default for Config {
    fn default() -> Self {
        Self {
            listen: (Ipv4Addr::LOCALHOST, PORT_DEFAULT).into(),
            tokens: None,
            tls: None,
            behind_proxy: false,
            limits: Limits::default(),
            metric_groups: Vec::new(),
            log: |_, _| {},
        }
    }
}

/// The PEM files of a server certificate.
#[derive(Clone, Debug)]
pub struct Tls {
    /// The certificate chain, with the server's own certificate first.
    pub certificate: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

/// The limits of one replica.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Limits {
    /// The longest TTL and minimum hold. A token may allow less.
    pub max_ttl: Duration,
    /// The most open requests of one principal, other than renewals and releases.
    pub polls: usize,
    /// The most held and waiting claims of one principal.
    pub claims: usize,
    /// The most open connections. A quarter of them is kept for renewals and releases.
    pub connections: usize,
    /// How long a client may take for its TLS handshake, and for the head or the body of a request.
    pub read_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_ttl: Duration::from_secs(24 * 3600),
            polls: 4096,
            claims: 100_000,
            connections: 16_384,
            read_timeout: Duration::from_secs(10),
        }
    }
}
