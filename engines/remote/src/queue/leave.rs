//! `leave`: for own claims by their key, and for other clients' claims by their public id.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::engine::Left;
use leasehold_core::{Batch, Leave, Manner, Outcome, Reply, Result};

use super::request::{Item, Request};
use crate::connection::call::{Call, encode};
use crate::connection::replica::{Answer, Replica};
use crate::error::Fault;
use crate::service::Service;
use crate::wire::{Code, State};
use crate::{error, wire};

/// How long a replica that does not answer can delay the removal of another client's claim.
const BROADCAST_TIMEOUT: Duration = Duration::from_secs(3);

impl Service {
    pub(crate) fn leave(self: &Arc<Self>, asks: &[Leave]) -> Reply<Left> {
        let item = |ask: &Leave| match self.claims.find(&ask.claim) {
            Some(replica) => Some(by_key(ask, replica)),
            None => (ask.manner == Manner::Release).then(|| by_key(ask, Arc::clone(&self.any))),
        };
        let items: Vec<Option<Item>> = asks.iter().map(item).collect();
        let releases: Vec<_> = asks.iter().map(|ask| self.releases.begin(&ask.claim)).collect();
        let (service, asks) = (Arc::clone(self), asks.to_vec());
        self.spawn("leave", asks.len(), async move {
            let is_by_key: Vec<bool> = items.iter().map(Option::is_some).collect();
            let mut answers =
                service.send(&items.into_iter().flatten().collect::<Vec<_>>()).await.into_iter();
            let mut results = Batch::new();
            for (ask, is_by_key) in asks.iter().zip(is_by_key) {
                results.push(match is_by_key.then(|| answers.next()).flatten() {
                    Some(answer) => answer.and_then(|state| service.left(ask, &state)),
                    None => Box::pin(service.remove(ask)).await.map(|()| Left::Done),
                });
            }
            drop(releases);
            results
        })
    }

    fn left(&self, ask: &Leave, state: &State) -> Result<Left> {
        let left = match state {
            State::Gone => Left::Done,
            // A claim whose replica this client does not know may be alive at another one.
            State::Error { error } if error.code == Code::Gone => {
                Left::missing_if(self.claims.find(&ask.claim).is_some())
            }
            _ => return Err(error::malformed("leave", "a claim that has not ended")),
        };
        if ask.manner != Manner::Revoke {
            self.claims.left(&ask.claim, self.env().now());
        }
        Ok(left)
    }

    /// Revokes or evicts another client's claim. The id is a public id from a listing, or the id of a guard, which is a key.
    /// The two look alike, so both are tried unless the id is listed.
    async fn remove(self: &Arc<Self>, ask: &Leave) -> Result<()> {
        let (any, id) = (&self.any, ask.claim.id.to_string());
        let read = || Call::get("unlock", format!("/v1/lock?name={}", encode(ask.claim.name.as_str())));
        let find =
            |lock: wire::Lock| lock.holders.into_iter().chain(lock.waiters).find(|claim| claim.id == id);
        let was_listed = any.request(&read()).await.is_ok_and(|lock| find(lock).is_some());
        let force = ask.manner == Manner::Evict;
        let remove = wire::Remove { name: ask.claim.name.to_string(), id: id.clone(), force };
        let call = Call::post("unlock", "/v1/remove", &remove);
        let (call, read, find) = (&call, &read, &find);
        let attempt = |address| async move {
            any.request_at::<()>(address, call).await?;
            // A proxy can send the same empty answer, so the outcome is unknown until the lock shows it.
            call.attempts.start();
            match find(any.request_at(address, &read()).await?) {
                Some(claim) if force || !claim.revoked => Err(Fault::Unserved(error::not_removed())),
                _ => Ok(()),
            }
        };
        let removed = any.fail_over("unlock", any.preferred(), any.deadline(), attempt).await;
        removed.map_err(|error| call.attempts.with_outcome(error))?;
        // A principal that may not lock has no keys.
        if was_listed || !self.may_lock {
            return Ok(());
        }
        self.remove_by_key(ask).await.map_err(|error| error.with_outcome(Outcome::Unknown))
    }

    async fn remove_by_key(self: &Arc<Self>, ask: &Leave) -> Result<()> {
        if self.place(&ask.claim.name).is_ok_and(|(replica, _)| !replica.home.is_empty()) {
            // Only its own replica can map the key of a bound claim to the claim, so every address must answer.
            let addresses = 0..self.transport.addresses.len();
            let mut answers = join_all(addresses.map(|address| self.offer_key(ask, address))).await;
            if answers.iter().any(Result::is_ok) {
                answers.retain(|answer| !matches!(answer, Err(Fault::Misdirected(_))));
            }
            return answers.into_iter().try_for_each(|answer| answer.map_err(Fault::into_error));
        }
        let answers = self.send(&[by_key(ask, Arc::clone(&self.any))]).await;
        answers.into_iter().try_for_each(|answer| answer.map(drop))
    }

    async fn offer_key(&self, ask: &Leave, address: usize) -> Result<(), Fault> {
        let call = Request::call(&[&request(ask, String::new())]);
        let answer = self.any.request_at::<wire::Results>(address, &call);
        let answer = self.env().clock.in_time(self.env().now() + BROADCAST_TIMEOUT, answer).await;
        let silent =
            || Fault::Unserved(self.any.locate(error::timed_out("unlock", BROADCAST_TIMEOUT), address));
        let problem = answer.ok_or_else(silent)??.problems().next().cloned();
        problem.map_or(Ok(()), |problem| Err(Fault::of("unlock", problem)))
    }
}

fn by_key(ask: &Leave, replica: Arc<Replica>) -> Item {
    let request = request(ask, replica.home.clone());
    Ok((replica, request))
}

fn request(Leave { claim, manner }: &Leave, home: String) -> Request {
    let manner = match manner {
        Manner::Release => wire::Manner::Release,
        Manner::Revoke => wire::Manner::Revoke,
        Manner::Evict => wire::Manner::Evict,
    };
    Request::Leave(wire::Leave { name: claim.name.to_string(), key: claim.id.to_string(), home, manner })
}
