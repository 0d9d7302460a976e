//! Leaves room for other programs in the server's lock table.

use std::sync::atomic::{AtomicUsize, Ordering};

use leasehold_core::{Error, ErrorKind, Moment, Result};

use crate::connection::{Connection, Context};
use crate::schema::sql;

/// How many more keys a session may lock before it counts the server's advisory locks again. This is the default of
/// `max_locks_per_transaction`, which is each connection's share of the lock table.
const BLOCK: usize = 64;

/// Counts the server's advisory locks, and computes their limit: half of the lock table. When that table is full, every
/// statement on the server can fail.
pub(super) const LOCKS: &str = "
    SELECT count(*) AS used,
           current_setting('max_locks_per_transaction')::bigint
               * (current_setting('max_connections')::int + current_setting('max_prepared_transactions')::int) / 2 AS most
      FROM pg_locks WHERE locktype = 'advisory'";

/// How many more entries of the server's lock table a session may use before it must count the server's locks again.
pub(super) struct Allowance {
    left: AtomicUsize,
    /// Locked while the server's locks are being counted. It holds the time and the error of the last refusal.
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

    /// Counts the advisory locks of all clients. If they are below the limit, refills the allowance with up to [`BLOCK`]
    /// entries and takes one of them.
    pub(super) async fn renew(&self, context: &Context, connection: &Connection) -> Result<()> {
        let arrived = context.env.now();
        let mut refusal = self.refusal.lock().await;
        if self.take() {
            return Ok(());
        }
        // If a count ended in a refusal while this request waited for the mutex, reuse that result.
        if let Some((_, error)) = refusal.as_ref().filter(|(when, _)| arrived <= *when) {
            return Err(error.clone());
        }
        let rows = sql::rows(&connection.client, LOCKS).await;
        let row = rows.map_err(|e| connection.error("join", &context.address, e))?.pop().unwrap_or_default();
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
