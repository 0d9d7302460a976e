//! The middleware in front of all routes. It checks the caller, the caller's rights and the limits, and only then reads the body.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{MatchedPath, Request, State};
use axum::http::Method;
use axum::http::request::Parts;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures_util::{FutureExt, StreamExt};
use leasehold::remote::wire::{Code, Problem};
use leasehold::url::format_duration;

use crate::access::Principal;
use crate::http::reply::Failure;
use crate::queue::terms::invalid;
use crate::service::Service;
use crate::state::turns::Turn;
use crate::tokens::right::Right;

/// The largest body of a request for one claim, in bytes. A larger body is read only after the request has got a `Turn`, a permit
/// that limits the memory for large bodies.
const BODY_MAX: usize = 16 * 1024;
/// The largest body of a batch or a job record, in bytes.
const BATCH_BODY_MAX: usize = 1024 * 1024;

/// The right that a route requires, and the limits that apply to it.
#[derive(Clone, Copy)]
struct Rule {
    right: Option<Right>,
    cost: Cost,
    /// The maximum size of the body in bytes; 0 if the route ignores the body.
    body_max: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cost {
    /// The request is never rejected because of load.
    Free,
    /// The request counts towards the limits on open requests.
    Open,
    /// Like `Open`, and the request also holds a `Turn` (a permit) from `Load::reports` until its response is written.
    Report,
    /// Like `Report`, but the request counts as open only if it has to wait for that permit. So the metrics can still be scraped
    /// when the limit on open requests has been reached, and show the overload.
    Scrape,
}

impl Rule {
    /// Returns the rule for the request's route. Returns `None` if that route needs no bearer token, or if no route matches.
    fn of(request: &Parts) -> Option<Self> {
        use {Cost::*, Right::*};
        let method = if request.method == Method::HEAD { "GET" } else { request.method.as_str() };
        let (right, cost, body_max) = match (method, request.uri.path()) {
            ("POST", "/v1/acquire" | "/v1/watch") => (Some(Lock), Open, BODY_MAX),
            ("POST", "/v1/reserve" | "/v1/extend" | "/v1/end") => (Some(Lock), Open, BODY_MAX),
            ("POST", "/v1/renew" | "/v1/release") => (Some(Lock), Free, BODY_MAX),
            ("POST", "/v1/batch/join" | "/v1/job/swap") => (Some(Lock), Open, BATCH_BODY_MAX),
            ("POST", "/v1/batch/refresh" | "/v1/batch/leave") => (Some(Lock), Free, BATCH_BODY_MAX),
            ("POST", "/v1/unlock" | "/v1/remove") => (Some(Admin), Open, BODY_MAX),
            ("POST", "/v1/check") => (Some(Read), Open, BODY_MAX),
            ("GET", "/v1/locks" | "/v1/lock" | "/v1/jobs" | "/v1/reservations") => (Some(Read), Open, 0),
            // The handler accepts either of two rights.
            ("GET", "/v1/job") => (None, Open, 0),
            ("GET", "/dashboard/overview") => (Some(Read), Report, 0),
            ("GET", "/metrics") => (Some(Read), Scrape, 0),
            ("GET", "/v1/info") => (None, Free, 0),
            _ => return None,
        };
        Some(Self { right, cost, body_max })
    }
}

/// Whether a fully received request is completed even if its client has disconnected. The readiness probe is included so that an
/// engine that hangs is logged even if the prober gives up first.
pub(crate) fn survives_hang_up(path: &str) -> bool {
    [
        "/v1/renew",
        "/v1/release",
        "/v1/batch/refresh",
        "/v1/batch/leave",
        "/v1/end",
        "/v1/unlock",
        "/v1/remove",
        "/readyz",
    ]
    .contains(&path)
}

pub(super) async fn admit(State(service): State<Arc<Service>>, request: Request, next: Next) -> Response {
    let route = request.extensions().get::<MatchedPath>().cloned();
    let (parts, body) = request.into_parts();
    let mut caller = None;
    let result = match Rule::of(&parts) {
        None => Ok(next.run(Request::from_parts(parts, body)).await),
        Some(rule) => match authorize(&service, &parts, rule, &mut caller) {
            Ok(principal) => serve(&service, &principal, rule, Request::from_parts(parts, body), next).await,
            Err(refusal) => Err(refusal),
        },
    };
    let response = result.map_err(Failure).into_response();
    let route = route.as_ref().map_or("other", MatchedPath::as_str);
    service.metrics.http_request(caller, route, response.status().as_u16());
    response
}

/// Authenticates the request and checks the route's right, and logs a rejection. It sets `caller` for the metrics even if the
/// principal lacks the right.
fn authorize(
    service: &Service,
    request: &Parts,
    rule: Rule,
    caller: &mut Option<Arc<str>>,
) -> Result<Arc<Principal>, Problem> {
    let allowed = service.access.authenticate(request).and_then(|principal| {
        *caller = Some(Arc::clone(&principal.name));
        // The handler lets a principal remove its own reservation.
        let may_own = request.uri.path() == "/v1/remove" && principal.rights.contains(&Right::Lock);
        rule.right.filter(|_| !may_own).map_or(Ok(()), |right| principal.require(right)).map(|()| principal)
    });
    // `detail` never quotes the request. So it contains no secret, and it has few distinct values, so it is safe to pass to
    // `warn_throttled`, which remembers every distinct value.
    allowed.inspect_err(|Problem { detail, .. }| {
        let peer = request.extensions.get::<SocketAddr>().map(|peer| format!(" from {}", peer.ip()));
        let line = format!("refused `{}`{}: {detail}", request.uri.path(), peer.unwrap_or_default());
        service.warn_throttled(detail, &line);
    })
}

async fn serve(
    service: &Service,
    principal: &Arc<Principal>,
    rule: Rule,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let (load, name) = (&service.load, &principal.name);
    let report = (rule.cost == Cost::Scrape).then(|| load.reports.take(name, 1).now_or_never()).flatten();
    let _open = (rule.cost != Cost::Free && report.is_none()).then(|| load.admit(name)).transpose()?;
    let (mut parts, body) = request.into_parts();
    let (body, body_turn) = read_in_time(service, name, body, rule.body_max).await?;
    parts.extensions.insert(Arc::clone(principal));
    let handler = next.run(Request::from_parts(parts, body.into()));
    let (response, turn) = match (rule.cost, body_turn) {
        (Cost::Report | Cost::Scrape, _) => match report {
            Some(turn) => turn.run(handler).await?,
            None => service.report_turn(name).await?.run(handler).await?,
        },
        // Keeps the permit for a large request body until the response is written, because an error response may quote much of
        // that body.
        (_, Some(turn)) => (handler.await, turn),
        (_, None) => return Ok(handler.await),
    };
    keep_until_written(response, turn).await
}

async fn read_in_time(
    service: &Service,
    principal: &Arc<str>,
    body: Body,
    max: usize,
) -> Result<(Vec<u8>, Option<Turn>), Problem> {
    if max == 0 {
        return Ok((Vec::new(), None));
    }
    let declared = body.size_hint().exact().map(|length| usize::try_from(length).unwrap_or(usize::MAX));
    let reserved = declared.unwrap_or(max);
    if reserved > max {
        return Err(too_large());
    }
    let read = async {
        let turn = match reserved {
            ..=BODY_MAX => None,
            _ => Some(service.load.bodies.take(principal, reserved as u32).await),
        };
        Ok((read(body, declared.unwrap_or_default(), max).await?, turn))
    };
    let timeout = service.config.limits.read_timeout;
    service.env.clock.in_time(service.env.now() + timeout, read).await.unwrap_or_else(|| {
        let detail =
            format!("the body did not arrive within {}; send the request again", format_duration(timeout));
        Err(Problem::new(Code::Timeout, detail))
    })
}

/// Reads the body into one buffer. The chunks are copied, because even a short chunk would keep a whole read buffer alive.
async fn read(body: Body, expected: usize, max: usize) -> Result<Vec<u8>, Problem> {
    let (mut chunks, mut bytes) = (body.into_data_stream(), Vec::with_capacity(expected));
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|why| invalid(format!("the body is incomplete: {why}; send it again")))?;
        if bytes.len() + chunk.len() > max {
            return Err(too_large());
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

fn too_large() -> Problem {
    let detail = format!(
        "the body is too large; the limit is {BODY_MAX} bytes, or {BATCH_BODY_MAX} for a batch or a job record"
    );
    Problem::new(Code::TooLarge, detail)
}

/// Keeps `turn`, a permit for costly work, until the response has been written. The permit is moved into the response's bytes,
/// which the connection drops after writing them.
pub(super) async fn keep_until_written(response: Response, turn: Turn) -> Result<Response, Problem> {
    struct Kept {
        bytes: Bytes,
        _turn: Turn,
    }
    impl AsRef<[u8]> for Kept {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    let (parts, body) = response.into_parts();
    let bytes = axum::body::to_bytes(body, usize::MAX).await;
    let bytes =
        bytes.map_err(|why| Problem::new(Code::Internal, format!("the response has failed: {why}")))?;
    Ok(Response::from_parts(parts, Bytes::from_owner(Kept { bytes, _turn: turn }).into()))
}
