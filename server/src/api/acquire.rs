//! `POST /v1/acquire`.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use leasehold::remote::wire::{Code, Problem, millis};
use leasehold::{CAPACITY_MAX, ClaimRef, Meta, Moment, Name};
use leasehold_core::claim::WAITING_TTL_MAX;
use leasehold_core::client::rules::drift;
use serde::{Deserialize, Serialize};

use super::hold::Lease;
use crate::http::extract::{Body, Caller, Params};
use crate::http::reply::Failure;
use crate::queue::repeat::gone;
use crate::queue::terms::{Terms, check_wait, invalid};
use crate::queue::wait::Wait;
use crate::service::{ENGINE_TIMEOUT, Service, unanswered};
use crate::state::claims::Shape;
use crate::state::waiters::{End, Status, Subscription};

/// A request for a lock.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Acquire {
    /// The lock's name: 1 to 255 bytes of UTF-8 without control characters.
    name: String,
    /// How long the lease lasts. The default is the route's TTL or 30000, or the caller's maximum if that is less.
    ttl_ms: Option<u64>,
    /// A shorter length for the first lease, such as 5000. The first renewal then extends it, and a lock whose client has gone is soon free.
    first_ttl_ms: Option<u64>,
    /// How long to wait in the queue, at most 25000. The default is not to wait.
    wait_ms: Option<u64>,
    /// A secret of 128 random bits, new for each attempt. With a key, the request can be repeated safely, and keeps its place.
    key: Option<String>,
    /// In a repeated request, the `home` of the earlier answer.
    home: Option<String>,
    /// The default is `mutex`, or `permits` if `of` is given.
    mode: Option<Mode>,
    /// How many of a semaphore's permits to take. The default is 1.
    permits: Option<u32>,
    /// How many permits the semaphore has.
    of: Option<u32>,
    /// The label that listings show, at most 1024 bytes. The default is the principal's name. A repeated request cannot change it.
    owner: Option<String>,
    /// Text for other clients, such as a leader's address, at most 1024 bytes.
    payload: Option<String>,
    /// The minimum hold, which applies even after a release or a crash.
    at_least_ms: Option<u64>,
    /// Declares that the storage checks the token. A route may require this.
    fenced: Option<bool>,
}

/// Options of a request for a lock.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(super) struct AcquireOptions {
    /// Ends the claim with 409 `busy` if it is not held after `wait_ms`, as a request without a key always does. If the answer is 202
    /// all the same, release the claim.
    give_up: Option<bool>,
}

/// The kind of lock.
#[derive(Clone, Copy, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub(super) enum Mode {
    Mutex,
    Read,
    Write,
    Permits,
}

/// The claim's state.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(tag = "state", rename_all = "kebab-case")]
pub(super) enum Acquired {
    /// The caller holds the lock, until its own clock before sending plus `waited_ms` plus `ttl_ms`.
    Held {
        /// The secret for renewing and releasing.
        key: String,
        /// The replica that the claim is bound to; empty if any replica serves it.
        home: String,
        /// The fencing token.
        token: u64,
        /// How long the request waited before the lease began.
        waited_ms: u64,
        /// How long the lease lasts.
        ttl_ms: u64,
        /// When to renew it.
        renew_in_ms: u64,
    },
    /// The claim waits. Repeat the request to keep waiting, or release the claim to give up.
    Queued {
        /// The replica that the claim is bound to; empty if any replica serves it.
        home: String,
        /// About how many claims are ahead of it.
        ahead: usize,
        /// How long it keeps its place without another request.
        place_ms: u64,
    },
}

impl Acquire {
    fn capacity_and_weight(&self) -> Result<(u32, u32), Problem> {
        match (self.mode, self.permits, self.of) {
            (None | Some(Mode::Mutex), None, None) => Ok((1, 1)),
            (Some(Mode::Read), None, None) => Ok((CAPACITY_MAX, 1)),
            (Some(Mode::Write), None, None) => Ok((CAPACITY_MAX, CAPACITY_MAX)),
            (None | Some(Mode::Permits), permits, Some(of)) => Ok((of, permits.unwrap_or(1))),
            (None | Some(Mode::Permits), _, None) => {
                Err(invalid("`of` is missing; give the semaphore's number of permits"))
            }
            _ => Err(invalid("`permits` and `of` are for semaphores; remove them, or remove `mode`")),
        }
    }
}

/// Acquire a lock
///
/// Tries, or waits in FIFO order for up to `wait_ms`. Needs the right `lock`.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/acquire", tag = "lock", params(AcquireOptions), request_body = Acquire,
    responses(
        (status = 200, description = "The state is `held`.", body = Acquired),
        (status = 202, description = "The state is `queued`. Only a request with a key gets this.", body = Acquired),
        (status = 409, description = "The lock is taken (`busy`), the lock or the key is in use with another mode, or the key with another owner (`conflict`)."),
        (status = 410, description = "The claim has ended. Start again with a new key."),
        (status = 421, description = "The claim is bound to another replica. Try the others."),
        (status = 429, description = "The queue is full, or the caller or the service has reached a limit. Retry later."),
    ),
))]
pub(super) async fn acquire(
    State(service): State<Arc<Service>>,
    Caller(principal): Caller,
    Params(options): Params<AcquireOptions>,
    Body(request): Body<Acquire>,
) -> Result<Response, Failure> {
    let received = service.env.now();
    let wait = check_wait(request.wait_ms.unwrap_or_default())?;
    let (capacity, weight) = request.capacity_and_weight()?;
    let (keyed, names_owner) = (request.key.is_some(), request.owner.is_some());
    let gives_up = !keyed || options.give_up.unwrap_or_default();
    let key = request.key.unwrap_or_else(|| service.generate_key());
    let own = service.own_claim(&principal, &request.name, &key, &request.home.unwrap_or_default())?;
    if request
        .payload
        .as_deref()
        .is_some_and(|text| text.starts_with(leasehold_core::claim::RESERVATION_MARK))
    {
        return Err(invalid("`payload` starts with the mark of a reservation; use other text").into());
    }
    let terms = Terms {
        capacity,
        weight,
        ttl_ms: request.ttl_ms,
        first_ttl_ms: request.first_ttl_ms,
        at_least_ms: request.at_least_ms.unwrap_or_default(),
        meta: Meta {
            owner: request.owner.map_or_else(|| Arc::clone(&principal.name), Into::into),
            payload: request.payload.map(Into::into),
        },
        fenced: request.fenced.unwrap_or_default(),
    };
    let mut terms = service.check_terms(&principal, &own, terms)?;
    let repeated = keyed && service.is_repeated(&own, &mut terms.claim, names_owner).await?;
    let (portable, home) = (own.home.is_empty(), own.home.to_owned());
    // If a request has a minimum hold and does not wait, this first reads the queue, and does not queue the claim if the lock is
    // taken. The client may never return, and the engine would then grant the abandoned claim its whole minimum hold. No replica
    // could undo that: if any replica can serve a claim (it is portable) and the caller chose its secret key, no replica removes
    // it unasked.
    let read_first = !gives_up && portable && !repeated && wait.is_zero() && !terms.claim.at_least.is_zero();
    if read_first && let Some(ahead) = service.claims_ahead(&own, &terms.claim).await? {
        return Ok(
            (StatusCode::ACCEPTED, Json(Acquired::Queued { home, ahead, place_ms: 0 })).into_response()
        );
    }
    let until = received + wait + WAITING_TTL_MAX;
    service.claims.admit(&principal.name, own.claim.id, Shape::of(&terms.claim), until)?;
    let context =
        Context { name: own.claim.name, key, keyed, gives_up, home, first: terms.first, received, wait };
    let (principal, separate_kinds) = (Arc::clone(&principal.name), own.target.info().separate_kinds);
    let is_try = gives_up && wait.is_zero();
    let mut subscription =
        service.subscribe(Wait { principal, terms, keyed, repeated, is_try, portable, separate_kinds });
    let mut status = poll(&service, &mut subscription, received + wait, gives_up && !is_try).await;
    if !keyed && matches!(status, Status::Queued { .. }) {
        status = subscription.cancel().await;
    }
    let is_granted = matches!(status, Status::Ended(End::Held { .. }));
    if gives_up || is_granted {
        let until = if gives_up && !is_try { received + wait } else { Moment::NEVER };
        service.limiter(&context.name).call_ended(&context.name, received, until, is_granted);
    }
    Ok(respond(&service, context, status)?)
}

/// The details of a request that are needed to build its response.
struct Context {
    name: Name,
    key: String,
    keyed: bool,
    gives_up: bool,
    home: String,
    first: Option<Duration>,
    received: Moment,
    wait: Duration,
}

fn respond(service: &Service, context: Context, status: Status) -> Result<Response, Problem> {
    let Context { name, key, keyed, gives_up, home, first, received, wait } = context;
    let now = service.env.now();
    match status {
        Status::Ended(End::Held { id, token, sent, ttl }) => {
            if !service.promise(&ClaimRef { name, id }, &home, first) {
                return Err(gone());
            }
            let waited = sent.since(received);
            // If this HTTP request is a repeat, the grant may come from an engine request that was sent before it arrived, and
            // that asked for another TTL. So the TTL is reduced by the time in between, and capped at `first`, the short first
            // lease that this HTTP request asked for.
            let ttl = ttl.saturating_sub(received.since(sent)).min(first.unwrap_or(Duration::MAX));
            let Lease { ttl_ms, renew_in_ms } = Lease::new(ttl);
            let waited_ms = millis(waited.saturating_sub(drift(waited)));
            Ok(Json(Acquired::Held { key, home, token: token.get(), waited_ms, ttl_ms, renew_in_ms })
                .into_response())
        }
        Status::Queued { ahead, since, ttl } => {
            let place_ms = millis((since.unwrap_or(now) + ttl).since(now));
            Ok((StatusCode::ACCEPTED, Json(Acquired::Queued { home, ahead, place_ms })).into_response())
        }
        Status::Ended(End::Withdrawn) if keyed => Err(gone()),
        // This request did not give up itself, so another request with the same key has ended the claim.
        Status::Ended(End::Busy) if keyed && (!gives_up || now < received + wait) => Err(gone()),
        Status::Ended(End::Busy | End::Withdrawn) => Err(gave_up(service, &name, wait, now.since(received))),
        Status::Ended(End::Failed(problem)) => Err(problem),
        Status::Pending | Status::Trying => Err(unanswered("lock").into()),
    }
}

/// Waits for the lock until `until`. With `ends_with_try`, a wait that times out ends with one last try, which takes the claim
/// out of the queue unless it has been granted. Returns `Status::Pending` only if the engine has not answered at all.
async fn poll(
    service: &Service,
    subscription: &mut Subscription,
    until: Moment,
    ends_with_try: bool,
) -> Status {
    if until > service.env.now()
        && let Some(ended) = service.long_poll(until, subscription.ended()).await
    {
        return ended;
    }
    // Gives up only if the wait is really over. A poll also ends early when the service is stopping, and the caller then
    // continues to wait at another replica.
    if ends_with_try && until <= service.env.now() {
        subscription.give_up();
    }
    // Allows two timeouts, because the claim's background task may first wait for the limit on requests in flight, and then for
    // the engine's reply.
    let give_up = service.env.now() + ENGINE_TIMEOUT * 2;
    service.env.clock.in_time(give_up, subscription.answered()).await.unwrap_or(Status::Pending)
}

/// The error for a request that gives up without the lock. It also records the outcome in the metrics.
fn gave_up(service: &Service, name: &Name, wait: Duration, waited: Duration) -> Problem {
    if waited < wait {
        service.metrics.wait_ended(name, "withdrawn", waited);
        return Problem::new(Code::Unavailable, "the service is stopping; repeat the request");
    }
    service.metrics.wait_ended(name, if wait.is_zero() { "busy" } else { "timed_out" }, waited);
    Problem::new(
        Code::Busy,
        format!("`{name}` is taken; retry later, or wait for it with `wait_ms` and a `key`"),
    )
}
