//! Finds a reservation by its token, and extends or ends it.
//!
//! Requests name the claim by its id, which is never reused, so a late one cannot reach a successor. An extension is a `refresh`,
//! which never shortens a claim and never creates one.

use std::time::Duration;

use super::{check_span, limits};
use crate::claim::{ClaimRef, Manner};
use crate::client::{Client, TTL_DEFAULT};
use crate::clock::Moment;
use crate::engine::{ClaimView, Query, Standing};
use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::name::Name;
use crate::token::Token;

/// The reservation that has a given token, if it exists.
pub(super) struct Reservation<'a> {
    /// The client that owns the claims on this name.
    pub(super) client: &'a Client,
    pub(super) name: &'a Name,
    pub(super) token: Token,
}

/// A reservation as the listing has shown it.
pub(super) struct Listed {
    pub(super) key: ClaimRef,
    pub(super) claim: ClaimView,
    /// Whether it holds the whole lock, and not only some of its permits.
    pub(super) is_whole: bool,
}

impl<'a> Reservation<'a> {
    /// Fails if the lock's engine has no reservations.
    pub(super) fn new(client: &'a Client, name: &'a Name, token: Token) -> Result<Self> {
        limits(client, name)?;
        Ok(Self { client: client.lane(name)?, name, token })
    }

    pub(super) async fn extend(&self, span: Duration) -> Result<Duration> {
        let ttl = check_span(self.client, self.name, span)?;
        let listed = self.renewable().await?;
        self.renew(&listed, ttl).await?;
        Ok(span.max(listed.claim.ttl_left))
    }

    /// Ends the reservation in two steps. The revocation keeps new work from starting, and stops the work that is running. The
    /// eviction frees the lock once no work is left.
    pub(super) async fn end(&self) -> Result<bool> {
        let Some(listed) = self.find().await? else { return Ok(false) };
        if !listed.claim.revoked {
            self.remove(&listed, Manner::Revoke).await?;
        }
        let free = async {
            if self.await_work(&listed).await? {
                self.remove(&listed, Manner::Evict).await?;
            }
            Ok(true)
        };
        free.await.map_err(|error: Error| error.with_outcome(Outcome::Unknown))
    }

    pub(super) async fn find(&self) -> Result<Option<Listed>> {
        self.find_where(|claim| claim.token == Some(self.token)).await
    }

    async fn find_where(&self, matches: impl Fn(&ClaimView) -> bool) -> Result<Option<Listed>> {
        let Some(queue) = self.client.inspect(Query::exactly(self.name)).await?.queue(self.name) else {
            return Ok(None);
        };
        let found = queue.claims.into_iter().find(|claim| claim.meta.is_reservation() && matches(claim));
        Ok(found.map(|claim| Listed {
            key: ClaimRef { name: self.name.clone(), id: claim.id },
            is_whole: claim.weight == queue.capacity,
            claim,
        }))
    }

    /// Finds the reservation, and fails as `Lost` unless it can be renewed.
    pub(super) async fn renewable(&self) -> Result<Listed> {
        match self.find().await? {
            Some(listed) if !listed.claim.revoked => Ok(listed),
            Some(_) => Err(self.error(
                ErrorKind::Lost,
                "the reservation has been ended, or was made by leasehold 0.8 and so cannot be renewed; end it, and reserve the lock again",
            )),
            None => Err(self.ended()),
        }
    }

    /// Makes the reservation last for at least `ttl`. Returns when the request was sent, and its answer, which is `Held`.
    pub(super) async fn renew(&self, listed: &Listed, ttl: Duration) -> Result<(Moment, Standing)> {
        let until = self.client.clock().now() + TTL_DEFAULT;
        let answer = self.client.prolong(&listed.key, ttl, until).await;
        if matches!(answer, Ok((_, Standing::Held { token, .. })) if token == self.token)
            || answer.as_ref().is_err_and(Error::is_transient)
        {
            return answer.map_err(|error| error.with("lock", self.name));
        }
        // Only another listing tells what any other answer means.
        let now = self.find_where(|claim| claim.id == listed.key.id).await?;
        let Some(now) = now.filter(|now| !now.claim.revoked) else { return Err(self.ended()) };
        if now.claim.token != Some(self.token) {
            // The reservation has ended, and a late copy of its `join` has queued the id again. This request may have prolonged
            // that claim, which has no owner.
            self.remove(&now, Manner::Evict).await?;
            return Err(self.ended());
        }
        match answer? {
            // After a move, the new engine answers with its own token, and the listing shows the one that the caller has.
            held @ (_, Standing::Held { .. }) => Ok(held),
            _ => Err(self.error(
                ErrorKind::Unsupported,
                "the reservation exists, but cannot be renewed from here; finish the move of its route",
            )),
        }
    }

    /// Revokes or evicts the reservation.
    pub(super) async fn remove(&self, listed: &Listed, manner: Manner) -> Result<()> {
        match self.client.unlock(listed.key.clone(), manner).await {
            // The lock service cannot tell whose a claim was once it is gone, and then asks for the right `admin`.
            Err(error) if error.kind() == ErrorKind::Denied && self.find().await?.is_none() => Ok(()),
            result => result,
        }
    }

    pub(super) fn ended(&self) -> Error {
        self.error(
            ErrorKind::Lost,
            "no reservation has this token, so it has expired or was ended; reserve the lock again",
        )
    }

    pub(super) fn error(&self, kind: ErrorKind, why: &str) -> Error {
        Error::new(kind, "reservation", why).with("lock", self.name).with("token", self.token)
    }
}
