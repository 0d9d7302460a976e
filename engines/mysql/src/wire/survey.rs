//! Reads the state of many claims and their locks in one statement, without locking a row.

use mysql_async::{Error, Row};

use crate::schema::owner_id::{CAPACITY, ID, TTL};
use crate::session::Connection;
use crate::session::sql::{get, hex, missing_result, rows};
use crate::wire::item::Item;

const QUEUE: &str = "leasehold_claim FORCE INDEX (PRIMARY) WHERE name = UNHEX(j.name)";

/// What the tables say about an item's claim and lock.
pub(crate) struct Found {
    /// Whether the lock has a row in `distributed_locks`.
    pub(crate) has_row: bool,
    /// Whether that row names the claim.
    pub(crate) is_in_row: bool,
    /// Whether the claim is in `leasehold_claim`.
    pub(crate) is_in_queue: bool,
    /// The lock's capacity, if it has an exclusive holder whose deadline is neither past nor too far away for its TTL.
    pub(crate) held_capacity: Option<u32>,
}

/// Returns one entry for each item.
pub(crate) async fn read(conn: &mut Connection, items: &[Item<'_>]) -> Result<Vec<Found>, Error> {
    // `owner_id` may have any character set.
    let holder = format!("UNHEX(CONVERT(SUBSTRING(l.owner_id, {ID}) USING ascii))");
    let sql = format!(
        "SET @leasehold_now = CAST(UNIX_TIMESTAMP(SYSDATE(6)) * 1000000 AS SIGNED);
         SELECT l.lock_name IS NOT NULL, {holder} <=> UNHEX(j.id),
                EXISTS (SELECT 1 FROM {QUEUE} AND id = UNHEX(j.id)),
                IF(l.owner_id LIKE 'leasehold:% %',
                   IF(UNIX_TIMESTAMP(l.expires_at) * 1000000 - @leasehold_now BETWEEN 1 AND CAST(SUBSTRING(l.owner_id, {TTL}) AS SIGNED),
                      CAST(SUBSTRING(l.owner_id, {CAPACITY}) AS SIGNED), NULL),
                   (SELECT MAX(capacity) FROM {QUEUE} AND held AND id = {holder}
                       AND deadline - @leasehold_now BETWEEN 1 AND GREATEST(ttl, at_least)))
           FROM JSON_TABLE('{list}', '$[*]' COLUMNS (nth FOR ORDINALITY, name VARCHAR(510) CHARACTER SET ascii PATH '$[0]',
                                                     id CHAR(32) CHARACTER SET utf8mb4 PATH '$[1]')) j
           LEFT JOIN distributed_locks l ON l.lock_name = UNHEX(j.name) WHERE {check} = 0 ORDER BY j.nth",
        check = conn.session_check,
        list = json_list(items),
    );
    let found = |row: &Row| {
        Ok(Found {
            has_row: get(row, 0)?,
            is_in_row: get(row, 1)?,
            is_in_queue: get(row, 2)?,
            held_capacity: get(row, 3)?,
        })
    };
    let rows = rows(conn, sql).await?;
    if rows.len() == items.len() { rows.iter().map(found).collect() } else { Err(missing_result()) }
}

/// A JSON list of `[NAME, ID]` pairs, both in hexadecimal.
pub(super) fn json_list(items: &[Item<'_>]) -> String {
    let entry = |item: &Item<'_>| format!("[\"{}\",\"{}\"]", hex(item.name().as_str()), item.id());
    format!("[{}]", items.iter().map(entry).collect::<Vec<_>>().join(","))
}
