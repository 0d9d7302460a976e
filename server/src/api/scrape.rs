//! `GET /metrics`, and the middleware that counts all requests.

use std::sync::Arc;

use axum::extract::{MatchedPath, Request, State};
use axum::http::header;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use super::extract::Caller;
use super::reply::Failure;
use crate::access::Right;
use crate::service::Service;

/// Read the metrics
///
/// Needs the right `read`. It is never refused for load, so that an overload shows in the metrics.
#[cfg_attr(test, utoipa::path(
    get, path = "/metrics", tag = "operations",
    responses((status = 200, description = "The metrics, in Prometheus's text format.", body = String)),
))]
pub(super) async fn metrics(
    State(service): State<Arc<Service>>,
    Caller(principal): Caller,
) -> Result<Response, Failure> {
    principal.require(Right::Read)?;
    let content_type = [(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")];
    Ok((content_type, service.render_metrics().await).into_response())
}

pub(super) async fn count(State(service): State<Arc<Service>>, request: Request, next: Next) -> Response {
    let route = request.extensions().get::<MatchedPath>().cloned();
    let response = next.run(request).await;
    service
        .metrics
        .http_request(route.as_ref().map_or("other", MatchedPath::as_str), response.status().as_u16());
    response
}
