//! Translates the TLS mode into the transports to try, and into the driver's TLS options.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use leasehold_core::Result;
use leasehold_core::tls::{Contents, Mode, Setup, host_cas, system_cas};
use mysql_async::{ClientIdentity, Conn, Error as Cause, IoError, Opts, OptsBuilder, SslOpts, TlsError};
use rustls::{CertificateError, RootCertStore};

use crate::config::Config;
use crate::error;
use crate::system;

/// How a connection reaches the server.
pub(super) enum Transport {
    Plain,
    Tls(Box<Encryption>),
}

impl Transport {
    /// Connects to the address `at`, or to the Unix socket if `at` is `None`.
    pub(super) async fn connect(&self, opts: &Opts, at: Option<SocketAddr>) -> mysql_async::Result<Conn> {
        match (self, at) {
            (Self::Tls(encryption), Some(at)) => Box::pin(encryption.connect(opts, at)).await,
            _ => Conn::new(opts.clone()).await,
        }
    }
}

/// The transports that a configuration allows.
pub(super) struct Plan {
    mode: Mode,
    /// The TLS setup, or `None` if connections are never encrypted.
    setup: Option<Setup>,
    has_ca: bool,
}

impl Plan {
    pub(super) fn of(config: &Config) -> Result<Self> {
        if config.socket.is_some() {
            leasehold_core::system::check_unix_socket()?;
        }
        let (mode, files) = (config.effective_sslmode(), config.tls.clone().unwrap_or_default());
        let encrypts = mode != Mode::Disable && config.socket.is_none();
        if encrypts {
            // The driver uses the process's default rustls provider, and panics if the build contains two providers and
            // none is installed. This call does not replace a provider that is already installed.
            let _ = leasehold_core::tls::provider().install_default();
        }
        let setup = encrypts.then(|| Setup::load(mode, &files)).transpose()?;
        Ok(Self { mode, setup, has_ca: files.ca.is_some() })
    }

    /// For one server: the transport to try first, and the one to fall back to.
    pub(super) fn transports(&self) -> (Transport, Option<Transport>) {
        let Some(setup) = self.setup.clone() else { return (Transport::Plain, None) };
        let tls = Transport::Tls(Box::new(Encryption {
            setup,
            verifies: matches!(self.mode, Mode::VerifyCa | Mode::VerifyFull),
            has_ca: self.has_ca,
            // If a CA is configured, `prefer` and `allow` verify the certificate against it but do not check the host name.
            // Only the tunnel can do that.
            needs_tunnel: AtomicBool::new(self.has_ca && !self.mode.always_encrypts()),
        }));
        match self.mode {
            Mode::Allow => (Transport::Plain, Some(tls)),
            Mode::Prefer => (tls, Some(Transport::Plain)),
            _ => (tls, None),
        }
    }
}

/// Opens TLS connections to one server. It prefers the driver's own TLS, which is faster. But the driver cannot skip the
/// check of the host name, and rejects a certificate that is marked as a CA or is of X.509 version 1. Those cases use the
/// tunnel in `system/tunnel.rs`.
pub(super) struct Encryption {
    setup: Setup,
    verifies: bool,
    has_ca: bool,
    needs_tunnel: AtomicBool,
}

impl Encryption {
    async fn connect(&self, opts: &Opts, at: SocketAddr) -> mysql_async::Result<Conn> {
        let by_tunnel = || system::connect_by_tunnel(opts, at, Arc::new(self.setup.config()));
        if self.needs_tunnel.load(Ordering::Relaxed) {
            return by_tunnel().await;
        }
        let with_tls = OptsBuilder::from_opts(opts.clone()).ssl_opts(self.driver_options());
        match Conn::new(with_tls).await {
            Err(failure) if self.tunnel_could_help(&failure) => {
                by_tunnel().await.inspect(|_| self.needs_tunnel.store(true, Ordering::Relaxed))
            }
            // The examination wants to see the server's certificate, which the driver does not expose, so log in once more
            // through the tunnel. If that fails, the examination continues without the certificate.
            Ok(conn) if self.setup.is_examined() => {
                if let Ok(second) = by_tunnel().await {
                    let _ = second.disconnect().await;
                }
                Ok(conn)
            }
            connected => connected,
        }
    }

    fn tunnel_could_help(&self, failure: &Cause) -> bool {
        match (failure, error::rustls_error(failure)) {
            // The driver has rejected one of the client's certificate or key files.
            (Cause::Io(IoError::Tls(TlsError::Tls(_))), _) => true,
            (_, Some(rustls::Error::InvalidCertificate(fault))) => {
                let may_accept = !self.verifies || !host_cas().is_empty();
                self.has_ca || may_accept && matches!(fault, CertificateError::Other(_))
            }
            _ => false,
        }
    }

    /// The driver's TLS options for one connection, with the current contents of the certificate files.
    fn driver_options(&self) -> SslOpts {
        let Contents { ca, identity, .. } = self.setup.contents();
        let identity = identity.map(|[cert, key]| ClientIdentity::new(cert.into(), key.into()));
        let options = SslOpts::default().with_client_identity(identity);
        match ca {
            _ if !self.verifies => options.with_danger_accept_invalid_certs(true),
            Some(ca) => options.with_disable_built_in_roots(true).with_root_certs(vec![ca.into()]),
            // Add the system's CAs to the driver's built-in Mozilla list instead of replacing it, because a container may
            // have no CA store.
            None => options.with_root_certs(system_roots().map(Into::into).collect()),
        }
    }
}

/// The system's CAs, without those that rustls cannot parse: one of them would fail every connection.
fn system_roots() -> impl Iterator<Item = Vec<u8>> {
    let all = system_cas().into_iter();
    all.filter(|ca| RootCertStore::empty().add(ca.clone()).is_ok()).map(|ca| ca.to_vec())
}
