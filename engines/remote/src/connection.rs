//! One HTTP request to one address.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use hyper::{Method, Request, StatusCode};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{CaptureConnection, HttpConnector, capture_connection};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use leasehold_core::{Env, Error, ErrorKind, Outcome, Result, tls};
use serde::Serialize;

use crate::config::Config;
use crate::error;

/// Shorter than the service keeps an idle connection, so that a request rarely meets one that is being closed.
const IDLE_MAX: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 256 << 20;

pub(crate) type Pool = Client<HttpsConnector<HttpConnector>, Full<Bytes>>;

/// A request that may be sent several times.
pub(crate) struct Call {
    pub(crate) operation: &'static str,
    path: String,
    body: Option<Bytes>,
    /// The attempts that were started and have no known outcome. An attempt that is dropped in flight stays counted.
    unsettled: AtomicU32,
}

impl Call {
    pub(crate) fn get(operation: &'static str, path: impl Into<String>) -> Self {
        Self { operation, path: path.into(), body: None, unsettled: AtomicU32::new(0) }
    }

    pub(crate) fn post(operation: &'static str, path: &str, body: &impl Serialize) -> Self {
        let body = serde_json::to_vec(body).expect("the wire types have only strings, numbers and lists");
        Self { body: Some(body.into()), ..Self::get(operation, path) }
    }

    /// Notes that the outcome of one attempt is known.
    pub(crate) fn settle(&self) {
        self.unsettled.fetch_sub(1, Relaxed);
    }

    /// Once an attempt may have been applied, the rejection of another proves nothing.
    pub(crate) fn with_outcome(&self, error: Error) -> Error {
        if self.unsettled.load(Relaxed) > 0 { error.with_outcome(Outcome::Unknown) } else { error }
    }
}

pub(crate) struct Response {
    pub(crate) status: StatusCode,
    pub(crate) body: Bytes,
    connection: CaptureConnection,
}

impl Response {
    /// Takes the connection out of its pool. A load balancer may choose another replica for the next one.
    pub(crate) fn close_connection(&self) {
        if let Some(connection) = &*self.connection.connection_metadata() {
            connection.poison();
        }
    }
}

/// What all connections to the service share.
pub(crate) struct Transport {
    pub(crate) addresses: Vec<String>,
    pub(crate) is_tls: bool,
    pub(crate) timeout: Duration,
    pub(crate) env: Env,
    authorization: Option<HeaderValue>,
    connector: HttpsConnector<HttpConnector>,
    /// Opens a new connection for each request.
    unpooled: Pool,
}

impl Transport {
    pub(crate) fn new(config: &Config, env: Env) -> Result<Self> {
        let tls = match &config.tls {
            Some((mode, files)) => tls::client_config(*mode, files)?,
            None => tls::settings(None)?,
        };
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        // Before the request's own timeout, which cannot tell that nothing was sent.
        tcp.set_connect_timeout(Some(config.timeout / 2));
        tcp.enforce_http(false);
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(tls)
            .https_or_http()
            .enable_http1()
            .wrap_connector(tcp);
        Ok(Self {
            addresses: config.addresses.clone(),
            is_tls: config.tls.is_some(),
            timeout: config.timeout,
            env,
            authorization: config.authorization()?,
            unpooled: Client::builder(TokioExecutor::new())
                .pool_max_idle_per_host(0)
                .build(connector.clone()),
            connector,
        })
    }

    pub(crate) fn new_pool(&self) -> Pool {
        let mut builder = Client::builder(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_MAX).build(self.connector.clone())
    }

    /// Sends the call. If the connection breaks, it may have been a stale one, so the call is sent once more on a new connection.
    /// The caller [settles](Call::settle) the attempt that was answered.
    pub(crate) async fn send(&self, pool: &Pool, address: usize, call: &Call) -> Result<Response> {
        match self.attempt(pool, address, call).await {
            Err(error) if error.is_transient() && error.outcome() == Outcome::Unknown => {
                Box::pin(self.attempt(&self.unpooled, address, call)).await
            }
            result => result,
        }
    }

    async fn attempt(&self, pool: &Pool, address: usize, call: &Call) -> Result<Response> {
        let mut request = self.request(address, call)?;
        let connection = capture_connection(&mut request);
        call.unsettled.fetch_add(1, Relaxed);
        let (head, body) = match pool.request(request).await {
            Ok(response) => response.into_parts(),
            Err(why) if why.is_connect() => {
                call.settle();
                return Err(error::not_reached(call.operation, &why));
            }
            Err(why) => return Err(error::broken(call.operation, &why, self.is_tls)),
        };
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
        let body = body.map_err(|why| error::broken(call.operation, &*why, self.is_tls))?.to_bytes();
        Ok(Response { status: head.status, body, connection })
    }

    fn request(&self, address: usize, call: &Call) -> Result<Request<Full<Bytes>>> {
        let mut request = Request::builder().uri([&*self.addresses[address], &call.path].concat());
        if call.body.is_some() {
            request = request
                .method(Method::POST)
                .header(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        }
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        request.body(Full::new(call.body.clone().unwrap_or_default())).map_err(|why| {
            Error::new(ErrorKind::InvalidInput, call.operation, format!("the request cannot be sent: {why}"))
        })
    }
}
