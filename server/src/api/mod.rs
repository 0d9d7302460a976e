//! The HTTP routes.

mod acquire;
mod admin;
mod batch;
mod check;
pub(crate) mod extract;
mod follow;
mod health;
mod hold;
mod info;
mod locks;
mod openapi;
pub(crate) mod reply;
mod scrape;
pub(crate) mod view;

use std::sync::Arc;

use axum::extract::DefaultBodyLimit;
use axum::routing::{get, post};
use axum::{Extension, Router, middleware};
use leasehold::remote::wire::{Code, Problem};

use crate::service::Service;
use reply::Failure;

/// The largest body of a request for one claim, in bytes.
const BODY_MAX: usize = 16 * 1024;
/// The largest body of a batch, in bytes.
const BATCH_BODY_MAX: usize = 1024 * 1024;

pub(crate) fn router(service: Arc<Service>) -> Router {
    let batch_limit = DefaultBodyLimit::max(BATCH_BODY_MAX);
    Router::new()
        .route("/v1/acquire", post(acquire::acquire))
        .route("/v1/renew", post(hold::renew))
        .route("/v1/release", post(hold::release))
        .route("/v1/batch/join", post(batch::join).layer(batch_limit))
        .route("/v1/batch/refresh", post(batch::refresh).layer(batch_limit))
        .route("/v1/batch/leave", post(batch::leave).layer(batch_limit))
        .route("/v1/watch", post(batch::watch))
        .route("/v1/info", get(info::info))
        .route("/v1/locks", get(locks::list))
        .route("/v1/lock", get(follow::follow).layer(Extension(Arc::new(follow::Followers::new()))))
        .route("/v1/check", post(check::check))
        .route("/v1/unlock", post(admin::unlock))
        .route("/v1/remove", post(admin::remove))
        .route("/healthz", get(health::alive))
        .route("/readyz", get(health::ready).layer(Extension(Arc::new(health::Readiness::default()))))
        .route("/metrics", get(scrape::metrics))
        .route("/openapi.json", get(openapi::openapi))
        .merge(crate::dashboard::routes())
        .fallback(async || {
            Failure(Problem::new(Code::NotFound, "there is no such route; `/openapi.json` lists them"))
        })
        .method_not_allowed_fallback(async || {
            Failure(Problem::new(
                Code::MethodNotAllowed,
                "the route takes another method; see the `Allow` header",
            ))
        })
        .layer(DefaultBodyLimit::max(BODY_MAX))
        .layer(middleware::from_fn_with_state(Arc::clone(&service), scrape::count))
        .with_state(service)
}
