//! The TLS configurations for the endpoint and for the providers of credentials.

use leasehold_core::Result;
use leasehold_core::tls::{Mode, Setup, Tls};
use rustls::ClientConfig;

use crate::Settings;
use crate::files::expand_home;
use crate::settings::CA_BUNDLE;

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
        let mut providers = Setup::load(Mode::VerifyFull, &Tls::default())?;
        let mut endpoint = Setup::load(mode, settings.tls)?;
        let (source, bundle) = match settings.ca_bundle {
            Some(bundle) => (CA_BUNDLE, Some(bundle.to_owned())),
            None => (
                "the AWS profile's `ca_bundle`",
                settings.profile_setting("ca_bundle").as_deref().map(expand_home),
            ),
        };
        let added = bundle.map(|bundle| {
            providers.add_native_ca(&bundle, source).and_then(|()| endpoint.add_native_ca(&bundle, source))
        });
        let warning = added.and_then(Result::err).map(|why| format!("{source} is ignored: {why}"));
        Ok(Self { endpoint: endpoint.config(), providers: providers.config(), warning })
    }
}
