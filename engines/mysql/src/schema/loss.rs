//! Detects that another tool has dropped the lock tables, and recreates them. The new tables grant no lock during a pause
//! of one default TTL, because the holders of the lost locks may still be running. A client stores the same pause if a
//! failover has lost its claim. See ADR 60.

use leasehold_core::Name;
use leasehold_core::examine::Finding;
use leasehold_core::kit::sql_table::loss::{check_neighbours, paused};
use leasehold_core::kit::sql_table::monitor;
use mysql_async::{Result, Row};

use crate::error;
use crate::schema::{CLOCK, statements};
use crate::session::Connection;
use crate::session::sql::{first_column, get, hex, if_permitted, micros, one_row, read, rows};

const REMEDY: &str =
    "keep the tables in a database of their own; docs/engines/mysql.md shows how to move them";

/// The reserved `peer` of the row in `leasehold_note` whose `token` column holds the time at which the pause ends.
const PAUSE: &str = "_binary 'leasehold: pause'";

/// How far beyond the end of a pause `leasehold_wait` is set, in microseconds. A waiter sets it at most 10 s ahead of the clock.
const WAIT_AHEAD: i64 = 15_000_000;

/// The schema's objects, in the order in which the script creates them. An unfinished installation has only the first few,
/// whereas a gap in the list means that an object was dropped.
const OBJECTS: [&str; 7] = [
    "distributed_locks",
    "leasehold_token",
    "leasehold_wait",
    "leasehold_claim",
    "leasehold_note",
    "leasehold_work",
    "leasehold_schema",
];

/// What is missing from an installation that was complete.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Loss {
    /// Only MariaDB's sequences are missing, so every holder is still recorded.
    Sequences,
    Tables,
}

/// The query for the engine's tables, sequences and procedures. The server lists only those on which the user has a privilege.
pub(crate) fn visible_objects() -> String {
    format!(
        "SELECT CAST(table_name AS BINARY) FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name IN ('{}')
         UNION ALL
         SELECT CAST(routine_name AS BINARY) FROM information_schema.routines
          WHERE routine_schema = DATABASE() AND routine_name LIKE 'leasehold%'",
        OBJECTS.join("', '")
    )
}

/// Looks for a dropped object. An object counts as dropped if it is missing although one that the script creates later is
/// `visible`. If `existed` is set, this client has used the tables before, so every missing object counts as dropped.
pub(crate) async fn detect(
    conn: &mut Connection,
    visible: &[String],
    has_sequences: bool,
    existed: bool,
) -> Result<Option<Loss>> {
    let is_visible = |name: &&str| visible.iter().any(|found| found == name);
    let created = if existed { OBJECTS.len() } else { OBJECTS.iter().rposition(is_visible).unwrap_or(0) };
    let mut found = None;
    for name in OBJECTS.into_iter().take(created).filter(|name| !is_visible(name)) {
        let loss = match name {
            "distributed_locks" | "leasehold_claim" | "leasehold_note" => Loss::Tables,
            "leasehold_token" | "leasehold_wait" if has_sequences => found.unwrap_or(Loss::Sequences),
            _ => continue,
        };
        // Query the object to confirm that it is missing. `visible` omits objects on which this user has no privilege, and
        // those that a concurrent installation has just created.
        match read(conn, &format!("SELECT 1 FROM {name} LIMIT 0")).await {
            Err(e) if error::is_dropped(&e) => found = Some(loss),
            Err(mysql_async::Error::Server(err)) if err.code == 1142 => {}
            result => drop(result?),
        }
    }
    Ok(found)
}

/// Recreates the missing objects. The order matters, because running clients use each object as soon as it exists: the
/// pause, and the procedure that enforces it, come before the lock tables. For the same reason, the token counters are
/// created with the clock as their first value.
pub(crate) async fn repair(conn: &mut Connection, loss: Loss) -> Result<()> {
    let clock =
        one_row(conn, &format!("SELECT {CLOCK}, CAST(UNIX_TIMESTAMP(SYSDATE(6)) * 1000000 AS SIGNED)"))
            .await?;
    let (token, now): (u64, u64) = (get(&clock, 0)?, get(&clock, 1)?);
    let end = now + monitor::PAUSE.as_secs() * 1_000_000;
    let with = |words| statements().filter(move |statement| statement.contains::<&str>(words));
    let mut steps: Vec<String> = with("CREATE SEQUENCE")
        .map(|create| create.replace("MAXVALUE", &format!("START WITH {token} MAXVALUE")))
        .collect();
    if loss == Loss::Tables {
        let note: String = with("EXISTS leasehold_note").collect();
        let pause = format!("SELECT {PAUSE} AS peer, {end} AS token, '' AS id, {end} AS written");
        // Create the table and its pause row in one statement. The dropped table may have held an earlier pause, so no
        // client should see the new one empty. With GTIDs, MySQL before 8.0.21 refuses this statement, and the two steps
        // below do the same separately.
        drop(rows(conn, format!("{note} {pause}")).await);
        steps.extend([note, format!("INSERT IGNORE INTO leasehold_note (peer, token, id, written) {pause}")]);
        let observes = "SELECT 1 FROM information_schema.routines
                         WHERE routine_schema = DATABASE() AND routine_name = 'leasehold_work' AND routine_comment = 'observes the pause'";
        // Replace the procedures only if they do not enforce the pause, because on MySQL replacing a procedure drops its
        // grants.
        if read(conn, observes).await?.is_empty() {
            steps.extend(with(" PROCEDURE ").map(str::to_owned));
        }
        steps.extend(
            with("EXISTS leasehold_claim").map(|create| format!("{create} AUTO_INCREMENT = {token}")),
        );
        // The fast path calls no procedure, so a constraint makes it observe the pause. During the pause, the cast in the
        // constraint fails with error 1292, and the client then falls back to `leasehold_work`.
        let check = format!(
            "/*M!100300 , CONSTRAINT leasehold_pause CHECK (
                 UNIX_TIMESTAMP(created_at) > {} OR owner_id NOT LIKE 'leasehold:% %' OR CAST(owner_id AS SIGNED)) */) ENGINE",
            end.div_ceil(1_000_000)
        );
        steps.extend(with("EXISTS distributed_locks").map(|create| create.replace(") ENGINE", &check)));
        steps.extend(with(" leasehold_schema ").map(str::to_owned));
    }
    for step in steps {
        rows(conn, step).await?;
    }
    Ok(())
}

/// Statements that start a pause unless one is running, and return the rows of [`pause_query`].
///
/// MariaDB's fast path does not read the pause, so `has_sequences` also stores it where [`may_be_paused`] looks. The fast path of
/// earlier releases does not look there either, so the `lost` locks get their rows at once.
pub(crate) fn start_pause(lost: &[Name], has_sequences: bool) -> String {
    let row = |name: &Name| {
        let end = "FROM_UNIXTIME(@leasehold_end * 0.000001)";
        format!("(x'{}', 'leasehold pause (lost tables)', {end}, SYSDATE(6))", hex(name.as_str()))
    };
    let raise = format!(
        "EXECUTE IMMEDIATE CONCAT('DO SETVAL(leasehold_wait, ', @leasehold_end + {WAIT_AHEAD}, ')');"
    );
    format!(
        "SET @leasehold_now = CAST(UNIX_TIMESTAMP(SYSDATE(6)) * 1000000 AS SIGNED);
         SELECT COALESCE(MAX(token), @leasehold_now + {}) INTO @leasehold_end FROM leasehold_note
          WHERE peer = {PAUSE} AND token > @leasehold_now;
         INSERT IGNORE INTO leasehold_note (peer, token, id, written) VALUES ({PAUSE}, @leasehold_end, '', @leasehold_end);
         INSERT IGNORE INTO distributed_locks (lock_name, owner_id, expires_at, created_at) VALUES {};
         {} {}",
        micros(monitor::PAUSE),
        lost.iter().map(row).collect::<Vec<_>>().join(","),
        if has_sequences { raise.as_str() } else { "" },
        pause_query()
    )
}

/// An SQL condition for MariaDB that is true during a pause which [`start_pause`] has stored. It costs less than reading
/// `leasehold_note`. It is also true for a while after the clock was set back.
pub(crate) fn may_be_paused() -> String {
    format!("NEXTVAL(leasehold_wait) > UNIX_TIMESTAMP() * 1000000 + {WAIT_AHEAD}")
}

/// Returns a warning if locks are paused.
pub(crate) async fn pause(conn: &mut Connection) -> Result<Option<Finding>> {
    pause_in(&if_permitted(conn, &pause_query()).await?.unwrap_or_default())
}

pub(crate) fn pause_query() -> String {
    format!(
        "SELECT DATE_FORMAT(FROM_UNIXTIME(token DIV 1000000 + 1), '%T') FROM leasehold_note
          WHERE peer = {PAUSE} AND token > UNIX_TIMESTAMP(SYSDATE(6)) * 1000000 ORDER BY token"
    )
}

/// The warning for the result of [`pause_query`].
pub(crate) fn pause_in(rows: &[Row]) -> Result<Option<Finding>> {
    let Some(row) = rows.last() else { return Ok(None) };
    Ok(Some(paused(&format!("until {} UTC", get::<String>(row, 0)?), REMEDY)))
}

/// Warns if the database has the history table of a migration tool, because such a tool may drop tables that it does not
/// know.
pub(crate) async fn migration_tools(conn: &mut Connection) -> Result<Finding> {
    let sql = "SELECT table_name FROM information_schema.tables WHERE table_schema = DATABASE() ORDER BY 1";
    let tables: Vec<String> = first_column(&read(conn, sql).await?)?;
    Ok(check_neighbours(tables.iter().map(String::as_str), "database", REMEDY))
}
