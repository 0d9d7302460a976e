//! `GET /metrics`.

use std::sync::Arc;

use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};

use crate::http::extract::Caller;
use crate::service::Service;

/// Read the metrics
///
/// Needs the right `read`. Only other scrapes and dashboards can delay it, so that an overload shows in the metrics.
#[cfg_attr(test, utoipa::path(
    get, path = "/metrics", tag = "operations",
    responses(
        (status = 200, description = "The metrics, in Prometheus's text format.", body = String),
        (status = 429, description = "Too many scrapes are in progress. Retry later."),
    ),
))]
pub(super) async fn metrics(State(service): State<Arc<Service>>, Caller(principal): Caller) -> Response {
    let content_type = [(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")];
    (content_type, service.render_metrics(&principal).await).into_response()
}
