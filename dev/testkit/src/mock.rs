//! A scripted HTTP/1.1 server on loopback, for the responses that no real server gives on demand.

use std::collections::VecDeque;
use std::future::ready;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::thread;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{client, server};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};

/// A request with its whole body.
pub type Request = hyper::Request<String>;
/// A response with its whole body. The server adds no header except `Content-Length`.
pub type Response = hyper::Response<String>;

type Handler = Box<dyn Fn(Request) -> BoxFuture<'static, Option<Response>> + Send + Sync>;

/// A server that records every request, and answers from its script or else from its handler.
///
/// It runs on a thread of its own until the process ends, so it also serves blocking tests and outlives this handle.
pub struct HttpMock {
    addr: SocketAddr,
    state: Arc<State>,
}

struct State {
    handler: Handler,
    /// `None` leaves a request to the handler.
    script: Mutex<VecDeque<Option<Response>>>,
    requests: Mutex<Vec<Request>>,
}

impl HttpMock {
    /// Starts a server on a free port.
    ///
    /// # Panics
    /// If the system has no port or thread left.
    pub fn start(handler: impl Fn(Request) -> Response + Send + Sync + 'static) -> Self {
        Self::start_async(move |request| ready(Some(handler(request))))
    }

    /// Like [`start`](Self::start), for a handler that waits. If it returns `None`, the connection closes without a response.
    pub fn start_async<F>(handler: impl Fn(Request) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Option<Response>> + Send + 'static,
    {
        Self::listen(Box::new(move |request| handler(request).boxed())).expect("the HTTP mock starts")
    }

    fn listen(handler: Handler) -> io::Result<Self> {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        let state = Arc::new(State { handler, script: Mutex::default(), requests: Mutex::default() });
        let mock = Self { addr: listener.local_addr()?, state: Arc::clone(&state) };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        thread::spawn(move || runtime.block_on(state.serve(listener)).expect("the HTTP mock accepts"));
        Ok(mock)
    }

    /// The address that it listens on.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Appends a response to the script. The handler does not see the request that gets it.
    pub fn reply(&self, response: Response) {
        self.state.script.lock().unwrap().push_back(Some(response));
    }

    /// Appends this many requests to the script that the handler answers.
    pub fn pass(&self, requests: usize) {
        self.state.script.lock().unwrap().extend(vec![None; requests]);
    }

    /// The requests since the last call, oldest first.
    pub fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut self.state.requests.lock().unwrap())
    }
}

impl State {
    async fn serve(self: Arc<Self>, listener: std::net::TcpListener) -> io::Result<()> {
        let listener = TcpListener::from_std(listener)?;
        let service = service_fn(move |request| Arc::clone(&self).respond(request));
        let mut http = server::conn::http1::Builder::new();
        http.auto_date_header(false);
        loop {
            let (stream, _) = listener.accept().await?;
            tokio::spawn(http.serve_connection(TokioIo::new(stream), service.clone()));
        }
    }

    async fn respond(self: Arc<Self>, request: hyper::Request<Incoming>) -> io::Result<Response> {
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, text(body).await?);
        self.requests.lock().unwrap().push(request.clone());
        let scripted = self.script.lock().unwrap().pop_front().flatten();
        match scripted {
            Some(response) => Ok(response),
            // In a task of its own, the handler finishes even if the client disconnects.
            None => {
                tokio::spawn((self.handler)(request)).await?.ok_or(io::ErrorKind::ConnectionAborted.into())
            }
        }
    }
}

/// A response without headers.
///
/// # Panics
/// If `status` does not have three digits.
pub fn response(status: u16, body: impl ToString) -> Response {
    response_with(status, &[], body)
}

/// A response with these headers.
///
/// # Panics
/// If the status or a header is malformed.
pub fn response_with(status: u16, headers: &[(&str, &str)], body: impl ToString) -> Response {
    let head = hyper::Response::builder().status(status);
    let head = headers.iter().fold(head, |head, (name, value)| head.header(*name, *value));
    head.body(body.to_string()).expect("the response is well-formed")
}

/// The value of a request's header, if it is present and is text.
pub fn header<'a>(request: &'a Request, name: &str) -> Option<&'a str> {
    request.headers().get(name)?.to_str().ok()
}

/// Sends a request unchanged to `server`, on a new connection.
///
/// # Errors
/// If the connection fails, or the response is not HTTP with a UTF-8 body.
///
/// # Cancel safety
/// The server may still apply the request.
pub async fn forward(server: SocketAddr, request: Request) -> io::Result<Response> {
    let stream = TokioIo::new(TcpStream::connect(server).await?);
    let (mut sender, connection) = client::conn::http1::handshake(stream).await.map_err(io::Error::other)?;
    tokio::spawn(connection);
    let (head, body) = sender.send_request(request).await.map_err(io::Error::other)?.into_parts();
    Ok(Response::from_parts(head, text(body).await?))
}

async fn text(body: Incoming) -> io::Result<String> {
    let bytes = body.collect().await.map_err(io::Error::other)?.to_bytes();
    String::from_utf8(bytes.into()).map_err(io::Error::other)
}
