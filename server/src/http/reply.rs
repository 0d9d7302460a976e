//! A [`Problem`] as an HTTP response.

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use leasehold::remote::wire::{Code, Problem};

/// The error of a handler.
#[derive(Debug)]
pub(crate) struct Failure(pub(crate) Problem);

impl<T: Into<Problem>> From<T> for Failure {
    fn from(problem: T) -> Self {
        Self(problem.into())
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let Self(problem) = self;
        let extra = match problem.code {
            Code::Unauthenticated => Some((header::WWW_AUTHENTICATE, "Bearer")),
            Code::Limit | Code::QueueFull | Code::Unavailable => Some((header::RETRY_AFTER, "1")),
            // Closes the connection, because a load balancer may send a new connection to another replica.
            Code::WrongReplica => Some((header::CONNECTION, "close")),
            _ => None,
        };
        let status = StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut response = (status, Json(problem)).into_response();
        for (name, value) in extra.into_iter().chain([(header::CONTENT_TYPE, "application/problem+json")]) {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        response
    }
}
