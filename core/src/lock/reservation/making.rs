//! Makes a reservation: acquires the lock with an ordinary lease, and confirms the grant with one long renewal.

use std::slice;
use std::time::Duration;

use super::view::Reserved;
use super::{check_span, wall_time};
use crate::claim::{PAYLOAD_BYTES_MAX, RESERVATION_MARK, WAITING_TTL_MAX};
use crate::client::{Client, Request, TTL_DEFAULT, Terms, Timeout};
use crate::engine::Standing;
use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::lock::{Guard, Lease, Mode, Pool, PoolGuard, acquire, timeout};
use crate::name::Name;

/// Reserves one lock. Returns `None` if it is still busy after `wait`.
pub(super) async fn reserve(
    client: &Client,
    request: Request<'_>,
    span: Duration,
    wait: Duration,
) -> Result<Option<UndeliveredReservation>> {
    let making = Making::new(client, slice::from_ref(request.name), request.terms, span, RESERVATION_MARK)?;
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
    pub(super) span: Duration,
}

impl Making {
    /// Validates a request to reserve one of `names`, which is not empty. The payload starts with `mark`.
    pub(super) fn new(
        client: &Client,
        names: &[Name],
        terms: &Terms,
        span: Duration,
        mark: &str,
    ) -> Result<Self> {
        let span = names.iter().try_fold(span, |span, name| check_span(client, name, span))?;
        let limit = PAYLOAD_BYTES_MAX - mark.len() - 1;
        if let Some(bytes) = terms.payload.as_deref().map(str::len).filter(|bytes| *bytes > limit) {
            let why =
                format!("a payload of {bytes} bytes is over this reservation's limit of {limit}; shorten it");
            return Err(Error::new(ErrorKind::InvalidInput, "reserve", why).with("lock", &names[0]));
        }
        let text = terms.payload.as_ref().map(|text| format!(" {text}")).unwrap_or_default();
        let payload = Some(format!("{mark}{text}").into());
        let terms =
            Terms { at_least: Duration::ZERO, at_most: None, payload, may_reserve: true, ..terms.clone() };
        let name = &names[0];
        let (ttl, _) = client.lane(name)?.terms(Request { name, capacity: 1, weight: 1, terms: &terms })?;
        // The lease must not exceed the reservation, because no request can shorten it. It is also how long a grant that no caller
        // confirms, or a late copy of the `join`, blocks the lock.
        Ok(Self { terms: Terms { ttl: Some(ttl.min(span).min(TTL_DEFAULT)), ..terms }, span })
    }

    /// Acquires a member of `pool`.
    pub(super) async fn acquire_member(&self, pool: &Pool, wait: Timeout) -> Result<Option<Guard>> {
        let mut pool = pool.clone();
        pool.terms = self.terms.clone();
        Ok(pool.acquire(wait).await?.map(PoolGuard::into_guard))
    }

    /// Turns a hold into a reservation. `pool` is the name of the pool whose member it holds.
    pub(super) async fn confirm(&self, guard: Guard, pool: Option<&str>) -> Result<UndeliveredReservation> {
        // Reading the token before the guard is dropped prevents a `TokenUnread` event for a lock that is declared as `fenced`.
        let (token, lease, deadline) = (guard.token(), Lease::clone(&guard), guard.deadline());
        let (client, hold) = lease.parts();
        if !hold.keep_claim(client.clock().now()) {
            return Err(hold.lost());
        }
        let has_id = self.terms.has_owner_id();
        let undo = Undo((!has_id).then(|| (lease.clone(), self.span)));
        drop(guard);
        let until = deadline.max(client.clock().now() + WAITING_TTL_MAX);
        let error = match client.prolong(hold.key(), self.span, until).await {
            Ok((sent, Standing::Held { token: confirmed, .. })) if confirmed == token => {
                let name = lease.name().clone();
                let member = pool.map(|pool| name.as_str()[pool.len() + 1..].to_owned());
                let until = wall_time(client) - client.clock().now().since(sent) + self.span;
                let reserved = Reserved { name, token, until, member, left: self.span };
                return Ok(UndeliveredReservation { reserved, undo });
            }
            Ok(_) => {
                let why = "the lock was granted, but expired or was unlocked before the reservation was confirmed; reserve it again";
                Error::new(ErrorKind::Lost, "reserve", why)
            }
            Err(error) if has_id => error.with(
                "unconfirmed reservation",
                "reserve again with the same owner id, or end it by that id",
            ),
            Err(error) => {
                let remedy = "the client withdraws it once the engine is back; if this process exits first, end it with `leasehold unlock`";
                error.with("unconfirmed reservation", remedy)
            }
        };
        Err(error.with_outcome(Outcome::Unknown).with("lock", lease.name()))
    }
}

/// A reservation whose token the caller has not received yet. Unless it has an owner id, dropping it withdraws the reservation,
/// because no process would have the token to end it. Not part of the stable API.
#[derive(Debug)]
pub struct UndeliveredReservation {
    reserved: Reserved,
    undo: Undo,
}

impl UndeliveredReservation {
    /// What was reserved. Reading it does not keep the reservation.
    pub fn reserved(&self) -> &Reserved {
        &self.reserved
    }

    /// Whether dropping this withdraws the reservation.
    pub fn is_withdrawable(&self) -> bool {
        self.undo.0.is_some()
    }

    /// Keeps the reservation.
    pub fn deliver(mut self) -> Reserved {
        self.undo.0 = None;
        self.reserved
    }
}

impl From<Reserved> for UndeliveredReservation {
    fn from(reserved: Reserved) -> Self {
        Self { reserved, undo: Undo(None) }
    }
}

/// Withdraws a reservation on drop. It has the reservation's lease and duration, which is how long that is retried.
#[derive(Debug)]
struct Undo(Option<(Lease, Duration)>);

impl Drop for Undo {
    fn drop(&mut self) {
        if let Some((lease, span)) = &self.0 {
            let (client, hold) = lease.parts();
            client.shared().evict(hold, *span);
        }
    }
}
