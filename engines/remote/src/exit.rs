//! `leave`: for own claims by their key, and for other clients' claims by their public id.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::{Batch, Leave, Manner, Reply, Result};

use crate::batch::{Item, Request};
use crate::connection::Call;
use crate::error;
use crate::replica::Replica;
use crate::service::Service;
use crate::wire::{self, State};

/// How long a replica that does not answer can delay the removal of another client's claim.
const BROADCAST_TIMEOUT: Duration = Duration::from_secs(3);

impl Service {
    pub(crate) fn leave(self: &Arc<Self>, asks: &[Leave]) -> Reply<()> {
        let item = |ask: &Leave| match self.claims.find(&ask.claim) {
            Some((replica, _)) => Some(by_key(ask, replica)),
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
                    Some(answer) => answer.and_then(|(state, _)| service.left(ask, &state)),
                    None => Box::pin(service.remove(ask)).await,
                });
            }
            drop(releases);
            results
        })
    }

    fn left(&self, ask: &Leave, state: &State) -> Result<()> {
        if *state != State::Gone {
            return Err(error::malformed("leave", "a claim that has not ended"));
        }
        if ask.manner != Manner::Revoke {
            self.claims.left(&ask.claim, self.env().now());
        }
        Ok(())
    }

    /// Revokes or evicts another client's claim. The id is a public id from a listing, or the id of a guard, which is a key.
    /// The two look alike, so both are tried.
    async fn remove(self: &Arc<Self>, ask: &Leave) -> Result<()> {
        let (name, id) = (ask.claim.name.to_string(), ask.claim.id.to_string());
        let remove = wire::Remove { name, id, force: ask.manner == Manner::Evict };
        self.any.request::<()>(&Call::post("unlock", "/v1/remove", &remove)).await?;
        if self.place(&ask.claim.name).is_ok_and(|(replica, _)| !replica.home.is_empty()) {
            self.broadcast(ask).await;
            return Ok(());
        }
        match self.send(&[by_key(ask, Arc::clone(&self.any))]).await.pop() {
            Some(Err(error)) if error.is_transient() => Err(error),
            // A principal that may not lock the name has no key for it.
            _ => Ok(()),
        }
    }

    /// Offers the key of a bound claim to every address, because only its own replica can map it to the claim.
    async fn broadcast(&self, ask: &Leave) {
        let call = Request::call(&[&request(ask, String::new())]);
        let addresses = 0..self.transport.addresses.len();
        let all = join_all(addresses.map(|address| self.any.request_at::<wire::Results>(address, &call)));
        self.env().clock.in_time(self.env().now() + BROADCAST_TIMEOUT, all).await;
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
