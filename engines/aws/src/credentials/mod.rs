//! Finds and caches the credentials. A provider may be slow or fail occasionally, and that must not delay the renewal of locks.
//!
//! - `signer`: signs requests with the current credentials.
//! - `source`: chooses the provider.
//! - `io`: the providers' access to variables, files, commands and HTTP.

mod io;
mod signer;
mod source;

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Clock, Moment};
use reqsign_aws_v4::Credential;
use reqsign_core::time::Timestamp;
use reqsign_core::{Context, Error, ProvideCredential, ProvideCredentialDyn, Result, SigningCredential};
use tokio::sync::Mutex;
use tokio::task::JoinSet;

pub(crate) use signer::Signer;
pub(crate) use source::warning;

/// How long all providers together may take. It is long because a command may wait for a person to type a code, but finite so
/// that a command that hangs is ended.
const FETCH_MAX: Duration = Duration::from_secs(300);
/// The pause before a failed refresh is retried. It is also the minimum time before another reload, if a reload after a refusal
/// has found no new credentials.
const PAUSE: Duration = Duration::from_secs(1);
/// Credentials that expire within this time are not used, because the signer requires them to be valid for ten more seconds.
const VALIDITY_MIN: Duration = Duration::from_secs(15);

/// Why the latest refresh of the credentials failed. Refreshes are retried in the background, so no request sees their errors.
#[derive(Clone, Debug, Default)]
pub(crate) struct RefreshFailure(Arc<std::sync::Mutex<Option<String>>>);

impl RefreshFailure {
    pub(crate) fn get(&self) -> Option<String> {
        self.0.lock().unpoisoned().clone()
    }

    fn set(&self, error: Option<&Error>) {
        *self.0.lock().unpoisoned() = error.map(Error::to_string);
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
    /// The refresh in flight, if there is one. It continues if its caller is dropped, and the next caller gets its result.
    refresh_task: JoinSet<Result<Option<Credential>>>,
    /// When a reload after a refusal last failed to find different credentials.
    unchanged_at: Option<Moment>,
}

impl CachedCredentials {
    /// Reloads the credentials after the service has refused `refused`, and returns whether different ones are available now. If
    /// the providers fail, for example on a half-written file, the current credentials are kept.
    async fn replace(&self, context: &Context, refused: &Credential) -> bool {
        let State { last, refresh_task, unchanged_at } = &mut *self.state.lock().await;
        let differs = |other: &Credential| parts(other) != parts(refused);
        if last.as_ref().is_some_and(differs) {
            return true;
        }
        if unchanged_at.is_some_and(|at| self.clock.now().since(at) < PAUSE) {
            return false;
        }
        if refresh_task.is_empty() {
            refresh_task.spawn(fetch(
                self.chain.clone(),
                self.clock.clone(),
                self.failure.clone(),
                context.clone(),
                false,
            ));
        }
        match refresh_task.join_next().await {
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

    /// Returns the cached credentials. Once they expire in less than two minutes, this also starts a refresh, but waits for it
    /// only if they are no longer usable.
    async fn provide_credential(&self, context: &Context) -> Result<Option<Credential>> {
        let State { last, refresh_task, .. } = &mut *self.state.lock().await;
        if last.as_ref().is_some_and(Credential::is_valid) {
            return Ok(last.clone());
        }
        if refresh_task.is_empty() {
            let (chain, clock, failure) = (self.chain.clone(), self.clock.clone(), self.failure.clone());
            refresh_task.spawn(fetch(chain, clock, failure, context.clone(), last.is_some()));
        }
        let answer = match last {
            Some(last) if is_usable(last) => refresh_task.try_join_next(),
            _ => refresh_task.join_next().await,
        };
        if let Some(fetched) = answer {
            *last = fetched.map_err(|ended| Error::unexpected(ended.to_string()).set_retryable(true))??;
        }
        Ok(last.clone())
    }
}

/// Fetches credentials from the providers. With `is_refresh`, it retries until they return usable ones, and otherwise it tries
/// once.
async fn fetch(
    chain: Arc<dyn ProvideCredentialDyn<Credential = Credential>>,
    clock: Arc<dyn Clock>,
    failure: RefreshFailure,
    context: Context,
    is_refresh: bool,
) -> Result<Option<Credential>> {
    loop {
        let fetched = clock.in_time(clock.now() + FETCH_MAX, chain.provide_credential_dyn(&context)).await;
        let fetched = fetched.unwrap_or_else(|| {
            Err(Error::unexpected("the provider of the credentials does not answer").set_retryable(true))
        });
        failure.set(fetched.as_ref().err());
        if !is_refresh || matches!(&fetched, Ok(Some(new)) if is_usable(new)) {
            return fetched;
        }
        clock.sleep_until(clock.now() + PAUSE).await;
    }
}

fn is_usable(credential: &Credential) -> bool {
    credential.is_valid_at(Timestamp::now() + VALIDITY_MIN)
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
                Some(fetched) => fetched,
                None => pending().await,
            }
        }
    }

    fn expiring_in(key: &str, seconds: u64) -> Credential {
        Credential {
            access_key_id: key.to_owned(),
            secret_access_key: "secret".to_owned(),
            session_token: None,
            expires_in: Some(Timestamp::now() + Duration::from_secs(seconds)),
        }
    }

    /// The access key that the cache returns if it holds `last`, and the provider returns these results.
    async fn key_after(
        last: Credential,
        results: impl IntoIterator<Item = Option<Result<Option<Credential>>>>,
    ) -> String {
        let cache = CachedCredentials {
            chain: Arc::new(Fake(Mutex::new(results.into_iter().collect()))),
            clock: Timers::Immediate.on(BootClock).clock,
            failure: RefreshFailure::default(),
            state: Mutex::new(State { last: Some(last), ..State::default() }),
        };
        cache.provide_credential(&Context::new()).await.unwrap().unwrap().access_key_id
    }

    #[tokio::test]
    async fn valid_credentials_are_used_while_a_refresh_hangs() {
        assert_eq!(key_after(expiring_in("old", 60), []).now_or_never().as_deref(), Some("old"));
    }

    #[tokio::test]
    async fn the_reason_for_a_failed_refresh_is_kept() {
        let chain = Arc::new(Fake(Mutex::new([Some(Err(Error::config_invalid("logged out")))].into())));
        let failure = RefreshFailure::default();
        let refresh = fetch(chain, Arc::new(BootClock), failure.clone(), Context::new(), true);
        assert!(refresh.now_or_never().is_none());
        assert_eq!(failure.get().as_deref(), Some("logged out"));
    }

    #[tokio::test]
    async fn a_refresh_is_retried_after_failures_and_timeouts() {
        let fetched = |key, seconds| Some(Ok(Some(expiring_in(key, seconds))));
        let results = [Some(Ok(None)), None, fetched("as old", 0), fetched("new", 3600)];
        assert_eq!(key_after(expiring_in("old", 0), results).await, "new");
    }
}
