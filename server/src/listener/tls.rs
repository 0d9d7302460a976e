//! The server's certificate.

use std::sync::Arc;

use leasehold::Result;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use x509_cert::der::Decode;
use x509_cert::time::Validity;

use crate::config::Tls;
use crate::config::files::{Reloaded, Source};

pub(crate) struct Certificate {
    pub(super) config: Arc<ServerConfig>,
    /// The validity periods of the server's certificate and of its issuer. The rest of the chain is not checked, because clients
    /// may not need it.
    validities: Vec<Validity>,
}

impl Certificate {
    /// The reason why clients would reject the certificate right now, if it or its issuer has expired or is not valid yet.
    pub(crate) fn fault(&self) -> Option<String> {
        let now = UnixTime::now().as_secs();
        let mut named = ["the certificate", "the issuer's certificate"].into_iter().zip(&self.validities);
        named.find_map(|(name, Validity { not_before, not_after })| {
            if now > not_after.to_unix_duration().as_secs() {
                Some(format!("{name} in `--tls-cert` expired at {not_after}; renew it"))
            } else if now < not_before.to_unix_duration().as_secs() {
                Some(format!("{name} in `--tls-cert` is not valid before {not_before}; wait, or check this machine's clock"))
            } else {
                None
            }
        })
    }
}

pub(crate) fn load(files: &Tls) -> Result<Reloaded<Certificate>> {
    let certificate = Source::new("--tls-cert", &files.certificate, "give the path of the certificate chain");
    let key = Source::new("--tls-key", &files.key, "give the path of the certificate's private key");
    Reloaded::load(vec![certificate, key], parse)
}

/// Parses the certificate chain and the key. The PEM parser's own messages are not passed on, because they can quote the private
/// key.
fn parse(sources: &[Source], contents: &[String]) -> Result<Certificate> {
    let (certificate, key) = (&sources[0], &sources[1]);
    let chain: Vec<_> =
        CertificateDer::pem_slice_iter(contents[0].as_bytes()).collect::<Result<_, _>>().unwrap_or_default();
    if chain.is_empty() {
        return Err(certificate.unusable(
            "it is not a complete certificate chain in PEM; give a file with `-----BEGIN CERTIFICATE-----`",
        ));
    }
    let private = PrivateKeyDer::from_pem_slice(contents[1].as_bytes()).map_err(|_| {
        key.unusable(
            "it has no unencrypted private key in PEM; check the path, or convert it with `openssl pkey`",
        )
    })?;
    let parsed = chain.iter().take(2).map_while(|der| x509_cert::Certificate::from_der(der).ok());
    let validities = parsed.map(|certificate| certificate.tbs_certificate.validity).collect();
    ServerConfig::builder_with_provider(Arc::new(leasehold_core::tls::provider()))
        .with_safe_default_protocol_versions()
        .expect("ring supports the default protocol versions")
        .with_no_client_auth()
        .with_single_cert(chain, private)
        .map(|config| Certificate { config: Arc::new(config), validities })
        .map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => key.unusable(
                "it does not match the first certificate in `--tls-cert`; give that certificate's key, and put the server's own certificate first",
            ),
            rustls::Error::InvalidCertificate(why) => certificate.unusable(&format!(
                "its first certificate is invalid ({why}); give an X.509 version 3 certificate"
            )),
            _ => key.unusable(&format!("{error}; use RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519")),
        })
}
