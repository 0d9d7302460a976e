//! The examination that `leasehold doctor` runs. It repeats the checks that connecting makes, and adds those that are too
//! costly or too minor to run on every connect.

use std::pin::pin;

use leasehold_core::examine::{Finding, Severity};
use leasehold_core::{Env, Result};
use mysql_async::Error as Cause;
use mysql_async::prelude::FromRow;

use crate::connection::pool::Role;
use crate::connection::topology::Topology;
use crate::connection::{guarantees, stall};
use crate::error;
use crate::queue::state::Inner;
use crate::schema::{install, loss};
use crate::session::Connection;
use crate::session::sql::{first_column, get, if_permitted, read};

/// With fewer free connections than this, the server counts as full.
const FREE_MIN: u64 = 3;
/// The purge backlog, in transactions, at which the examination warns. Every change of a lock is a transaction that leaves
/// old row versions, which reads must skip until InnoDB has purged them.
const HISTORY_MAX: u64 = 100_000;

/// The tables whose privileges are checked. Each entry has the table, a column to test `UPDATE` on if the engine updates
/// the table, and whether the engine deletes from it. Connecting has already checked the procedures and the token counter.
const TABLES: [(&str, Option<&str>, bool); 4] = [
    ("distributed_locks", Some("owner_id"), true),
    ("leasehold_claim", Some("held"), true),
    ("leasehold_note", None, true),
    ("leasehold_wait", None, false),
];

/// All checks of the table engine.
pub(crate) async fn examine(inner: &Inner) -> Result<Vec<Finding>> {
    let context = &inner.context;
    let mut session = inner.pool.session(Role::Second).await?;
    let checks = async {
        let lacks_take = session.conn.fast_path.is_none() && !session.conn.in_cluster;
        let (conn, fail) = (&mut session.conn, |e| error::request("examine", &context.address, e));
        let server = Topology::read(conn, &context.address).await?;
        server.require_primary(&context.address)?;
        let (_, mut findings) = guarantees::check_server(&server, context.servers.len());
        findings.extend(guarantees::of_url(&context.config.warnings, &context.servers));
        findings.extend(check_common(conn, &context.env, 1).await.map_err(fail)?);
        findings.extend(stall::find_blocker(conn).await.map_err(fail)?);
        findings.push(other_databases(conn).await.map_err(fail)?);
        findings.push(install::finding(conn, lacks_take).await.map_err(fail)?);
        findings.push(loss::migration_tools(conn).await.map_err(fail)?);
        findings.extend(loss::pause(conn).await.map_err(fail)?);
        findings.push(privileges(conn, &server).await.map_err(fail)?);
        findings.push(purge_lag(conn, &server).await.map_err(fail)?);
        Ok(findings)
    };
    let findings: Result<_> = context.timed("examine", pin!(checks)).await?;
    let findings = findings?;
    session.put_back();
    Ok(findings)
}

/// The checks that both engines share: the server's clock, a proxy in between, and free connections. `per_client` is the
/// number of connections that each client needs.
pub(crate) async fn check_common(
    conn: &mut Connection,
    env: &Env,
    per_client: u64,
) -> Result<[Finding; 3], Cause> {
    let before = env.clock.wall_micros();
    let (now, id): (u64, u64) =
        one(conn, "SELECT CAST(UNIX_TIMESTAMP(SYSDATE(6)) * 1000000 AS UNSIGNED), CONNECTION_ID()").await?;
    let clock = Finding::clock(before, now, env.clock.wall_micros());
    Ok([clock, check_proxy(conn.id(), id), free_slots(conn, per_client).await?])
}

/// Detects a proxy that speaks the MySQL protocol. Such a proxy announces a connection id of its own in the handshake,
/// which differs from the session's `CONNECTION_ID()`. Only the low 32 bits are compared, because the handshake has room
/// for no more.
fn check_proxy(announced: u32, session: u64) -> Finding {
    if u64::from(announced) == session & u64::from(u32::MAX) {
        return Finding::fine("pooler", "no proxy that pools sessions was detected");
    }
    Finding::new(
        "pooler",
        Severity::Warning,
        "a proxy is in between: if it moves a connection to another session, requests fail and `GET_LOCK` locks are lost",
        "have it keep each connection on one session of the primary, or connect to the server directly",
    )
}

async fn free_slots(conn: &mut Connection, per_client: u64) -> Result<Finding, Cause> {
    let Some(connected) = read(conn, "SHOW GLOBAL STATUS LIKE 'Threads_connected'").await?.pop() else {
        let message = "the server does not report `Threads_connected`, so its free connections are unknown";
        return Ok(Finding::new(
            "limits",
            Severity::Unknown,
            message,
            "check that on the server, or with its provider",
        ));
    };
    let all: u64 = get(&connected, 1)?;
    let (most, user_max, by_user): (u64, i64, u64) = one(
        conn,
        "SELECT @@max_connections, @@max_user_connections, COUNT(*) FROM information_schema.processlist
          WHERE user = (SELECT user FROM information_schema.processlist WHERE id = CONNECTION_ID())",
    )
    .await?;
    let (setting, used, most) = match u64::try_from(user_max) {
        Ok(limit @ 1..) if limit.saturating_sub(by_user) < most.saturating_sub(all) => {
            ("max_user_connections", by_user, limit)
        }
        _ => ("max_connections", all, most),
    };
    let free = most.saturating_sub(used);
    let found = format!(
        "{used} of the {most} connections that `{setting}` allows are in use, which leaves room for {} more clients with \
         {per_client} each",
        free / per_client
    );
    if free >= FREE_MIN.max(most / 10) {
        return Ok(Finding::fine("limits", found));
    }
    let message =
        format!("{found}; new clients may be refused, and a holder that must reconnect may lose its lock");
    Ok(Finding::new("limits", Severity::Warning, message, format!("raise `{setting}`, or run fewer clients")))
}

async fn other_databases(conn: &mut Connection) -> Result<Finding, Cause> {
    let ours: String = one(conn, "SELECT DATABASE()").await?;
    let list = "SELECT table_schema FROM information_schema.tables WHERE table_name = 'distributed_locks' ORDER BY 1";
    let mut others: Vec<String> = first_column(&read(conn, list).await?)?;
    others.retain(|database| *database != ours);
    let found = format!("this client uses the lock tables in the database `{ours}`");
    if others.is_empty() {
        return Ok(Finding::fine("lock-space", format!("{found}, and this user sees no others")));
    }
    let message = format!(
        "{found}, but the server has another set in `{}`: clients of different sets do not exclude each other",
        others.join("`, `")
    );
    let remedy = "name the same database in the URL of every client that shares these locks";
    Ok(Finding::new("lock-space", Severity::Warning, message, remedy))
}

/// Finds missing privileges by running `EXPLAIN` on sample statements. `EXPLAIN` needs the same privileges as its
/// statement, whichever role or pattern grants them, but does not run it.
async fn privileges(conn: &mut Connection, server: &Topology) -> Result<Finding, Cause> {
    let mut missing = Vec::new();
    for (table, updated, deletes) in
        TABLES.into_iter().filter(|(table, ..)| server.is_mariadb() || *table != "leasehold_wait")
    {
        let statements = [
            ("SELECT", Some(format!("SELECT 1 FROM {table} WHERE FALSE"))),
            ("INSERT", Some(format!("INSERT INTO {table} () VALUES ()"))),
            ("UPDATE", updated.map(|column| format!("UPDATE {table} SET {column} = 0 WHERE FALSE"))),
            ("DELETE", deletes.then(|| format!("DELETE FROM {table} WHERE FALSE"))),
        ];
        for (privilege, statement) in statements {
            let Some(statement) = statement else { continue };
            match read(conn, &format!("EXPLAIN {statement}")).await {
                Err(Cause::Server(err)) if matches!(err.code, 1142 | 1143) => {
                    missing.push(format!("{privilege} on `{table}`"));
                }
                // Strict mode rejects the `INSERT` because it has no values. That happens after the privilege check, so the
                // user has the privilege.
                Err(Cause::Server(err)) if err.code == 1364 => {}
                explained => drop(explained?),
            }
        }
    }
    if missing.is_empty() {
        return Ok(Finding::fine("rights", "this user has every privilege that locks need"));
    }
    let message =
        format!("this user lacks {}, so taking, renewing or releasing a lock can fail", missing.join(", "));
    Ok(Finding::new(
        "rights",
        Severity::Warning,
        message,
        "grant them; `leasehold schema mysql` lists the grants",
    ))
}

async fn purge_lag(conn: &mut Connection, server: &Topology) -> Result<Finding, Cause> {
    let sql = match server.is_mariadb() {
        true => "SHOW GLOBAL STATUS LIKE 'Innodb_history_list_length'",
        false => {
            "SELECT name, count FROM information_schema.innodb_metrics WHERE name = 'trx_rseg_history_len'"
        }
    };
    let Some(row) = if_permitted(conn, sql).await?.and_then(|mut rows| rows.pop()) else {
        let message = "this user cannot read whether InnoDB keeps up with purging old row versions";
        return Ok(Finding::new("compaction", Severity::Unknown, message, "grant PROCESS"));
    };
    let length: u64 = get(&row, 1)?;
    let found = format!("InnoDB has yet to purge the old row versions of {length} transactions");
    if length < HISTORY_MAX {
        return Ok(Finding::fine("compaction", found));
    }
    let remedy =
        "end the oldest transaction in `information_schema.innodb_trx`, or raise `innodb_purge_threads`";
    Ok(Finding::new(
        "compaction",
        Severity::Warning,
        format!("{found}, as during a long transaction or dump, so locks become slower"),
        remedy,
    ))
}

async fn one<T: FromRow>(conn: &mut Connection, sql: &str) -> Result<T, Cause> {
    let row = read(conn, sql).await?.pop().and_then(|row| T::from_row_opt(row).ok());
    row.ok_or_else(|| Cause::Other("the response has no row of the expected form".into()))
}
