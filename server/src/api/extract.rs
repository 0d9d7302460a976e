//! The parts of a request. Each is refused with a [`Problem`].

use std::error::Error;
use std::sync::Arc;

use axum::extract::{FromRequest, FromRequestParts, Query, Request};
use axum::http::StatusCode;
use axum::http::request::Parts;
use leasehold::remote::wire::{Code, Problem};
use leasehold::url::format_duration;
use serde::de::DeserializeOwned;

use super::reply::Failure;
use super::{BATCH_BODY_MAX, BODY_MAX};
use crate::access::Principal;
use crate::service::Service;
use crate::terms::invalid;

/// The authenticated caller.
pub(crate) struct Caller(pub(crate) Arc<Principal>);

impl FromRequestParts<Arc<Service>> for Caller {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, service: &Arc<Service>) -> Result<Self, Failure> {
        Ok(Self(service.access.authenticate(parts)?))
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

/// A JSON body. Its content type must say so, because a web page can send other types to any address without permission.
pub(crate) struct Body<T>(pub(crate) T);

impl<T: DeserializeOwned> FromRequest<Arc<Service>> for Body<T> {
    type Rejection = Failure;

    async fn from_request(request: Request, service: &Arc<Service>) -> Result<Self, Failure> {
        let timeout = service.config.limits.read_timeout;
        let read = axum::Json::<T>::from_request(request, service);
        let problem = match service.env.clock.in_time(service.env.now() + timeout, read).await {
            Some(Ok(axum::Json(body))) => return Ok(Self(body)),
            Some(Err(error)) if error.status() == StatusCode::PAYLOAD_TOO_LARGE => Problem::new(
                Code::TooLarge,
                format!(
                    "the body is too large; the limit is {BODY_MAX} bytes, or {BATCH_BODY_MAX} for a batch"
                ),
            ),
            Some(Err(error)) if error.status() == StatusCode::UNSUPPORTED_MEDIA_TYPE => Problem::new(
                Code::NotJson,
                "the body is not declared as JSON; send `Content-Type: application/json`, as `curl --json` does",
            ),
            Some(Err(error)) => malformed("body", &error),
            None => Problem::new(
                Code::Timeout,
                format!(
                    "the body did not arrive within {}; send the request again",
                    format_duration(timeout)
                ),
            ),
        };
        Err(problem.into())
    }
}

fn malformed(part: &str, rejection: &dyn Error) -> Problem {
    let cause = rejection.source().unwrap_or(rejection);
    invalid(format!("the {part} is invalid: {cause}; `/openapi.json` describes it"))
}
