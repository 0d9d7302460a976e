//! An HTTP/2 transport for tonic, directly on `h2`.
//!
//! The calling task queues a whole request at once, so the connection's I/O task is woken once. tonic's own channel
//! wakes the I/O task and the server three times: for the headers, the body and the end of the stream. With that
//! channel, a lock and release is a tenth slower and takes 1.6 times the CPU time.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::select;
use h2::client::{Builder, SendRequest};
use h2::{Ping, PingPong, RecvStream, SendStream};
use http_body::{Body as _, Frame};
use leasehold_core::Env;
use leasehold_core::kit::Work;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::AbortHandle;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{Bytes, Service};

/// The interval of keepalive pings. etcd disconnects a client that pings more often than every 5 s, or without an open
/// stream. The watch stream is open from the first session on.
const PING_INTERVAL: Duration = Duration::from_secs(10);
/// The receive window, large enough that flow control does not stall a long reply.
const WINDOW: u32 = 4 << 20;

/// An HTTP/2 connection. It closes once all clones are dropped and all streams have ended.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    requests: SendRequest<Bytes>,
    task: AbortHandle,
}

#[derive(Debug)]
pub(crate) struct ResponseBody(RecvStream);

impl Connection {
    /// Performs the HTTP/2 handshake. The connection closes if a later ping is not answered within `ping_timeout`.
    pub(crate) async fn open<I>(io: I, env: &Env, ping_timeout: Duration) -> Result<Self, h2::Error>
    where
        I: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let mut builder = Builder::new();
        builder.initial_window_size(WINDOW).initial_connection_window_size(WINDOW).enable_push(false);
        let (requests, mut connection) = builder.handshake(io).await?;
        let pings = connection.ping_pong().expect("nobody has taken it before");
        let env = env.clone();
        let task = tokio::spawn(async move {
            // When either future ends, the connection is dropped, which fails all requests in flight.
            drop(select(pin!(connection), pin!(ping_until_failure(pings, env, ping_timeout))).await);
        });
        Ok(Self { requests, task: task.abort_handle() })
    }

    /// Whether the connection accepts no new requests. After the server's GOAWAY, open streams may still continue.
    pub(crate) fn is_closed(&self) -> bool {
        let mut now = Context::from_waker(Waker::noop());
        self.task.is_finished() || matches!(self.requests.clone().poll_ready(&mut now), Poll::Ready(Err(_)))
    }
}

async fn ping_until_failure(mut pings: PingPong, env: Env, ping_timeout: Duration) {
    loop {
        env.clock.sleep_until(env.now() + PING_INTERVAL).await;
        let pong = env.clock.in_time(env.now() + ping_timeout, pings.ping(Ping::opaque())).await;
        if !matches!(pong, Some(Ok(_))) {
            return;
        }
    }
}

fn transport_error(error: h2::Error) -> Status {
    let mut status = Status::unavailable(error.to_string());
    status.set_source(Arc::new(error));
    status
}

impl Service<Request<Body>> for Connection {
    type Response = Response<ResponseBody>;
    type Error = Status;
    type Future = Work<Result<Response<ResponseBody>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        // Each request waits for readiness itself, in `call`.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let requests = self.requests.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let mut requests = requests.ready().await.map_err(transport_error)?;
            let sent = requests.send_request(Request::from_parts(head, ()), false);
            let (answer, stream) = sent.map_err(transport_error)?;
            let mut sending = Box::pin(send(body, stream));
            if (&mut sending).now_or_never().is_none() {
                tokio::spawn(sending);
            }
            Ok(answer.await.map_err(transport_error)?.map(ResponseBody))
        })
    }
}

/// Sends a request body. Each chunk is held back for one poll, so that the last one can carry END_STREAM.
async fn send(mut body: Body, mut stream: SendStream<Bytes>) {
    let mut latest: Option<Bytes> = None;
    poll_fn(|cx| {
        loop {
            match Pin::new(&mut body).poll_frame(cx) {
                Poll::Ready(Some(Ok(frame))) => {
                    if let Some(before) = std::mem::replace(&mut latest, frame.into_data().ok())
                        && stream.send_data(before, false).is_err()
                    {
                        return Poll::Ready(());
                    }
                }
                Poll::Ready(Some(Err(_))) => {
                    stream.send_reset(h2::Reason::CANCEL);
                    return Poll::Ready(());
                }
                Poll::Ready(None) => {
                    // A failure here also fails the response future, which reports it.
                    drop(stream.send_data(latest.take().unwrap_or_default(), true));
                    return Poll::Ready(());
                }
                Poll::Pending => {
                    if let Some(chunk) = latest.take()
                        && stream.send_data(chunk, false).is_err()
                    {
                        return Poll::Ready(());
                    }
                    return stream.poll_reset(cx).map(drop);
                }
            }
        }
    })
    .await;
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(chunk) = ready!(self.0.poll_data(cx)) {
            let chunk = chunk.map_err(transport_error)?;
            // Reopen the receive window by the bytes consumed.
            self.0.flow_control().release_capacity(chunk.len()).map_err(transport_error)?;
            return Poll::Ready(Some(Ok(Frame::data(chunk))));
        }
        let trailers = ready!(self.0.poll_trailers(cx)).map_err(transport_error)?;
        Poll::Ready(trailers.map(|trailers| Ok(Frame::trailers(trailers))))
    }
}
