//! `POST /v1/check`.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use serde::{Deserialize, Serialize};

use crate::http::extract::{Body, Caller};
use crate::http::reply::Failure;
use crate::http::view::{check_token, has_token, known_millis};
use crate::service::Service;
use crate::state::load::FULL_READ;
use crate::tokens::right::Right;

/// The hold to check.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Check {
    /// The lock's name.
    name: String,
    /// The fencing token.
    token: u64,
}

/// The state of a hold when the engine was read.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct Checked {
    /// Whether a holder has this token.
    held: bool,
    /// Whether it is held but can no longer be renewed.
    revoked: bool,
    /// Present if it is held but its renewal is overdue.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    looks_dead: bool,
    /// How long it lasts without a renewal; null if it is not held, or if the engine does not know.
    ttl_left_ms: Option<u64>,
}

/// Check a fencing token
///
/// Reads from the engine whether the token still holds the lock. This is advice, not a fence: the hold can end before the
/// answer arrives. Needs the right `read`.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/check", tag = "read", request_body = Check,
    responses((status = 200, description = "The state of the hold.", body = Checked)),
))]
pub(super) async fn check(
    State(service): State<Arc<Service>>,
    Caller(principal): Caller,
    Body(request): Body<Check>,
) -> Result<Json<Checked>, Failure> {
    let name = service.check_name(&principal, Right::Read, &request.name)?;
    check_token("token", request.token)?;
    let (page, _turn) = service.read_lock(&principal.name, &name, FULL_READ).await?;
    let claims = page.queue(&name).map(|queue| queue.claims).unwrap_or_default();
    let holder = claims.iter().find(|claim| has_token(claim, request.token));
    Ok(Json(Checked {
        held: holder.is_some(),
        revoked: holder.is_some_and(|holder| holder.revoked),
        looks_dead: holder.is_some_and(leasehold::ClaimView::looks_dead),
        ttl_left_ms: holder.and_then(|holder| known_millis(holder.ttl_left)),
    }))
}
