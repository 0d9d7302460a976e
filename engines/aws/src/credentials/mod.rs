//! Finds and caches the credentials. A provider may be slow or fail now and then, and that must not delay renewals.

mod io;
mod signer;
mod source;

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use leasehold_core::{Clock, Moment};
use reqsign_aws_v4::Credential;
use reqsign_core::time::Timestamp;
use reqsign_core::{Context, Error, ProvideCredential, ProvideCredentialDyn, Result, SigningCredential};
use tokio::sync::Mutex;
use tokio::task::JoinSet;

pub(crate) use signer::Signer;
pub(crate) use source::warning;

/// How long all providers together may take. A command may wait for a person to type a code, but one that hangs must end.
const ASKED_MAX: Duration = Duration::from_secs(300);
/// The pause before a failed refresh is retried, and between the reloads that refusals cause.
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
    /// When a refusal has last led to credentials that were no different.
    unchanged_at: Option<Moment>,
}

impl CachedCredentials {
    /// Asks the providers again after the service has refused `refused`, and returns whether there are other credentials now. If
    /// the providers fail, for example on a half-written file, the credentials stay.
    async fn replace(&self, context: &Context, refused: &Credential) -> bool {
        let State { last, asked, unchanged_at } = &mut *self.state.lock().await;
        let differs = |other: &Credential| parts(other) != parts(refused);
        if last.as_ref().is_some_and(differs) {
            return true;
        }
        if unchanged_at.is_some_and(|at| self.clock.now().since(at) < PAUSE) {
            return false;
        }
        if asked.is_empty() {
            asked.spawn(ask(
                self.chain.clone(),
                self.clock.clone(),
                self.failure.clone(),
                context.clone(),
                false,
            ));
        }
        match asked.join_next().await {
            Some(Ok(Ok(Some(new)))) if differs(&new) => {
                *last = Some(new);
                true
            }
            _ => {
                *unchanged_at = Some(self.clock.now());
                false
            }
        }
    }
}

fn parts(credential: &Credential) -> (&str, &str, Option<&str>) {
    (&credential.access_key_id, &credential.secret_access_key, credential.session_token.as_deref())
}

impl ProvideCredential for CachedCredentials {
    type Credential = Credential;

    /// Starts a refresh from two minutes before the credentials expire.
    async fn provide_credential(&self, context: &Context) -> Result<Option<Credential>> {
        let State { last, asked, .. } = &mut *self.state.lock().await;
        if last.as_ref().is_some_and(Credential::is_valid) {
            return Ok(last.clone());
        }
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
    use leasehold_core::clock::BootClock;
    use leasehold_testkit::time::Timers;

    use super::*;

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
            clock: Timers::Immediate.on(BootClock).clock,
            failure: RefreshFailure::default(),
            state: Mutex::new(State { last: Some(last), ..State::default() }),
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
