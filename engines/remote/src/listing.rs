//! Listing holders and waiters.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::engine::{ClaimView, QueueView};
use leasehold_core::kit::forward::hide_owner_id;
use leasehold_core::{ListingHandle, Meta, Name, Page, Query, Result, Token};

use crate::service::Service;
use crate::{error, wire};

/// [`wire::Locks`] with additional JSON fields. Adding them to the public types would be a breaking change.
#[derive(serde::Deserialize)]
struct Locks {
    locks: Vec<Lock>,
    next: Option<String>,
}

#[derive(serde::Deserialize)]
struct Lock {
    name: String,
    capacity: Option<u32>,
    holders: Vec<Claim>,
    waiters: Vec<Claim>,
}

#[derive(serde::Deserialize)]
struct Claim {
    #[serde(flatten)]
    claim: wire::Claim,
    #[serde(default)]
    looks_dead: bool,
    #[serde(default)]
    minimum_hold: bool,
    stamp: Option<String>,
}

impl Service {
    pub(crate) async fn inspect(self: &Arc<Self>, query: &Query, handle: &ListingHandle) -> Result<Page> {
        let (page, incomplete) =
            self.read_page("inspect", "/v1/locks?companions=true&", query, (handle, self)).await?;
        self.page(page, incomplete).ok_or_else(|| error::malformed("inspect", "an invalid listing"))
    }

    fn page(&self, page: Locks, incomplete: Option<&'static str>) -> Option<Page> {
        let next = page.next.as_deref().map(Name::new).transpose().ok()?;
        Some(Page {
            queues: page.locks.into_iter().map(|lock| self.queue(lock)).collect::<Option<_>>()?,
            next,
            incomplete,
        })
    }

    fn queue(&self, lock: Lock) -> Option<QueueView> {
        let claims = lock.holders.into_iter().chain(lock.waiters).map(|claim| self.claim(claim));
        let claims = claims.collect::<Option<_>>()?;
        Some(QueueView { name: Name::new(&lock.name).ok()?, capacity: lock.capacity?, claims })
    }

    fn claim(&self, Claim { claim, looks_dead, minimum_hold, stamp }: Claim) -> Option<ClaimView> {
        let id = claim.id.parse().ok()?;
        let mut meta = Meta { owner: claim.owner.into(), payload: claim.payload.map(Into::into) };
        if stamp.is_none() || stamp != self.stamp {
            hide_owner_id(&mut meta);
        }
        Some(ClaimView {
            // A reservation keeps its public id, under which every replica renews and ends it.
            id: if meta.is_reservation() { id } else { self.claims.known_id(id) },
            weight: claim.weight,
            token: claim.token.and_then(Token::new),
            age: Duration::from_millis(claim.age_ms.unwrap_or_default()),
            ttl_left: Duration::from_millis(claim.ttl_left_ms.unwrap_or_default()),
            revoked: claim.revoked,
            minimum_hold,
            is_overdue: looks_dead,
            meta,
        })
    }
}
