//! Detects a transaction pooler, behind which settings, prepared statements and `LISTEN` do not stay with a connection.

use std::future::{Ready, ready};
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{self, Poll};
use std::time::Duration;

use leasehold_core::{Error, ErrorKind, Moment, Result};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::Client;
use tokio_postgres::tls::{ChannelBinding, TlsConnect, TlsStream};

use crate::connection::{Connection, Context};
use crate::error::{self, PgResult};
use crate::schema::sql;

/// How long detection waits for one connection's reply while it keeps the other connection in a transaction.
const REPLY_WAIT: Duration = Duration::from_millis(300);

/// Whether `first` leads to a transaction pooler.
///
/// A server announces its real process id at login, whereas a pooler invents one. Only if the id is not real does this
/// briefly open a second connection, to tell transaction pooling from session pooling. A statement pooler closes `first`
/// during that test, so `first` is then replaced.
///
/// A pooler with one place left refuses the second connection, closes it or keeps it waiting. If that connection fails in any way
/// or is not open by `until`, this returns `true` and records the cause in [`Context::unknown_pooler`].
pub(crate) async fn detect(context: &Arc<Context>, first: &mut Connection, until: Moment) -> Result<bool> {
    if announced_backend(&first.client).await == Some(first.pid) {
        return Ok(false);
    }
    if context.config.max_connections == 1 {
        return Ok(true);
    }
    let assume = |cause| {
        context.unknown_pooler.get_or_init(|| cause);
        Ok(true)
    };
    let second = match context.env.clock.in_time(until, context.connect_same(first)).await {
        Some(Ok(second)) => second,
        Some(Err(cause)) => return assume(cause),
        None => return assume(error::timed_out("connect", &context.address)),
    };
    let compared = error::retry_cancelled(|| async {
        let shared = share_sessions(context, first, &second).await;
        if shared.is_err() {
            // A cancelled statement may have left a transaction open.
            for connection in [&*first, &second] {
                drop(error::retry_cancelled(|| connection.client.batch_execute("ROLLBACK")).await);
            }
        }
        shared
    });
    let shared = match context.step(compared).await {
        Err(cause) if error::is_full(&cause) => return assume(cause),
        shared => shared?,
    };
    drop(second);
    if shared.is_none() {
        *first = context.connect_same(first).await?;
    }
    Ok(shared.unwrap_or(true))
}

/// Fails if transaction pooling is only assumed, and this user cannot lock in that mode. The error is transient, because the next
/// attempt may find a session pooler, behind which the client sets its own isolation level.
pub(crate) async fn check_assumption(context: &Context, first: &Connection) -> Result<()> {
    let Some(cause) = context.unknown_pooler.get() else { return Ok(()) };
    let row = context.step(context.db.query_one(&first.client, "SHOW default_transaction_isolation")).await?;
    if row.text("default_transaction_isolation") == Some("read committed") {
        return Ok(());
    }
    let message = "telling the kind of this pooler needs a second connection, which failed, and transaction pooling needs the \
                   isolation level `read committed`; retry, or set `default_transaction_isolation` to that for this user";
    Err(Error::new(ErrorKind::Unavailable, "connect", message).with("cause", cause).with_causes_of(cause))
}

/// Whether the two connections share a server session, or either changes its session. Returns `None` if the pooler refuses
/// transactions.
async fn share_sessions(context: &Context, one: &Connection, two: &Connection) -> PgResult<Option<bool>> {
    let mut before = None;
    // Among several free sessions, a pooler picks either the most or the least recently used one. To expose both policies,
    // each connection in turn stays in a transaction while the other queries its process id, and the first does so twice.
    for swapped in [false, false, true] {
        let (inside, outside) = if swapped { (two, one) } else { (one, two) };
        let first = match backend(inside, "BEGIN; SET LOCAL idle_in_transaction_session_timeout = 0; ").await
        {
            // Statement pooling allows no transactions.
            Err(e) if !error::needs_reconnect(&e) && !e.as_db_error().is_some_and(error::reports_limit) => {
                return Ok(None);
            }
            first => first?,
        };
        let mut second = pin!(backend(outside, ""));
        // If the pool has no other free session, the reply comes only after the transaction has ended.
        let early = context.env.clock.in_time(context.env.now() + REPLY_WAIT, &mut second).await;
        inside.client.batch_execute("COMMIT").await?;
        let second = match early {
            Some(answer) => answer?,
            None => second.await?,
        };
        let sessions = if swapped { (second, first) } else { (first, second) };
        if sessions.0 == sessions.1 || *before.get_or_insert(sessions) != sessions {
            return Ok(Some(true));
        }
    }
    Ok(Some(false))
}

/// The id of the server process that runs `statements`.
async fn backend(connection: &Connection, statements: &str) -> PgResult<i64> {
    let rows = sql::rows(&connection.client, &format!("{statements}SELECT pg_backend_pid() AS pid")).await?;
    Ok(rows.last().map_or(0, |row| row.number("pid")))
}

/// The process id that the server announced at login. The driver reveals it only inside a cancel request, so this writes
/// such a request to a buffer instead of a socket.
async fn announced_backend(client: &Client) -> Option<i64> {
    let mut written = Vec::new();
    client.cancel_token().cancel_query_raw(Recorder(&mut written), Unencrypted).await.ok()?;
    // The request ends with the process id and the secret key.
    let pid = written.last_chunk::<8>()?.first_chunk()?;
    Some(i32::from_be_bytes(*pid).into())
}

/// A stream that records what is written, and accepts the request for TLS.
struct Recorder<'a>(&'a mut Vec<u8>);

impl AsyncRead for Recorder<'_> {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut task::Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        buffer.put_slice(b"S");
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Recorder<'_> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut task::Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.0.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut task::Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut task::Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl TlsStream for Recorder<'_> {
    fn channel_binding(&self) -> ChannelBinding {
        ChannelBinding::none()
    }
}

/// Skips the TLS handshake with a [`Recorder`].
struct Unencrypted;

impl<'a> TlsConnect<Recorder<'a>> for Unencrypted {
    type Stream = Recorder<'a>;
    type Error = io::Error;
    type Future = Ready<io::Result<Recorder<'a>>>;

    fn connect(self, stream: Recorder<'a>) -> Self::Future {
        ready(Ok(stream))
    }
}
