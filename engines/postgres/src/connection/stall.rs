//! Finds out what blocks all requests: a table lock, or a synchronous standby that does not confirm commits.

use std::pin::Pin;
use std::sync::Arc;

use leasehold_core::examine::{Finding, Severity};
use leasehold_core::kit::sql_table::Stall;
use leasehold_core::{Error, ErrorKind, Result};
use tokio_postgres::Client;

use crate::connection::{Connection, Context};

pub(super) const REPLICATION: &str = "replication";

/// Looks for both causes. Table locks that are not yet granted count too, because they already block later statements.
/// Without `pg_read_all_stats`, a role sees only its own sessions' waits, and no `sync_state`. On Neon the standby is the
/// storage service, so only a commit that actually waits counts there.
const CAUSES: &str = "
    SELECT l.*, current_setting('synchronous_standby_names') AS standbys,
           current_setting('synchronous_standby_names') <> '' AND current_setting('synchronous_commit') <> 'local' AND (
               NOT EXISTS (SELECT FROM pg_stat_replication WHERE sync_state IS DISTINCT FROM 'async')
               AND coalesce(current_setting('neon.timeline_id', true), '') = ''
               OR EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query_start < now() - interval '500 ms')
           ) AS unconfirmed
      FROM (SELECT) one LEFT JOIN (
        SELECT relation::regclass AS name, mode, coalesce('the session with process id ' || pid, 'a prepared transaction') AS holder,
               CASE WHEN NOT granted THEN (pg_blocking_pids(pid))[1] END AS behind
          FROM pg_locks
         WHERE locktype = 'relation' AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
           AND relation IN (to_regclass('distributed_locks'), to_regclass('leasehold_claim'), to_regclass('leasehold_schema'),
                            to_regclass('leasehold_token'))
           AND mode IN ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock')
         ORDER BY granted DESC LIMIT 1) l ON true";

impl Context {
    /// What blocks requests now, if this role can see it.
    pub(crate) async fn obstacle(&self, client: &Client) -> Option<Finding> {
        let row = self.in_time(self.db.query_one(client, CAUSES)).await?.ok()?;
        if row.is("unconfirmed") {
            let message = format!(
                "commits wait for a synchronous standby that does not confirm them (`synchronous_standby_names = '{}'`), so \
                 locks cannot be taken or renewed",
                row.text("standbys")?
            );
            let remedy = "restore the standby, or change that setting";
            return Some(Finding::new(REPLICATION, Severity::Warning, message, remedy));
        }
        let (holder, name, mode) = (row.text("holder")?, row.text("name")?, row.text("mode")?);
        let verb =
            row.text("behind").map_or("holds".to_owned(), |pid| format!("waits behind process {pid} for"));
        let message = format!(
            "{holder} {verb} a table lock on `{name}` ({mode}), as `VACUUM FULL`, `ALTER TABLE`, `REINDEX` and `LOCK TABLE` do, \
             so locks cannot be taken or renewed"
        );
        Some(Finding::new("table-lock", Severity::Warning, message, "wait for that transaction, or end it"))
    }

    /// Takes the error of a request that gave up waiting for a database lock. If an [obstacle](Self::obstacle) is found,
    /// returns an error that names it instead.
    pub(crate) async fn explain(&self, client: &Client, error: Error) -> Error {
        let Some(cause) = self.obstacle(client).await else { return error };
        Error::new(ErrorKind::Unavailable, error.operation(), cause.to_string())
            .with_outcome(error.outcome())
            .with("database", &self.address)
    }

    /// Awaits a request on `connection`, for at most the request timeout. If the request is slow, this looks for the cause
    /// on a second connection.
    pub(crate) fn await_reply<T>(
        self: &Arc<Self>,
        connection: &Connection,
        request: Pin<&mut impl Future<Output = T>>,
    ) -> impl Future<Output = Result<T, Stall>> {
        self.stalls.in_time(request, move || async move {
            self.obstacle(&self.connect_same(connection).await.ok()?.client).await
        })
    }

    /// Terminates the server process of `connection` if it is waiting for a standby. Such a process does not notice that its
    /// client has disconnected, so retries would use up the server's connections.
    pub(super) async fn end_commit_wait(self: &Arc<Self>, connection: &Connection) {
        // Match the query text too, because an undetected pooler may have given this process to another program.
        let end = format!(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
              WHERE pid = {} AND wait_event = 'SyncRep' AND query ~ 'leasehold_(acquire|release|request|work|lock|unlock|claim)'",
            connection.pid
        );
        if let Ok(other) = self.connect_same(connection).await {
            drop(self.in_time(self.db.query(&other.client, &end)).await);
        }
    }
}
