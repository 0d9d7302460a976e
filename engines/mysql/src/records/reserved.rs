//! Reserved rows of `leasehold_claim`, which store the setting and job records. Every user that takes locks may read and write them.
//!
//! They have no table of their own, because that would need another grant. The engine could not even tell whether such a
//! table exists, because a user without a grant gets the same error either way.

use std::pin::pin;

use leasehold_core::Result;
use mysql_async::prelude::FromRow;
use mysql_async::{Error as Cause, Row};

use crate::connection::pool::Role;
use crate::error;
use crate::queue::state::Inner;
use crate::session::Connection;
use crate::session::sql::{NO_ROW_WAIT, hex, read};
use crate::wire::procedures;

/// A reserved row, which holds one text in its `payload`.
pub(super) struct Reserved<'a> {
    /// The row's `name`. It must not be a valid lock name.
    pub(super) key: &'a [u8],
    /// The row's `owner`.
    pub(super) label: &'a str,
}

impl Reserved<'_> {
    /// The statement that reads the text.
    pub(super) fn select(&self) -> String {
        format!("SELECT CAST(payload AS BINARY) FROM leasehold_claim WHERE name = x'{}'", hex(self.key))
    }

    /// The statement that creates the row. It changes no row if one exists.
    pub(super) fn insert(&self, new: &str) -> String {
        let (key, label, new, never) = (hex(self.key), hex(self.label), hex(new), i64::MAX);
        // The row is stored as a held claim that never expires. Listings skip it, because it has no row in
        // `distributed_locks`, and the sweep skips it, because it has not expired.
        format!(
            "INSERT INTO leasehold_claim (name, seq, id, peer, capacity, weight, ttl, at_least, joined, deadline, keep_until,
                                          held, revoked, owner, payload)
             VALUES (x'{key}', 1, '', '', 1, 1, 0, 0, 0, {never}, 0, TRUE, FALSE, _utf8mb4 x'{label}', _utf8mb4 x'{new}')
                 ON DUPLICATE KEY UPDATE held = TRUE"
        )
    }

    /// The statement that replaces the text `expected`, or deletes its row if `new` is `None`.
    pub(super) fn replace(&self, expected: &str, new: Option<&str>) -> String {
        let change = match new {
            Some(new) => format!("UPDATE leasehold_claim SET payload = _utf8mb4 x'{}'", hex(new)),
            None => "DELETE FROM leasehold_claim".to_owned(),
        };
        // Compare as binary, because the column's collation would ignore trailing spaces.
        format!(
            "{change} WHERE name = x'{}' AND CAST(payload AS BINARY) = x'{}'",
            hex(self.key),
            hex(expected)
        )
    }
}

/// What a request does to reserved rows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access<'a> {
    Read,
    /// The statements run as one transaction on the row with this key. It is retried whenever it conflicts with another
    /// transaction.
    Write(&'a [u8]),
}

/// Runs statements on the primary, and returns their rows.
pub(super) async fn request<T: FromRow>(
    inner: &Inner,
    operation: &'static str,
    access: Access<'_>,
    statements: &str,
) -> Result<Vec<T>> {
    let context = &inner.context;
    let fail = |e| error::request(operation, &context.address, e);
    let unreadable = |_| fail(Cause::Other("a row of the response cannot be read".into()));
    // Writes, and all requests in a cluster, belong on the second connection, because the main one must not wait for a row
    // lock or for other nodes. If the main connection is idle, a write first tries it without waiting.
    let role = if access != Access::Read || inner.is_clustered { Role::Second } else { Role::Main };
    let (mut idle, mut reconnected) =
        (if role == Role::Second { inner.pool.idle_main().await } else { None }, false);
    loop {
        let (mut session, may_wait) = match idle.take() {
            Some(main) => (main, false),
            None => (inner.pool.session(role).await?, true),
        };
        let request = run(&mut session.conn, access, may_wait, statements);
        let answer = context.timed(operation, pin!(request)).await?;
        match answer.map_err(fail) {
            Err(e) if !may_wait && error::cause(&e).is_some_and(is_conflict) => session.put_back(),
            Err(e) if !may_wait && error::cause(&e).is_some_and(error::is_session_replaced) => {}
            Ok(rows) => {
                session.put_back();
                return rows.into_iter().map(|row| T::from_row_opt(row).map_err(unreadable)).collect();
            }
            // Repeat a read once on a new connection, because the server may have closed an idle connection long ago.
            Err(e) if error::is_closed(&e) && access == Access::Read && !reconnected => reconnected = true,
            Err(e) if error::cause(&e).is_some_and(error::is_dropped) && !reconnected => reconnected = true,
            Err(e) => return Err(e),
        }
    }
}

async fn run(
    conn: &mut Connection,
    access: Access<'_>,
    may_wait: bool,
    statements: &str,
) -> std::result::Result<Vec<Row>, Cause> {
    let Access::Write(key) = access else {
        let sql = format!("{} {statements}", conn.consistent_reads);
        return read(conn, &sql).await;
    };
    if !may_wait {
        let row = format!("FROM leasehold_claim WHERE name = x'{}' FOR UPDATE NOWAIT", hex(key));
        let sql = format!("{NO_ROW_WAIT}; SELECT COUNT(*) INTO @leasehold_checked {row}; {statements}");
        return procedures::atomically(conn, &sql).await;
    }
    loop {
        match procedures::atomically(conn, statements).await {
            Err(e) if is_conflict(&e) => {}
            answer => return answer,
        }
    }
}

fn is_conflict(cause: &Cause) -> bool {
    error::is_retryable(cause) || error::is_lock_wait_timeout(cause)
}
