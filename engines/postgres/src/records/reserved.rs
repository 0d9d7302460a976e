//! Texts that never expire, in reserved rows of `leasehold_claim`, which every role that takes locks may read and write.

use std::pin::pin;

use leasehold_core::Result;

use crate::connection::primary::READ_ONLY;
use crate::error;
use crate::queue::Inner;
use crate::schema::Checked;
use crate::schema::sql::{Row, literal};

/// A pooled session has the role's settings.
const DURABLE: &str = "
    SELECT WHERE set_config('synchronous_commit', coalesce(nullif(current_setting('synchronous_commit'), 'off'), 'on'), true)
                 IS NULL;";

/// The name of a reserved row, as an SQL constant. No lock has a name with a control character.
pub(crate) fn name(key: &str) -> String {
    literal(&format!("\x01{key}"))
}

/// Statements that return one row, with the column `value`.
///
/// The text may come from a commit that is only local. Locking its row writes WAL, so this transaction then waits until the
/// synchronous standbys have the text.
pub(crate) fn read(checked: &Checked, key: &str) -> String {
    let row = format!("FROM {} WHERE name = {}", checked.claims, name(key));
    format!(
        "{DURABLE} SELECT (SELECT payload {row}) AS value,
                          (SELECT true {row} AND current_setting('synchronous_standby_names') <> '' FOR KEY SHARE)"
    )
}

/// Statements that replace the text if it is `expected`, and return a row if it was. `None` stands for no text.
pub(crate) fn swap(checked: &Checked, key: &str, expected: Option<&str>, new: Option<&str>) -> String {
    let (claims, unchanged, name) = (&checked.claims, &checked.baseline.unchanged, name(key));
    let write = match (expected.map(literal), new.map(literal)) {
        (None, None) => return format!("SELECT WHERE NOT EXISTS (SELECT FROM {claims} WHERE name = {name})"),
        // Listings skip a claim that has a token and no row in `distributed_locks`. Cleanup skips one that never expires.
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
        let sql = format!(
            "{}; SELECT {} AND NOT ({READ_ONLY}) AS current",
            statements(&session.checked),
            session.checked.baseline.unchanged
        );
        let rows = pool
            .answer(operation, &session, pin!(context.db.query(&session.connection.client, &sql)))
            .await?;
        let rows = rows.or_else(|e| if error::is_dropped(&e) && !replaced { Ok(Vec::new()) } else { Err(e) });
        let mut rows = rows.map_err(|e| {
            if error::is_of_the_server(&e) {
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

/// The result of a final [`read`].
pub(crate) fn value(rows: &[Row]) -> Option<String> {
    rows.last()?.text("value").map(str::to_owned)
}
