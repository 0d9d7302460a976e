//! The stream under the driver, which can hold each request back until the previous one is answered.
//!
//! A transaction pooler may lose the replies to pipelined requests. A mutex around the driver's calls would not prevent
//! pipelining, because a call that fails or is dropped returns before its whole reply has arrived.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_postgres::config::Config;
use tokio_postgres::tls::{ChannelBinding, TlsStream};
use tokio_util::either::Either;

pub(crate) use crate::system::Socket;

/// The types of the messages that end a request (`Query`, `Sync`) and a reply (`ReadyForQuery`).
const REQUEST_ENDS: &[u8] = b"QS";
const REPLY_ENDS: &[u8] = b"Z";

/// Connects to the only address of `server`, which must be resolved. The socket is opened here because one that the driver
/// opens cannot be wrapped in a [`Transport`].
pub(crate) async fn open(server: &Config) -> io::Result<Socket> {
    let port = server.get_ports()[0];
    if let Some(socket) = crate::system::connect_socket(server).await? {
        return Ok(socket);
    }
    let stream = TcpStream::connect((server.get_hostaddrs()[0], port)).await?;
    stream.set_nodelay(true)?;
    #[cfg(target_os = "linux")]
    if let Some(timeout) = server.get_tcp_user_timeout() {
        SockRef::from(&stream).set_tcp_user_timeout(Some(*timeout))?;
    }
    if server.get_keepalives() {
        let probes = TcpKeepalive::new().with_time(server.get_keepalives_idle());
        let probes = server.get_keepalives_interval().into_iter().fold(probes, TcpKeepalive::with_interval);
        let probes = server.get_keepalives_retries().into_iter().fold(probes, TcpKeepalive::with_retries);
        SockRef::from(&stream).set_tcp_keepalive(&probes)?;
    }
    Ok(Either::Left(stream))
}

/// A position in a stream of messages. Each begins with its type and a length that includes the length's four bytes.
#[derive(Clone, Copy, Default)]
struct Position {
    kind: u8,
    length: u32,
    offset: u32,
}

impl Position {
    /// Moves past `byte`, and returns whether it ends a message of one of these types.
    fn advance(&mut self, byte: u8, kinds: &[u8]) -> bool {
        match self.offset {
            0 => self.kind = byte,
            1..=4 => self.length = self.length << 8 | u32::from(byte),
            _ => {}
        }
        if self.offset >= self.length.max(4) {
            return kinds.contains(&std::mem::take(self).kind);
        }
        self.offset += 1;
        false
    }
}

pub(crate) struct Transport<S> {
    pub(crate) stream: S,
    /// Whether requests go one at a time. It must be set while none is in flight.
    pub(crate) is_serial: Arc<AtomicBool>,
    awaits_reply: bool,
    written: Position,
    read: Position,
}

impl<S> Transport<S> {
    pub(crate) fn new(stream: S, is_serial: Arc<AtomicBool>) -> Self {
        let start = Position::default();
        Self { stream, is_serial, awaits_reply: false, written: start, read: start }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Transport<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = to.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, to))?;
        if self.is_serial.load(Ordering::Relaxed) {
            for &byte in &to.filled()[before..] {
                if self.read.advance(byte, REPLY_ENDS) {
                    self.awaits_reply = false;
                    // Wake this task, because it also writes and may have held back the next request.
                    cx.waker().wake_by_ref();
                }
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Transport<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if !self.is_serial.load(Ordering::Relaxed) {
            return Pin::new(&mut self.stream).poll_write(cx, bytes);
        }
        if self.awaits_reply {
            // TLS may have buffered the end of the previous request.
            ready!(self.poll_flush(cx))?;
            return Poll::Pending;
        }
        let mut ahead = self.written;
        let request = bytes.split_inclusive(|&byte| ahead.advance(byte, REQUEST_ENDS)).next();
        let count = ready!(Pin::new(&mut self.stream).poll_write(cx, request.unwrap_or_default()))?;
        self.awaits_reply = bytes[..count].iter().any(|&byte| self.written.advance(byte, REQUEST_ENDS));
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl<S: TlsStream + Unpin> TlsStream for Transport<S> {
    fn channel_binding(&self) -> ChannelBinding {
        self.stream.channel_binding()
    }
}
