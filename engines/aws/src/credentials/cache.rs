//! Keeps the last credentials, and refreshes them in the background, so that a slow or failing provider does not delay the
//! renewal of locks.
//!
//! Only the service decides when credentials are no longer good. During an outage of a provider, AWS accepts them beyond their
//! stated expiry.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Clock, Moment};
use reqsign_aws_v4::Credential;
use reqsign_core::time::Timestamp;
use reqsign_core::{Context, Error, ProvideCredentialDyn, Result, SigningCredential};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::reworded;
use crate::error::causes;

/// How long a fetch may take. It is long because a command may wait for a person to type a code, but finite so that a command
/// that hangs is ended.
const FETCH_MAX: Duration = Duration::from_secs(300);
/// The pause after a refresh that has failed, or has found the same credentials.
const PAUSE: Duration = Duration::from_secs(1);
/// If the credentials have expired while the client was idle, requests wait this long for new ones before they try the old.
const REFRESH_WAIT: Duration = Duration::from_secs(1);

pub(super) type Provider = Arc<dyn ProvideCredentialDyn<Credential = Credential>>;

pub(super) struct Cache {
    provider: Provider,
    pub(super) context: Context,
    clock: Arc<dyn Clock>,
    known: Arc<Mutex<Known>>,
    /// The latest fetch. It continues if its caller is dropped, and ends with the cache. Lock order: `fetch`, then `known`.
    fetch: Mutex<Option<(Fetch, JoinSet<()>)>>,
}

/// What the fetches have found.
#[derive(Default)]
struct Known {
    last: Option<Credential>,
    /// Why the latest fetch has failed.
    failure: Option<Error>,
    /// When the latest fetch ended, if it found no new credentials.
    fruitless_at: Option<Moment>,
}

#[derive(Clone)]
struct Fetch {
    started: Moment,
    /// Closes when the task ends.
    running: watch::Receiver<()>,
}

impl Fetch {
    async fn end(mut self) {
        let _ = self.running.changed().await;
    }
}

impl Cache {
    pub(super) fn new(provider: Provider, context: Context, clock: Arc<dyn Clock>) -> Self {
        Self { provider, context, clock, known: Arc::default(), fetch: Mutex::default() }
    }

    /// Returns the last credentials. Once they expire in less than two minutes, this also starts a refresh.
    pub(super) async fn get(&self) -> Result<Credential> {
        let (last, was_fruitless) = {
            let known = self.known.lock().unpoisoned();
            (known.last.clone(), known.fruitless_at.is_some())
        };
        let wait = match last {
            Some(last) if last.is_valid() => return Ok(last),
            Some(last) if has_expired(&last) && !was_fruitless => Some(REFRESH_WAIT),
            Some(_) => None,
            None => Some(FETCH_MAX),
        };
        if let Some((fetch, wait)) = self.fetch().zip(wait) {
            self.clock.in_time(fetch.started + wait, fetch.end()).await;
        }
        let known = self.known.lock().unpoisoned();
        known.last.clone().ok_or_else(|| {
            known.failure.as_ref().map_or_else(no_answer, |failure| reworded(failure, causes(failure)))
        })
    }

    /// Reloads the credentials after the service has refused `refused`, and returns whether different ones are available now. If
    /// the provider fails, for example on a half-written file, the current credentials are kept.
    pub(super) async fn replace(&self, refused: &Credential) -> bool {
        let is_replaced =
            || self.known.lock().unpoisoned().last.as_ref().is_some_and(|last| !are_same(last, refused));
        if !is_replaced()
            && let Some(fetch) = self.fetch()
        {
            fetch.end().await;
        }
        is_replaced()
    }

    /// Why the latest refresh failed.
    pub(super) fn failure(&self) -> Option<String> {
        self.known.lock().unpoisoned().failure.as_ref().map(|failure| causes(failure))
    }

    /// Returns the fetch in flight, or else starts one. Returns `None` during the pause between two refreshes.
    fn fetch(&self) -> Option<Fetch> {
        let (mut latest, started) = (self.fetch.lock().unpoisoned(), self.clock.now());
        if let Some((fetch, _)) = &*latest
            && fetch.running.has_changed().is_ok()
        {
            return Some(fetch.clone());
        }
        if let Known { last: Some(_), fruitless_at: Some(at), .. } = *self.known.lock().unpoisoned()
            && started.since(at) < PAUSE
        {
            return None;
        }
        let (provider, context) = (self.provider.clone(), self.context.clone());
        let (clock, known) = (self.clock.clone(), self.known.clone());
        let ((sender, running), mut task) = (watch::channel(()), JoinSet::new());
        task.spawn(async move {
            let fetched = clock.in_time(started + FETCH_MAX, provider.provide_credential_dyn(&context)).await;
            known.lock().unpoisoned().record(fetched.unwrap_or_else(|| Err(no_answer())), clock.now());
            drop(sender);
        });
        Some(latest.insert((Fetch { started, running }, task)).0.clone())
    }
}

impl Known {
    fn record(&mut self, fetched: Result<Option<Credential>>, now: Moment) {
        self.fruitless_at = Some(now);
        self.failure = match fetched {
            Ok(Some(new)) if new.access_key_id.is_empty() || new.secret_access_key.is_empty() => {
                Some(empty())
            }
            Ok(Some(new)) if has_expired(&new) => {
                if self.last.as_ref().is_none_or(has_expired) {
                    self.last = Some(new);
                }
                Some(Error::config_invalid("their source returns only expired ones"))
            }
            Ok(Some(new)) => {
                if !self.last.as_ref().is_some_and(|last| are_same(last, &new)) {
                    self.fruitless_at = None;
                }
                self.last = Some(new);
                None
            }
            Ok(None) => Some(empty()),
            Err(failure) => Some(failure),
        };
    }
}

fn are_same(a: &Credential, b: &Credential) -> bool {
    (&a.access_key_id, &a.secret_access_key, &a.session_token)
        == (&b.access_key_id, &b.secret_access_key, &b.session_token)
}

fn has_expired(credential: &Credential) -> bool {
    !credential.is_valid_at(Timestamp::now())
}

fn empty() -> Error {
    Error::config_invalid("the AWS credentials are empty; check their source")
}

fn no_answer() -> Error {
    Error::unexpected("the provider of the AWS credentials does not answer").set_retryable(true)
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::future::pending;

    use futures_util::FutureExt;
    use leasehold_testkit::time::ManualClock;
    use reqsign_core::ProvideCredential;

    use super::*;

    /// Returns these results in order, and then hangs.
    #[derive(Debug)]
    struct Fake(Mutex<VecDeque<Result<Option<Credential>>>>);

    impl ProvideCredential for Fake {
        type Credential = Credential;

        async fn provide_credential(&self, _: &Context) -> Result<Option<Credential>> {
            let next = self.0.lock().unwrap().pop_front();
            match next {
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
            expires_in: Some(Timestamp::now() + Duration::from_secs(seconds) - Duration::from_secs(1)),
        }
    }

    fn cache(last: Credential, results: Vec<Result<Option<Credential>>>) -> (Cache, Arc<ManualClock>) {
        let clock = Arc::new(ManualClock::default());
        let cache = Cache::new(Arc::new(Fake(Mutex::new(results.into()))), Context::new(), clock.clone());
        cache.known.lock().unwrap().last = Some(last);
        (cache, clock)
    }

    /// The access key that the cache returns without waiting.
    fn key_now(cache: &Cache) -> Option<String> {
        cache.get().now_or_never().map(|found| found.unwrap().access_key_id)
    }

    #[tokio::test]
    async fn the_last_credentials_are_used_while_a_refresh_hangs_and_a_refused_request_waits_for_it() {
        let old = expiring_in("old", 100);
        let (cache, _) = cache(old.clone(), vec![]);
        let mut refused = Box::pin(cache.replace(&old));
        assert_eq!((&mut refused).now_or_never(), None);
        assert_eq!(key_now(&cache).as_deref(), Some("old"));
    }

    #[tokio::test]
    async fn expired_credentials_are_used_after_a_short_wait_for_new_ones() {
        let (answering, _) = cache(expiring_in("old", 0), vec![Ok(Some(expiring_in("new", 3600)))]);
        assert_eq!(answering.get().await.unwrap().access_key_id, "new");
        let (hanging, clock) = cache(expiring_in("old", 0), vec![]);
        assert_eq!(key_now(&hanging), None);
        clock.advance(REFRESH_WAIT);
        assert_eq!(key_now(&hanging).as_deref(), Some("old"));
    }

    #[tokio::test]
    async fn a_failed_refresh_keeps_the_credentials_and_is_repeated_after_a_pause() {
        let old = expiring_in("old", 0);
        let results = vec![
            Err(Error::config_invalid("logged out")),
            Ok(Some(old.clone())),
            Ok(Some(expiring_in("new", 3600))),
        ];
        let (cache, clock) = cache(old.clone(), results);
        for reason in ["logged out", "their source returns only expired ones"] {
            for _ in 0..2 {
                assert!(!cache.replace(&old).await);
                assert_eq!(key_now(&cache).as_deref(), Some("old"));
                assert_eq!(cache.failure().as_deref(), Some(reason));
            }
            clock.advance(PAUSE);
        }
        assert!(cache.replace(&old).await);
        assert_eq!((key_now(&cache).as_deref(), cache.failure()), (Some("new"), None));
    }
}
