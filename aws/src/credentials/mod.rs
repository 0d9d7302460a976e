//! Finds and caches the credentials. A provider may be slow or fail now and then, and that must not delay renewals.

mod files;
mod io;
mod source;

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use leasehold_core::kit::http::Connector;
use leasehold_core::{Clock, Env};
use reqsign_aws_v4::{Credential, RequestSigner, StaticCredentialProvider};
use reqsign_core::time::Timestamp;
use reqsign_core::{
    Context, Error, OsEnv, ProvideCredential, ProvideCredentialDyn, Result, Signer, SigningCredential,
};
use rustls::ClientConfig;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use crate::Settings;
use crate::transport::IDLE_MAX;

use io::{Files, Plain};
use source::Source;
pub(crate) use source::warning;

/// How long a provider may take to accept a connection. Outside EC2, the instance metadata service never does.
const CONNECT_MAX: Duration = Duration::from_secs(1);
/// A provider gets two thirds of the engine's timeout to answer a request, and at least this long.
const ANSWER_MIN: Duration = Duration::from_secs(2);
/// How long all providers together may take. A command may wait for a person to type a code, but one that hangs must end.
const ASKED_MAX: Duration = Duration::from_secs(300);
/// The pause before a failed refresh is retried.
const PAUSE: Duration = Duration::from_secs(1);
/// Credentials that expire sooner are not used, because the signer needs ten seconds.
const REST_MIN: Duration = Duration::from_secs(15);

/// Why the latest refresh of the credentials failed. Refreshes are retried in the background, so no request sees their errors.
#[derive(Clone, Debug, Default)]
pub(crate) struct RefreshFailure(Arc<std::sync::Mutex<Option<String>>>);

impl RefreshFailure {
    pub(crate) fn get(&self) -> Option<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set(&self, error: Option<&Error>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = error.map(Error::to_string);
    }
}

/// The signer for the service's requests. `tls` is for the connections to providers.
pub(crate) fn signer(
    settings: &Settings<'_>,
    region: &str,
    tls: ClientConfig,
    env: &Env,
) -> (Signer<Credential>, RefreshFailure) {
    let (clock, failure) = (env.clock.clone(), RefreshFailure::default());
    let timeout = (settings.timeout / 3 * 2).max(ANSWER_MIN);
    let context = Context::new()
        .with_file_read(Files)
        .with_http_send(Plain {
            pool: Connector::new(tls, None, CONNECT_MAX).pool(IDLE_MAX),
            clock: clock.clone(),
            timeout,
        })
        .with_env(OsEnv);
    let request = RequestSigner::new(settings.service.id, region);
    if let Some((key, secret)) = settings.login {
        return (Signer::new(context, StaticCredentialProvider::new(key, secret), request), failure);
    }
    let chain = Arc::new(Source {
        service: settings.service,
        profile: settings.profile.map(str::to_owned),
        region: region.to_owned(),
    });
    let cached = CachedCredentials { chain, clock, failure: failure.clone(), state: Mutex::default() };
    (Signer::new(context, cached, request), failure)
}

/// Keeps credentials while they are valid, and refreshes them in the background. Once there have been credentials, a failed refresh
/// is retried until it succeeds.
#[derive(Debug)]
struct CachedCredentials {
    chain: Arc<dyn ProvideCredentialDyn<Credential = Credential>>,
    clock: Arc<dyn Clock>,
    failure: RefreshFailure,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    last: Option<Credential>,
    /// At most one refresh. It continues if its caller is dropped, and the next caller gets its result.
    asked: JoinSet<Result<Option<Credential>>>,
}

impl ProvideCredential for CachedCredentials {
    type Credential = Credential;

    /// The signer calls this from two minutes before its credentials expire.
    async fn provide_credential(&self, context: &Context) -> Result<Option<Credential>> {
        let State { last, asked } = &mut *self.state.lock().await;
        if asked.is_empty() {
            let (chain, clock, failure) = (self.chain.clone(), self.clock.clone(), self.failure.clone());
            asked.spawn(ask(chain, clock, failure, context.clone(), last.is_some()));
        }
        let answer = match last {
            Some(last) if is_usable(last) => asked.try_join_next(),
            _ => asked.join_next().await,
        };
        if let Some(given) = answer {
            *last = given.map_err(|ended| Error::unexpected(ended.to_string()).set_retryable(true))??;
        }
        Ok(last.clone())
    }
}

/// Asks the providers for credentials: once, or with `is_refresh` until they return usable ones.
async fn ask(
    chain: Arc<dyn ProvideCredentialDyn<Credential = Credential>>,
    clock: Arc<dyn Clock>,
    failure: RefreshFailure,
    context: Context,
    is_refresh: bool,
) -> Result<Option<Credential>> {
    loop {
        let given = clock.in_time(clock.now() + ASKED_MAX, chain.provide_credential_dyn(&context)).await;
        let given = given.unwrap_or_else(|| {
            Err(Error::unexpected("the provider of the credentials does not answer").set_retryable(true))
        });
        failure.set(given.as_ref().err());
        if !is_refresh || matches!(&given, Ok(Some(new)) if is_usable(new)) {
            return given;
        }
        clock.sleep_until(clock.now() + PAUSE).await;
    }
}

fn is_usable(credential: &Credential) -> bool {
    credential.is_valid_at(Timestamp::now() + REST_MIN)
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::future::pending;

    use futures_util::FutureExt;
    use leasehold_core::Moment;
    use leasehold_core::clock::{BootClock, Sleep};

    use super::*;

    /// A clock on which every sleep ends at once.
    #[derive(Debug)]
    struct Hasty;

    impl Clock for Hasty {
        fn now(&self) -> Moment {
            BootClock.now()
        }

        fn wall_micros(&self) -> u64 {
            BootClock.wall_micros()
        }

        fn sleep_until(&self, _: Moment) -> Sleep {
            Box::pin(tokio::task::yield_now())
        }
    }

    /// Returns these results in order, and hangs for each `None`.
    #[derive(Debug)]
    struct Fake(Mutex<VecDeque<Option<Result<Option<Credential>>>>>);

    impl ProvideCredential for Fake {
        type Credential = Credential;

        async fn provide_credential(&self, _: &Context) -> Result<Option<Credential>> {
            match self.0.lock().await.pop_front().flatten() {
                Some(given) => given,
                None => pending().await,
            }
        }
    }

    fn ending_in(key: &str, seconds: u64) -> Credential {
        Credential {
            access_key_id: key.to_owned(),
            secret_access_key: "secret".to_owned(),
            session_token: None,
            expires_in: Some(Timestamp::now() + Duration::from_secs(seconds)),
        }
    }

    /// The key that is used after `last`, if the provider returns these results.
    async fn after(
        last: Credential,
        said: impl IntoIterator<Item = Option<Result<Option<Credential>>>>,
    ) -> String {
        let given = CachedCredentials {
            chain: Arc::new(Fake(Mutex::new(said.into_iter().collect()))),
            clock: Arc::new(Hasty),
            failure: RefreshFailure::default(),
            state: Mutex::new(State { last: Some(last), asked: JoinSet::new() }),
        };
        given.provide_credential(&Context::new()).await.unwrap().unwrap().access_key_id
    }

    #[tokio::test]
    async fn valid_credentials_are_used_while_a_refresh_hangs() {
        assert_eq!(after(ending_in("old", 60), []).now_or_never().as_deref(), Some("old"));
    }

    #[tokio::test]
    async fn the_reason_for_a_failed_refresh_is_kept() {
        let chain = Arc::new(Fake(Mutex::new([Some(Err(Error::config_invalid("logged out")))].into())));
        let failure = RefreshFailure::default();
        let refresh = ask(chain, Arc::new(BootClock), failure.clone(), Context::new(), true);
        assert!(refresh.now_or_never().is_none());
        assert_eq!(failure.get().as_deref(), Some("logged out"));
    }

    #[tokio::test]
    async fn a_refresh_is_retried_after_failures_and_timeouts() {
        let given = |key, seconds| Some(Ok(Some(ending_in(key, seconds))));
        let said = [Some(Ok(None)), None, given("as old", 0), given("new", 3600)];
        assert_eq!(after(ending_in("old", 0), said).await, "new");
    }
}
