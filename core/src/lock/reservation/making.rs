//! Makes a reservation: acquires the lock with an ordinary lease, and confirms the grant with one long renewal.

use std::slice;
use std::time::Duration;

use super::check_span;
use crate::claim::{RESERVATION_MARK, WAITING_TTL_MAX};
use crate::client::{Client, Request, TTL_DEFAULT, Terms};
use crate::engine::Standing;
use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::lock::{Guard, Lease, Mode, acquire, timeout};
use crate::name::Name;
use crate::token::Token;

/// Reserves one lock. Returns `None` if it is still busy after `wait`.
pub(super) async fn reserve(
    client: &Client,
    request: Request<'_>,
    span: Duration,
    wait: Duration,
) -> Result<Option<UndeliveredReservation>> {
    let making = Making::new(client, slice::from_ref(request.name), request.terms, span)?;
    let request = Request { terms: &making.terms, ..request };
    let Some(guard) = acquire(client, request, timeout(wait), Guard::new(Mode::Exclusive)).await? else {
        return Ok(None);
    };
    making.confirm(guard, None).await.map(Some)
}

/// A valid request for a reservation.
pub(super) struct Making {
    /// The terms with which to acquire the lock.
    pub(super) terms: Terms,
    span: Duration,
}

impl Making {
    /// Validates a request to reserve one of `names`, which is not empty.
    pub(super) fn new(client: &Client, names: &[Name], terms: &Terms, span: Duration) -> Result<Self> {
        let span = names.iter().try_fold(span, |span, name| check_span(client, name, span))?;
        let text = terms.payload.as_ref().map(|text| format!(" {text}")).unwrap_or_default();
        let payload = Some(format!("{RESERVATION_MARK}{text}").into());
        let terms =
            Terms { at_least: Duration::ZERO, at_most: None, payload, may_reserve: true, ..terms.clone() };
        let name = &names[0];
        let (ttl, _) = client.lane(name)?.terms(Request { name, capacity: 1, weight: 1, terms: &terms })?;
        // The lease must not exceed the reservation, because no request can shorten it. It is also how long a grant that no caller
        // confirms, or a late copy of the `join`, blocks the lock.
        Ok(Self { terms: Terms { ttl: Some(ttl.min(span).min(TTL_DEFAULT)), ..terms }, span })
    }

    /// Turns a hold into a reservation.
    pub(super) async fn confirm(
        &self,
        guard: Guard,
        member: Option<String>,
    ) -> Result<UndeliveredReservation> {
        // Reading the token before the guard is dropped prevents a `TokenUnread` event for a lock that is declared as `fenced`.
        let (token, lease, deadline) = (guard.token(), Lease::clone(&guard), guard.deadline());
        let (client, hold) = lease.parts();
        if !hold.keep_claim(client.clock().now()) {
            return Err(hold.lost());
        }
        let reservation = UndeliveredReservation { lease: lease.clone(), member, undo_for: Some(self.span) };
        drop(guard);
        let until = deadline.max(client.clock().now() + WAITING_TTL_MAX);
        let error = match client.prolong(hold.key(), self.span, until).await {
            Ok((_, Standing::Held { token: confirmed, .. })) if confirmed == token => return Ok(reservation),
            Ok(_) => {
                let why = "the lock was granted, but expired or was unlocked before the reservation was confirmed; reserve it again";
                Error::new(ErrorKind::Lost, "reserve", why)
            }
            Err(error) => {
                let remedy = "the client withdraws it once the engine is back; if this process exits first, end it with `leasehold unlock`";
                error.with("unconfirmed reservation", remedy)
            }
        };
        Err(error.with_outcome(Outcome::Unknown).with("lock", lease.name()))
    }
}

/// A reservation whose token the caller has not received yet. Dropping it withdraws the reservation, because no process
/// would have the token to end it. Not part of the stable API.
#[derive(Debug)]
pub struct UndeliveredReservation {
    lease: Lease,
    member: Option<String>,
    /// How long a withdrawal is retried, which is the reservation's duration. `None` once it is delivered.
    undo_for: Option<Duration>,
}

impl UndeliveredReservation {
    /// The fencing token. Reading it does not keep the reservation.
    pub fn token(&self) -> Token {
        self.lease.token()
    }

    /// The lock's name, which is `POOL/MEMBER` for a pool.
    pub fn name(&self) -> &Name {
        self.lease.name()
    }

    /// The member, if a pool has made the reservation.
    pub fn member(&self) -> Option<&str> {
        self.member.as_deref()
    }

    /// Keeps the reservation, and returns its token.
    pub fn deliver(mut self) -> Token {
        self.undo_for = None;
        self.token()
    }

    pub(super) fn deliver_member(mut self) -> (String, Token) {
        (self.member.take().unwrap_or_default(), self.deliver())
    }
}

impl Drop for UndeliveredReservation {
    fn drop(&mut self) {
        if let Some(span) = self.undo_for {
            let (client, hold) = self.lease.parts();
            client.shared().evict(hold, span);
        }
    }
}
