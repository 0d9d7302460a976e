//! Reports lock tables that were lost, for example because a migration tool dropped them. When the schema script recreates
//! them, it stores a pause during which no lock is granted, because earlier holders may still be working. A client stores the
//! same pause if a failover has lost its claim. See ADR 60.

use leasehold_core::Name;
use leasehold_core::examine::{Finding, Severity};
use leasehold_core::kit::sql_table::loss::{LOST, paused};
use leasehold_core::kit::sql_table::monitor::PAUSE;
use tokio_postgres::Client;

use crate::error::{self, PgResult};
use crate::schema::database::Database;
use crate::schema::sql::literal;

pub(crate) const REMEDY: &str = "keep the tables in a schema of their own (`schema=leasehold`); docs/engines/postgres.md shows how to move them";

/// The warning for a client that finds different tables than its previous connection did.
pub(crate) fn replaced() -> Finding {
    Finding::new("lock-space", Severity::Warning, LOST, REMEDY)
}

/// Returns a warning if locks are paused.
pub(crate) async fn pause(db: &Database, client: &Client) -> PgResult<Option<Finding>> {
    let sql = "SET LOCAL lock_timeout = '20ms';
               SELECT ceil(extract(epoch FROM keep_until - now())) AS seconds FROM leasehold_claim WHERE name = chr(1) || 'pause'";
    let seconds = match db.query_one(client, sql).await {
        // Ignore a missing privilege and a locked table here, because other checks report them.
        Err(e) if error::is_denied(&e) || error::is_conflict(&e) => 0,
        row => row?.number("seconds"),
    };
    Ok((seconds > 0).then(|| paused(&format!("for another {seconds} s"), REMEDY)))
}

/// The statement that starts a pause in the table `claims`, unless one is running. It writes the same row as `end.sql`.
pub(crate) fn start_pause(claims: &str) -> String {
    format!(
        "INSERT INTO {claims} AS c (name, seq, id, peer, capacity, weight, ttl, at_least, joined, deadline, keep_until, token,
                                    revoked, owner)
         VALUES (chr(1) || 'pause', 1, '', '', 1, 1, '0', '0', now(), 'infinity', now() + interval '{} seconds', 1, false,
                 'leasehold: pause')
             ON CONFLICT (name, seq) DO UPDATE SET joined = excluded.joined, keep_until = excluded.keep_until
          WHERE c.keep_until <= now()",
        PAUSE.as_secs()
    )
}

/// The statement that gives the `lost` locks to the pause in the table `locks`, as the next request for each of them would.
pub(crate) fn show_pause(locks: &str, claims: &str, lost: &[Name]) -> String {
    let names: Vec<String> = lost.iter().map(|name| literal(name.as_str())).collect();
    format!(
        "SET LOCAL lock_timeout = '20ms';
         INSERT INTO {locks} (lock_name, owner_id, expires_at, created_at)
         SELECT lost, 'leasehold pause (lost tables)', keep_until, now() FROM {claims}, unnest(ARRAY[{}]) lost
          WHERE name = chr(1) || 'pause' AND NOT EXISTS (SELECT FROM {claims} WHERE name = lost AND token IS NOT NULL)
             ON CONFLICT DO NOTHING",
        names.join(", ")
    )
}
