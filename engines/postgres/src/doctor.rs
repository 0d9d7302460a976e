//! Implements `examine`, which `leasehold doctor` calls. It repeats the checks that run when an engine opens, and adds those
//! that are too costly or too minor to run then.

use leasehold_core::Result;
use leasehold_core::examine::{Finding, Severity};
use leasehold_core::kit::sql_table::loss::check_neighbours;
use tokio_postgres::Client;

use crate::connection::Context;
use crate::connection::checks::{self, Check};
use crate::error::PgResult;
use crate::queue::Inner;
use crate::schema::install::{STORED_VERSION, VERSION};
use crate::schema::loss;
use crate::schema::sql::Row;

/// With fewer free connection slots than this, the check warns, however small the server is.
const FREE_MIN: i64 = 4;
/// A snapshot that is this many transactions old is always reported. Every change of a lock is a transaction that leaves
/// dead rows, so the snapshot can keep vacuum from removing about as many rows.
const SNAPSHOT_AGE_MAX: i64 = 100_000;
/// A younger snapshot is reported if it may keep this many dead rows in the lock tables. They slow locks down, because each
/// request for a lock visits all the dead rows of that lock.
const DEAD_ROWS_MAX: i64 = 500;

/// Finds the connection limit that has the fewest free slots. Superusers are exempt from the limits of a role and of a
/// database.
pub(crate) const SLOTS: &str = "
    SELECT * FROM (
        SELECT '`max_connections`' AS setting, (SELECT sum(numbackends) FROM pg_stat_database) AS used,
               current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
                   - coalesce(current_setting('reserved_connections', true)::int, 0) AS most
        UNION ALL
        SELECT 'the role''s `CONNECTION LIMIT`', (SELECT count(*) FROM pg_stat_activity WHERE usesysid = r.oid), rolconnlimit
          FROM pg_roles r WHERE rolname = session_user AND rolconnlimit >= 0 AND NOT rolsuper
        UNION ALL
        SELECT 'the database''s `CONNECTION LIMIT`', pg_stat_get_db_numbackends(oid), datconnlimit
          FROM pg_database WHERE datname = current_database() AND datconnlimit >= 0 AND current_setting('is_superuser') = 'off'
    ) limits ORDER BY most - used LIMIT 1";

/// Judges the row of [`SLOTS`]. `room` says what the free slots are enough for.
pub(crate) fn judge_slots(row: &Row, room: fn(i64) -> String) -> Finding {
    let (used, most, setting) =
        (row.number("used"), row.number("most"), row.text("setting").unwrap_or_default());
    let free = (most - used).max(0);
    let found = format!("{used} of the {most} connections that {setting} allows are in use, {}", room(free));
    if free >= FREE_MIN.max(most / 10) {
        return Finding::fine("limits", found);
    }
    let message =
        format!("{found}; new clients may be refused, and a holder that must reconnect may lose its lock");
    Finding::new("limits", Severity::Warning, message, format!("raise {setting}, or run fewer clients"))
}

const FREE_SLOTS: Check = Check {
    name: "limits",
    sql: SLOTS,
    judge: |row| judge_slots(row, |free| format!("which leaves room for {free} more clients")),
};

const POOLED_SLOTS: Check = Check {
    name: "limits",
    sql: SLOTS,
    judge: |row| {
        judge_slots(row, |_| {
            "but the pooler limits the number of clients (`max_client_conn` in PgBouncer)".to_owned()
        })
    },
};

/// Warns of leasehold clients that use another database on this server. It looks for their sessions, because a session
/// cannot see the tables of another database.
pub(crate) const DATABASES: Check = Check {
    name: "lock-space",
    sql: "
    SELECT current_database() AS ours, string_agg(DISTINCT datname::text, '`, `') AS others
      FROM pg_stat_activity WHERE application_name = 'leasehold' AND datname <> current_database()",
    judge: |row| {
        let found = format!("this client uses the database `{}`", row.text("ours").unwrap_or_default());
        match row.text("others") {
            None => Finding::fine(
                "lock-space",
                format!("{found}, and no client named `leasehold` is connected to another"),
            ),
            Some(others) => Finding::new(
                "lock-space",
                Severity::Warning,
                format!(
                    "{found}, but other clients use `{others}`: clients of different databases do not exclude each other"
                ),
                "name the same database in the URL of every client that shares these locks",
            ),
        }
    },
};

/// Finds missing privileges. Those on the sequence and on `leasehold_schema` are not checked, because connecting has already
/// used them.
const RIGHTS: Check = Check {
    name: "rights",
    sql: "
    SELECT string_agg(missing, ', ') AS missing FROM (
        SELECT privilege || ' on `' || name || '`' AS missing
          FROM unnest(ARRAY['distributed_locks', 'leasehold_claim']) name,
               unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) privilege
         WHERE NOT has_table_privilege(name, privilege)
        UNION ALL
        SELECT DISTINCT 'EXECUTE on `' || proname || '`' FROM pg_proc
         WHERE proname IN ('leasehold_work', 'leasehold_line', 'leasehold_turn', 'leasehold_lock', 'leasehold_unlock',
                           'leasehold_pooled', 'leasehold_acquire', 'leasehold_release',
                           'leasehold_request', 'leasehold_try', 'leasehold_obstacle', 'leasehold_enter', 'pg_logical_emit_message')
           AND pg_function_is_visible(oid) AND NOT has_function_privilege(oid, 'EXECUTE')
    ) rights",
    judge: |row| match row.text("missing") {
        None => Finding::fine("rights", "this role has every privilege that locks need"),
        Some(missing) => Finding::new(
            "rights",
            Severity::Warning,
            format!("this role lacks {missing}, so taking, renewing or releasing a lock can fail"),
            "grant them; `leasehold schema postgres` lists the grants",
        ),
    },
};

const UPGRADE: Check = Check {
    name: "schema",
    sql: STORED_VERSION,
    judge: |row| match row.number("version") {
        version if version >= VERSION => {
            Finding::fine("schema", format!("the lock tables have version {version}"))
        }
        version => Finding::new(
            "schema",
            Severity::Warning,
            format!(
                "the lock tables have version {version} and were not upgraded to {VERSION}, so contended locks are slow"
            ),
            "ask the owner of the tables to run the output of `leasehold schema postgres`",
        ),
    },
};

const MIGRATION_TOOLS: Check = Check {
    name: "schema",
    sql: "
    SELECT string_agg(relname::text, chr(10) ORDER BY relname) AS tables FROM pg_class
     WHERE relnamespace IN (SELECT relnamespace FROM pg_class WHERE oid IN (to_regclass('distributed_locks'), to_regclass('leasehold_claim')))
       AND relkind = 'r'",
    judge: |row| check_neighbours(row.text("tables").unwrap_or_default().lines(), "schema", loss::REMEDY),
};

const AUTOVACUUM: Check = Check {
    name: "compaction",
    sql: "
    SELECT coalesce(
        (SELECT 'set `' || name || ' = on`' FROM unnest(ARRAY['autovacuum', 'track_counts']) name
          WHERE current_setting(name) = 'off' LIMIT 1),
        (SELECT string_agg('run `ALTER TABLE ' || c.oid::regclass || ' RESET (autovacuum_enabled)`', ', and ')
           FROM pg_class c, pg_options_to_table(reloptions)
          WHERE c.oid IN (to_regclass('distributed_locks'), to_regclass('leasehold_claim'))
            AND CASE WHEN option_name = 'autovacuum_enabled' THEN NOT option_value::boolean END)) AS remedy",
    judge: |row| match row.text("remedy") {
        None => Finding::fine("compaction", "autovacuum is on for the lock tables"),
        Some(remedy) => Finding::new(
            "compaction",
            Severity::Warning,
            "autovacuum is off for a lock table, so dead rows accumulate and locks become slower",
            remedy,
        ),
    },
};

/// Finds the oldest snapshot. Every new snapshot is as old as the oldest open transaction that has written, so a tie is
/// resolved in favour of that transaction, which is the real cause.
const SNAPSHOTS: Check = Check {
    name: "compaction",
    sql: "
    SELECT *, pg_stat_get_dead_tuples(to_regclass('distributed_locks')) + pg_stat_get_dead_tuples(to_regclass('leasehold_claim')) AS dead
      FROM (
        SELECT 'the session with process id ' || pid AS holder, greatest(age(backend_xmin), age(backend_xid)) AS age,
               age(backend_xid) AS own, xact_start > now() - interval '1 second' AS is_recent
          FROM pg_stat_activity WHERE (datname = current_database() OR datname IS NULL) AND usesysid IS NOT NULL
        UNION ALL SELECT 'the replication slot `' || slot_name || '`', age(xmin), NULL, NULL FROM pg_replication_slots
        UNION ALL SELECT 'the prepared transaction `' || gid || '`', age(transaction), age(transaction), NULL
                    FROM pg_prepared_xacts WHERE database = current_database()
    ) snapshots ORDER BY age DESC NULLS LAST, own DESC NULLS LAST LIMIT 1",
    judge: |row| {
        let (holder, age) = (row.text("holder").unwrap_or_default(), row.number("age"));
        if age < SNAPSHOT_AGE_MAX && (row.is("is_recent") || age.min(row.number("dead")) < DEAD_ROWS_MAX) {
            return Finding::fine("compaction", format!("the oldest snapshot holds vacuum back by {age} transactions"));
        }
        let message =
            format!("{holder} keeps vacuum from removing the dead rows of {age} transactions, as a long transaction or `pg_dump` does, so \
                     a lock becomes slower with each use");
        Finding::new("compaction", Severity::Warning, message, "end it, or keep the locks in another database")
    },
};

/// Warns if the role's `statement_timeout` is too short. That matters only behind a pooler, because other sessions override
/// it. `reset_val` is the value without this transaction's settings.
const POOLED_TIMEOUT: Check = Check {
    name: "limits",
    sql: "SELECT reset_val AS millis, setting AS wanted FROM pg_settings WHERE name = 'statement_timeout'",
    judge: |row| {
        let (millis, wanted) = (row.number("millis"), row.number("wanted"));
        if millis == 0 || millis >= wanted {
            return Finding::fine("limits", "the role's `statement_timeout` does not cut requests short");
        }
        let message = format!(
            "behind the pooler, the role's `statement_timeout` cancels requests after {millis} ms, including renewals"
        );
        Finding::new("limits", Severity::Warning, message, format!("raise it to {wanted} ms for this role"))
    },
};

/// Runs all checks of the table engine. They use the main connection, because the server may have no slot for another.
pub(crate) async fn tables(inner: &Inner) -> Result<Vec<Finding>> {
    let (context, session) = (&inner.context, inner.pool.main().await?);
    let client = &session.connection.client;
    let (_, mut findings) =
        context.step_of("examine", checks::of_tables(context, client, inner.pooled)).await?;
    findings.extend(context.obstacle(client).await);
    let mut checks = vec![DATABASES, RIGHTS, UPGRADE, MIGRATION_TOOLS, AUTOVACUUM, SNAPSHOTS];
    checks.extend(if inner.pooled { vec![POOLED_SLOTS, POOLED_TIMEOUT] } else { vec![FREE_SLOTS] });
    findings.extend(run(context, client, &checks).await?);
    Ok(findings)
}

/// Compares the server's clock with this machine's, and runs `checks`.
pub(crate) async fn run(context: &Context, client: &Client, checks: &[Check]) -> Result<Vec<Finding>> {
    let mut findings = vec![context.step_of("examine", clock(context, client)).await?];
    for check in checks {
        findings.push(context.step_of("examine", check.run(context, client)).await?);
    }
    Ok(findings)
}

async fn clock(context: &Context, client: &Client) -> PgResult<Finding> {
    let before = context.env.clock.wall_micros();
    let row = context
        .db
        .query_one(client, "SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::bigint AS now")
        .await?;
    Ok(Finding::clock(before, row.number("now").try_into().unwrap_or(0), context.env.clock.wall_micros()))
}
