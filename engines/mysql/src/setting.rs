//! The lock space's setting: a reserved row of `leasehold_claim`, which every user that takes locks may read and write.
//!
//! A table of its own would not do. The server gives a user without a grant the same error whether or not a table exists.

use leasehold_core::Result;
use leasehold_core::engine::Swap;
use mysql_async::{Error as Cause, Row};

use crate::connect::Connection;
use crate::engine::Inner;
use crate::error;
use crate::wire::{self, get, hex};

/// `\x01setting`. No lock has a name with a control character.
const NAME: &str = "x'0173657474696e67'";

/// Applies `change` and returns the value, in one transaction on the primary.
pub(crate) async fn swap(inner: &Inner, change: Option<&Swap>) -> Result<Option<String>> {
    let context = &inner.context;
    let fail = |e| error::request("setting", &context.address, e);
    // The main connection must wait neither for a row nor for other nodes.
    let slot = if change.is_some() || inner.clustered { &inner.side } else { &inner.main };
    let mut reconnected = false;
    loop {
        let mut session = slot.session().await?;
        let answer = context.in_time(request(&mut session.conn, change)).await;
        match answer.ok_or_else(|| error::late("setting", &context.address))?.map_err(fail) {
            Ok(rows) => {
                session.keep();
                return rows.first().map(|row| get(row, 0)).transpose().map_err(fail);
            }
            // The server may have closed an idle connection long ago.
            Err(e) if error::is_closed(&e) && change.is_none() && !reconnected => reconnected = true,
            Err(e) => return Err(e),
        }
    }
}

/// Returns the row of the value, if there is one. A change is retried until it meets no other.
async fn request(conn: &mut Connection, change: Option<&Swap>) -> std::result::Result<Vec<Row>, Cause> {
    let read = format!("SELECT CAST(payload AS BINARY) FROM leasehold_claim WHERE name = {NAME}");
    let Some(change) = change else {
        let sql =
            format!("{} SET @leasehold_checked = {}; {read}", conn.consistent_reads, conn.session_check);
        return wire::rows(conn, sql).await;
    };
    let statements = format!("{}; {read}", write(change));
    loop {
        match wire::atomically(conn, &statements).await {
            Err(e) if error::is_passing(&e) || error::is_lock_wait_timeout(&e) => {}
            answer => return answer,
        }
    }
}

fn write(Swap { expected, new }: &Swap) -> String {
    let new = format!("_utf8mb4 x'{}'", hex(new));
    match expected.as_ref().map(hex) {
        // Listings skip a claim that is held and has no row in `distributed_locks`. Cleanup skips one that never expires.
        None => format!(
            "INSERT INTO leasehold_claim (name, seq, id, peer, capacity, weight, ttl, at_least, joined, deadline, keep_until,
                                          held, revoked, owner, payload)
             VALUES ({NAME}, 1, '', '', 1, 1, 0, 0, 0, {}, 0, TRUE, FALSE, 'leasehold setting: do not delete', {new})
                 ON DUPLICATE KEY UPDATE held = TRUE",
            i64::MAX
        ),
        // The collation would ignore trailing spaces.
        Some(expected) => format!(
            "UPDATE leasehold_claim SET payload = {new} WHERE name = {NAME} AND CAST(payload AS BINARY) = x'{expected}'"
        ),
    }
}
