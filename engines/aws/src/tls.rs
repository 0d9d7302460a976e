//! The TLS configurations for the endpoint and for the providers of credentials.

use leasehold_core::Result;
use leasehold_core::examine::Finding;
use leasehold_core::examine::Severity;
use leasehold_core::tls::{Mode, Setup, Tls};
use rustls::ClientConfig;

use crate::Settings;
use crate::files::expand_home;
use crate::settings::CA_BUNDLE;

pub(crate) struct TlsConfigs {
    pub(crate) endpoint: ClientConfig,
    /// For connections to credential providers. The URL's TLS options do not apply to these, so that `no-verify` for the
    /// endpoint does not expose the credentials.
    pub(crate) providers: ClientConfig,
    pub(crate) warning: Option<Finding>,
}

impl TlsConfigs {
    pub(crate) fn new(settings: &Settings<'_>) -> Result<Self> {
        // An `https` endpoint is never contacted in plain text, so a mode that would allow plain text is treated as
        // `verify-full`.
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
        let warning = added.and_then(Result::err).map(|why| {
            Finding::new(
                "tls",
                Severity::Warning,
                format!("{source} is ignored: {why}"),
                "unset it if it is not needed",
            )
        });
        Ok(Self { endpoint: endpoint.config(), providers: providers.config(), warning })
    }
}
