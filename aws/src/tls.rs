//! The TLS configurations for the endpoint and for the providers of credentials.

use std::error::Error as StdError;
use std::path::Path;
use std::sync::Arc;

use leasehold_core::Result;
use leasehold_core::tls::{Mode, Tls, client_config};
use rustls::client::WebPkiServerVerifier;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};

use crate::Settings;

pub(crate) struct TlsConfigs {
    pub(crate) endpoint: ClientConfig,
    /// The URL's options do not apply, so that `no-verify` for one server does not expose the credentials.
    pub(crate) providers: ClientConfig,
    pub(crate) warning: Option<String>,
}

impl TlsConfigs {
    pub(crate) fn new(settings: &Settings<'_>) -> Result<Self> {
        // An `https` endpoint is never reached in plain text, so the modes that would allow that verify too.
        let mode = settings.tls_mode.filter(|mode| mode.always_encrypts()).unwrap_or(Mode::VerifyFull);
        let mut providers = client_config(Mode::VerifyFull, &Tls::default())?;
        let is_default = mode == Mode::VerifyFull && *settings.tls == Tls::default();
        let mut endpoint = if is_default { providers.clone() } else { client_config(mode, settings.tls)? };
        let mut warning = None;
        match settings.ca_bundle.map(|bundle| with_system_cas(bundle, &providers)) {
            Some(Ok(verifier)) => {
                if mode != Mode::NoVerify && settings.tls.ca.is_none() {
                    endpoint.dangerous().set_certificate_verifier(verifier.clone());
                }
                providers.dangerous().set_certificate_verifier(verifier);
            }
            Some(Err(why)) => {
                warning = Some(format!("AWS_CA_BUNDLE is ignored because its file cannot be used: {why}"))
            }
            None => {}
        }
        Ok(Self { endpoint, providers, warning })
    }
}

/// Trusts the bundle beside the system's CAs. The variable may be set for other endpoints, and must not break this one.
fn with_system_cas(
    bundle: &Path,
    like: &ClientConfig,
) -> Result<Arc<WebPkiServerVerifier>, Box<dyn StdError>> {
    let mut roots = RootCertStore::empty();
    let certificates = CertificateDer::pem_file_iter(bundle)?.collect::<Result<Vec<_>, _>>()?;
    if roots.add_parsable_certificates(certificates).0 == 0 {
        return Err("it has no certificate in PEM".into());
    }
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Ok(WebPkiServerVerifier::builder_with_provider(roots.into(), like.crypto_provider().clone()).build()?)
}
