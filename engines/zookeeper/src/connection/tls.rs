//! TLS. The client library neither reads certificate files nor reports why a handshake failed, so this module does
//! both.

use std::io;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::tls::{self, Contents, Mode, Setup};
use leasehold_core::{Env, Error, ErrorKind, Result};
use rustls::client::WebPkiServerVerifier;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use zookeeper_client::{Connector, TlsCa, TlsCerts, TlsDynamicCerts, TlsIdentity, TlsOptions};

use crate::config::{Address, Config};

/// How often the certificate files are reread. The library reconnects without notice, so they cannot be read on demand.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a test connection may take. A successful one takes the whole time, because it waits in case the server
/// refuses the client's certificate.
const PROBE_TIME: Duration = Duration::from_secs(1);

/// The certificates of one engine.
#[derive(Debug)]
pub(crate) struct Encryption {
    setup: Setup,
    certs: TlsDynamicCerts,
    /// The file contents from which `certs` was built.
    contents: Mutex<Contents>,
    servers: Vec<Address>,
    env: Env,
}

impl Encryption {
    /// Reads the certificate files, and starts a task that rereads them until the result is dropped. Returns `None` if
    /// TLS is not configured.
    pub(crate) fn start(config: &Config, env: &Env) -> Result<Option<Arc<Self>>> {
        let Some(files) = config.tls.clone() else { return Ok(None) };
        // The library uses the process's default crypto provider, and panics if the build has two and neither is the
        // default. This call does nothing if a default is already installed.
        drop(leasehold_core::tls::provider().install_default());
        let setup =
            Setup::load(Mode::VerifyFull, &tls::Tls { ca: Some(files.ca), identity: files.identity })?;
        let contents = setup.contents();
        let certs = certs(&contents).map_err(|cause| {
            let message = format!("`ca`, `cert` and `key` must be PEM files: {cause}");
            Error::new(ErrorKind::InvalidInput, "connect", message).with_source(cause)
        })?;
        let (certs, servers) = (TlsDynamicCerts::new(certs), config.servers.clone());
        let started = Arc::new(Self { setup, certs, contents: contents.into(), servers, env: env.clone() });
        tokio::spawn(poll(Arc::downgrade(&started), env.clone()));
        Ok(Some(started))
    }

    pub(crate) fn apply(&self, connector: Connector) -> Connector {
        connector.with_tls(TlsOptions::new().with_certs(self.certs.clone()))
    }

    /// Passes the certificates to the library again if their files have changed.
    fn reload(&self) {
        let current = self.setup.contents();
        let mut last = self.contents.lock().unpoisoned();
        if *last != current
            && let Ok(certs) = certs(&current)
        {
            self.certs.update(certs);
            *last = current;
        }
    }

    /// If `leasehold doctor` is running, performs a handshake with each server so that its certificate can be checked.
    pub(crate) async fn examine(&self) {
        if self.setup.is_examined() {
            self.probe(self.setup.config()).await;
        }
    }

    /// Replaces `error` with a server's TLS error, if the handshake fails with every server and at least one failure
    /// comes from TLS.
    pub(crate) async fn explain(&self, error: Error) -> Error {
        let Some(config) = self.as_strict_as_the_library() else { return error };
        let probes = self.probe(config).await;
        let fault = probes.iter().zip(&self.servers).find_map(|(failure, server)| {
            Some((failure.as_ref()?.get_ref()?.downcast_ref::<rustls::Error>()?, server))
        });
        let Some((fault, server)) = fault.filter(|_| probes.iter().all(Option::is_some)) else {
            return error;
        };
        let message = format!("the TLS handshake failed: {fault}; {}", tls::strict_advice(fault));
        Error::new(error.kind(), error.operation(), message)
            .with_outcome(error.outcome())
            .with("server", server)
    }

    /// A probe configuration that, like the library, rejects a server that presents a CA certificate as its own.
    fn as_strict_as_the_library(&self) -> Option<ClientConfig> {
        let (mut config, mut roots) = (self.setup.config(), RootCertStore::empty());
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&self.setup.contents().ca?).flatten());
        let verifier =
            WebPkiServerVerifier::builder_with_provider(roots.into(), config.crypto_provider().clone());
        config.dangerous().set_certificate_verifier(verifier.build().ok()?);
        Some(config)
    }

    /// Tries a TLS connection to each server, and returns each one's error, or `None` if it accepted the connection.
    async fn probe(&self, config: ClientConfig) -> Vec<Option<io::Error>> {
        let (connector, until) = (TlsConnector::from(Arc::new(config)), self.env.now() + PROBE_TIME);
        let probe = async |server: &Address| {
            let name = ServerName::try_from(server.host.clone()).map_err(io::Error::other)?;
            let handshake = async {
                connector.connect(name, TcpStream::connect((&*server.host, server.port)).await?).await
            };
            let mut stream =
                self.env.clock.in_time(until, handshake).await.ok_or(io::ErrorKind::TimedOut)??;
            // Wait for a possible alert: with TLS 1.3, a server refuses a client certificate only after the handshake.
            self.env.clock.in_time(until, stream.read_u8()).await.transpose()
        };
        join_all(self.servers.iter().map(probe)).await.into_iter().map(io::Result::err).collect()
    }
}

async fn poll(encryption: Weak<Encryption>, env: Env) {
    loop {
        env.clock.sleep_until(env.now() + POLL_INTERVAL).await;
        let Some(encryption) = encryption.upgrade() else { return };
        encryption.reload();
    }
}

fn certs(contents: &Contents) -> Result<TlsCerts, zookeeper_client::Error> {
    let text = String::from_utf8_lossy;
    let mut certs =
        TlsCerts::builder().with_ca(TlsCa::from_pem(&text(contents.ca.as_deref().unwrap_or_default()))?);
    if let Some([cert, key]) = &contents.identity {
        certs = certs.with_identity(TlsIdentity::from_pem(&text(cert), &text(key))?);
    }
    certs.build()
}
