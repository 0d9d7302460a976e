//! Leaves room for other programs in the server's lock table and in its connection slots.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use leasehold_core::kit::session_lock::Sessions;
use leasehold_core::{Error, ErrorKind, Moment, Result};

use crate::advisory::connection::LockConnection;
use crate::advisory::server::AdvisoryServer;
use crate::connection::{Connection, Context};
use crate::error;
use crate::schema::sql;

/// How many more keys a session may take before it counts the server's. This is the default of `max_locks_per_transaction`,
/// which is each connection's share of the lock table.
const BLOCK: usize = 64;

/// Advisory locks may fill half of the lock table. When it is full, every statement on the server can fail.
pub(super) const LOCKS: &str = "
    SELECT count(*) AS used,
           current_setting('max_locks_per_transaction')::bigint
               * (current_setting('max_connections')::int + current_setting('max_prepared_transactions')::int) / 2 AS most
      FROM pg_locks WHERE locktype = 'advisory'";

/// The main session, the side session and one that waits. Further ones are optional.
const ESSENTIAL_SESSIONS: usize = 3;

/// Optional connections leave a fifth of the slots free.
const CROWDED: &str = "
    SELECT sum(numbackends) * 5
               > (current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int) * 4
               AS crowded
      FROM pg_stat_database";

/// How long a server counts as crowded or full before a further connection is tried again.
const CROWDED_FOR: Duration = Duration::from_secs(5);

/// The entries of the lock table that a session may still take without asking.
pub(super) struct Allowance {
    left: AtomicUsize,
    /// Held while counting. The last refusal, and when it was made.
    refusal: tokio::sync::Mutex<Option<(Moment, Error)>>,
}

impl Default for Allowance {
    fn default() -> Self {
        Self { left: AtomicUsize::new(BLOCK), refusal: tokio::sync::Mutex::default() }
    }
}

impl Allowance {
    /// Takes an entry if one is left.
    pub(super) fn take(&self) -> bool {
        self.left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok()
    }

    pub(super) fn give_back(&self) {
        let _ = self
            .left
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| (left < BLOCK).then_some(left + 1));
    }

    /// Counts the advisory locks of all clients, and takes an entry of a new block if there is room.
    pub(super) async fn renew(&self, context: &Context, session: &LockConnection) -> Result<()> {
        let arrived = context.env.now();
        let mut refusal = self.refusal.lock().await;
        if self.take() {
            return Ok(());
        }
        // Requests that waited for one count share its result.
        if let Some((_, error)) = refusal.as_ref().filter(|(when, _)| arrived <= *when) {
            return Err(error.clone());
        }
        let rows = sql::rows(session.client(), LOCKS).await;
        let row = rows.map_err(|e| session.error("join", e.into()))?.pop().unwrap_or_default();
        let (used, most) = (row.number("used"), row.number("most"));
        if let Ok(room @ 1..) = usize::try_from(most - used) {
            self.left.store(room.min(BLOCK) - 1, Ordering::Relaxed);
            return Ok(());
        }
        let message = format!(
            "the server has {used} advisory locks, and more than {most} would crowd other programs out of its lock table; \
             hold fewer locks, raise `max_locks_per_transaction`, or use `postgres://`, which keeps locks in a table"
        );
        let error = Error::new(ErrorKind::QueueFull, "join", message).with("database", &context.address);
        *refusal = Some((context.env.now(), error.clone()));
        Err(error)
    }
}

/// Opens optional connections only while the server has slots to spare. Waiters that get none poll.
#[derive(Default)]
pub(super) struct Headroom {
    /// Has one more reference for each session that is being opened.
    opening: Arc<()>,
    /// Held while a further connection is opened, so that a burst of waiters cannot overshoot. With whether the server refused it.
    crowded_until: tokio::sync::Mutex<Option<(Moment, bool)>>,
}

impl Headroom {
    /// Counts a session as being opened until the result is dropped.
    pub(super) fn opening(&self) -> Arc<()> {
        Arc::clone(&self.opening)
    }

    /// Connects for a session that is counted by [`opening`](Self::opening).
    pub(super) async fn connect(
        &self,
        context: &Arc<Context>,
        sessions: &Weak<Sessions<AdvisoryServer>>,
    ) -> Result<Connection> {
        let open = sessions.upgrade().map(|sessions| sessions.all()).unwrap_or_default();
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
                // Counting after connecting lets clients that connect at the same time see each other.
                Ok(connection) => {
                    if !context.step(context.query_one(&connection.client, CROWDED)).await?.is("crowded") {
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
