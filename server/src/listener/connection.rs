//! One connection, from its TLS handshake to its close.

use std::io;
use std::pin::pin;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderValue, Request, header};
use futures_util::TryFutureExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use leasehold::remote::wire::{Code, Problem};
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tower::ServiceExt;

use super::progress::{RequestBody, Socket};
use super::table::{Phase, Slot};
use crate::service::Service;

/// The largest head of a request, in bytes. It also limits the growth of a connection's buffers.
const HEAD_BYTES_MAX: usize = 32 * 1024;

/// A stream with or without TLS, so that the HTTP server is compiled once.
trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

pub(super) struct Connection {
    pub(super) service: Arc<Service>,
    pub(super) router: Router,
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
        // Closing a socket with unread bytes resets it, and the client may then miss an early answer such as 413.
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

    /// Returns when the client hangs up, which drops the handler of its open request.
    async fn serve_http(&self, stream: &mut dyn Stream) {
        let (router, slot) = (self.router.clone(), Arc::clone(&self.slot));
        let handler = service_fn(move |request: Request<Incoming>| {
            let slot = Arc::clone(&slot);
            let request = request.map(|body| Body::new(RequestBody::new(body, Arc::clone(&slot))));
            router.clone().oneshot(request).map_ok(move |mut response| {
                slot.enter(Phase::Idle);
                // Busy connections are never idle for long enough to be evicted.
                if slot.is_crowded() {
                    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
                }
                response
            })
        });
        // hyper's timeout for the head would also run while the connection is idle, so the slot has the timeouts.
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

/// The response to plain HTTP on a port with TLS.
fn use_https() -> io::Result<String> {
    let problem = Problem::new(Code::Invalid, "this port requires TLS; use `https://` or `leaseholds://`");
    let body = serde_json::to_string(&problem)?;
    Ok(format!(
        "HTTP/1.1 400 Bad Request\r\ncontent-type: application/problem+json\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
        body.len()
    ))
}
