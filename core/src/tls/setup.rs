//! A client's certificate files, and the rustls configuration that reads them for each connection.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use rustls::client::{ResolvesClientCert, Resumption};
use rustls::pki_types::ServerName;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, SignatureScheme};

use super::files::{CaFile, Identity};
use super::reload::Reloaded;
use super::verify::{NativeCa, Verifier};
use super::{Mode, Tls};
use crate::error::Result;

/// How an engine encrypts its connections. Each connection reads the certificate files again. Files that have become
/// unusable cause a [warning](crate::warnings), and their last usable contents stay in effect.
#[derive(Clone, Debug)]
pub struct Setup {
    verifier: Verifier,
    resolver: Resolver,
}

/// The contents of the files, for a driver that takes no rustls configuration. `Debug` shows none of them.
#[derive(PartialEq, Eq)]
#[non_exhaustive]
pub struct Contents {
    /// The CA file, if one is named and the mode verifies.
    pub ca: Option<Vec<u8>>,
    /// The client's certificate and the key that matches it.
    pub identity: Option<[Vec<u8>; 2]>,
}

impl fmt::Debug for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Contents").finish_non_exhaustive()
    }
}

impl Setup {
    /// Reads the files for the first time.
    ///
    /// # Errors
    /// [`InvalidInput`](crate::ErrorKind::InvalidInput) if a file cannot be read or holds something else.
    pub fn load(mode: Mode, files: &Tls) -> Result<Self> {
        let ca = files.ca.as_deref().filter(|_| !matches!(mode, Mode::Disable | Mode::NoVerify));
        let verifier = Verifier::new(mode, ca.map(CaFile::load).transpose()?);
        let identity = files.identity.as_ref().map(|(cert, key)| Identity::load(cert, key)).transpose()?;
        Ok(Self { verifier, resolver: Resolver(identity.map(Arc::new)) })
    }

    /// Trusts the CAs in `pem`, in place of a file. `source` names it in messages.
    ///
    /// # Errors
    /// As [`load`](Self::load).
    pub fn set_ca(&mut self, source: &str, pem: Vec<u8>) -> Result<()> {
        self.verifier.ca = Some(Arc::new(CaFile::new(Reloaded::fixed([Path::new(source)], [pem])?)));
        Ok(())
    }

    /// Uses this client certificate and key, in place of files. `sources` name them in messages.
    ///
    /// # Errors
    /// As [`load`](Self::load).
    pub fn set_identity(&mut self, sources: [&str; 2], pems: [Vec<u8>; 2]) -> Result<()> {
        self.resolver.0 = Some(Arc::new(Identity::new(Reloaded::fixed(sources.map(Path::new), pems)?)));
        Ok(())
    }

    /// Also trusts the CAs in `file`, which are the only ones that the server's native client would trust. This has no
    /// effect if a CA is named or the mode is [`Mode::NoVerify`]. The file may be meant for another server, so a certificate
    /// that it rejects is still accepted, with a warning, if it passes the usual verification. `source` names the setting in
    /// that warning.
    ///
    /// # Errors
    /// As [`load`](Self::load).
    pub fn add_native_ca(&mut self, file: &Path, source: &'static str) -> Result<()> {
        let native = Arc::new(NativeCa::new(CaFile::load(file)?, source));
        if self.verifier.ca.is_none() && !matches!(self.verifier.mode, Mode::Disable | Mode::NoVerify) {
            self.verifier.native = Some(native);
        }
        Ok(())
    }

    /// Lets a server that is reached by its IP address present a certificate for one of these host names instead. This is
    /// for servers whose addresses these hosts announce. IP addresses among `hosts` are skipped.
    pub fn accept_names<'a>(&mut self, hosts: impl IntoIterator<Item = &'a str>) {
        let names = hosts.into_iter().filter_map(|host| ServerName::try_from(host.to_owned()).ok());
        self.verifier.other_names = names.filter(|name| matches!(name, ServerName::DnsName(_))).collect();
    }

    /// The rustls configuration, with the `ring` provider.
    pub fn config(&self) -> ClientConfig {
        let mut config = ClientConfig::builder_with_provider(Arc::new(super::provider()))
            .with_safe_default_protocol_versions()
            .expect("ring supports the default protocol versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self.verifier.clone()))
            .with_client_cert_resolver(Arc::new(self.resolver.clone()));
        // Disable resumption, because a resumed session would keep the client certificate and the trusted CAs of its first
        // handshake.
        config.resumption = Resumption::disabled();
        config
    }

    /// Reads the files for a new connection.
    pub fn contents(&self) -> Contents {
        Contents {
            ca: self.verifier.ca.as_ref().map(|ca| ca.current().contents[0].clone()),
            identity: self.resolver.0.as_ref().map(|identity| identity.current().contents.clone()),
        }
    }

    /// Whether [`examine`](crate::warnings::examine) is running and needs the server's certificate, which only a handshake
    /// with [`config`](Self::config) reveals.
    pub fn is_examined(&self) -> bool {
        self.verifier.reporter.is_examining()
    }
}

#[derive(Clone)]
struct Resolver(Option<Arc<Identity>>);

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resolver").field("has_certificate", &self.has_certs()).finish()
    }
}

impl ResolvesClientCert for Resolver {
    fn resolve(&self, _issuers: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.as_ref().map(|identity| Arc::clone(&identity.current().value))
    }

    fn has_certs(&self) -> bool {
        self.0.is_some()
    }
}
