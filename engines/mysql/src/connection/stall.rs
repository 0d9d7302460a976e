//! Finds out what blocks all requests: a table lock, a backup's global lock, or a semi-synchronous replica that does not
//! respond.

use leasehold_core::examine::{Finding, Severity};
use mysql_async::Error as Cause;

use crate::error;
use crate::session::Connection;
use crate::session::sql::{get, if_permitted, read};

/// Finds a session that is waiting for something that blocks every write, or that blocks leasehold's tables. Without the
/// `PROCESS` privilege, a user sees only its own sessions.
const BLOCKED_SESSION: &str = "
    SELECT state FROM information_schema.processlist
     WHERE db = DATABASE() AND time > 0
       AND (state LIKE 'Waiting for semi-sync%'
            OR state IN ('Waiting for backup lock', 'Waiting for commit lock', 'Waiting for global read lock')
            OR state LIKE 'Waiting for table%' AND (info LIKE '%leasehold%' OR info LIKE '%distributed_locks%'))
     LIMIT 1";

/// Opens the tables for writing without locking a row, so it times out only if a table lock blocks it. On MySQL it waits
/// for one second, which is the shortest timeout there.
const PROBE_TABLES: &str = "
    /*M!100300 SET STATEMENT lock_wait_timeout = 0 FOR */ SELECT /*+ SET_VAR(lock_wait_timeout = 1) */ 1
      FROM distributed_locks, leasehold_claim, leasehold_note WHERE FALSE FOR UPDATE";

/// Returns what is blocking requests right now, if this user can see it.
pub(crate) async fn find_blocker(conn: &mut Connection) -> Result<Option<Finding>, Cause> {
    if let Some(row) = if_permitted(conn, BLOCKED_SESSION).await?.and_then(|mut rows| rows.pop()) {
        let is_replica = get::<String>(&row, 0)?.contains("semi-sync");
        return Ok(Some(if is_replica { absent_replica() } else { table_lock() }));
    }
    match read(conn, PROBE_TABLES).await {
        Err(e) if error::is_connection_broken(&e) => Err(e),
        opened => Ok(opened.is_err_and(|e| error::is_lock_wait_timeout(&e)).then(table_lock)),
    }
}

fn table_lock() -> Finding {
    Finding::new(
        "table-lock",
        Severity::Warning,
        "a table lock blocks the lock tables, as during a dump or backup, `LOCK TABLES`, `FLUSH TABLES WITH READ LOCK` or \
         `ALTER TABLE`, so locks cannot be taken or renewed",
        "find its session with `SHOW PROCESSLIST`, and dump with `--single-transaction`",
    )
}

fn absent_replica() -> Finding {
    Finding::new(
        "replication",
        Severity::Warning,
        "commits wait for a semi-synchronous replica that does not confirm them, so locks cannot be taken or renewed",
        "restore the replica, or wait until replication becomes asynchronous",
    )
}
