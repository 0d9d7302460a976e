//! The certificates of a cluster and a user. Files go through core's TLS set-up, which reads them for each connection; this adds
//! the inline data of kubeconfigs and plug-ins.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::Result;
use leasehold_core::kit::http::{Connector, Pool};
use leasehold_core::tls::{self, Mode};
use rustls::RootCertStore;
use rustls::client::WebPkiServerVerifier;
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::access::read_text;
use crate::error::invalid;

/// How long an idle connection is kept. The API server closes one after 90 s, and load balancers often after 60 s.
const IDLE_MAX: Duration = Duration::from_secs(50);

#[derive(Clone, PartialEq, Eq)]
pub(super) enum Pem {
    File(PathBuf),
    Data(Vec<u8>),
}

impl Pem {
    pub(super) fn read(&self) -> Result<Vec<u8>> {
        match self {
            Self::File(path) => read_text("the certificate or key", path).map(String::into_bytes),
            Self::Data(data) => Ok(data.clone()),
        }
    }

    fn file(&self) -> Option<PathBuf> {
        if let Self::File(path) = self { Some(path.clone()) } else { None }
    }
}

#[derive(Clone, PartialEq, Eq, Default)]
pub(crate) struct Tls {
    /// By default the system's CAs are trusted.
    pub(super) ca: Option<Pem>,
    /// The client's certificate and its key.
    pub(super) identity: Option<(Pem, Pem)>,
    pub(super) server_name: Option<String>,
    pub(crate) is_insecure: bool,
}

impl Tls {
    pub(super) fn pool(&self, timeout: Duration) -> Result<Pool> {
        let files = tls::Tls {
            ca: self.ca.as_ref().and_then(Pem::file),
            identity: self
                .identity
                .as_ref()
                .and_then(|(certificate, key)| certificate.file().zip(key.file())),
        };
        let mut config =
            tls::client_config(if self.is_insecure { Mode::NoVerify } else { Mode::VerifyFull }, &files)?;
        if let Some(Pem::Data(ca)) = &self.ca {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(CertificateDer::pem_slice_iter(ca).map_while(Result::ok));
            let verifier =
                WebPkiServerVerifier::builder_with_provider(roots.into(), ring::default_provider().into())
                    .build();
            let verifier = verifier
                .map_err(|_| invalid("`certificate-authority-data` has no certificate in PEM; correct it"))?;
            config.dangerous().set_certificate_verifier(verifier);
        }
        if let (Some((certificate, key)), None) = (&self.identity, files.identity) {
            let identity = identity(&certificate.read()?, &key.read()?).ok_or_else(|| {
                invalid("the client certificate and its key are not a matching pair in PEM, without a passphrase; replace them")
            })?;
            config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity));
        }
        let name = self.server_name.clone().map(ServerName::try_from).transpose();
        let name =
            name.map_err(|_| invalid("the cluster's `tls-server-name` is not a host name; correct it"))?;
        Ok(Connector::new(config, name, timeout).pool(IDLE_MAX))
    }
}

/// The parser's errors are dropped, because they can quote the key.
fn identity(certificate: &[u8], key: &[u8]) -> Option<CertifiedKey> {
    let chain: Vec<_> = CertificateDer::pem_slice_iter(certificate).collect::<Result<_, _>>().ok()?;
    let signer = ring::sign::any_supported_type(&PrivateKeyDer::from_pem_slice(key).ok()?).ok()?;
    let identity = CertifiedKey::new(chain, signer);
    // rustls cannot parse an X.509 version 1 certificate, which the server accepts.
    let is_wrong = matches!(identity.keys_match(), Err(rustls::Error::InconsistentKeys(_)));
    (!identity.cert.is_empty() && !is_wrong).then_some(identity)
}
