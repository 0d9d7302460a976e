//! Stores text values that never expire, in reserved rows of `leasehold_claim`. Every role that takes locks may already read
//! and write that table.

use std::pin::pin;

use leasehold_core::Result;

use crate::connection::primary::READ_ONLY;
use crate::error;
use crate::queue::Inner;
use crate::schema::Checked;
use crate::schema::sql::{Row, literal};

/// Makes the transaction's commit wait for the disk. A pooled session needs this, because it has the role's
/// `synchronous_commit`.
const DURABLE: &str = "
    SELECT WHERE set_config('synchronous_commit', coalesce(nullif(current_setting('synchronous_commit'), 'off'), 'on'), true)
                 IS NULL;";

/// The name of a reserved row, as an SQL constant. It starts with a control character, which no lock name may contain.
pub(crate) fn name(key: &str) -> String {
    literal(&format!("\x01{key}"))
}

/// Statements that read the value of `key`. They return one row, with the column `value`.
///
/// The value may come from a commit that has not reached the synchronous standbys, so a failover could undo it. Locking its
/// row writes WAL, which makes this transaction's commit wait until the standbys have the value.
pub(crate) fn read(checked: &Checked, key: &str) -> String {
    let row = format!("FROM {} WHERE name = {}", checked.claims, name(key));
    format!(
        "{DURABLE} SELECT (SELECT payload {row}) AS value,
                          (SELECT true {row} AND current_setting('synchronous_standby_names') <> '' FOR KEY SHARE)"
    )
}

/// Statements that replace the value of `key` if it equals `expected`, and return a row if it did. `None` stands for a
/// missing value.
pub(crate) fn swap(checked: &Checked, key: &str, expected: Option<&str>, new: Option<&str>) -> String {
    let (claims, unchanged, name) = (&checked.claims, &checked.baseline.unchanged, name(key));
    let write = match (expected.map(literal), new.map(literal)) {
        (None, None) => return format!("SELECT WHERE NOT EXISTS (SELECT FROM {claims} WHERE name = {name})"),
        // These values hide the row from other code: listings skip a claim that has a token but no row in
        // `distributed_locks`, and cleanup skips a claim that never expires.
        (None, Some(new)) => format!(
            "INSERT INTO {claims} (name, seq, id, peer, capacity, weight, ttl, at_least, joined, deadline, keep_until, token,
                                   revoked, owner, payload)
             SELECT {name}, 1, '', '', 1, 1, '0', '0', now(), 'infinity', now(), 1, false, 'leasehold: do not delete', {new}
              WHERE {unchanged} ON CONFLICT DO NOTHING"
        ),
        (Some(expected), Some(new)) => {
            format!("UPDATE {claims} SET payload = {new} WHERE name = {name} AND payload = {expected} AND {unchanged}")
        }
        (Some(expected), None) => {
            format!("DELETE FROM {claims} WHERE name = {name} AND payload = {expected} AND {unchanged}")
        }
    };
    format!("{DURABLE} {write} RETURNING true")
}

/// Runs `statements` in one transaction on the primary that the session has checked, and returns their rows.
pub(crate) async fn query(
    inner: &Inner,
    operation: &'static str,
    statements: impl Fn(&Checked) -> String,
) -> Result<Vec<Row>> {
    let (context, pool) = (&inner.context, &inner.pool);
    let (mut session, mut replaced) = (pool.main().await?, false);
    loop {
        let client = &session.connection.client;
        let sql = format!(
            "{}; SELECT {} AND NOT ({READ_ONLY}) AS current",
            statements(&session.checked),
            session.checked.baseline.unchanged
        );
        let rows = pool.await_reply(operation, &session, pin!(context.db.query(client, &sql))).await?;
        let rows = rows.or_else(|e| if error::is_dropped(&e) && !replaced { Ok(Vec::new()) } else { Err(e) });
        let mut rows = rows.map_err(|e| {
            if error::needs_reconnect(&e) {
                pool.forget(&session);
            }
            session.connection.error(operation, &context.address, e)
        })?;
        if rows.pop().is_some_and(|row| row.is("current")) {
            return Ok(rows);
        }
        if std::mem::replace(&mut replaced, true) {
            return Err(error::unstable(operation, &context.address));
        }
        session = pool.replace(&session).await?;
    }
}

/// The value in `rows`, whose last statement must have been a [`read`].
pub(crate) fn value(rows: &[Row]) -> Option<String> {
    rows.last()?.text("value").map(str::to_owned)
}
