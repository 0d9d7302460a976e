//! A socket and a request body that report their progress to the connection's [`Slot`].

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::table::{Phase, Slot};

/// The size limit for one read from the socket. It is below 8 KiB, because hyper doubles a connection's buffers after each read
/// of 8 KiB or more, and keeps them that large.
const READ_BYTES_MAX: usize = 8000;

pub(super) struct Socket {
    pub(super) stream: TcpStream,
    pub(super) slot: Arc<Slot>,
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut bytes = [MaybeUninit::uninit(); READ_BYTES_MAX];
        let mut part = ReadBuf::uninit(&mut bytes[..READ_BYTES_MAX.min(buf.remaining())]);
        ready!(Pin::new(&mut self.stream).poll_read(cx, &mut part))?;
        buf.put_slice(part.filled());
        self.slot.received_bytes();
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.slot.set_write_blocked(written.is_pending());
        match written {
            // Pretends that the write succeeded. The client has disconnected, but it may have pipelined further releases behind
            // this request, and those must still be processed.
            Poll::Ready(Err(_)) if self.slot.survives_hang_up() => {
                Poll::Ready(Ok(bufs.iter().map(|buf| buf.len()).sum()))
            }
            written => written,
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

pub(super) struct RequestBody {
    body: Incoming,
    slot: Arc<Slot>,
}

impl RequestBody {
    pub(super) fn new(body: Incoming, slot: Arc<Slot>) -> Self {
        slot.enter(if body.is_end_stream() { Phase::Handling } else { Phase::Body });
        Self { body, slot }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if frame.is_none() {
            self.slot.enter(Phase::Handling);
        }
        Poll::Ready(frame)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for RequestBody {
    /// If a request was rejected before its body was read, discards the part of the body that has arrived. If that is all of it,
    /// the connection can stay open.
    fn drop(&mut self) {
        let mut cx = Context::from_waker(Waker::noop());
        while self.slot.phase() == Phase::Body
            && matches!(Pin::new(&mut *self).poll_frame(&mut cx), Poll::Ready(Some(Ok(_))))
        {}
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use leasehold::Env;
    use tokio::net::TcpListener;

    use super::super::table::Table;
    use super::*;

    #[tokio::test]
    async fn a_client_that_stops_reading_times_out() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let env = Env::system();
        let slot = Table::new(env.clone(), Duration::from_millis(20)).add();
        // This phase has no timeout of its own.
        slot.enter(Phase::Handling);
        let mut socket = Socket { stream: listener.accept().await.unwrap().0, slot: Arc::clone(&slot) };
        let mut response = tokio::io::repeat(0);
        tokio::select! {
            written = tokio::io::copy(&mut response, &mut socket) => panic!("the write ended: {written:?}"),
            closed = env.clock.in_time(env.now() + Duration::from_secs(60), slot.closed()) => assert!(closed.is_some()),
        }
    }
}
