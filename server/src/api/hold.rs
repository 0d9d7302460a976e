//! `POST /v1/renew` and `POST /v1/release`.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use leasehold::client::rules::drift;
use leasehold::remote::wire::{Code, Problem, millis};
use leasehold::{Manner, Outcome, Refresh, Standing};
use serde::{Deserialize, Serialize};

use super::extract::{Body, Caller};
use super::reply::Failure;
use super::view::check_token;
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
    let ask = [Refresh { claim: own.claim, ttl: asked, raise: None }];
    let result = match service.refresh(&principal.name, &ask).await.only() {
        Ok((_, Standing::Held { token, ttl })) if token.get() == request.token => {
            Ok(Lease::new(ttl.min(asked)))
        }
        // A failover may have lost the grant, or a late request may have queued the claim again after its hold ended.
        Ok((_, Standing::Queued { .. })) => {
            let detail = "the engine has this claim as waiting; keep the old deadline, and retry";
            Err(Problem::new(Code::Unavailable, detail).with_outcome(Outcome::Unknown))
        }
        Ok(_) => {
            let detail = "the hold with this key and token has expired, or was released or revoked; stop the work under it";
            Err(Problem::new(Code::Gone, detail))
        }
        Err(error) => Err(error.into()),
    };
    service.metrics.renewal(&ask[0].claim.name, result.is_ok());
    Ok(Json(result?))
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
    let own =
        service.own_claim(&principal, &request.name, &request.key, &request.home.unwrap_or_default())?;
    let manner = if request.cancel.unwrap_or_default() { Manner::Evict } else { Manner::Release };
    service.waiters.cancel(own.claim.id).await;
    service.leave_one(own.claim, manner).await?;
    Ok(StatusCode::NO_CONTENT)
}
