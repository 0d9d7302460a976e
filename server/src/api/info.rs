//! `GET /v1/info`.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use leasehold::remote::wire::{Costs, Description, Engine, Info, Route, millis};
use leasehold_core::claim::{RESERVATION_MAX, TTL_MAX};
use leasehold_core::engine::word;

use crate::http::extract::Caller;
use crate::queue::reservations::stamp_of;
use crate::service::Service;

/// Describe the service and the caller
///
/// Any valid bearer token may read it.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/info", tag = "read",
    responses(
        (status = 200, description = "The service, as the caller may use it.", body = Info),
    ),
))]
pub(super) async fn info(
    State(service): State<Arc<Service>>,
    Caller(principal): Caller,
) -> Json<Description> {
    let routes = service.engine.router().map(|router| router.routes()).unwrap_or_default();
    let route_costs = routes.iter().map(|route| Costs::from(&route.info)).collect();
    let routes = routes.iter().map(|route| Route {
        pattern: route.pattern.to_string(),
        sharded: route.sharded,
        ttl_ms: route.ttl.map(millis),
        max_ttl_ms: route.max_ttl.map(millis),
        fencing_required: route.fencing_required,
        connected: route.connected,
        engine: (&route.info).into(),
    });
    let mut engine = service.engine.info().clone();
    // A router has no warnings of its own.
    for tier in service.engine.router().map(|router| router.tiers()).unwrap_or_default() {
        engine.warn(tier.engine.info().findings.iter().map(|finding| finding.of(&tier.name)));
    }
    let info = Info {
        version: env!("CARGO_PKG_VERSION").into(),
        home: service.home.clone(),
        principal: principal.name.to_string(),
        stamp: Some(stamp_of(&principal.name)),
        rights: principal.rights.iter().map(word).collect(),
        prefixes: principal.prefixes.clone(),
        max_ttl_ms: millis(service.max_ttl(&principal).min(TTL_MAX)),
        max_reservation_ms: Some(millis(service.max_ttl(&principal).min(RESERVATION_MAX))),
        engine: Engine::from(&engine),
        engine_digest: Some(service.engine_digest.clone()),
        routes: routes.collect(),
    };
    Json(Description { info, costs: Costs::from(&engine), route_costs })
}
