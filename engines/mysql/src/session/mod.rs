//! Sets up the session of a new connection, for either engine, and records a fingerprint by which later requests detect
//! that the session was replaced. [`sql`] sends statements on it.

pub(crate) mod sql;

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use mysql_async::Conn;

use crate::error::SESSION_VARIABLE;
use crate::session::sql::{get, missing_result, rows};

/// Overrides the server's settings that would change the meaning of either engine's statements. Only MariaDB runs what is
/// inside `/*M! */`. The SQL mode is replaced because the fast path and the session check rely on overflow errors, which
/// the mode `NO_UNSIGNED_SUBTRACTION` suppresses. MariaDB's idle timeouts would take precedence over
/// [`DEAD_CLIENT_TIMEOUT`]. The final `COMMIT` ends any transaction that the server's `init_connect` has begun.
const SETTINGS: &str = "
    SET NAMES utf8mb4 COLLATE utf8mb4_general_ci;
    SET SESSION sql_mode = 'STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION', autocommit = 1, completion_type = 0,
        time_zone = '+00:00', wait_timeout = 31536000, sql_safe_updates = 0, sql_auto_is_null = 0, unique_checks = 1,
        sql_select_limit = 18446744073709551615, max_join_size = 18446744073709551615, sql_big_selects = 1,
        max_sort_length = 1024, group_concat_max_len = 16777216
        /*M!100100 , max_statement_time = 0 */ /*!50708 , max_execution_time = 0 */
        /*M!100302 , idle_transaction_timeout = 0, idle_write_transaction_timeout = 0, idle_readonly_transaction_timeout = 0 */;
    COMMIT";

/// A setting for as long as the session has something that others wait for. If a statement fails, the server skips the rest of the
/// request, and a transaction keeps its row locks until the client's `ROLLBACK` arrives. With this, the server closes the connection
/// of a client that has died in between. Afterwards, the client restores [`NO_IDLE_TIMEOUT`].
pub(crate) const DEAD_CLIENT_TIMEOUT: &str = "wait_timeout = 5";

/// Restores the `wait_timeout` of [`SETTINGS`]. The server may have lowered that value to its maximum, as on Windows, and in the
/// strict SQL mode it would refuse the original one.
pub(crate) const NO_IDLE_TIMEOUT: &str = "wait_timeout = @leasehold_idle";

/// An SQL expression whose value changes when a proxy replaces the session, or when the server becomes read-only.
const FINGERPRINT: &str = "CRC32(CONCAT_WS(' ', @leasehold_session, @@global.server_id, @@global.read_only))";

/// How a server acquires and releases an uncontended lock without `leasehold_work`. A cluster node has no fast path, because
/// each of its transactions needs further statements to conflict with those of other nodes and to prove its commit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FastPath {
    /// On MariaDB, a single statement draws the token from a sequence.
    Sequence,
    /// On MySQL, the procedure `leasehold_take` does so from `leasehold_claim`.
    Procedure,
}

/// A connection whose session has been set up.
pub(crate) struct Connection {
    conn: Conn,
    /// An SQL expression that is 0 in the session that was set up, and fails with an overflow once the fingerprint differs. Requests
    /// include it, so the check costs no round trip.
    pub(crate) session_check: String,
    /// The server's `max_allowed_packet`.
    packet_max: usize,
    /// Statements that make the session's reads wait for commits on other nodes of a cluster.
    pub(crate) consistent_reads: &'static str,
    /// Whether the server is a node of a cluster. Row locks do not reach the other nodes, so a transaction conflicts with
    /// theirs only over rows that it writes.
    pub(crate) in_cluster: bool,
    /// Whether the server is a Galera node, which does not report every rollback.
    pub(crate) is_galera: bool,
    /// The fast path that this server offers to this user.
    pub(crate) fast_path: Option<FastPath>,
}

impl Connection {
    /// Sets the session up. It also makes the server stop waiting for a table lock just after `timeout`, because the client
    /// has given up by then.
    pub(crate) async fn set_up(conn: Conn, timeout: Duration) -> mysql_async::Result<Self> {
        let seconds = timeout.as_secs().saturating_add(1).min(31_536_000);
        let setup = format!(
            "{SETTINGS};
             SET SESSION lock_wait_timeout = {seconds}, @leasehold_idle = @@session.wait_timeout,
                 @{SESSION_VARIABLE} = CAST(UNIX_TIMESTAMP(SYSDATE(6)) * 1000000 AS SIGNED);
             SELECT {FINGERPRINT}, @@max_allowed_packet"
        );
        let mut conn = Self {
            conn,
            session_check: String::new(),
            packet_max: usize::MAX,
            consistent_reads: "",
            in_cluster: false,
            is_galera: false,
            fast_path: None,
        };
        let row = rows(&mut conn, setup).await?.pop().ok_or_else(missing_result)?;
        conn.session_check = format!("(~(~0 + ({FINGERPRINT} <> {})))", get::<u64>(&row, 0)?);
        conn.packet_max = get(&row, 1)?;
        Ok(conn)
    }
}

impl Deref for Connection {
    type Target = Conn;

    fn deref(&self) -> &Conn {
        &self.conn
    }
}

impl DerefMut for Connection {
    fn deref_mut(&mut self) -> &mut Conn {
        &mut self.conn
    }
}
