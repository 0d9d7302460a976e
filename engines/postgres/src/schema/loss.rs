//! Reports lock tables that were lost, for example because a migration tool dropped them. When the schema script recreates
//! them, it stores a pause during which no lock is granted, because earlier holders may still be working. See ADR 60.

use leasehold_core::examine::{Finding, Severity};
use leasehold_core::kit::sql_table::loss::LOST;
use tokio_postgres::Client;

use crate::error::{self, PgResult};
use crate::schema::database::Database;

pub(crate) const REMEDY: &str = "keep the tables in a schema of their own (`schema=leasehold`); docs/engines/postgres.md shows how to move them";

/// The warning for a client that finds different tables than its previous connection did.
pub(crate) fn replaced() -> Finding {
    Finding::new("lock-space", Severity::Warning, LOST, REMEDY)
}

/// Returns a warning if locks are still paused after a loss of the tables.
pub(crate) async fn pause(db: &Database, client: &Client) -> PgResult<Option<Finding>> {
    let sql = "SET LOCAL lock_timeout = '20ms';
               SELECT ceil(extract(epoch FROM keep_until - now())) AS seconds FROM leasehold_claim WHERE name = chr(1) || 'pause'";
    let seconds = match db.query_one(client, sql).await {
        // Ignore a missing privilege and a locked table here, because other checks report them.
        Err(e) if error::is_denied(&e) || error::is_conflict(&e) => 0,
        row => row?.number("seconds"),
    };
    let message = format!("{LOST}. They were recreated, and locks are paused for another {seconds} s");
    Ok((seconds > 0).then(|| Finding::new("lock-space", Severity::Warning, message, REMEDY)))
}
