//! The server's certificate.

use std::sync::Arc;

use leasehold::Result;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::config::Tls;
use crate::files::{Reloaded, Source};

pub(crate) fn load(files: &Tls) -> Result<Reloaded<ServerConfig>> {
    let certificate = Source::new("--tls-cert", &files.certificate, "give the path of the certificate chain");
    let key = Source::new("--tls-key", &files.key, "give the path of the certificate's private key");
    Reloaded::load(vec![certificate, key], server_config)
}

/// The errors of the PEM parser are left out, because they can quote the key.
fn server_config(sources: &[Source], contents: &[Vec<u8>]) -> Result<ServerConfig> {
    let (certificate, key) = (&sources[0], &sources[1]);
    let chain: Vec<_> =
        CertificateDer::pem_slice_iter(&contents[0]).collect::<Result<_, _>>().unwrap_or_default();
    if chain.is_empty() {
        return Err(certificate.unusable(
            "it is not a complete certificate chain in PEM; give a file with `-----BEGIN CERTIFICATE-----`",
        ));
    }
    let private = PrivateKeyDer::from_pem_slice(&contents[1]).map_err(|_| {
        key.unusable(
            "it has no unencrypted private key in PEM; check the path, or convert it with `openssl pkey`",
        )
    })?;
    ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("ring supports the default protocol versions")
        .with_no_client_auth()
        .with_single_cert(chain, private)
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
