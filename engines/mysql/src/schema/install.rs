//! Finds, creates or upgrades the tables and procedures, and refuses those that this release cannot use.

use std::time::Duration;

use leasehold_core::examine::{Finding, Severity, exclusion_at_risk};
use leasehold_core::kit::sql_table::loss::LOST;
use leasehold_core::{Error, ErrorKind, Result};
use mysql_async::Error as Cause;

use crate::error;
use crate::schema::loss::{self, Loss};
use crate::schema::server_version::{MARIADB, is_before};
use crate::schema::{CLOCK, charset, check, statements};
use crate::session::sql::{NO_ROW_WAIT, first_column, get, if_permitted, one_row, read, result_sets, rows};
use crate::session::{Connection, DEAD_CLIENT_TIMEOUT, FastPath, NO_IDLE_TIMEOUT};

/// The version of the schema that this release creates.
const VERSION: u32 = 105;

/// The hundreds of a schema version. A release works with every schema of its own generation, and refuses a later
/// generation. So no release may depend on anything that the first schema of its generation lacks. A change that would must
/// start the next hundred.
fn generation(version: u32) -> u32 {
    version / 100
}

/// The session settings for this engine's transactions, which override the server's defaults.
const TRANSACTIONS: &str = "
    SET SESSION innodb_lock_wait_timeout = 1;
    SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED;
    SET SESSION TRANSACTION READ WRITE";

/// The errors for a missing privilege.
const DENIED: [u16; 4] = [1044, 1142, 1227, 1370];

const STORED_VERSION: &str = "SELECT COALESCE(MAX(version), 0) FROM leasehold_schema";

const PROCEDURES: [&str; 4] = ["leasehold_await", "leasehold_work", "leasehold_renew", "leasehold_follow"];

/// The procedure of MySQL's fast path. It is optional, so that installed schemas and grants without it keep working.
const TAKE: &str = "leasehold_take";
/// A client with a shorter timeout does not add [`TAKE`], because the wait for a backup could make it fail to connect.
const CREATE_TAKE_TIMEOUT_MIN: Duration = Duration::from_secs(3);
const DEFINER: &str = "SELECT definer FROM information_schema.routines WHERE routine_schema = DATABASE() AND routine_name = 'leasehold_work'";

/// Takes a named lock, so that only one client at a time creates or upgrades the schema. The wait is long enough that the
/// client's own timeout normally ends it first.
const LOCK_SCHEMA: &str = "DO GET_LOCK(CONCAT('leasehold schema ', LEFT(SHA2(DATABASE(), 256), 40)), 3600)";
const UNLOCK_SCHEMA: &str = "DO RELEASE_LOCK(CONCAT('leasehold schema ', LEFT(SHA2(DATABASE(), 256), 40)))";

/// Deletes the notifications that no client has read within a minute.
const PRUNE: &str = "DELETE FROM leasehold_note WHERE written < @leasehold_clock - 60000000";

/// Raises the token sequence to the clock, on MariaDB. `SETVAL` ignores a value below the current one. It accepts no
/// variables, so the statement is built as text.
const RAISE_TOKENS: &str = "EXECUTE IMMEDIATE CONCAT('DO SETVAL(leasehold_token, ', @leasehold_clock, ')')";

/// Raises the token counter to the clock, on MySQL, which has no sequences. Inserting an explicit value raises the
/// `AUTO_INCREMENT` counter permanently, even though the row is rolled back.
const RAISE_TOKENS_BY_ROW: &str = "
    BEGIN;
    INSERT INTO leasehold_claim (name, seq, id, peer, capacity, weight, ttl, at_least, joined, deadline, keep_until, held,
                                 revoked, owner)
    VALUES ('', @leasehold_clock, '', '', 1, 1, 0, 0, 0, 0, 0, FALSE, FALSE, '');
    ROLLBACK";

/// What [`prepare`] found out about the installed schema.
pub(crate) struct Installed {
    /// The maximum length of a lock name, in bytes.
    pub(crate) name_max: usize,
    /// Whether `leasehold_work` can serve a waiter under a shared row lock.
    pub(crate) has_shared_mode: bool,
    /// The warning that locks are paused, if they are.
    pub(crate) pause: Option<Finding>,
    /// Whether a claim may be waiting for any lock in the database. This decides which statement the fast path tries first.
    pub(crate) has_waiters: bool,
    pub(crate) fast_path: Option<FastPath>,
}

/// Which parts of the schema exist in a database.
struct Survey {
    /// The maximum length of a lock name, or `None` if `distributed_locks` is missing.
    name_max: Option<usize>,
    visible: Vec<String>,
    version: u32,
    /// The character set that breaks the installed procedures, if any.
    breaking_charset: Option<String>,
}

impl Survey {
    /// Sets [`TRANSACTIONS`] and checks the tables, in one round trip.
    async fn read(conn: &mut Connection, address: &str) -> Result<Self> {
        let fail = |e| error::request("connect", address, e);
        let (checks, objects) = (check::QUERIES.join(";"), loss::visible_objects());
        let sql = format!("{TRANSACTIONS}; {checks}; {}; {objects}; {STORED_VERSION}", charset::WIDE);
        let ([checks @ .., wide, visible], version) = result_sets::<6>(conn, sql).await.map_err(fail)?;
        let name_max = check::check(checks, address)?;
        let visible: Vec<String> = first_column(&visible).map_err(fail)?;
        let version = match visible.iter().any(|name| name == "leasehold_schema") {
            true => version.and_then(|rows| first_column(&rows)).map_err(fail)?.pop().unwrap_or(0),
            false => 0,
        };
        let breaking_charset = charset::breaking(conn, &wide).await.map_err(fail)?;
        Ok(Self { name_max, visible, version, breaking_charset })
    }
}

/// Finds, creates or upgrades the schema, raises the token counter to the clock, and leaves the session ready for requests.
/// `version` is the server's version string. `existed` says that this engine has used the schema before, so that missing
/// tables must have been dropped. `timeout` is the time that connecting may take.
pub(crate) async fn prepare(
    conn: &mut Connection,
    (version, is_cluster_node): (&str, bool),
    address: &str,
    existed: bool,
    timeout: Duration,
) -> Result<Installed> {
    let fail = |e| error::request("connect", address, e);
    let refuse = |kind, message: String| Error::new(kind, "connect", message).with("database", address);
    // Older servers lack `SKIP LOCKED` or `JSON_TABLE`.
    if is_before(version, (10, 6, 0), (8, 0, 4)) {
        let message = format!("leasehold needs MySQL 8.0.4 or MariaDB 10.6, or later; this is {version}");
        return Err(refuse(ErrorKind::Unsupported, message));
    }
    let mut survey = Survey::read(conn, address).await?;
    let (known, sequences) = (survey.version, version.contains(MARIADB));
    let usable = generation(known) == generation(VERSION);
    // On MySQL, which has no sequences, replacing the procedures drops their grants. So a usable schema is not upgraded
    // there.
    let upgrades = known < VERSION && (sequences || !usable);
    let breaking_charset = survey.breaking_charset.take().filter(|_| usable);
    let replaces = breaking_charset.is_some();
    let lost = loss::detect(conn, &survey.visible, sequences, existed).await.map_err(fail)?;
    if upgrades || replaces || lost.is_some() && generation(known) <= generation(VERSION) {
        match install(conn, sequences, existed, replaces).await {
            Err(Cause::Server(err)) if lost == Some(Loss::Tables) && DENIED.contains(&err.code) => {
                let message = format!(
                    "{LOST}, and this user cannot recreate them ({}); ask an administrator to run the output of \
                     `leasehold schema mysql` and the grants, once the longest TTL has passed",
                    err.message
                );
                return Err(refuse(ErrorKind::Denied, exclusion_at_risk(message)));
            }
            Err(Cause::Server(err)) if replaces && DENIED.contains(&err.code) => {
                let message = format!(
                    "the installed procedures do not work with the character set `{}`, and this user cannot replace them ({}); \
                     ask an administrator to run the output of `leasehold schema mysql`",
                    breaking_charset.unwrap_or_default(),
                    err.message
                );
                return Err(refuse(ErrorKind::Denied, message));
            }
            // A user that may not upgrade the schema uses it as it is.
            Err(_) if usable && lost.is_none() && !replaces => {}
            result => result.map_err(fail)?,
        }
        survey = Survey::read(conn, address).await?;
    } else if survey.name_max.is_none() {
        // Another client may have created the table meanwhile.
        survey = Survey::read(conn, address).await?;
    }
    let Survey { name_max, visible, version: known, .. } = survey;
    if generation(known) > generation(VERSION) {
        let message = format!(
            "the tables have schema version {known}, but this release supports {VERSION}; upgrade leasehold, or use another \
             database"
        );
        return Err(refuse(ErrorKind::Unsupported, message));
    }
    restore_procedures(conn, &visible, address).await?;
    let fast_path = if is_cluster_node {
        None
    } else if sequences {
        Some(FastPath::Sequence)
    } else {
        let may_create = !existed && timeout >= CREATE_TAKE_TIMEOUT_MIN;
        let has_take =
            visible.iter().any(|name| name == TAKE) || may_create && create_take(conn).await.map_err(fail)?;
        has_take.then_some(FastPath::Procedure)
    };
    let raise = if sequences { RAISE_TOKENS } else { RAISE_TOKENS_BY_ROW };
    let mut sql = format!(
        "SET SESSION {DEAD_CLIENT_TIMEOUT}, @leasehold_clock = {CLOCK}; {PRUNE}; {raise}; {NO_ROW_WAIT}, {NO_IDLE_TIMEOUT}; {}",
        loss::pause_query()
    );
    if fast_path == Some(FastPath::Sequence) {
        sql += "; SELECT NEXTVAL(leasehold_wait) >= UNIX_TIMESTAMP() * 1000000";
    }
    let ([pause], waits) = result_sets(conn, sql).await.map_err(fail)?;
    let has_waiters = waits.and_then(|rows| first_column::<bool>(&rows)).is_ok_and(|waits| waits == [true]);
    let (has_shared_mode, pause) = (known >= 105, loss::pause_in(&pause).map_err(fail)?);
    name_max.map(|name_max| Installed { name_max, has_shared_mode, pause, has_waiters, fast_path }).ok_or_else(|| {
        refuse(
            ErrorKind::Corrupt,
            "the table `distributed_locks` is missing although `leasehold_schema` exists; run the output of `leasehold schema mysql`".into(),
        )
    })
}

/// Reports whether the procedures are up to date. They can be outdated because connecting does not replace them on MySQL,
/// and cannot without the privilege. `lacks_take` says that the server could have a fast path, but [`TAKE`] is not available.
pub(crate) async fn finding(conn: &mut Connection, lacks_take: bool) -> std::result::Result<Finding, Cause> {
    let known = stored_version(conn).await?;
    if known >= VERSION {
        let mut message = format!("the tables and procedures have schema version {known}");
        if lacks_take {
            message += &format!(
                "; uncontended locks would be faster if this user could call the optional procedure `{TAKE}`"
            );
        }
        return Ok(Finding::fine("schema", message));
    }
    Ok(Finding::new(
        "schema",
        Severity::Warning,
        format!(
            "the procedures have schema version {known}; locks work, but handoffs and timeouts are slower than with version {VERSION}, \
             and frequent tries can keep a free lock idle"
        ),
        "ask an administrator to run the output of `leasehold schema mysql`, and on MySQL to repeat the grants",
    ))
}

/// Creates the procedures that are missing, as they are after restoring a dump without routines. Otherwise a lock could be taken and
/// not renewed.
async fn restore_procedures(conn: &mut Connection, visible: &[String], address: &str) -> Result<()> {
    let fail = |e| error::request("connect", address, e);
    let is_missing = |name: &&str| !visible.iter().any(|found| found == name);
    let missing: Vec<&str> = PROCEDURES.into_iter().filter(is_missing).collect();
    for name in &missing {
        match define(conn, &creation(name)).await {
            // Another client has just created it.
            Err(Cause::Server(err)) if err.code == 1304 => {}
            Err(Cause::Server(err)) if DENIED.contains(&err.code) => {
                let message = format!(
                    "the procedures {} are missing or not granted to this user, and creating them failed ({}); ask an \
                     administrator to run the output of `leasehold schema mysql`, including the grants for this user",
                    missing.join(", "),
                    err.message
                );
                return Err(Error::new(ErrorKind::Denied, "connect", message).with("database", address));
            }
            created => created.map_err(fail)?,
        }
    }
    Ok(())
}

/// Adds [`TAKE`] to a schema that lacks it if this user may, and returns whether it exists now. It waits at most a
/// second for a backup that blocks schema changes.
///
/// The procedure gets the definer of the others, because MySQL refuses to drop a definer, and this user may be a temporary one.
async fn create_take(conn: &mut Connection) -> std::result::Result<bool, Cause> {
    let definers: Vec<String> = first_column(&read(conn, DEFINER).await?)?;
    let Some((user, host)) = definers.first().and_then(|definer| definer.rsplit_once('@')) else {
        return Ok(false);
    };
    let [user, host] = [user, host].map(|name| format!("`{}`", name.replace('`', "``")));
    let create =
        creation(TAKE).replacen("CREATE PROCEDURE", &format!("CREATE DEFINER = {user}@{host} PROCEDURE"), 1);
    let sql = format!("SET @leasehold_timeout = @@lock_wait_timeout, lock_wait_timeout = 1; {create}");
    let exists = match rows(conn, sql).await {
        Ok(_) => true,
        Err(e) if error::is_connection_broken(&e) => return Err(e),
        Err(e) => matches!(e, Cause::Server(err) if err.code == 1304),
    };
    // The variable is not set if a proxy has refused the whole request.
    rows(
        conn,
        "SET lock_wait_timeout = CAST(COALESCE(@leasehold_timeout, @@lock_wait_timeout) AS SIGNED)"
            .to_owned(),
    )
    .await?;
    Ok(exists)
}

/// The statement that creates a procedure, and fails with error 1304 if it exists.
fn creation(procedure: &str) -> String {
    let head = format!("PROCEDURE {procedure}(");
    statements()
        .filter(|statement| statement.contains(&head))
        .collect::<String>()
        .replace("/*M!100300 OR REPLACE */", "")
}

/// Runs a statement of the schema. If the server does not understand one about a procedure, the error says so.
async fn define(conn: &mut Connection, statement: &str) -> std::result::Result<(), Cause> {
    rows(conn, statement.to_owned()).await.map(drop).map_err(|cause| match cause {
        // `ER_PARSE_ERROR`, `ER_UNKNOWN_ERROR` and `ER_NOT_SUPPORTED_YET`
        Cause::Server(err) if matches!(err.code, 1064 | 1105 | 1235) && statement.contains(" PROCEDURE ") => {
            Cause::Other(Box::new(error::NoProcedures(err)))
        }
        other => other,
    })
}

/// Recreates lost tables and runs the schema script, unless another client has done so meanwhile. With `replaces`, it runs the
/// script whatever the stored version is.
async fn install(
    conn: &mut Connection,
    sequences: bool,
    existed: bool,
    replaces: bool,
) -> std::result::Result<(), Cause> {
    // Some Galera releases refuse `GET_LOCK`. Continuing without the lock is safe, because every statement of the schema
    // can be repeated.
    if_permitted(conn, &format!("SET SESSION {DEAD_CLIENT_TIMEOUT}; {LOCK_SCHEMA}")).await?;
    let result = async {
        let visible: Vec<String> = first_column(&read(conn, &loss::visible_objects()).await?)?;
        if let Some(lost) = loss::detect(conn, &visible, sequences, existed).await? {
            loss::repair(conn, lost).await?;
        }
        // Reading the version fails if its table does not exist yet, which counts as version 0.
        if replaces || stored_version(conn).await.unwrap_or(0) < VERSION {
            for statement in statements() {
                define(conn, statement).await?;
            }
        }
        Ok(())
    }
    .await;
    if_permitted(conn, UNLOCK_SCHEMA).await?;
    result
}

/// The schema version that the database records, or 0 if an installation was started and has not finished.
async fn stored_version(conn: &mut Connection) -> std::result::Result<u32, Cause> {
    get(&one_row(conn, STORED_VERSION).await?, 0)
}
