//! One connection, from its TLS handshake to its close.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Poll, ready};

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderValue, Request, header};
use axum::response::Response;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use leasehold::remote::wire::{Code, Problem};
use leasehold_core::sync::Unpoisoned;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tower::ServiceExt;

use super::progress::{RequestBody, Socket};
use super::table::{Phase, Slot};
use crate::api::admission::survives_hang_up;
use crate::service::Service;

/// The largest head of a request, in bytes. It also limits the growth of a connection's buffers.
const HEAD_BYTES_MAX: usize = 32 * 1024;

/// A stream with or without TLS. It is used as a trait object, so that the HTTP server is compiled only once.
trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// The future of the request that is being handled. It is stored outside hyper, which only polls it, because hyper drops its own
/// future when the client disconnects, and some requests must still complete.
type OpenRequest = Arc<Mutex<Option<BoxFuture<'static, Response>>>>;

pub(super) struct Connection {
    pub(super) service: Arc<Service>,
    pub(super) router: Router,
    pub(super) peer: SocketAddr,
    pub(super) tls: Option<Arc<ServerConfig>>,
    pub(super) slot: Arc<Slot>,
}

impl Connection {
    pub(super) async fn run(self, stream: TcpStream) {
        tokio::select! {
            biased;
            // An error affects only this client, which sees it too. Logging it would let any client fill the log.
            _ = self.serve(stream) => {}
            () = self.slot.closed() => {}
        }
    }

    async fn serve(&self, stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let mut socket = Socket { stream, slot: Arc::clone(&self.slot) };
        match &self.tls {
            Some(config) => Box::pin(self.serve_https(&mut socket, config)).await?,
            None => self.serve_http(&mut socket).await,
        }
        // Drains the socket before closing it. Closing with unread bytes resets the connection, and the client may then miss an
        // early response such as 413.
        self.slot.enter(Phase::Reading);
        socket.shutdown().await?;
        self.unless_stopping(tokio::io::copy(&mut socket, &mut tokio::io::sink())).await.map(drop)
    }

    async fn serve_https(&self, socket: &mut Socket, config: &Arc<ServerConfig>) -> io::Result<()> {
        let mut first = [0];
        self.unless_stopping(socket.stream.peek(&mut first)).await?;
        // An HTTP method starts with a letter, and a TLS record does not.
        if first[0].is_ascii_alphabetic() {
            return socket.write_all(use_https()?.as_bytes()).await;
        }
        let mut stream = self.unless_stopping(TlsAcceptor::from(Arc::clone(config)).accept(socket)).await?;
        self.serve_http(&mut stream).await;
        Ok(())
    }

    /// Serves requests until the connection ends. If the client disconnects, its open request is dropped, unless the request
    /// [`survives_hang_up`]. Such a request is awaited here, so it still counts towards the limit on connections, and a shutdown
    /// waits for it.
    async fn serve_http(&self, stream: &mut dyn Stream) {
        let open = OpenRequest::default();
        self.exchange(stream, Arc::clone(&open)).await;
        let unanswered = open.lock().unpoisoned().take().filter(|_| self.slot.survives_hang_up());
        if let Some(request) = unanswered {
            request.await;
        }
    }

    /// Runs the HTTP server until the connection ends.
    async fn exchange(&self, stream: &mut dyn Stream, open: OpenRequest) {
        let (router, slot, peer) = (self.router.clone(), Arc::clone(&self.slot), self.peer);
        let handler = service_fn(move |mut request: Request<Incoming>| {
            request.extensions_mut().insert(peer);
            slot.set_survives_hang_up(survives_hang_up(request.uri().path()));
            *open.lock().unpoisoned() = Some(Box::pin(handle(router.clone(), Arc::clone(&slot), request)));
            let open = Arc::clone(&open);
            poll_fn(move |cx| {
                let mut open = open.lock().unpoisoned();
                let response = ready!(open.as_mut().map_or(Poll::Pending, |open| open.as_mut().poll(cx)));
                *open = None;
                Poll::Ready(Ok::<_, Infallible>(response))
            })
        });
        // hyper's header timeout is turned off, because it would also run while the connection is idle. `Slot::closed` enforces
        // the timeouts instead.
        let connection = http1::Builder::new()
            .header_read_timeout(None)
            .max_header_size(HEAD_BYTES_MAX)
            .max_buf_size(HEAD_BYTES_MAX)
            .serve_connection(TokioIo::new(stream), handler);
        let mut connection = pin!(connection);
        tokio::select! {
            biased;
            _ = &mut connection => return,
            () = self.service.stopping() => connection.as_mut().graceful_shutdown(),
        }
        drop(connection.await);
    }

    async fn unless_stopping<T>(&self, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        tokio::select! {
            biased;
            result = step => result,
            () = self.service.stopping() => Err(io::ErrorKind::ConnectionAborted.into()),
        }
    }
}

/// Handles one request. hyper polls this future only after it has written the previous response. Until then the connection does
/// not enter [`Phase::Handling`], so a client that does not read its responses can still be evicted.
async fn handle(router: Router, slot: Arc<Slot>, request: Request<Incoming>) -> Response {
    let request = request.map(|body| Body::new(RequestBody::new(body, Arc::clone(&slot))));
    let Ok(mut response) = router.oneshot(request).await;
    // Announces that the connection will close in two cases. If the request's body was not read, hyper may close the connection
    // anyway. If the limit on connections has been reached and a new connection is waiting, this one must close itself, because a
    // busy connection is never idle for long enough to be evicted.
    if slot.phase() == Phase::Body || slot.is_table_full() {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    slot.enter(Phase::Idle);
    response
}

/// The response to plain HTTP on a port with TLS.
fn use_https() -> io::Result<String> {
    let problem = Problem::new(Code::Invalid, "this port requires TLS; use `https://` or `leaseholds://`");
    let body = serde_json::to_string(&problem)?;
    Ok(format!(
        "HTTP/1.1 400 Bad Request\r\ncontent-type: application/problem+json\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
        body.len()
    ))
}
