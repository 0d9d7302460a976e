//! Finds a reservation in a listing, and extends or ends it.
//!
//! Later requests name the claim by its id, which is never reused, so a late one cannot reach a successor. An extension is a `refresh`,
//! which never shortens a claim and never creates one.

use std::time::{Duration, SystemTime};

use super::mark::IdMark;
use super::view::{ReservationView, Reserved};
use super::{check_span, wall_time};
use crate::claim::{ClaimRef, Manner, Meta};
use crate::client::{Client, TTL_DEFAULT, Terms};
use crate::clock::Moment;
use crate::engine::{ClaimView, ListingHandle, Query, QueueView, Standing};
use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::name::Name;
use crate::token::Token;

/// How many locks one request for a pool's listing asks for.
const PAGE_SIZE: usize = 1000;

/// A reservation that a listing has shown. Not part of the stable API.
#[derive(Clone, Debug)]
pub struct FoundReservation {
    /// The client that owns the claims on this name.
    pub(super) client: Client,
    /// The terms of work under it.
    pub(super) terms: Terms,
    pub(super) key: ClaimRef,
    pub(super) token: Token,
    pub(super) claim: ClaimView,
    pub(super) capacity: u32,
    /// A time before the listing was requested.
    read_at: SystemTime,
    /// Further claims with the same owner id, which only a failed request leaves. They end with this one.
    strays: Vec<Self>,
}

/// The claims of one lock. A short outage is retried.
pub(super) async fn read_lock(client: &Client, name: &Name) -> Result<Option<QueueView>> {
    Ok(client.persistently(|| client.inspect(Query::exactly(name))).await?.queue(name))
}

/// The reservations that hold this lock.
pub(super) async fn of_lock(client: &Client, name: &Name) -> Result<Vec<FoundReservation>> {
    let read_at = wall_time(client);
    among(client, read_lock(client, name).await?, read_at)
}

/// The reservations of the locks whose names start with `POOL/`.
pub(super) async fn of_pool(client: &Client, pool: &Name) -> Result<Vec<FoundReservation>> {
    let mut query = Query { prefix: format!("{pool}/"), after: None, limit: PAGE_SIZE };
    let (handle, mut found, read_at) = (ListingHandle::new(), Vec::new(), wall_time(client));
    loop {
        let page = client.persistently(|| client.inspect_with(query.clone(), &handle)).await?;
        found.extend(among(client, page.queues, read_at)?);
        query.after = page.next;
        if query.after.is_none() {
            return Ok(found);
        }
    }
}

pub(super) fn among(
    client: &Client,
    queues: impl IntoIterator<Item = QueueView>,
    read_at: SystemTime,
) -> Result<Vec<FoundReservation>> {
    let mut found = Vec::new();
    for QueueView { name, capacity, claims } in queues {
        for claim in claims.into_iter().filter(|claim| claim.meta.is_reservation()) {
            let Some(token) = claim.token else { continue };
            let (client, key) = (client.lane(&name)?.clone(), ClaimRef { name: name.clone(), id: claim.id });
            let (terms, strays) = Default::default();
            found.push(FoundReservation { client, terms, key, token, claim, capacity, read_at, strays });
        }
    }
    Ok(found)
}

impl FoundReservation {
    pub(super) fn with(self, terms: &Terms, strays: Vec<Self>) -> Self {
        Self { terms: terms.clone(), strays, ..self }
    }

    /// The lock's name.
    pub fn name(&self) -> &Name {
        &self.key.name
    }

    /// The fencing token.
    pub fn token(&self) -> Token {
        self.token
    }

    /// Its owner and its payload.
    pub fn meta(&self) -> &Meta {
        &self.claim.meta
    }

    /// Whether it includes this share of the lock.
    pub fn covers(&self, weight: u32, capacity: u32) -> bool {
        self.is_whole() || capacity == self.capacity && weight <= self.claim.weight
    }

    /// Whether it holds the whole lock, and not only some of its permits.
    pub(super) fn is_whole(&self) -> bool {
        self.claim.weight == self.capacity
    }

    pub(super) fn mark(&self) -> Option<IdMark<'_>> {
        IdMark::of(self.claim.meta.payload.as_deref())
    }

    /// Reads who works under it.
    pub async fn view(&self) -> Result<ReservationView> {
        Ok(self.view_with(self.worker().await?.as_ref()))
    }

    fn view_with(&self, worker: Option<&ClaimView>) -> ReservationView {
        ReservationView::of(self.name(), &self.claim, worker, self.read_at).expect("it is a held reservation")
    }

    /// Makes it last for at least `span`.
    pub async fn extend(&self, span: Duration) -> Result<Reserved> {
        let ttl = check_span(&self.client, self.name(), span)?;
        let (sent, _) = self.renew(ttl).await?;
        let sent = wall_time(&self.client) - self.client.clock().now().since(sent);
        let member = self.mark().and_then(|mark| self.name().as_str().get(mark.pool_len?.checked_add(1)?..));
        Ok(Reserved {
            name: self.name().clone(),
            token: self.token,
            until: (sent + span).max(self.read_at + self.claim.ttl_left),
            member: member.map(str::to_owned),
            left: span.max(self.claim.ttl_left),
        })
    }

    /// Ends the reservation in two steps. The revocation keeps new work from starting, and stops the work that is running. The
    /// eviction frees the lock once no work is left.
    pub async fn end(&self) -> Result<()> {
        for one in self.strays.iter().chain([self]) {
            one.revoke().await?;
            let free =
                async { if one.await_work().await? { one.remove(Manner::Evict).await } else { Ok(()) } };
            free.await.map_err(|error| error.with_outcome(Outcome::Unknown))?;
        }
        Ok(())
    }

    /// Like [`end`](Self::end), but does not wait for a worker. If the view names one, the lock is still taken.
    pub async fn begin_end(&self) -> Result<ReservationView> {
        for stray in &self.strays {
            Box::pin(stray.begin_end()).await?;
        }
        self.revoke().await?;
        let free = async {
            let worker = self.worker().await?;
            if worker.is_none() {
                self.remove(Manner::Evict).await?;
            }
            let claim = ClaimView { revoked: true, minimum_hold: false, ..self.claim.clone() };
            Ok(Self { claim, ..self.clone() }.view_with(worker.as_ref()))
        };
        free.await.map_err(|error: Error| error.with_outcome(Outcome::Unknown))
    }

    async fn revoke(&self) -> Result<()> {
        if self.claim.revoked { Ok(()) } else { self.remove(Manner::Revoke).await }
    }

    /// Lists the same claim again.
    async fn read_again(&self) -> Result<Option<Self>> {
        Ok(of_lock(&self.client, self.name()).await?.into_iter().find(|now| now.key == self.key))
    }

    /// Fails as `Lost` if the listing has shown that it cannot be renewed.
    pub(super) fn check_renewable(&self) -> Result<()> {
        let why = match self.claim {
            ClaimView { revoked: false, .. } => return Ok(()),
            ClaimView { minimum_hold: true, .. } => {
                "the reservation was made by leasehold 0.8, and so cannot be renewed; end it, and reserve the lock again"
            }
            _ => "the reservation has been ended; reserve the lock again",
        };
        Err(self.error(ErrorKind::Lost, why))
    }

    /// Makes the reservation last for at least `ttl`. Returns when the request was sent, and its answer, which is `Held`.
    pub(super) async fn renew(&self, ttl: Duration) -> Result<(Moment, Standing)> {
        self.check_renewable()?;
        let until = self.client.clock().now() + TTL_DEFAULT;
        let answer = self.client.prolong(&self.key, ttl, until).await;
        if matches!(answer, Ok((_, Standing::Held { token, .. })) if token == self.token)
            || answer.as_ref().is_err_and(Error::is_transient)
        {
            return answer.map_err(|error| error.with("lock", self.name()));
        }
        // Only another listing tells what any other answer means.
        let ended = || ended(self.name(), self.token);
        let now = self.read_again().await?.filter(|now| !now.claim.revoked).ok_or_else(ended)?;
        if now.token != self.token {
            // The reservation has ended, and a late copy of its `join` has queued the id again. This request may have prolonged
            // that claim. If it has an owner id, another call may have found it, and rely on it.
            if now.mark().is_none() {
                now.remove(Manner::Evict).await?;
            }
            return Err(ended());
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

    /// Revokes or evicts the reservation. A short outage is retried.
    pub(super) async fn remove(&self, manner: Manner) -> Result<()> {
        match self.client.persistently(|| self.client.unlock(self.key.clone(), manner)).await {
            // The lock service cannot tell whose a claim was once it is gone, and then asks for the right `admin`.
            Err(error) if error.kind() == ErrorKind::Denied && self.read_again().await?.is_none() => Ok(()),
            result => result,
        }
    }

    pub(super) fn error(&self, kind: ErrorKind, why: &str) -> Error {
        Error::new(kind, "reservation", why).with("lock", self.name()).with("token", self.token)
    }
}

pub(super) fn ended(name: &Name, token: Token) -> Error {
    let why = "no reservation has this token, so it has expired or was ended; reserve the lock again";
    Error::new(ErrorKind::Lost, "reservation", why).with("lock", name).with("token", token)
}
