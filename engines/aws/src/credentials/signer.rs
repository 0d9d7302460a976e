//! Signs requests with the current credentials.

use std::sync::Arc;
use std::time::Duration;

use hyper::http::request::Parts;
use leasehold_core::Env;
use leasehold_core::credentials::logins::Logins;
use leasehold_core::kit::http::Connector;
use reqsign_aws_v4::{Credential, RequestSigner};
use reqsign_core::{Context, Result, SignRequest};
use rustls::ClientConfig;

use super::cache::{Cache, Provider};
use super::io::{Files, HttpSender};
use super::provider::{Configured, UrlKey};
use crate::Settings;
use crate::profile::Profile;
use crate::transport::IDLE_MAX;

/// How long a provider may take to accept a connection. Outside EC2, the instance metadata service never does.
const CONNECT_MAX: Duration = Duration::from_secs(1);

/// Signs requests. Unlike the signer of `reqsign`, it can replace credentials that have no expiry time, such as a rotated access
/// key.
pub(crate) struct Signer {
    request: RequestSigner,
    credentials: Cache,
}

impl Signer {
    /// `tls` is for the connections to providers.
    pub(crate) fn new(
        settings: &Settings<'_>,
        logins: &Logins,
        profile: &Profile,
        region: &str,
        tls: ClientConfig,
        env: &Env,
    ) -> Self {
        let clock = env.clock.clone();
        let pool = Connector::new(tls, None, CONNECT_MAX).pool(IDLE_MAX);
        let context = Context::new().with_file_read(Files).with_http_send(HttpSender::new(
            pool,
            clock.clone(),
            settings.timeout,
            profile,
        ));
        let provider: Provider = match settings.login {
            Some(key) => Arc::new(UrlKey(logins.opened(key.clone().into()), env.clone())),
            None => Arc::new(Configured {
                service: settings.service,
                profile: settings.profile.map(str::to_owned),
                region: region.to_owned(),
                is_unique: settings.is_unique,
                first: Default::default(),
            }),
        };
        let credentials = Cache::new(provider, context, clock);
        Self { request: RequestSigner::new(settings.service.id, region), credentials }
    }

    /// Waits until there are credentials.
    pub(crate) async fn load(&self) -> Result<()> {
        self.credentials.get().await.map(drop)
    }

    /// Signs a request, and returns the credentials that it has used.
    pub(crate) async fn sign(&self, head: &mut Parts) -> Result<Credential> {
        let mut credential = self.credentials.get().await?;
        // The library would refuse to sign with expired credentials, which the service may still accept.
        let expires_in = credential.expires_in.take();
        self.request.sign_request(&self.credentials.context, head, Some(&credential), None).await?;
        Ok(Credential { expires_in, ..credential })
    }

    /// Looks for credentials other than those that the service has refused, and returns whether it found any.
    pub(crate) async fn replace(&self, refused: &Credential) -> bool {
        self.credentials.replace(refused).await
    }

    /// Why the latest refresh failed.
    pub(crate) fn refresh_failure(&self) -> Option<String> {
        self.credentials.failure()
    }
}
