//! The HTTP routes. Every request first passes the middleware in [`admission`].
//!
//! - [`acquire`], [`hold`]: acquiring, renewing and releasing one lock.
//! - [`reservations`]: making, extending, ending and reading reservations.
//! - [`batch`], [`jobs`]: the requests of `leasehold://` clients.
//! - [`locks`], [`follow`], [`check`]: listing locks, following one lock, and checking a fencing token.
//! - [`admin`]: ending other principals' claims.
//! - [`info`], [`health`], [`scrape`], [`openapi`]: the service's description, health, metrics and OpenAPI document.

mod acquire;
mod admin;
pub(crate) mod admission;
mod batch;
mod check;
mod follow;
mod health;
mod hold;
mod info;
mod jobs;
mod locks;
mod openapi;
mod reservations;
mod scrape;

use std::sync::Arc;

use axum::routing::{get, post};
use axum::{Extension, Router, middleware};
use leasehold::remote::wire::{Code, Problem};

use crate::http::reply::Failure;
use crate::service::Service;

/// Builds the router. Each route that requires a bearer token also needs a rule in [`admission`].
pub(crate) fn router(service: Arc<Service>) -> Router {
    Router::new()
        .route("/v1/acquire", post(acquire::acquire))
        .route("/v1/renew", post(hold::renew))
        .route("/v1/release", post(hold::release))
        .route("/v1/reserve", post(reservations::reserve))
        .route("/v1/extend", post(reservations::extend))
        .route("/v1/end", post(reservations::end))
        .route("/v1/reservations", get(reservations::read))
        .route("/v1/batch/join", post(batch::join))
        .route("/v1/batch/refresh", post(batch::refresh))
        .route("/v1/batch/leave", post(batch::leave))
        .route("/v1/watch", post(batch::watch))
        .route("/v1/job", get(jobs::read))
        .route("/v1/job/swap", post(jobs::swap))
        .route("/v1/jobs", get(jobs::list))
        .route("/v1/info", get(info::info))
        .route("/v1/locks", get(locks::list))
        .route("/v1/lock", get(follow::follow).layer(Extension(Arc::new(follow::Followers::default()))))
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
        .layer(middleware::from_fn_with_state(Arc::clone(&service), admission::admit))
        .with_state(service)
}
