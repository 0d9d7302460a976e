//! The service's settings. [`files`] reads and reloads the files that they name, and [`digest`] identifies the engine's.

mod digest;
pub(crate) mod files;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use leasehold::remote::wire::PORT_DEFAULT;
use leasehold::{Pattern, Result};

use files::refusal;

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
    /// The result of [`set_engine_urls`](Self::set_engine_urls), unless equal URLs would not mean the same engine.
    pub(crate) engine_digest: Option<String>,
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
            engine_digest: None,
        }
    }
}

impl Config {
    pub(crate) fn check_exposure(&self) -> Result<()> {
        const TOKENS: &str =
            "create a bearer token with `leasehold token create NAME --tokens FILE`, and add `--tokens FILE`";
        const TLS: &str = "add `--tls-cert FILE --tls-key FILE`, or `--behind-proxy` if a proxy provides TLS";
        let listen = self.listen;
        let exposed = !listen.ip().to_canonical().is_loopback();
        let unencrypted = self.tls.is_none() && !self.behind_proxy;
        let message = match self.tokens {
            None if exposed => format!(
                "`--listen {listen}` is reachable from other machines, and without tokens every caller has all rights; {TOKENS}{}",
                if unencrypted { format!("; also {TLS}") } else { String::new() }
            ),
            None if self.behind_proxy => {
                format!(
                    "`--behind-proxy` without tokens gives all rights to every client of the proxy; {TOKENS}"
                )
            }
            Some(_) if exposed && unencrypted => format!(
                "`--listen {listen}` is reachable from other machines, and without TLS bearer tokens travel in plain text; {TLS}"
            ),
            _ => return Ok(()),
        };
        Err(refusal(&message))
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
    /// The longest TTL, minimum hold and reservation. A bearer token or the engine may allow less.
    pub max_ttl: Duration,
    /// The maximum number of open requests for one principal. Renewals and releases do not count.
    pub polls: usize,
    /// The maximum number of held and waiting claims for one principal.
    pub claims: usize,
    /// The maximum number of open connections. A quarter of them is reserved for renewals and releases. The server lowers this
    /// limit if the process may not open that many files.
    pub connections: usize,
    /// How long a client may take for its TLS handshake, for the head of a request, or for its body. It is also the longest time
    /// for which a client may stop reading a response.
    pub read_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_ttl: leasehold_core::claim::RESERVATION_MAX,
            polls: 4096,
            claims: 100_000,
            connections: 16_384,
            read_timeout: Duration::from_secs(10),
        }
    }
}

impl Limits {
    pub(crate) fn check(&self) -> Result<()> {
        let too_low = [
            (self.max_ttl < Duration::from_millis(1), "--max-ttl", "1ms"),
            (self.polls == 0, "--max-polls", "1"),
            (self.claims == 0, "--max-claims", "1"),
            // One connection is reserved for renewals, so acquisitions need a second.
            (self.connections < 2, "--max-connections", "2"),
            (self.read_timeout.is_zero(), "read_timeout", "1ms"),
        ];
        match too_low.into_iter().find(|(too_low, ..)| *too_low) {
            Some((_, flag, min)) => Err(refusal(&format!(
                "`{flag}` is too low for any lock to be acquired; give at least {min}, or leave it out for the default"
            ))),
            None => Ok(()),
        }
    }
}
