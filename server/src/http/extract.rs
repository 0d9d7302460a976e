//! Extractors for the parts of a request. Each rejects an invalid request with a [`Problem`].

use std::error::Error;
use std::sync::Arc;

use axum::extract::{FromRequest, FromRequestParts, Query, Request};
use axum::http::StatusCode;
use axum::http::request::Parts;
use leasehold::remote::wire::{Code, Problem};
use serde::de::DeserializeOwned;

use super::reply::Failure;
use crate::access::Principal;
use crate::queue::terms::invalid;
use crate::service::Service;

/// The caller, which the middleware in `api::admission` has authenticated.
pub(crate) struct Caller(pub(crate) Arc<Principal>);

impl FromRequestParts<Arc<Service>> for Caller {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, _: &Arc<Service>) -> Result<Self, Failure> {
        let principal = parts.extensions.remove().map(Self);
        principal.ok_or_else(|| Problem::new(Code::Internal, "the route has no rule for admission").into())
    }
}

/// The parameters in the query.
pub(crate) struct Params<T>(pub(crate) T);

impl<T: DeserializeOwned> FromRequestParts<Arc<Service>> for Params<T> {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, _: &Arc<Service>) -> Result<Self, Failure> {
        let Query(params) = Query::try_from_uri(&parts.uri).map_err(|error| malformed("query", &error))?;
        Ok(Self(params))
    }
}

/// A JSON body. The request must declare it as JSON, because a web page can send other content types to any address without a
/// CORS preflight.
pub(crate) struct Body<T>(pub(crate) T);

impl<T: DeserializeOwned> FromRequest<Arc<Service>> for Body<T> {
    type Rejection = Failure;

    async fn from_request(request: Request, service: &Arc<Service>) -> Result<Self, Failure> {
        let problem = match axum::Json::<T>::from_request(request, service).await {
            Ok(axum::Json(body)) => return Ok(Self(body)),
            Err(error) if error.status() == StatusCode::UNSUPPORTED_MEDIA_TYPE => Problem::new(
                Code::NotJson,
                "the body is not declared as JSON; send `Content-Type: application/json`, as `curl --json` does",
            ),
            Err(error) => malformed("body", &error),
        };
        Err(problem.into())
    }
}

fn malformed(part: &str, rejection: &dyn Error) -> Problem {
    let cause = rejection.source().unwrap_or(rejection);
    invalid(format!("the {part} is invalid: {cause}; `/openapi.json` describes it"))
}
