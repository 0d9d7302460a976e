//! What is stored, and how. `schema.sql` creates the tables of the locks. This file has the other SQL statements, and
//! converts rows. `restarts` has those of two further tables.

mod restarts;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::ledger::Entry;
use leasehold_core::{ClaimId, Meta, Moment, Name, Query, Token};
use rusqlite::config::DbConfig;
use rusqlite::types::{FromSqlError, Type, Value};
use rusqlite::{Connection, ErrorCode, OpenFlags, OptionalExtension, Result, Row, params};

use crate::system;
pub(crate) use restarts::Gap;

/// Identifies a leasehold database: "lshd" in ASCII.
const APPLICATION_ID: i64 = 0x6c73_6864;
/// The version of the schema.
pub(crate) const VERSION: i64 = 1;
/// The schema version that marks a file in service mode.
const SERVICE_VERSION: i64 = 1001;
/// The page size. It is half of SQLite's default, because each commit copies and checksums whole pages.
const PAGE_BYTES: u32 = 2048;
/// How long opening waits for another connection that is closing the database.
const WAIT_TO_OPEN: Duration = Duration::from_secs(5);
/// How long a restart of the log waits for other connections.
const WAIT_TO_RESTART: Duration = Duration::from_millis(100);

/// A SQLite connection, with a method for each statement.
#[derive(Debug)]
pub(crate) struct Sql {
    db: Connection,
}

/// The single row of the table `meta`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MetaRow {
    /// The boot id of the clock that all stored times refer to.
    pub boot: String,
    /// Earlier boot ids, oldest first, separated by spaces.
    pub boots: String,
    /// The token counter: every new token is greater than this. Direct clients do not fsync their commits, so a power
    /// failure can lose the latest updates.
    pub token: u64,
    /// The highest token that has been reserved on the disk. No greater token is issued until this is raised.
    pub ceiling: u64,
}

/// A row of the table `claim`.
#[derive(Debug)]
pub(crate) struct ClaimRow {
    pub seq: i64,
    pub peer: i64,
    pub written: Moment,
    pub entry: Entry,
}

/// The primary key of the table `claim`: the lock's name, and the position in its queue.
pub(crate) type ClaimKey = (String, i64);

/// Identifies a stored text value that never expires. The first write creates its table.
#[derive(Clone, Copy)]
pub(crate) enum RecordKey<'a> {
    Setting,
    Job(&'a Name),
}

impl RecordKey<'_> {
    pub(crate) const fn table(self) -> &'static str {
        match self {
            Self::Setting => "setting",
            Self::Job(_) => "job",
        }
    }

    /// The name, the SQL definition and the value of the primary key column in this record's table.
    fn key(self) -> (&'static str, &'static str, Value) {
        match self {
            Self::Setting => ("one", "INTEGER PRIMARY KEY CHECK (one = 1)", Value::Integer(1)),
            Self::Job(name) => ("name", "TEXT PRIMARY KEY", Value::Text(name.as_str().to_owned())),
        }
    }
}

/// The kind of a SQLite file, according to its application id and schema version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileKind {
    /// A leasehold database for direct clients.
    Direct,
    /// A leasehold database in service mode.
    Service,
    /// Another application's database, with its application id.
    Foreign(i64),
    /// A database of a later release, with its schema version.
    Later(i64),
}

impl Sql {
    /// Classifies a file through a read-only connection, so that a foreign file stays unchanged.
    pub(crate) fn inspect_file(path: &std::path::Path) -> Result<FileKind> {
        let db = system::connect(path, OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX)?;
        db.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
        db.busy_timeout(Duration::from_secs(5))?;
        let number = |pragma: &str| db.pragma_query_value(None, pragma, |row| row.get::<_, i64>(0));
        let (id, version) = (number("application_id")?, number("user_version")?);
        Ok(match (id, version) {
            (APPLICATION_ID, VERSION) => FileKind::Direct,
            (APPLICATION_ID, SERVICE_VERSION) => FileKind::Service,
            (APPLICATION_ID, later) => FileKind::Later(later),
            (other, _) => FileKind::Foreign(other),
        })
    }

    /// Creates a complete database in a new file, and flushes it to the disk.
    pub(crate) fn create(path: &std::path::Path, meta: &MetaRow, service: bool) -> Result<()> {
        let db = system::connect(path, OpenFlags::default())?;
        let version = if service { SERVICE_VERSION } else { VERSION };
        db.execute_batch(&format!(
            "PRAGMA page_size = {PAGE_BYTES}; PRAGMA synchronous = FULL; PRAGMA application_id = {APPLICATION_ID};
             PRAGMA user_version = {version}; PRAGMA journal_mode = WAL; BEGIN; {}",
            include_str!("schema.sql")
        ))?;
        db.execute(
            "INSERT INTO meta VALUES (1, ?1, ?2, ?3, ?4)",
            params![meta.boot, meta.boots, signed(meta.token), signed(meta.ceiling)],
        )?;
        if service {
            db.execute_batch("ALTER TABLE meta ADD COLUMN clock_ns INTEGER NOT NULL DEFAULT 0")?;
        }
        db.execute_batch("COMMIT")?;
        // Closing would run this checkpoint too, but would not report its failure.
        db.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |_| Ok(()))?;
        db.close().map_err(|(_, e)| e)
    }

    /// Opens an existing file that [`inspect_file`](Self::inspect_file) has identified as a leasehold database.
    pub(crate) fn open(path: &std::path::Path) -> Result<Self> {
        let db = system::connect(path, OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX)?;
        db.set_prepared_statement_cache_capacity(32);
        // Turn on the query planner stability guarantee (QPSG). Without it, SQLite plans a statement again whenever a
        // parameter changes, which costs five times as much as the statement itself.
        db.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)?;
        // Wait if the file is busy, because another connection briefly locks it exclusively when it is the last to
        // close.
        db.busy_timeout(WAIT_TO_OPEN)?;
        // Turn off automatic checkpoints, because they would delay requests. The `maintenance` module runs them
        // instead. `fullfsync` matters only on macOS, where a plain fsync leaves the data in the disk's cache.
        db.execute_batch(
            "PRAGMA synchronous = NORMAL; PRAGMA fullfsync = ON; PRAGMA wal_autocheckpoint = 0;",
        )?;
        db.busy_timeout(Duration::ZERO)?;
        Ok(Self { db })
    }

    pub(crate) fn set_busy_timeout(&self, span: Duration) -> Result<()> {
        self.db.busy_timeout(span)
    }

    pub(crate) fn passes_quick_check(&self) -> Result<bool> {
        let result: String = self.db.query_row("PRAGMA quick_check(1)", [], |row| row.get(0))?;
        Ok(result == "ok")
    }

    /// Switches the file to a write-ahead log, unless it has one. Returns false if another connection prevents that for now.
    pub(crate) fn enable_wal(&self) -> Result<bool> {
        match self.db.pragma_update(None, "journal_mode", "WAL") {
            Err(e) if e.sqlite_error_code() == Some(ErrorCode::DatabaseBusy) => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// Keeps SQLite from checkpointing and deleting the log when this connection closes. Call it if another process may
    /// be using the log at that path.
    pub(crate) fn keep_log_on_close(&self) {
        // This cannot fail on an open connection. If it did, SQLite would only close the connection in its usual way.
        let _ = self.db.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true);
    }

    fn run(&self, sql: &str) -> Result<()> {
        self.db.prepare_cached(sql)?.execute([]).map(|_| ())
    }

    /// Tries to begin a write transaction, and returns false if another connection holds the write lock. `IMMEDIATE`
    /// takes the write lock before the first read, so nothing that the transaction reads can change before it commits.
    pub(crate) fn begin(&self) -> Result<bool> {
        match self.run("BEGIN IMMEDIATE") {
            Ok(()) => Ok(true),
            Err(e) if e.sqlite_error_code() == Some(ErrorCode::DatabaseBusy) => Ok(false),
            Err(e) => Err(e),
        }
    }

    pub(crate) fn begin_read(&self) -> Result<()> {
        self.run("BEGIN")
    }

    pub(crate) fn commit(&self) -> Result<()> {
        self.run("COMMIT")
    }

    /// Rolls back the open transaction, if there is one.
    pub(crate) fn roll_back(&self) {
        if !self.db.is_autocommit() {
            // If this fails, the next `BEGIN` fails too and reports an error.
            let _ = self.run("ROLLBACK");
        }
    }

    /// Sets whether later commits on this connection wait for an fsync.
    pub(crate) fn flush_commits(&self, flush: bool) -> Result<()> {
        self.run(if flush { "PRAGMA synchronous = FULL" } else { "PRAGMA synchronous = NORMAL" })
    }

    pub(crate) fn flushes_commits(&self) -> bool {
        self.db.pragma_query_value(None, "synchronous", |row| row.get::<_, i64>(0)) == Ok(2)
    }

    /// A number that changes when another connection has committed.
    pub(crate) fn data_version(&self) -> Result<i64> {
        self.db.prepare_cached("PRAGMA data_version")?.query_row([], |row| row.get(0))
    }

    pub(crate) fn meta(&self) -> Result<MetaRow> {
        self.db.prepare_cached("SELECT boot, boots, token, ceiling FROM meta WHERE one = 1")?.query_row(
            [],
            |row| {
                Ok(MetaRow {
                    boot: row.get(0)?,
                    boots: row.get(1)?,
                    token: unsigned(row, 2)?,
                    ceiling: unsigned(row, 3)?,
                })
            },
        )
    }

    pub(crate) fn set_meta(&self, meta: &MetaRow) -> Result<()> {
        self.db
            .prepare_cached("UPDATE meta SET boot = ?1, boots = ?2, token = ?3, ceiling = ?4 WHERE one = 1")?
            .execute(params![meta.boot, meta.boots, signed(meta.token), signed(meta.ceiling)])
            .map(|_| ())
    }

    pub(crate) fn set_token(&self, token: u64) -> Result<()> {
        self.db
            .prepare_cached("UPDATE meta SET token = ?1 WHERE one = 1")?
            .execute([signed(token)])
            .map(|_| ())
    }

    /// The time of the last transaction. Only a file in service mode has it.
    pub(crate) fn clock(&self) -> Result<Moment> {
        self.db.query_row("SELECT clock_ns FROM meta", [], |row| unsigned(row, 0).map(Moment::from_nanos))
    }

    /// When the newest claim was written.
    pub(crate) fn last_write(&self) -> Result<Moment> {
        let sql = "SELECT coalesce(max(written_ns), 0) FROM claim";
        self.db.query_row(sql, [], |row| unsigned(row, 0).map(Moment::from_nanos))
    }

    pub(crate) fn set_clock(&self, now: Moment) -> Result<()> {
        self.db
            .prepare_cached("UPDATE meta SET clock_ns = ?1 WHERE one = 1")?
            .execute([moment(now)])
            .map(|_| ())
    }

    fn has_table(&self, table: &str) -> Result<bool> {
        self.db.query_row("SELECT count(*) > 0 FROM sqlite_schema WHERE name = ?1", [table], |row| row.get(0))
    }

    pub(crate) fn value(&self, record: RecordKey<'_>) -> Result<Option<String>> {
        if !self.has_table(record.table())? {
            return Ok(None);
        }
        let (table, (column, _, key)) = (record.table(), record.key());
        let select = format!("SELECT value FROM {table} WHERE {column} = ?1");
        self.db.query_row(&select, [key], |row| row.get(0)).optional()
    }

    /// Stores `value` in `record`, or deletes the cell's row if `value` is `None`. Creates the table if it is missing.
    pub(crate) fn set_value(&self, record: RecordKey<'_>, value: Option<&str>) -> Result<()> {
        let (table, (column, definition, key)) = (record.table(), record.key());
        self.db.execute_batch(&format!(
            "CREATE TABLE IF NOT EXISTS {table} ({column} {definition}, value TEXT NOT NULL) STRICT"
        ))?;
        match value {
            Some(value) => {
                self.db.execute(&format!("REPLACE INTO {table} VALUES (?1, ?2)"), params![key, value])
            }
            None => self.db.execute(&format!("DELETE FROM {table} WHERE {column} = ?1"), [key]),
        }
        .map(|_| ())
    }

    /// The first `query.limit + 1` job records that match `query`. The extra record shows that there is another page.
    pub(crate) fn jobs(&self, query: &Query) -> Result<Vec<(Name, String)>> {
        if !self.has_table("job")? {
            return Ok(Vec::new());
        }
        let mut select = self
            .db
            .prepare("SELECT name, value FROM job WHERE name >= max(?1, ?2) AND name != ?2 ORDER BY name")?;
        let mut rows =
            select.query([query.prefix.as_str(), query.after.as_ref().map_or("", Name::as_str)])?;
        let mut records = Vec::new();
        while records.len() <= query.limit
            && let Some(row) = rows.next()?
            && let name = row.get::<_, String>(0)?
            && name.starts_with(&query.prefix)
        {
            if let Ok(name) = Name::new(&name) {
                records.push((name, row.get(1)?));
            }
        }
        Ok(records)
    }

    /// The claims of one lock, in queue order.
    pub(crate) fn claims(&self, name: &Name) -> Result<Vec<ClaimRow>> {
        let mut claims = self.db.prepare_cached(
            "SELECT seq, peer, written_ns, id, capacity, weight, at_least_ns, joined_ns, deadline_ns, keep_ns, \
             token, revoked, owner, payload FROM claim WHERE name = ?1 ORDER BY seq",
        )?;
        claims.query_map([name.as_str()], stored)?.collect()
    }

    /// The lowest stored lock name that is at least `from`, or greater than `from` if `exclusive`.
    pub(crate) fn name_from(&self, from: &str, exclusive: bool) -> Result<Option<String>> {
        let sql = if exclusive {
            "SELECT name FROM claim WHERE name > ?1 ORDER BY name LIMIT 1"
        } else {
            "SELECT name FROM claim WHERE name >= ?1 ORDER BY name LIMIT 1"
        };
        self.db.prepare_cached(sql)?.query_row([from], |row| row.get(0)).optional()
    }

    /// The names of the locks for which `peer` has claims.
    pub(crate) fn names_of(&self, peer: i64) -> Result<Vec<String>> {
        self.db
            .prepare_cached("SELECT DISTINCT name FROM claim WHERE peer = ?1")?
            .query_map([peer], |row| row.get(0))?
            .collect()
    }

    /// Whether `peer` has a claim that it can renew. That excludes a released claim that remains only for its minimum
    /// hold, because such a claim is stored as revoked.
    pub(crate) fn has_renewable(&self, peer: i64) -> Result<bool> {
        self.db.prepare("SELECT 1 FROM claim WHERE peer = ?1 AND NOT revoked")?.exists([peer])
    }

    pub(crate) fn insert(&self, name: &Name, stored: &ClaimRow) -> Result<()> {
        let entry = &stored.entry;
        self.db
            .prepare_cached(
                "INSERT INTO claim (name, seq, id, peer, capacity, weight, at_least_ns, joined_ns, written_ns, \
                 deadline_ns, keep_ns, token, revoked, owner, payload) \
                 VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14, ?15)",
            )?
            .execute(params![
                name.as_str(),
                stored.seq,
                &entry.id.0.to_be_bytes()[..],
                stored.peer,
                entry.capacity,
                entry.weight,
                span(entry.at_least),
                moment(entry.joined),
                moment(stored.written),
                moment(entry.deadline),
                moment(entry.keep_until),
                entry.token.map(|t| signed(t.get())),
                entry.revoked,
                &*entry.meta.owner,
                entry.meta.payload.as_deref(),
            ])
            .map(|_| ())
    }

    pub(crate) fn update(&self, name: &Name, seq: i64, entry: &Entry, written: Moment) -> Result<()> {
        self.db
            .prepare_cached(
                "UPDATE claim SET written_ns = ?3, deadline_ns = ?4, keep_ns = ?5, token = ?6, revoked = ?7 \
                 WHERE name = ?1 AND seq = ?2",
            )?
            .execute(params![
                name.as_str(),
                seq,
                moment(written),
                moment(entry.deadline),
                moment(entry.keep_until),
                entry.token.map(|t| signed(t.get())),
                entry.revoked,
            ])
            .map(|_| ())
    }

    pub(crate) fn delete(&self, name: &Name, seq: i64) -> Result<()> {
        let mut delete = self.db.prepare_cached("DELETE FROM claim WHERE name = ?1 AND seq = ?2")?;
        delete.execute(params![name.as_str(), seq]).map(|_| ())
    }

    /// Reads the keys of the claims after `after` in order, each with whether the claim has expired at `now`, until `visit`
    /// breaks. Returns the key at which it did, or `None` at the end of the table.
    pub(crate) fn visit_claims(
        &self,
        after: &ClaimKey,
        now: Moment,
        mut visit: impl FnMut(&str, i64, bool) -> ControlFlow<()>,
    ) -> Result<Option<ClaimKey>> {
        let mut select = self.db.prepare_cached(
            "SELECT name, seq, deadline_ns <= ?3 FROM claim WHERE (name, seq) > (?1, ?2) ORDER BY name, seq",
        )?;
        let mut rows = select.query(params![after.0, after.1, moment(now)])?;
        while let Some(row) = rows.next()? {
            let name = row.get_ref(0)?.as_str().map_err(|_| invalid_column(0, Type::Text))?;
            let seq = row.get(1)?;
            if visit(name, seq, row.get(2)?).is_break() {
                return Ok(Some((name.to_owned(), seq)));
            }
        }
        Ok(None)
    }

    pub(crate) fn delete_if_expired(&self, (name, seq): &ClaimKey, now: Moment) -> Result<()> {
        self.db
            .prepare_cached("DELETE FROM claim WHERE name = ?1 AND seq = ?2 AND deadline_ns <= ?3")?
            .execute(params![name, seq, moment(now)])
            .map(|_| ())
    }

    /// Deletes the expired claims of all locks.
    pub(crate) fn delete_expired(&self, now: Moment) -> Result<()> {
        self.db.execute("DELETE FROM claim WHERE deadline_ns <= ?1", [moment(now)]).map(|_| ())
    }

    /// Converts all stored times to the clock of another boot. Each claim's remaining time is measured at `old` on the
    /// old clock, or at the claim's last write if that is later, and starts again at `new` on the new clock. The
    /// claim's peer id is cleared, which turns off crash detection for it: its process may be alive on another machine.
    pub(crate) fn rebase(&self, old: Moment, new: Moment) -> Result<()> {
        self.db
            .execute(
                "UPDATE claim SET deadline_ns = ?2 + min(max(deadline_ns - max(written_ns, ?1), 0), ?3), \
                 keep_ns = ?2 + min(max(keep_ns - max(written_ns, ?1), 0), ?3), \
                 joined_ns = max(?2 + joined_ns - max(written_ns, ?1), 0), written_ns = ?2, peer = 0",
                [moment(old), moment(new), i64::MAX - moment(new)],
            )
            .map(|_| ())
    }

    /// Runs a checkpoint that blocks no connection, and returns the number of pages in the log and the number copied.
    pub(crate) fn checkpoint(&self) -> Result<(i64, i64)> {
        self.db.query_row("PRAGMA wal_checkpoint(PASSIVE)", [], |row| Ok((row.get(1)?, row.get(2)?)))
    }

    /// Runs a checkpoint that blocks writers and waits briefly for readers, so that the next writer restarts the log from its
    /// beginning.
    pub(crate) fn restart_log(&self) -> Result<()> {
        self.db.busy_timeout(WAIT_TO_RESTART)?;
        let done = self.db.query_row("PRAGMA wal_checkpoint(RESTART)", [], |_| Ok(()));
        self.db.busy_timeout(Duration::ZERO).and(done)
    }

    /// Sets the size to which this connection cuts the log's file when it restarts the log.
    pub(crate) fn limit_log(&self, bytes: Option<u64>) -> Result<()> {
        self.db.pragma_update(None, "journal_size_limit", bytes.map_or(-1, signed))
    }
}

fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

fn moment(at: Moment) -> i64 {
    signed(at.as_nanos())
}

fn span(span: Duration) -> i64 {
    i64::try_from(span.as_nanos()).unwrap_or(i64::MAX)
}

fn unsigned(row: &Row<'_>, column: usize) -> Result<u64> {
    let number: i64 = row.get(column)?;
    u64::try_from(number).map_err(|_| rusqlite::Error::IntegralValueOutOfRange(column, number))
}

fn invalid_column(column: usize, kind: Type) -> rusqlite::Error {
    rusqlite::Error::FromSqlConversionFailure(column, kind, Box::new(FromSqlError::InvalidType))
}

fn stored(row: &Row<'_>) -> Result<ClaimRow> {
    let at = |column| Ok::<_, rusqlite::Error>(Moment::from_nanos(unsigned(row, column)?));
    let id: [u8; 16] = row.get(3)?;
    let token = match row.get::<_, Option<i64>>(10)? {
        None => None,
        Some(_) => Some(Token::new(unsigned(row, 10)?).ok_or_else(|| invalid_column(10, Type::Integer))?),
    };
    let owner = row.get_ref(12)?.as_str().map_err(|_| invalid_column(12, Type::Text))?;
    let payload = row.get_ref(13)?.as_str_or_null().map_err(|_| invalid_column(13, Type::Text))?;
    Ok(ClaimRow {
        seq: row.get(0)?,
        peer: row.get(1)?,
        written: at(2)?,
        entry: Entry {
            id: ClaimId(u128::from_be_bytes(id)),
            capacity: row.get(4)?,
            weight: row.get(5)?,
            at_least: Duration::from_nanos(unsigned(row, 6)?),
            meta: Meta { owner: Arc::from(owner), payload: payload.map(Arc::from) },
            joined: at(7)?,
            deadline: at(8)?,
            keep_until: at(9)?,
            token,
            revoked: row.get(11)?,
        },
    })
}
