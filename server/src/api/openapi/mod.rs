//! `GET /openapi.json`. A test generates the document, so that the generator is not part of the binary.

#[cfg(test)]
mod generate;

use axum::http::header;
use axum::response::IntoResponse;

const DOCUMENT: &str = include_str!("../../../openapi.json");

/// Read this document
#[cfg_attr(test, utoipa::path(
    get, path = "/openapi.json", tag = "operations", security(()),
    responses((status = 200, description = "The OpenAPI document.", body = Object, content_type = "application/json")),
))]
pub(super) async fn openapi() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/json")], DOCUMENT)
}
