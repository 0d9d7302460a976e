//! A TCP stream that is reset if it is dropped with a join unanswered, and no leave. Not part of the stable API.
//!
//! After an ordinary close, the kernel retransmits for minutes. A join that the client has given up in an outage could then arrive
//! behind its own withdrawal, and take the lock. But a release needs that retransmission, because its process may have ended.
//!
//! An outage can lose the reset, so use this only with a server that closes idle connections by itself.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// What a request needs if its connection is dropped before the reply.
#[derive(Clone, Copy, Debug)]
pub enum Fate {
    /// It should not arrive any more, like a join or a try.
    Discard,
    /// It must still be delivered, like a leave. This takes precedence.
    Deliver,
}

/// Counts the requests of a connection that have had no reply, for each [`Fate`]. Clones share the counts.
#[derive(Clone, Debug, Default)]
pub struct Unanswered(Arc<[AtomicUsize; 2]>);

impl Unanswered {
    /// Counts a request that is about to be sent. Call the result once the server has replied. A request that fails without a
    /// reply or is cancelled stays counted, because the kernel may still have it.
    pub fn add(&self, fate: Fate) -> impl FnOnce() + use<> {
        let counts = Arc::clone(&self.0);
        counts[fate as usize].fetch_add(1, SeqCst);
        move || _ = counts[fate as usize].fetch_sub(1, SeqCst)
    }

    fn need_reset(&self) -> bool {
        self.0[Fate::Discard as usize].load(SeqCst) > 0 && self.0[Fate::Deliver as usize].load(SeqCst) == 0
    }
}

/// A TCP stream whose unanswered requests decide how it is closed.
#[derive(Debug)]
pub struct Socket {
    pub(super) stream: TcpStream,
    pub(super) unanswered: Unanswered,
    process: forkguard::Guard,
}

impl Socket {
    /// Wraps a connected stream.
    pub fn new(stream: TcpStream, unanswered: Unanswered) -> Self {
        Self { stream, unanswered, process: forkguard::Guard::default() }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        // A forked child shares the socket's options with its parent.
        if self.unanswered.need_reset() && !self.process.detected_fork() {
            drop(self.stream.set_zero_linger());
            // There is no reset while a forked child keeps the socket open, so also make the kernel give up.
            #[cfg(target_os = "linux")]
            drop(
                socket2::SockRef::from(&self.stream)
                    .set_tcp_user_timeout(Some(std::time::Duration::from_secs(1))),
            );
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, to)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // A proxy that saw an orderly end before the reset would still forward the request.
        if self.unanswered.need_reset() {
            Poll::Ready(Ok(()))
        } else {
            Pin::new(&mut self.stream).poll_shutdown(cx)
        }
    }
}
