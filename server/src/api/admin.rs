//! `POST /v1/unlock` and `POST /v1/remove`: an administrator ends another principal's claim, or a principal its own reservation.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use leasehold::remote::wire::{Code, Problem, Remove};
use leasehold::{ClaimId, ClaimRef, ClaimView, Manner, Name, Outcome, Query, ReservationView, Result, Token};
use leasehold_core::engine::word;
use serde::{Deserialize, Serialize};

use crate::access::Principal;
use crate::http::extract::{Body, Caller};
use crate::http::reply::Failure;
use crate::http::view::{check_token, has_token, known_millis};
use crate::queue::reservations::{is_own, not_own};
use crate::service::Service;
use crate::state::load::FULL_READ;
use crate::tokens::right::Right;

/// A request to end a hold by hand.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Unlock {
    /// The lock's name.
    name: String,
    /// The holder's fencing token.
    token: u64,
    /// Frees the lock at once, although the holder may still count on its lease. The default is to revoke the hold: it can no
    /// longer be renewed, and ends with its lease.
    force: Option<bool>,
}

/// A hold that was ended by hand.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct Unlocked {
    /// `revoke`, or `evict` if it was forced.
    manner: &'static str,
    /// The holder's label.
    owner: String,
    /// How long the holder may still count on its lease; null if unknown.
    ttl_left_ms: Option<u64>,
    /// How long the engine may still keep the hold; null if unknown.
    free_in_ms: Option<u64>,
    /// Raise the storage's fence to this token, so that it rejects the evicted holder. Null unless it was forced.
    raise_to: Option<u64>,
    /// The label of the client whose work under a reservation is being stopped. The lock is freed once it has.
    worker: Option<String>,
}

/// Unlock by hand
///
/// Ends the hold that has this fencing token, and logs that. Needs the right `admin`.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/unlock", tag = "admin", request_body = Unlock,
    responses(
        (status = 200, description = "The hold was revoked or evicted.", body = Unlocked),
        (status = 409, description = "The lock is held, but not with this token. Nothing was changed."),
        (status = 410, description = "The lock is not held. Nothing was changed."),
    ),
))]
pub(super) async fn unlock(
    State(service): State<Arc<Service>>,
    Caller(principal): Caller,
    Body(request): Body<Unlock>,
) -> Result<Json<Unlocked>, Failure> {
    let name = service.check_name(&principal, Right::Admin, &request.name)?;
    check_token("token", request.token)?;
    let dead_ttls = service.target(&name)?.info().dead_ttls;
    let turn = service.read_turn(&principal.name, Some(&name), FULL_READ).await?;
    let holder = find_holder(&service, &name, request.token).await?;
    let (claim, force) = (ClaimRef { name, id: holder.id }, request.force.unwrap_or_default());
    let audit = Audit::begin(&service, "unlock", &principal, &claim, Some(&holder), force);
    let (left, free_in, worker) = match holder.token.filter(|_| holder.meta.is_reservation() && !force) {
        Some(token) => {
            drop(turn);
            let ending = audit.end(end_reservation(&service, &principal, &claim.name, token).await)?;
            match ending.and_then(|view| Some((view.worker?, view.worker_ttl_left))) {
                Some((worker, left)) => (left, Some(Duration::ZERO), Some(worker.to_string())),
                None => (holder.ttl_left, None, None),
            }
        }
        None => {
            let left = audit.end(end_hold(&service, claim, &holder, force).await)?;
            (left, (!force).then(|| left.saturating_mul(dead_ttls)), None)
        }
    };
    // Rounds up to the next millisecond, because these durations are upper bounds.
    let at_most = |span: Duration| known_millis(span).map(|span_ms| span_ms.saturating_add(1));
    Ok(Json(Unlocked {
        manner: manner_word(force),
        owner: holder.meta.owner.to_string(),
        ttl_left_ms: at_most(left),
        free_in_ms: free_in.map_or(Some(0), at_most),
        raise_to: force.then(|| request.token + 1),
        worker,
    }))
}

/// Reads the lock's claims. Unlike other reads, it does not wait for a *turn*, the permit that limits concurrent reads. The
/// calling handler keeps one turn for all its reads, so that the request cannot be rejected for load halfway through.
async fn read_claims(service: &Service, name: &Name) -> Result<Vec<ClaimView>> {
    let queue = service.inspect(Query::exactly(name)).await?.queue(name);
    Ok(queue.map(|queue| queue.claims).unwrap_or_default())
}

async fn find_holder(service: &Service, name: &Name, token: u64) -> Result<ClaimView, Problem> {
    let claims = read_claims(service, name).await?;
    claims.iter().find(|claim| has_token(claim, token)).cloned().ok_or_else(|| {
        if !claims.iter().any(ClaimView::is_held) {
            return Problem::new(Code::Gone, format!("`{name}` is not held; there is nothing to unlock"));
        }
        let detail =
            format!("`{name}` is held, but not with the token {token}; `/v1/lock` shows its holders");
        Problem::new(Code::Conflict, detail)
    })
}

/// Revokes the hold, and evicts it too if `force` is set. Returns how long the holder may still rely on its lease. That time is read
/// after the revocation, so that no renewal can extend it.
async fn end_hold(service: &Service, claim: ClaimRef, holder: &ClaimView, force: bool) -> Result<Duration> {
    service.remove(claim.clone(), Manner::Revoke).await?;
    // The hold is revoked by now, so no later error may say that nothing was applied.
    let partly_done =
        |error: leasehold::Error| error.with_outcome(if force { Outcome::Unknown } else { Outcome::Applied });
    let claims = read_claims(service, &claim.name).await.map_err(partly_done)?;
    let left = claims.iter().find(|now| now.id == holder.id).unwrap_or(holder).ttl_left;
    if force {
        service.remove(claim, Manner::Evict).await.map_err(partly_done)?;
    }
    Ok(left)
}

/// Ends any principal's reservation. Returns `None` if it has ended meanwhile.
async fn end_reservation(
    service: &Arc<Service>,
    principal: &Principal,
    name: &Name,
    token: Token,
) -> Result<Option<ReservationView>> {
    let mutex = service.client(&principal.name, &principal.name, false)?.mutex(name.as_str())?;
    let Some(found) = service.in_time("unlock", mutex.find_reservation(token)).await?? else {
        return Ok(None);
    };
    service.end_reservation(found).await.map(Some)
}

/// Remove a claim by its id
///
/// Ends a holder or a waiter, and logs that. Needs the right `admin`, or `lock` for a reservation that the caller has made.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/remove", tag = "admin", request_body = Remove,
    responses(
        (status = 204, description = "The claim was revoked or evicted, or was not there."),
        (status = 409, description = "The engine refuses to end this claim."),
    ),
))]
pub(super) async fn remove(
    State(service): State<Arc<Service>>,
    Caller(principal): Caller,
    Body(request): Body<Remove>,
) -> Result<StatusCode, Failure> {
    let admin = principal.require(Right::Admin);
    let name = service.check_name(
        &principal,
        if admin.is_ok() { Right::Admin } else { Right::Lock },
        &request.name,
    )?;
    let id = parse_id(&request.id)?;
    let _turn = service.read_turn(&principal.name, Some(&name), FULL_READ).await?;
    let listed = read_claims(&service, &name).await?.into_iter().find(|claim| claim.id == id);
    let claim = ClaimRef { name, id };
    let manner = if request.force { Manner::Evict } else { Manner::Revoke };
    match listed.as_ref().map(|listed| &listed.meta).filter(|meta| meta.is_reservation()) {
        Some(meta) if is_own(meta, &principal) => {
            service.leave_one(claim, manner).await?;
            return Ok(StatusCode::NO_CONTENT);
        }
        Some(_) => admin.map_err(|_| not_own(&principal))?,
        None => admin?,
    }
    let audit = Audit::begin(&service, "remove", &principal, &claim, listed.as_ref(), request.force);
    audit.end(service.remove(claim, manner).await)?;
    Ok(StatusCode::NO_CONTENT)
}

/// Parses a claim id. It rejects a leading `+`, which [`ClaimId`]'s own parser accepts.
fn parse_id(text: &str) -> Result<ClaimId, Problem> {
    let id = text.parse().ok().filter(|_| !text.starts_with('+'));
    id.ok_or_else(|| {
        Problem::new(Code::Invalid, "`id` must be 32 hexadecimal digits; copy it from a listing")
    })
}

const fn manner_word(force: bool) -> &'static str {
    if force { "evict" } else { "revoke" }
}

/// One line of the audit log. It is written on drop, so that a request is logged even if a shutdown interrupts it.
struct Audit<'a> {
    service: &'a Service,
    action: String,
    outcome: Outcome,
}

impl<'a> Audit<'a> {
    fn begin(
        service: &'a Service,
        verb: &str,
        principal: &Principal,
        claim: &ClaimRef,
        listed: Option<&ClaimView>,
        force: bool,
    ) -> Self {
        // `Debug` quotes the text, and escapes control characters.
        let owner = listed.map_or_else(|| "none".into(), |claim| format!("{:?}", claim.meta.owner));
        let token =
            listed.and_then(|claim| claim.token).map_or_else(|| "none".into(), |token| token.to_string());
        let action = format!(
            "{verb}: principal={:?} name={:?} id={} token={token} owner={owner} manner={}",
            principal.name,
            claim.name,
            claim.id,
            manner_word(force)
        );
        Self { service, action, outcome: Outcome::Unknown }
    }

    fn end<T>(mut self, result: Result<T>) -> Result<T> {
        self.outcome = result.as_ref().map_or_else(leasehold::Error::outcome, |_| Outcome::Applied);
        result
    }
}

impl Drop for Audit<'_> {
    fn drop(&mut self) {
        self.service.log(log::Level::Warn, &format!("{} outcome={}", self.action, word(&self.outcome)));
    }
}
