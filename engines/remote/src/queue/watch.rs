//! Receives hints for a waiting claim by long polling.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream;
use leasehold_core::kit::backoff::Backoff;
use leasehold_core::{ClaimRef, Hint, Hints, Moment, Token};
use tokio::sync::watch;

use crate::connection::call::Call;
use crate::connection::replica::Replica;
use crate::service::Service;
use crate::wire::{self, WAIT_MAX};

/// The shortest time from the start of one poll to the start of the next.
const INTERVAL_MIN: Duration = Duration::from_millis(10);
/// The minimum time between polls after a poll that brought no hint. It grows, so that a failing or stopping service is not
/// flooded.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), BACKOFF_MAX);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

struct Watcher {
    service: Arc<Service>,
    claim: ClaimRef,
    replica: Arc<Replica>,
    /// The address for the next poll. Whenever the renewals switch to another address, the polls follow them. After a failed
    /// poll, `Replica::instead_of` chooses the address.
    address: usize,
    preferred: watch::Receiver<usize>,
    call: Call,
    next_poll: Moment,
}

impl Service {
    pub(crate) fn watch(self: &Arc<Self>, claim: &ClaimRef) -> Hints {
        let replica = self.claims.find(claim).unwrap_or_else(|| Arc::clone(&self.any));
        let (preferred, address) = (replica.watch_preferred(), replica.preferred());
        let watch = wire::Watch {
            name: claim.name.to_string(),
            key: claim.id.to_string(),
            home: replica.home.clone(),
            wait_ms: wire::millis(WAIT_MAX),
        };
        let call = Call::post("watch", "/v1/watch", &watch);
        let watcher = Watcher {
            service: Arc::clone(self),
            claim: claim.clone(),
            replica,
            address,
            preferred,
            call,
            next_poll: Moment::BOOT,
        };
        Box::pin(stream::unfold(watcher, |mut watcher| async move { Some((watcher.next().await, watcher)) }))
    }
}

impl Watcher {
    async fn next(&mut self) -> Hint {
        let (env, mut backoff) = (self.service.env(), BACKOFF);
        loop {
            env.clock.sleep_until(self.next_poll).await;
            let _slot = self.service.polls.acquire().await;
            let began = env.now();
            let poll = self.replica.request_at(self.address, &self.call);
            let answer = tokio::select! {
                biased;
                answer = env.clock.in_time(self.replica.deadline() + WAIT_MAX, poll) => answer,
                Ok(()) = self.preferred.changed() => {
                    self.address = *self.preferred.borrow_and_update();
                    continue;
                }
            };
            if env.now().since(began) > BACKOFF_MAX {
                backoff.reset();
            }
            let hint = match answer {
                Some(Ok(wire::Hint::Look)) => Some(Hint::Look),
                Some(Ok(wire::Hint::Held { token })) => Token::new(token).map(Hint::Held),
                Some(Ok(wire::Hint::None)) => None,
                // The error is dropped, because the waiter's refreshes report the same failure.
                Some(Err(_)) | None => {
                    self.address = self.replica.instead_of(self.address);
                    None
                }
            };
            self.next_poll = match hint {
                Some(Hint::Held(token)) => {
                    self.service.claims.set_token(&self.claim, Some(token));
                    Moment::NEVER
                }
                Some(Hint::Look) => began + INTERVAL_MIN,
                None => began + backoff.next_delay(),
            };
            if let Some(hint) = hint {
                return hint;
            }
        }
    }
}
