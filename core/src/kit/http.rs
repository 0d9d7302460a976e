//! An HTTP/1.1 client for small requests and responses, over TCP or TLS. It needs the feature `http`.
//!
//! It sends each request once, and distinguishes a request that was not sent from one whose outcome is unknown. The caller
//! is responsible for timeouts, retries and [`failover`].

use std::error::Error as StdError;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::{Duration, UNIX_EPOCH};
use std::{fmt, io, iter, vec};

use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use http_body_util::{BodyExt, Full, Limited};
use hyper::Request;
use hyper::body::{Bytes, Incoming};
use hyper::header::DATE;
use hyper::http::response::Parts;
use hyper_rustls::{FixedServerNameResolver, HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::client::legacy::connect::{CaptureConnection, HttpConnector, HttpInfo, capture_connection};
use hyper_util::client::legacy::{Builder, Client};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;

use super::retry::Attempts;
use super::{Work, failover};
use crate::sync::Unpoisoned;

const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// A suffix for the error about an unreachable server, if the environment sends other programs through a proxy.
pub fn proxy_note() -> String {
    let is_set = |name: &&str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let name = ["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy"].into_iter().find(is_set);
    name.map(|name| format!("; leasehold does not use {name}, and needs a direct route")).unwrap_or_default()
}

/// Resolves host names. It replaces hyper's default resolver, which panics if its thread cannot start.
#[derive(Clone, Debug)]
struct Resolver;

impl tower_service::Service<Name> for Resolver {
    type Response = vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = Work<io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        Box::pin(async move { Ok(failover::resolve(name.as_str(), 0).await?.into_iter()) })
    }
}

type Https = HttpsConnector<HttpConnector<Resolver>>;

/// Opens connections. A request's scheme decides whether TLS is used.
#[derive(Clone, Debug)]
pub struct Connector(Https);

impl Connector {
    /// TLS verifies `server_name`, or else the host of each request. `timeout` limits the TCP handshake.
    pub fn new(tls: ClientConfig, server_name: Option<ServerName<'static>>, timeout: Duration) -> Self {
        let mut tcp = HttpConnector::new_with_resolver(Resolver);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(timeout));
        tcp.enforce_http(false);
        let mut https = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http();
        if let Some(name) = server_name {
            https = https.with_server_name_resolver(FixedServerNameResolver::new(name));
        }
        Self(https.enable_http1().wrap_connector(tcp))
    }

    /// A new pool, which closes a connection that has been idle for `idle_max`.
    pub fn pool(&self, idle_max: Duration) -> Pool {
        let mut builder = Builder::new(TokioExecutor::new());
        Pool::new(builder.pool_timer(TokioTimer::new()).pool_idle_timeout(idle_max), self)
    }

    /// A pool that keeps nothing, so that each request gets a new connection.
    pub fn unpooled(&self) -> Pool {
        Pool::new(Builder::new(TokioExecutor::new()).pool_max_idle_per_host(0), self)
    }
}

/// A pool of connections by host and port. Each request in flight has its own connection.
#[derive(Debug)]
pub struct Pool {
    client: Mutex<Client<Https, Full<Bytes>>>,
    builder: Builder,
    connector: Connector,
}

impl Pool {
    fn new(builder: &Builder, connector: &Connector) -> Self {
        let client = Mutex::new(builder.build(connector.0.clone()));
        Self { client, builder: builder.clone(), connector: connector.clone() }
    }

    fn client(&self) -> MutexGuard<'_, Client<Https, Full<Bytes>>> {
        self.client.lock().unpoisoned()
    }

    /// Makes later requests open new connections. Requests in flight keep theirs.
    pub fn discard_connections(&self) {
        *self.client() = self.builder.build(self.connector.0.clone());
    }

    /// Sends a request, and reads the whole response. The attempt is counted in `attempts`, and is marked as settled if
    /// nothing was sent. After a response, the caller must settle it if appropriate, because only the caller knows whether
    /// that response proves the outcome.
    ///
    /// # Cancel safety
    /// If the future is dropped, the request may still be applied, and the attempt stays unsettled.
    pub async fn send(&self, mut request: Request<Bytes>, attempts: &Attempts) -> Result<Response, Failure> {
        let connection = capture_connection(&mut request);
        let (head, body) = self.start(request, attempts).await?.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(Failure::Broken)?;
        Ok(Response { head, body: body.to_bytes(), connection })
    }

    /// Sends a request that changes nothing, and returns the response's body as it arrives.
    ///
    /// # Cancel safety
    /// Dropping the future or the stream closes the connection.
    pub async fn stream(&self, request: Request<Bytes>) -> Result<(Parts, Chunks), Failure> {
        let (head, body) = self.start(request, &Attempts::default()).await?.into_parts();
        Ok((head, body.into_data_stream().map_err(|cause| Failure::Broken(cause.into())).boxed()))
    }

    async fn start(
        &self,
        request: Request<Bytes>,
        attempts: &Attempts,
    ) -> Result<hyper::Response<Incoming>, Failure> {
        attempts.start();
        let response = self.client().request(request.map(Full::new));
        response.await.map_err(|cause| {
            if cause.is_connect() {
                attempts.settle();
                return Failure::NotSent(cause.into());
            }
            Failure::Broken(cause.into())
        })
    }
}

/// The parts of a response's body.
pub type Chunks = BoxStream<'static, Result<Bytes, Failure>>;

/// A complete response, with any status.
#[derive(Debug)]
pub struct Response {
    /// The status and the headers.
    pub head: Parts,
    /// The body.
    pub body: Bytes,
    connection: CaptureConnection,
}

impl Response {
    /// The `Date` header, in seconds since 1970.
    pub fn date(&self) -> Option<u64> {
        let date = httpdate::parse_http_date(self.head.headers.get(DATE)?.to_str().ok()?).ok()?;
        Some(date.duration_since(UNIX_EPOCH).ok()?.as_secs())
    }

    /// This client's end of the connection.
    pub fn local_addr(&self) -> Option<SocketAddr> {
        Some(self.head.extensions.get::<HttpInfo>()?.local_addr())
    }

    /// Takes the connection out of its pool. A load balancer may choose another server for the next one.
    pub fn close_connection(&self) {
        if let Some(connection) = &*self.connection.connection_metadata() {
            connection.poison();
        }
    }
}

/// Why a request got no response. Its message and its source are those of the underlying error.
#[derive(Debug)]
pub enum Failure {
    /// No connection was made, so nothing was sent.
    NotSent(Box<dyn StdError + Send + Sync>),
    /// The connection ended before the response did, or the response was not HTTP. The request may have been applied.
    Broken(Box<dyn StdError + Send + Sync>),
}

impl Failure {
    fn cause(&self) -> &(dyn StdError + 'static) {
        let (Self::NotSent(cause) | Self::Broken(cause)) = self;
        &**cause
    }

    /// The chain of underlying errors. This looks inside each `io::Error`, because `source` would skip the error that it
    /// wraps.
    fn causes(&self) -> impl Iterator<Item = &(dyn StdError + 'static)> {
        iter::successors(Some(self.cause()), |cause| {
            match cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
                Some(inner) => Some(inner as _),
                None => (*cause).source(),
            }
        })
    }

    /// The first cause of this type, such as a `rustls::Error`.
    pub fn find<E: StdError + 'static>(&self) -> Option<&E> {
        self.causes().find_map(|cause| cause.downcast_ref())
    }

    /// The message of the innermost cause.
    pub fn root_cause(&self) -> String {
        self.causes().last().unwrap_or(self.cause()).to_string()
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self.cause(), f)
    }
}

impl StdError for Failure {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.cause().source()
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{SocketAddr, TcpListener};
    use std::thread;

    use super::*;
    use crate::{Error, ErrorKind, Outcome, tls};

    /// A server that answers one request with these bytes, and closes the connection.
    fn responding(response: &'static str) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        thread::spawn(move || {
            let mut stream = listener.accept().unwrap().0;
            assert!(stream.read(&mut [0; 4096]).unwrap() > 0);
            stream.write_all(response.as_bytes()).unwrap();
        });
        address
    }

    /// The result of a request, and the outcome that an error would have after it.
    async fn get(scheme: &str, address: SocketAddr) -> (Result<Response, Failure>, Outcome) {
        let pool = Connector::new(tls::settings(None).unwrap(), None, Duration::from_secs(60)).unpooled();
        let request = Request::get(format!("{scheme}://{address}/")).body(Bytes::new()).unwrap();
        let attempts = Attempts::default();
        let result = pool.send(request, &attempts).await;
        (result, attempts.with_outcome(Error::new(ErrorKind::Unavailable, "test", "")).outcome())
    }

    #[tokio::test]
    async fn a_failed_handshake_sends_nothing_and_shows_its_cause() {
        let (result, outcome) = get("https", responding("HTTP/1.1 400 Bad Request\r\n\r\n")).await;
        let failure = result.unwrap_err();
        assert!(matches!(failure, Failure::NotSent(_)), "{failure:?}");
        assert!(matches!(failure.find(), Some(rustls::Error::InvalidMessage(_))), "{failure:?}");
        assert_eq!(outcome, Outcome::NotApplied);
    }

    #[tokio::test]
    async fn an_incomplete_response_has_an_unknown_outcome() {
        for response in ["", "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nshort"] {
            let (result, outcome) = get("http", responding(response)).await;
            assert!(matches!(result, Err(Failure::Broken(_))), "{result:?}");
            assert_eq!(outcome, Outcome::Unknown);
        }
    }
}
