//! The plain routes for reservations: `POST /v1/reserve`, `/v1/extend` and `/v1/end`, and `GET /v1/reservations`.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use leasehold::remote::wire::{Code, Problem, millis};
use leasehold::{Client, ErrorKind, Meta, Name, Pool, ReservationView, Token};
use leasehold_core::FoundReservation;
use leasehold_core::engine::word;
use serde::{Deserialize, Serialize};

use crate::access::Principal;
use crate::http::extract::{Body, Caller, Params};
use crate::http::reply::Failure;
use crate::http::view::check_token;
use crate::queue::reservations::{is_shown_as_own, not_own};
use crate::queue::terms::{at_most, check_meta, check_wait, invalid};
use crate::service::{ENGINE_TIMEOUT, Service, unanswered};
use crate::tokens::right::Right;

/// A request for a reservation.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Reserve {
    /// The name of the lock or the pool.
    name: String,
    /// The id that the reservation belongs to, such as that of a CI job. It counts only within the caller's principal.
    owner_id: String,
    /// How long the reservation lasts from its grant.
    for_ms: u64,
    /// How long to wait in the queue, at most 25000. The default is not to wait.
    wait_ms: Option<u64>,
    /// How many of a semaphore's permits to reserve. The default is 1.
    permits: Option<u32>,
    /// How many permits the semaphore has.
    of: Option<u32>,
    /// The members of a pool, of which any free one is reserved.
    one_of: Option<Vec<String>>,
    /// The label that listings show. The default is the principal's name.
    owner: Option<String>,
    /// Text for other clients, such as the reason.
    payload: Option<String>,
    /// Declares that the storage checks the token. A route may require this.
    fenced: Option<bool>,
}

/// A request to make a reservation last longer. It has either `owner_id` or `token`.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Extend {
    /// The lock's name, which is `POOL/MEMBER` for a pool.
    name: String,
    /// The id that the reservation belongs to.
    owner_id: Option<String>,
    /// Takes `name` for the name of a pool, and finds the member by `owner_id`.
    pool: Option<bool>,
    /// Its fencing token.
    token: Option<u64>,
    /// How long it lasts at least, from now.
    for_ms: u64,
}

/// A request to end a reservation. It has either `owner_id` or `token`.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct EndReservation {
    /// The lock's name, which is `POOL/MEMBER` for a pool.
    name: String,
    /// The id that the reservation belongs to.
    owner_id: Option<String>,
    /// Takes `name` for the name of a pool, and finds the member by `owner_id`.
    pool: Option<bool>,
    /// Its fencing token.
    token: Option<u64>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub(super) struct Read {
    /// The lock's name, which is `POOL/MEMBER` for a pool.
    name: String,
    /// Lists only the caller's reservation with this id.
    owner_id: Option<String>,
    /// Lists only the reservation with this fencing token.
    token: Option<u64>,
}

/// A reservation that was made or extended.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct Reserved {
    /// The lock's name, which is `POOL/MEMBER` for a pool.
    name: String,
    /// The fencing token.
    token: u64,
    /// The member, if a pool has made the reservation.
    member: Option<String>,
    /// It lasts for at least this long, counted from the caller's own clock before it sent the request.
    for_ms: u64,
}

/// A reservation and its state.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct Reservation {
    /// The lock's name.
    name: String,
    /// The fencing token.
    token: u64,
    /// `idle`, `in-use` while work runs under it, `ending` until that work has stopped, or in the answer of `/v1/end` also `ended`.
    state: String,
    /// How long it lasts without an extension.
    for_ms: u64,
    /// The label of its maker.
    owner: String,
    /// The id that it belongs to.
    owner_id: Option<String>,
    /// Its maker's text for other clients.
    payload: Option<String>,
    /// The label of the client that works under it.
    worker: Option<String>,
}

/// The reservations that hold a lock.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct Reservations {
    /// They are in the order of the queue.
    reservations: Vec<Reservation>,
}

/// One request, with a client that acts for its principal.
struct Call<'a> {
    service: &'a Service,
    principal: &'a Principal,
    client: Client,
    received: SystemTime,
}

impl<'a> Call<'a> {
    fn new(service: &'a Arc<Service>, principal: &'a Principal, owner: &str) -> Result<Self, Problem> {
        let client = service.client(&principal.name, owner, true)?;
        Ok(Self { service, principal, client, received: SystemTime::UNIX_EPOCH + service.wall_time() })
    }

    /// Awaits a call of core, which would retry an outage for longer than a request may take.
    async fn run<T>(
        &self,
        wait: Duration,
        call: impl Future<Output = leasehold::Result<T>>,
    ) -> Result<T, Problem> {
        let until = self.service.env.now() + wait + ENGINE_TIMEOUT * 2;
        let result = self.service.long_poll(until, call).await.ok_or_else(|| unanswered("reservation"))?;
        result.map_err(|error| match error.kind() {
            ErrorKind::Busy => Problem::new(Code::Busy, error.to_string()),
            ErrorKind::Lost => Problem::new(Code::Gone, error.to_string()),
            _ => error.into(),
        })
    }

    fn span(&self, for_ms: u64) -> Result<Duration, Problem> {
        at_most("for_ms", for_ms, self.service.max_ttl(self.principal))
    }

    fn left(&self, until: SystemTime) -> u64 {
        millis(until.duration_since(self.received).unwrap_or_default())
    }

    async fn find(
        &self,
        name: &Name,
        id: Option<&str>,
        token: Option<u64>,
    ) -> Result<Option<FoundReservation>, Problem> {
        let mutex = self.client.mutex(name.as_str())?;
        match (id, token) {
            (Some(id), None) => self.run(Duration::ZERO, mutex.reservation(id)?.find()).await,
            (None, Some(token)) => {
                check_token("token", token)?;
                let Some(token) = Token::new(token) else { return Ok(None) };
                self.run(Duration::ZERO, mutex.find_reservation(token)).await
            }
            _ => Err(invalid("give either `owner_id` or `token`")),
        }
    }

    /// Finds a reservation that the principal may change.
    async fn find_own(
        &self,
        (name, pool): (&str, Option<bool>),
        id: Option<&str>,
        token: Option<u64>,
    ) -> Result<FoundReservation, Problem> {
        let found = match (pool.unwrap_or_default(), id, token) {
            (false, ..) => {
                self.find(&self.service.check_name(self.principal, Right::Lock, name)?, id, token).await?
            }
            (true, Some(id), None) => {
                self.principal.authorize(Right::Lock, &format!("{name}/"))?;
                self.run(Duration::ZERO, self.client.mutex(name)?.reservation(id)?.find_member()).await?
            }
            (true, ..) => {
                return Err(invalid(
                    "`pool` goes only with `owner_id`; with a token, give the member's name",
                ));
            }
        };
        let found = found.ok_or_else(|| {
            let detail = format!(
                "`{name}` has no such reservation, so it has expired or was ended; if this is a pool's name, add `\"pool\": true`"
            );
            Problem::new(Code::Gone, detail)
        })?;
        if !is_shown_as_own(found.meta()) {
            self.principal.require(Right::Admin).map_err(|_| not_own(self.principal))?;
        }
        Ok(found)
    }

    fn reserved(&self, reserved: leasehold::Reserved) -> Json<Reserved> {
        let leasehold::Reserved { name, token, member, until, .. } = reserved;
        Json(Reserved { name: name.to_string(), token: token.get(), member, for_ms: self.left(until) })
    }

    fn shown(&self, view: ReservationView) -> Reservation {
        Reservation {
            name: view.name.to_string(),
            token: view.token.get(),
            state: word(&view.state),
            for_ms: self.left(view.until),
            owner: view.owner.to_string(),
            owner_id: view.owner_id,
            payload: view.payload,
            worker: view.worker.as_deref().map(str::to_owned),
        }
    }
}

/// Sets the options that every kind of lock has, and returns the handle of the request's reservation.
macro_rules! reservation {
    ($lock:expr, $request:expr) => {{
        let mut lock = $lock;
        if let Some(payload) = &$request.payload {
            lock = lock.payload(payload);
        }
        if $request.fenced.unwrap_or_default() { lock.fenced() } else { lock }
            .reservation(&$request.owner_id)?
    }};
}

/// Reserve a lock
///
/// Takes the lock for a given time, in which it needs no renewal. Nobody is told when that time ends, so writes need a fence. A
/// repeated request with the same `owner_id` extends the reservation, and returns the same token. Needs the right `lock`.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/reserve", tag = "reservation", request_body = Reserve,
    responses(
        (status = 200, description = "The lock is reserved.", body = Reserved),
        (status = 409, description = "The lock is taken (`busy`), or it is in use with other permits, or the id has reserved something else (`conflict`)."),
        (status = 410, description = "The grant has ended before it was confirmed. Repeat the request."),
    ),
))]
pub(super) async fn reserve(
    State(service): State<Arc<Service>>,
    Caller(principal): Caller,
    Body(request): Body<Reserve>,
) -> Result<Json<Reserved>, Failure> {
    let owner = request.owner.as_deref().unwrap_or(&principal.name);
    check_meta(&Meta { owner: owner.into(), payload: request.payload.as_deref().map(Into::into) })?;
    let call = Call::new(&service, &principal, owner)?;
    let (span, wait) = (call.span(request.for_ms)?, check_wait(request.wait_ms.unwrap_or_default())?);
    let (client, name) = (&call.client, request.name.as_str());
    let locks = match &request.one_of {
        Some(members) => Pool::names(name, members)?,
        None => vec![Name::new(name)?],
    };
    for lock in &locks {
        service.check_name(&principal, Right::Lock, lock.as_str())?;
    }
    let reservation = match (&request.one_of, request.permits, request.of) {
        (None, None, None) => reservation!(client.mutex(name)?, request),
        (None, permits, Some(of)) => {
            reservation!(client.semaphore(name, of)?, request).permits(permits.unwrap_or(1))
        }
        (Some(members), None, None) => reservation!(client.pool(name, members)?, request),
        _ => return Err(invalid("give `permits` only with `of`, and neither with `one_of`").into()),
    };
    Ok(call.reserved(call.run(wait, Box::pin(reservation.reserve_within(span, wait))).await?))
}

/// Extend a reservation
///
/// It never shortens one. Needs the right `lock`, and for another principal's reservation also `admin`.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/extend", tag = "reservation", request_body = Extend,
    responses(
        (status = 200, description = "The reservation was extended.", body = Reserved),
        (status = 410, description = "The reservation has expired or was ended."),
    ),
))]
pub(super) async fn extend(
    State(service): State<Arc<Service>>,
    Caller(principal): Caller,
    Body(request): Body<Extend>,
) -> Result<Json<Reserved>, Failure> {
    let call = Call::new(&service, &principal, &principal.name)?;
    let span = call.span(request.for_ms)?;
    let found =
        call.find_own((&request.name, request.pool), request.owner_id.as_deref(), request.token).await?;
    Ok(call.reserved(call.run(Duration::ZERO, found.extend(span)).await?))
}

/// End a reservation
///
/// Work under it is stopped, and the lock stays taken until then. Needs the right `lock`, and for another principal's reservation
/// also `admin`.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/end", tag = "reservation", request_body = EndReservation,
    responses(
        (status = 200, description = "The state is `ended`, and the lock has been freed.", body = Reservation),
        (status = 202, description = "The state is `ending`. The lock is freed once the worker has stopped.", body = Reservation),
        (status = 410, description = "The reservation had expired or been ended, perhaps by an earlier copy of this request."),
    ),
))]
pub(super) async fn end(
    State(service): State<Arc<Service>>,
    Caller(principal): Caller,
    Body(request): Body<EndReservation>,
) -> Result<(StatusCode, Json<Reservation>), Failure> {
    let call = Call::new(&service, &principal, &principal.name)?;
    let found =
        call.find_own((&request.name, request.pool), request.owner_id.as_deref(), request.token).await?;
    let ending = call.shown(service.end_reservation(found).await?);
    Ok(match ending.worker {
        Some(_) => (StatusCode::ACCEPTED, Json(ending)),
        None => (StatusCode::OK, Json(Reservation { state: "ended".into(), for_ms: 0, ..ending })),
    })
}

/// Read a lock's reservations
///
/// Needs the right `read`.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/reservations", tag = "reservation", params(Read),
    responses((status = 200, description = "The reservations, of which there may be none.", body = Reservations)),
))]
pub(super) async fn read(
    State(service): State<Arc<Service>>,
    Caller(principal): Caller,
    Params(request): Params<Read>,
) -> Result<Json<Reservations>, Failure> {
    let name = service.check_name(&principal, Right::Read, &request.name)?;
    let call = Call::new(&service, &principal, &principal.name)?;
    let views = if request.owner_id.is_none() && request.token.is_none() {
        call.run(Duration::ZERO, call.client.mutex(name.as_str())?.reservations()).await?
    } else if let Some(found) = call.find(&name, request.owner_id.as_deref(), request.token).await? {
        vec![call.run(Duration::ZERO, found.view()).await?]
    } else {
        Vec::new()
    };
    Ok(Json(Reservations { reservations: views.into_iter().map(|view| call.shown(view)).collect() }))
}
