//! `POST /v1/renew` and `POST /v1/release`.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use leasehold::remote::wire::{Code, Problem, millis};
use leasehold::{Manner, Outcome, Token};
use leasehold_core::client::rules::drift;
use leasehold_core::{Refresh, Standing};
use serde::{Deserialize, Serialize};

use crate::http::extract::{Body, Caller};
use crate::http::reply::Failure;
use crate::http::view::check_token;
use crate::queue::key::OwnClaim;
use crate::service::Service;

/// A request to extend a lease.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Renew {
    /// The lock's name.
    name: String,
    /// The `key` of the acquisition.
    key: String,
    /// The `home` of the acquisition.
    home: Option<String>,
    /// The `token` of the acquisition.
    token: u64,
    /// How long the lease is to last from now.
    ttl_ms: u64,
}

/// A renewed lease. It lasts until the caller's own clock before sending plus `ttl_ms`.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct Lease {
    /// How long the lease lasts. It can be less than was asked for.
    pub(super) ttl_ms: u64,
    /// When to renew it.
    pub(super) renew_in_ms: u64,
}

impl Lease {
    /// The lease for a hold that the engine keeps for `ttl`, less the margin for clock drift.
    pub(super) fn new(ttl: Duration) -> Self {
        let ttl_ms = millis(ttl.saturating_sub(drift(ttl)));
        Self { ttl_ms, renew_in_ms: ttl_ms / 3 }
    }
}

/// A request to release a lock, or to stop waiting for it.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Release {
    /// The lock's name.
    name: String,
    /// The `key` of the acquisition.
    key: String,
    /// The `home` of the acquisition.
    home: Option<String>,
    /// Ends the claim regardless of its minimum hold, for a caller that gives up before it has begun its work.
    cancel: Option<bool>,
}

/// Renew a lease
///
/// It never revives a lost lock. Needs the right `lock`.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/renew", tag = "lock", request_body = Renew,
    responses(
        (status = 200, description = "The new lease.", body = Lease),
        (status = 410, description = "The hold has ended for good. Stop the work under it."),
        (status = 421, description = "The claim is bound to another replica. Try the others; the old deadline stands."),
    ),
))]
pub(super) async fn renew(
    State(service): State<Arc<Service>>,
    Caller(principal): Caller,
    Body(request): Body<Renew>,
) -> Result<Json<Lease>, Failure> {
    let own =
        service.own_claim(&principal, &request.name, &request.key, &request.home.unwrap_or_default())?;
    check_token("token", request.token)?;
    let asked = service.check_ttl(&principal, &own.target, request.ttl_ms)?;
    let result = extend(&service, &principal.name, &own, request.token, asked).await;
    service.metrics.renewal(&own.claim.name, result.is_ok());
    Ok(Json(result?))
}

async fn extend(
    service: &Arc<Service>,
    principal: &Arc<str>,
    own: &OwnClaim<'_>,
    token: u64,
    asked: Duration,
) -> Result<Lease, Problem> {
    service.check_home(own).await?;
    // Verifies the token before renewing, by asking the engine if this replica does not know the token. The engine renews by id
    // alone, and a request with a wrong token must not extend the hold.
    if service.claims.token(own.claim.id).map(Token::get) != Some(token) {
        let standing = service.probe(&own.claim).await?;
        if standing == Standing::Gone {
            service.report_gone(&[(own, token)]).await;
        }
        held_for(standing, token)?;
    }
    let refresh = [Refresh { claim: own.claim.clone(), ttl: asked, raise: None }];
    let ttl = held_for(service.refresh(principal, &refresh).await.only()?.1, token)?;
    if service.promise(&own.claim, own.home, None) { Ok(Lease::new(ttl.min(asked))) } else { Err(lost()) }
}

/// Returns how long the engine keeps the hold. Fails unless the claim is held with the expected token.
fn held_for(standing: Standing, expected: u64) -> Result<Duration, Problem> {
    match standing {
        Standing::Held { token, ttl } if token.get() == expected => Ok(ttl),
        // A failover may have lost the grant, or a late request may have queued the claim again after its hold ended.
        Standing::Queued { .. } => {
            let detail = "the engine has this claim as waiting; keep the old deadline, and retry";
            Err(Problem::new(Code::Unavailable, detail).with_outcome(Outcome::Unknown))
        }
        _ => Err(lost()),
    }
}

fn lost() -> Problem {
    let detail =
        "the hold with this key and token has expired, or was released or revoked; stop the work under it";
    Problem::new(Code::Gone, detail)
}

/// Release a lock
///
/// It also withdraws a waiting claim. Needs the right `lock`.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/release", tag = "lock", request_body = Release,
    responses(
        (status = 204, description = "The claim has ended, or was not there."),
        (status = 421, description = "The claim is bound to another replica. Try the others."),
    ),
))]
pub(super) async fn release(
    State(service): State<Arc<Service>>,
    Caller(principal): Caller,
    Body(request): Body<Release>,
) -> Result<StatusCode, Failure> {
    let mut own =
        service.own_claim(&principal, &request.name, &request.key, &request.home.unwrap_or_default())?;
    service.check_home(&own).await?;
    let manner = if request.cancel.unwrap_or_default() { Manner::Evict } else { Manner::Release };
    service.claims.mark_released(own.claim.id, service.env.now());
    service.waiters.cancel(own.claim.id).await;
    if !own.home.is_empty() {
        own.claim.id = service.current_id(own.claim.id);
    }
    service.leave_one(own.claim, manner).await?;
    Ok(StatusCode::NO_CONTENT)
}
