//! Leaves some of the server's connection slots free for other programs.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{Error, ErrorKind, Moment, Result};

use crate::advisory::connection::LockConnection;
use crate::connection::{Connection, Context};
use crate::error;

/// The sessions that a client needs: the main session, the side session and one waiting session. Further ones are optional.
const ESSENTIAL_SESSIONS: usize = 3;

/// Whether more than four fifths of the server's connection slots are in use. No optional connection is kept then.
const CROWDED: &str = "
    SELECT sum(numbackends) * 5
               > (current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int) * 4
               AS crowded
      FROM pg_stat_database";

/// How long a server counts as crowded or full before a further connection is tried again.
const CROWDED_FOR: Duration = Duration::from_secs(5);

/// Opens optional connections only while the server has slots to spare. Waiters that get none poll.
#[derive(Default)]
pub(super) struct Headroom {
    /// Counts the sessions that are being opened: each holds one clone of this `Arc`.
    opening: Arc<()>,
    /// Locked while a further connection is opened, so that a burst of waiters cannot exceed the limit. It holds the time
    /// until which the server counts as crowded, and whether the server itself refused the last connection.
    crowded_until: tokio::sync::Mutex<Option<(Moment, bool)>>,
}

impl Headroom {
    /// Counts a session as being opened until the result is dropped.
    pub(super) fn opening(&self) -> Arc<()> {
        Arc::clone(&self.opening)
    }

    /// Opens the connection for a new session, which [`opening`](Self::opening) must already count. `open` lists this
    /// client's existing sessions.
    pub(super) async fn connect(
        &self,
        context: &Arc<Context>,
        open: Vec<Arc<LockConnection>>,
    ) -> Result<Connection> {
        let wanted = open.len() + Arc::strong_count(&self.opening) - 1;
        if !open.iter().any(|session| session.is_main()) {
            return context.connect().await;
        }
        let mut crowded_until = self.crowded_until.lock().await;
        let is_essential = wanted <= ESSENTIAL_SESSIONS;
        if !crowded_until
            .is_some_and(|(until, is_full)| context.env.now() < until && (is_full || !is_essential))
        {
            let is_full = match context.connect().await {
                Err(e) if error::is_full(&e) => true,
                Err(e) => return Err(e),
                Ok(connection) if is_essential => return Ok(connection),
                // Count the server's connections only after connecting, so that clients that connect at the same time count
                // each other.
                Ok(connection) => {
                    if !context.step(context.db.query_one(&connection.client, CROWDED)).await?.is("crowded") {
                        return Ok(connection);
                    }
                    false
                }
            };
            *crowded_until = Some((context.env.now() + CROWDED_FOR, is_full));
            context.warn_of_limit();
        }
        let message = "the database has few connection slots left, so this client opens no more; raise `max_connections`, or \
                       lower `waiters`";
        Err(Error::new(ErrorKind::Unavailable, "connect", message).with("database", &context.address))
    }
}
