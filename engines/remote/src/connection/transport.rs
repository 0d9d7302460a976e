//! One HTTP request to one address.

use std::net::SocketAddr;
use std::time::Duration;

use hyper::body::Bytes;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use hyper::{Method, Request, StatusCode};
use leasehold_core::credentials::Login;
use leasehold_core::credentials::logins::{Logins, Verdict};
use leasehold_core::kit::http::{Connector, Pool, Response};
use leasehold_core::{Env, Error, ErrorKind, Outcome, Result, tls};

use super::call::Call;
use crate::config::{Config, authorization};
use crate::error;
use crate::wire::{MISSING_HEADER, Problem};

/// How long an idle connection stays in the pool. This is shorter than the service's idle timeout, so that a request rarely gets
/// a connection that the service is closing.
const IDLE_MAX: Duration = Duration::from_secs(5);

/// What all connections to the service share.
pub(crate) struct Transport {
    pub(crate) addresses: Vec<String>,
    pub(crate) is_tls: bool,
    pub(crate) timeout: Duration,
    pub(crate) env: Env,
    logins: Logins,
    connector: Connector,
    /// A pool that keeps no connections, so that each request through it opens a new one.
    unpooled: Pool,
}

impl Transport {
    pub(crate) fn new(config: &Config, env: Env) -> Result<Self> {
        let tls = match &config.tls {
            Some((mode, files)) => tls::client_config(*mode, files)?,
            None => tls::settings(None)?,
        };
        // Connecting gets half of the request's timeout, so that it times out first. A failure to connect shows that nothing was
        // sent, whereas a request timeout leaves the outcome unknown.
        let connector = Connector::new(tls, None, config.timeout / 2);
        Ok(Self {
            addresses: config.addresses.clone(),
            is_tls: config.tls.is_some(),
            timeout: config.timeout,
            env,
            logins: config.logins()?,
            unpooled: connector.unpooled(),
            connector,
        })
    }

    pub(crate) fn new_pool(&self) -> Pool {
        self.connector.pool(IDLE_MAX)
    }

    /// Sends the call. If the connection breaks, it may have been stale, so the call is sent once more on a new connection. The
    /// caller must [settle](leasehold_core::kit::retry::Attempts::settle) the attempt that was answered, once it knows that
    /// attempt's outcome.
    pub(crate) async fn send(&self, pool: &Pool, address: usize, call: &Call) -> Result<Response> {
        match self.attempt(pool, address, call).await {
            Err(error) if error.is_transient() && error.outcome() == Outcome::Unknown => {
                Box::pin(self.attempt(&self.unpooled, address, call)).await
            }
            result => result,
        }
    }

    /// Sends the call, and repeats it if the bearer token is refused and has changed.
    async fn attempt(&self, pool: &Pool, address: usize, call: &Call) -> Result<Response> {
        let mut login = self.logins.for_request(&self.env).await?;
        loop {
            let response = pool.send(self.request(address, call, &login)?, &call.attempts).await;
            let response =
                response.map_err(|failure| error::no_response(call.operation, &failure, self.is_tls))?;
            let verdict = match response.head.status {
                StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Verdict::Refused,
                status if status.is_success() => Verdict::Accepted,
                _ => Verdict::Unknown,
            };
            let retry = login.retry_after(verdict).await;
            if matches!(retry, Ok(false)) {
                if let Some(missing) = missing_claims(&response) {
                    call.missing.get_or_init(|| missing);
                }
                return Ok(response);
            }
            // The attempt is known to have had no effect only if the service itself rejected it. A proxy may reject a request
            // after it has forwarded it.
            if serde_json::from_slice::<Problem>(&response.body).is_ok() {
                call.attempts.settle();
            }
            retry?;
        }
    }

    fn request(&self, address: usize, call: &Call, login: &Login) -> Result<Request<Bytes>> {
        let mut request = Request::builder().uri([&*self.addresses[address], &call.path].concat());
        if call.body.is_some() {
            request = request
                .method(Method::POST)
                .header(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        }
        if let Some(authorization) = authorization(login)? {
            request = request.header(AUTHORIZATION, authorization);
        }
        request.body(call.body.clone().unwrap_or_default()).map_err(|why| {
            Error::new(ErrorKind::InvalidInput, call.operation, format!("the request cannot be sent: {why}"))
        })
    }
}

/// Reads from [`MISSING_HEADER`] the batch positions of the claims that a `leave` found already missing. Returns `None` if the
/// response came through a proxy, because the proxy may have sent the request twice, and the first copy may be what removed the
/// claims.
fn missing_claims(response: &Response) -> Option<Vec<usize>> {
    let mut words = response.head.headers.get(MISSING_HEADER)?.to_str().ok()?.split(' ');
    // A dual-stack listener reports an IPv4 peer as an IPv4-mapped IPv6 address.
    let canonical = |address: SocketAddr| (address.ip().to_canonical(), address.port());
    let is_direct = canonical(words.next()?.parse().ok()?) == canonical(response.local_addr()?);
    is_direct.then(|| words.filter_map(|word| word.parse().ok()).collect())
}
