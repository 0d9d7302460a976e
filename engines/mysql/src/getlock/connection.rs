//! One connection, and so one server session. Its locks are released when it ends.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use leasehold_core::examine::Finding;
use leasehold_core::kit::batcher::Batcher;
use leasehold_core::kit::session_lock::{self, Sessions};
use leasehold_core::{Error, ErrorKind, Moment, Outcome, Result, Token};
use mysql_async::prelude::Queryable;
use mysql_async::{Row, Statement, Value};
use tokio::sync::Notify;

use crate::connection::guarantees;
use crate::connection::topology::Topology;
use crate::error;
use crate::getlock::keys::Key;
use crate::getlock::server::GetLockServer;
use crate::schema::server_version::is_before;
use crate::session::Connection;
use crate::session::sql::{get, hex, one_row, read, rows};

/// The interval at which a new connection polls a server that is still in its first second of uptime.
const STARTUP_POLL: Duration = Duration::from_millis(100);
/// The most lock operations in one request. Each takes one column, and a row has at most 4,096 columns.
const BATCH_MAX: usize = 1000;
/// The timeout of a blocking `GET_LOCK`, in seconds. One year is the longest that all supported servers accept.
const WAIT_SECONDS: u32 = 31_536_000;

/// The prefix of the probe lock's name. A session takes that lock to check that the server's list of locks is complete.
const PROBE: &str = "leasehold listing probe ";

/// The tables that may list all `GET_LOCK` locks. Each entry is the column with the lock's name, and the table with its
/// filter.
const LOCK_TABLES: [(&str, &str); 2] = [
    ("table_schema", "information_schema.metadata_lock_info WHERE lock_type = 'User lock'"),
    (
        "object_name",
        "performance_schema.metadata_locks WHERE object_type = 'USER LEVEL LOCK' AND lock_status = 'GRANTED'",
    ),
];

/// Tokens come from `UUID_SHORT()`, a counter whose first value the server builds from its server id and the second in which
/// it started. Its values are unique, and a later one is higher. Masking with `COUNTER_MASK` removes the server id, and
/// subtracting `TOKEN_EPOCH` counts the seconds from the start of 2026. The result fits into a token if the server started
/// between 2026 and 2042.
const TOKEN_EPOCH: u64 = 1_767_225_600 << 24;
const COUNTER_MASK: u64 = (1 << 56) - 1;

/// Whether the server is still in the second in which it started.
async fn is_just_started(conn: &mut Connection) -> mysql_async::Result<bool> {
    let uptime = read(conn, "SHOW GLOBAL STATUS LIKE 'Uptime'").await?;
    uptime.first().map_or(Ok(false), |row| Ok(get::<String>(row, 1)? == "0"))
}

/// One caller's request: release the key `unlock`, and then try to lock `take` without waiting. At least one is set.
#[derive(Debug)]
pub(super) struct Command {
    pub(super) unlock: Option<Key>,
    pub(super) take: Option<Key>,
}

/// One server session that takes `GET_LOCK` locks, and the batcher for its commands.
pub(super) struct LockConnection {
    session: Arc<Session>,
    batcher: Batcher<Command, Result<Option<Token>>>,
}

struct Session {
    server: GetLockServer,
    sessions: Weak<Sessions<GetLockServer>>,
    /// The session's `CONNECTION_ID()`.
    id: u64,
    /// [`Connection::session_check`]. A response proves that the session still has its locks only if the request included it.
    check: String,
    /// The findings about the server's replication, from when the session was opened.
    findings: Vec<Finding>,
    /// The connection. `None` while a request is using it, and after the session has ended.
    conn: tokio::sync::Mutex<Option<CachingConn>>,
    has_ended: AtomicBool,
    /// How many locks the session holds.
    locks: AtomicI64,
    /// Whether a command in the prepared form has succeeded.
    has_prepared: AtomicBool,
    /// The failure that ended the session. Unset if this client ended it.
    failure: OnceLock<Error>,
    /// Notified when the session ends, so that the request in flight stops waiting for its response.
    ended: Notify,
    /// When the latest answered request was sent, in nanoseconds.
    confirmed_at: AtomicU64,
    /// The idle timeout, in nanoseconds: how long the server keeps the session after it receives a request. It is 0 until
    /// [`LockConnection::raise_idle_timeout`] has set it.
    idle_timeout: AtomicU64,
    /// Serializes the requests that raise the idle timeout.
    timeout_lock: tokio::sync::Mutex<()>,
}

impl LockConnection {
    /// Connects, and sets the session up.
    pub(super) async fn open(
        server: &GetLockServer,
        sessions: Weak<Sessions<GetLockServer>>,
    ) -> Result<Self> {
        let (conn, id, sent, findings) = server.connect(|conn| Self::check_server(server, conn)).await?;
        let session = Arc::new(Session {
            server: server.clone(),
            sessions,
            id,
            check: conn.session_check.clone(),
            findings,
            conn: tokio::sync::Mutex::new(Some(CachingConn { conn, prepared: Vec::new() })),
            has_ended: AtomicBool::new(false),
            locks: AtomicI64::new(0),
            has_prepared: AtomicBool::new(false),
            failure: OnceLock::new(),
            ended: Notify::new(),
            confirmed_at: AtomicU64::new(sent.as_nanos()),
            idle_timeout: AtomicU64::new(0),
            timeout_lock: tokio::sync::Mutex::default(),
        });
        let (worker, runtime) = (Arc::clone(&session), server.runtime.clone());
        let batcher = Batcher::new(
            BATCH_MAX,
            move |commands: Vec<Command>| {
                let session = Arc::clone(&worker);
                Box::pin(async move { session.batch(&commands).await })
            },
            move |rest| drop(runtime.spawn(rest)),
        );
        Ok(Self { session, batcher })
    }

    async fn check_server(
        server: &GetLockServer,
        mut conn: Connection,
    ) -> Result<(Connection, u64, Moment, Vec<Finding>)> {
        let fail = |e| error::request("connect", &server.name, e);
        let refuse = |message: String| {
            Error::new(ErrorKind::Unsupported, "connect", message).with("database", &server.name)
        };
        let sent = server.env.now();
        // Query the version separately, because a server that only imitates MySQL may lack the functions in the next query.
        let version: String =
            one_row(&mut conn, "SELECT VERSION()").await.and_then(|row| get(&row, 0)).map_err(fail)?;
        if version.split_once("-TiDB-v").is_some_and(|(_, tidb)| is_before(tidb, (0, 0, 0), (6, 1, 0))) {
            return Err(refuse(format!(
                "the server is TiDB before 6.1 ({version}), whose `GET_LOCK` locks nothing; use MySQL, MariaDB or another engine"
            )));
        }
        let row = one_row(&mut conn, "SELECT CONNECTION_ID(), UUID_SHORT()").await.map_err(fail)?;
        if is_before(&version, (10, 0, 2), (5, 7, 5)) {
            return Err(refuse(format!(
                "version {version} allows only one `GET_LOCK` lock per session; upgrade to at least MySQL 5.7.5 or MariaDB 10.0.2"
            )));
        }
        if token(get(&row, 1).map_err(fail)?).is_none() {
            return Err(refuse(
                "the server's clock was not between 2026 and 2042 when it started, and fencing tokens derive from that time; \
                 correct the clock and restart the server"
                    .into(),
            ));
        }
        let topology = Topology::read(&mut conn, &server.name).await?;
        topology.require_primary(&server.name)?;
        if topology.is_multi_primary() {
            return Err(refuse(
                "the server is one of several primaries of a cluster, and each has its own `GET_LOCK` locks; use `mysql://`"
                    .into(),
            ));
        }
        // Draw no token during the server's first second. If it restarted within that same second, `UUID_SHORT()` would
        // return the same values again.
        while is_just_started(&mut conn).await.map_err(fail)? {
            server.env.clock.sleep_until(server.env.now() + STARTUP_POLL).await;
        }
        Ok((conn, get(&row, 0).map_err(fail)?, sent, guarantees::replication(&topology, 1)))
    }

    /// The findings about the server's replication, from when the session was opened.
    pub(super) fn findings(&self) -> &[Finding] {
        &self.session.findings
    }

    /// Runs a command in the next batch: it first unlocks one key, and then tries to lock one. Returns the token
    /// for `take`, or `None` if the command had no key to take or another session holds that key.
    pub(super) async fn submit(&self, command: Command) -> Result<Option<Token>> {
        self.batcher.submit(command, 2).await
    }

    /// Blocks until this session has locked the key, with no timeout on the client. Returns `false` if the server ended the
    /// wait without granting the lock.
    pub(super) async fn lock(&self, key: &Key) -> Result<bool> {
        let result = self.session.first_row(wait_statement(key), Duration::MAX).await;
        // This does not update `confirmed_at`. The session is not idle while it waits: its idle timer restarts when the wait ends,
        // and only the server knows that time.
        let row = result?.0;
        let is_held = get::<Option<i64>>(&row, 0).map_err(|e| self.session.decode_failed(e))? == Some(1);
        self.session.locks.fetch_add(is_held.into(), Ordering::Relaxed);
        Ok(is_held)
    }

    /// Draws a token.
    pub(super) async fn draw_token(&self) -> Result<Option<Token>> {
        let (row, sent) = self.session.query("SELECT UUID_SHORT()".into()).await?;
        self.session.confirm(sent);
        get(&row, 0).map(token).map_err(|e| self.session.decode_failed(e))
    }

    /// For each key, the connection id of the session that holds it, or `None` if the key is free.
    pub(super) async fn holders_of(&self, keys: &[Key]) -> Result<Vec<Option<u64>>> {
        let mut holders = Vec::with_capacity(keys.len());
        for keys in keys.chunks(BATCH_MAX) {
            let columns: Vec<String> =
                keys.iter().map(|key| format!("IS_USED_LOCK({})", literal(key.as_str()))).collect();
            let (row, sent) = self.session.query(format!("SELECT {}", columns.join(","))).await?;
            self.session.confirm(sent);
            for column in 0..keys.len() {
                holders.push(get(&row, column).map_err(|e| self.session.decode_failed(e))?);
            }
        }
        Ok(holders)
    }

    /// The held keys that begin with `prefix`, or `None` if the server does not list them to this user.
    pub(super) async fn held_keys(&self, prefix: &str) -> Result<Option<Vec<Key>>> {
        // If a table is disabled or filtered, the server returns no rows instead of an error. So a result is trusted only if
        // it includes the probe lock, which this session holds during the query.
        let probe = format!("{PROBE}{}", self.id());
        let (begin, chars) = (hex(prefix), prefix.chars().count());
        for (column, list) in LOCK_TABLES {
            let list = format!(
                "DO GET_LOCK('{probe}', 0);
                 SELECT {column} FROM {list} AND (LEFT({column}, {chars}) = _utf8mb4 x'{begin}' OR {column} = '{probe}');
                 DO RELEASE_LOCK('{probe}')"
            );
            match self.session.checked(list).await {
                Ok((rows, sent)) => {
                    self.session.confirm(sent);
                    let names: mysql_async::Result<Vec<String>> =
                        rows.iter().map(|row| get(row, 0)).collect();
                    let names = names.map_err(|e| self.session.decode_failed(e))?;
                    if names.contains(&probe) {
                        let locks = names.iter().filter(|name| !name.starts_with(PROBE));
                        return Ok(Some(locks.map(|name| Key::from_server(name)).collect()));
                    }
                }
                Err(why) if self.session.is_over() => return Err(why),
                // The server lacks this table, or this user may not read it. The error has skipped the release of the probe
                // lock, so release it now.
                Err(_) => drop(self.session.execute(format!("DO RELEASE_LOCK('{probe}')")).await?),
            }
        }
        Ok(None)
    }

    /// Whether the session `other` is waiting for this key. The statement's text is compared too, because the id may belong
    /// to a different session by now: a restarted server reuses connection ids.
    pub(super) async fn is_waiting(&self, other: u64, key: &Key) -> Result<bool> {
        let waits = format!(
            "SELECT COUNT(*) FROM information_schema.processlist WHERE id = {other} AND info = {}",
            literal(wait_statement(key))
        );
        let (row, _) = self.session.query(waits).await?;
        get::<u64>(&row, 0).map(|count| count > 0).map_err(|e| self.session.decode_failed(e))
    }

    /// Interrupts the statement of the session `other`, if that statement is waiting for this key.
    pub(super) async fn end_wait(&self, other: u64, key: &Key) -> Result<()> {
        if self.is_waiting(other, key).await? {
            self.session.execute(format!("KILL QUERY {other}")).await?;
        }
        Ok(())
    }

    /// Terminates the session with the connection id `other`.
    pub(super) async fn kill(&self, other: u64) -> Result<()> {
        self.session.execute(format!("KILL {other}")).await.map(drop)
    }

    /// Sends a heartbeat, which restarts the server's idle timer and checks that the session is still the same.
    pub(super) async fn heartbeat(&self) -> Result<()> {
        let sent = self.session.execute("DO 0".into()).await?;
        self.session.confirm(sent);
        Ok(())
    }

    /// Raises the session's idle timeout to at least `time`.
    pub(super) async fn raise_idle_timeout(&self, time: Duration) -> Result<()> {
        // The server uses the value that was set last. Serialize the requests, so that a shorter timeout cannot replace a
        // longer one.
        let _guard = self.session.timeout_lock.lock().await;
        if session_lock::Session::kept(self) >= time {
            return Ok(());
        }
        let seconds = time.as_nanos().div_ceil(1_000_000_000).max(1);
        let sent = self.session.execute(format!("SET SESSION wait_timeout = {seconds}")).await?;
        self.session.idle_timeout.fetch_max(nanos(time), Ordering::AcqRel);
        self.session.confirm(sent);
        Ok(())
    }

    /// The session's `CONNECTION_ID()`.
    pub(super) fn id(&self) -> u64 {
        self.session.id
    }

    /// Whether the session holds a lock and has no request in flight. In that state, the client would not notice the loss of
    /// the lock without a heartbeat.
    pub(super) fn is_idle_holder(&self) -> bool {
        self.session.locks.load(Ordering::Relaxed) > 0 && self.session.conn.try_lock().is_ok()
    }
}

impl session_lock::Session for LockConnection {
    fn is_over(&self) -> bool {
        self.session.is_over()
    }

    fn heard(&self) -> Moment {
        Moment::from_nanos(self.session.confirmed_at.load(Ordering::Acquire))
    }

    fn kept(&self) -> Duration {
        Duration::from_nanos(self.session.idle_timeout.load(Ordering::Acquire))
    }

    fn give_up(&self) {
        self.session.end();
    }

    fn end_reason(&self) -> Option<Error> {
        let failure = self.session.failure.get()?;
        let message = format!("the session ended: {failure}");
        Some(Error::new(ErrorKind::Lost, "refresh", message).with_source(failure.clone()))
    }
}

impl Session {
    /// Runs a batch of commands as one statement, whose expressions the server evaluates from left to right.
    async fn batch(&self, commands: &[Command]) -> Vec<Result<Option<Token>>> {
        // A single command is sent as a prepared statement, because it always has one of a few forms, and parsing it takes
        // the server longer than executing it.
        let fast_paths = &self.server.fast_paths;
        // A failure ends the session, so that form is first tried while the session has no lock to lose.
        let is_safe = self.has_prepared.load(Ordering::Relaxed) || self.locks.load(Ordering::Relaxed) == 0;
        let is_prepared = commands.len() == 1 && is_safe && fast_paths.are_on();
        match self.send(commands, is_prepared).await {
            Ok((rows, sent)) => {
                self.confirm(sent);
                self.has_prepared.fetch_or(is_prepared, Ordering::Relaxed);
                let mut column = 0;
                commands.iter().map(|command| self.result_of(command, &rows, &mut column)).collect()
            }
            Err(why) => {
                // It is unknown which commands took effect before the failure. End the session, so that it cannot keep a key
                // that no claim would release.
                self.fail(&why);
                let why = match why.kind() {
                    _ if !is_prepared => why,
                    ErrorKind::Unexpected => fast_paths.failed(why.with_outcome(Outcome::Unknown)),
                    _ => fast_paths.failed(why),
                };
                commands.iter().map(|_| Err(why.clone())).collect()
            }
        }
    }

    fn send(&self, commands: &[Command], prepared: bool) -> impl Future<Output = Result<(Vec<Row>, Moment)>> {
        let (mut sql, mut keys) = (String::with_capacity(64 * commands.len()), Vec::new());
        // A batch that only unlocks uses `SET`, which returns no row: a result row costs the client and the server more than
        // the unlock itself. `DO` returns no row either, but it would hide a failure of the session check.
        let takes = commands.iter().any(|command| command.take.is_some());
        // Without the parentheses, a proxy would send the `SELECT` to a replica. A prepared statement cannot begin with another.
        let (verb, target, end) =
            if takes { ("(SELECT ", "", ")") } else { ("SET ", "@leasehold_checked=", "") };
        sql.push_str(verb);
        let mut call = |before, key: &Option<Key>, after| {
            if let Some(key) = key {
                keys.push(key.as_str().into());
                sql.extend([target, before, "?", after]);
            }
        };
        for command in commands {
            call("RELEASE_LOCK(", &command.unlock, "),");
            call("IF(GET_LOCK(", &command.take, ",0),UUID_SHORT(),NULL),");
        }
        sql.extend([target, &self.check, end]);
        let request =
            if prepared { Request::Prepared(sql, keys) } else { Request::Text(inline(&sql, &keys)) };
        self.run(request, self.server.timeout)
    }

    /// Reads one command's result from the batch's row, advances `column` past it, and updates the count of held locks.
    fn result_of(&self, command: &Command, rows: &[Row], column: &mut usize) -> Result<Option<Token>> {
        *column += usize::from(command.unlock.is_some()) + usize::from(command.take.is_some());
        self.locks.fetch_sub(command.unlock.is_some().into(), Ordering::Relaxed);
        let Some(_) = &command.take else { return Ok(None) };
        let row = rows.first().ok_or_else(|| self.missing_row())?;
        let drawn: Option<u64> = get(row, *column - 1).map_err(|e| self.decode_failed(e))?;
        self.locks.fetch_add(drawn.is_some().into(), Ordering::Relaxed);
        Ok(drawn.and_then(token))
    }

    /// Runs a query after the session check. Returns its first row, and the time at which it was sent.
    async fn query(&self, sql: String) -> Result<(Row, Moment)> {
        self.first_row(sql, self.server.timeout).await
    }

    /// Runs a statement that returns no rows, after the session check. Returns the time at which it was sent.
    async fn execute(&self, sql: String) -> Result<Moment> {
        self.checked(sql).await.map(|(_, sent)| sent)
    }

    /// Runs statements after the session check.
    async fn checked(&self, sql: String) -> Result<(Vec<Row>, Moment)> {
        self.run(Request::AfterCheck(sql), self.server.timeout).await
    }

    async fn first_row(&self, sql: String, time: Duration) -> Result<(Row, Moment)> {
        let (rows, sent) = self.run(Request::AfterCheck(sql), time).await?;
        Ok((rows.into_iter().next().ok_or_else(|| self.missing_row())?, sent))
    }

    /// Sends one request. Returns its rows, and the time at which it was sent.
    ///
    /// If no response arrives within `time`, this ends the session, but not before the server's idle timeout may have
    /// passed. Until then a holder may still have a valid lease, and closing the connection would free its lock.
    async fn run(&self, request: Request, time: Duration) -> Result<(Vec<Row>, Moment)> {
        let mut server = self.conn.lock().await;
        let Some(mut conn) = server.take().filter(|_| !self.is_over()) else { return Err(self.lost()) };
        let mut in_flight = InFlight(Some(self));
        let sent = self.server.env.now();
        let [confirmed_at, idle_timeout] =
            [&self.confirmed_at, &self.idle_timeout].map(|nanos| nanos.load(Ordering::Acquire));
        let until = Moment::from_nanos(confirmed_at.saturating_add(idle_timeout)).max(sent + time);
        let response = self.server.env.clock.in_time(until, conn.run(request));
        let answer = tokio::select! {
            biased;
            answer = response => answer,
            () = self.ended.notified() => None,
        };
        let Some(answer) = answer else {
            self.fail(&error::timed_out("request", &self.server.name));
            return Err(self.lost());
        };
        in_flight.0 = None;
        match answer {
            Ok(rows) => {
                *server = Some(conn).filter(|_| !self.is_over());
                Ok((rows, sent))
            }
            Err(e) => {
                let is_fatal = error::is_connection_broken(&e);
                let error = error::request("request", &self.server.name, e);
                if is_fatal {
                    drop(server);
                    self.fail(&error);
                } else {
                    *server = Some(conn);
                }
                Err(error)
            }
        }
    }

    /// Records that the server has answered a request that was sent at `sent`, so the session was still alive then.
    fn confirm(&self, sent: Moment) {
        self.confirmed_at.fetch_max(sent.as_nanos(), Ordering::AcqRel);
    }

    fn is_over(&self) -> bool {
        self.has_ended.load(Ordering::Acquire)
    }

    /// Ends the session and records why, unless it has already ended.
    fn fail(&self, why: &Error) {
        if !self.is_over() {
            self.failure.get_or_init(|| why.clone());
        }
        self.end();
    }

    /// Ends the session, and notifies the holders of its locks that they are lost. The server releases the locks when the
    /// connection closes.
    fn end(&self) {
        if self.has_ended.swap(true, Ordering::AcqRel) {
            return;
        }
        self.ended.notify_one();
        // Dropping the connection spawns a task that disconnects, so it needs the runtime. If a request is using the
        // connection, that request drops it instead.
        let _runtime = self.server.runtime.enter();
        drop(self.conn.try_lock().ok().and_then(|mut conn| conn.take()));
        if let Some(sessions) = self.sessions.upgrade() {
            sessions.bury();
        }
    }

    fn lost(&self) -> Error {
        let error =
            |message| Error::new(ErrorKind::Unavailable, "request", message).with_outcome(Outcome::Unknown);
        match self.failure.get() {
            Some(failure) => error(format!("the session ended: {failure}")),
            None => error("the session ended".to_owned()).with("database", &self.server.name),
        }
    }

    fn missing_row(&self) -> Error {
        self.decode_failed(mysql_async::Error::Other("the response has no row".into()))
    }

    /// Ends the session because a response could not be decoded, which leaves the request's effect unknown. Returns the
    /// error.
    fn decode_failed(&self, cause: mysql_async::Error) -> Error {
        let error = error::request("request", &self.server.name, cause);
        self.fail(&error);
        error
    }
}

/// What a session sends.
enum Request {
    /// Statements that follow the session check.
    AfterCheck(String),
    /// A statement that contains the session check.
    Text(String),
    /// Such a statement, with the keys for its placeholders.
    Prepared(String, Vec<Value>),
}

/// A connection and its few prepared statements. They are cached here because `mysql_async` parses the SQL text on every
/// lookup in its own cache.
struct CachingConn {
    conn: Connection,
    prepared: Vec<(String, Statement)>,
}

impl CachingConn {
    async fn run(&mut self, request: Request) -> mysql_async::Result<Vec<Row>> {
        let (sql, values) = match request {
            Request::AfterCheck(sql) => return read(&mut self.conn, &sql).await,
            Request::Text(sql) => return rows(&mut self.conn, sql).await,
            Request::Prepared(sql, values) => (sql, values),
        };
        let at = self.prepared.iter().position(|(text, _)| *text == sql).unwrap_or(self.prepared.len());
        if at == self.prepared.len() {
            match self.conn.prep(&sql).await {
                // The server has reached its limit of prepared statements, or a proxy does not support them.
                Err(e) if !error::is_connection_broken(&e) => {
                    return read(&mut self.conn, &inline(&sql, &values)).await;
                }
                statement => self.prepared.push((sql.clone(), statement?)),
            }
        }
        let mut answer = match self.conn.exec_iter(&self.prepared[at].1, values.clone()).await {
            // A proxy may prepare the statement on its server only now, and meet that limit.
            Err(mysql_async::Error::Server(err)) if err.code == 1461 => {
                return read(&mut self.conn, &inline(&sql, &values)).await;
            }
            answer => answer?,
        };
        if answer.is_empty() { Ok(Vec::new()) } else { answer.collect().await }
    }
}

/// Ends the session if a request is dropped in flight. Its unread response would otherwise be mistaken for the response to
/// the next request.
struct InFlight<'a>(Option<&'a Session>);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        if let Some(session) = self.0 {
            session.end();
        }
    }
}

/// The statement that blocks until it has locked the key.
fn wait_statement(key: &Key) -> String {
    format!("SELECT GET_LOCK({}, {WAIT_SECONDS})", literal(key.as_str()))
}

/// Replaces the placeholders of a statement with its values.
fn inline(sql: &str, values: &[Value]) -> String {
    let literals = values.iter().map(|value| match value {
        Value::Bytes(text) => literal(text),
        number => number.as_sql(true),
    });
    sql.split('?')
        .zip(literals.chain([String::new()]))
        .map(|(text, value)| text.to_owned() + &value)
        .collect()
}

/// Text as a hexadecimal literal, so that no server setting can change how it is interpreted.
fn literal(text: impl AsRef<[u8]>) -> String {
    format!("_utf8mb4 x'{}'", hex(text))
}

/// Converts a value of `UUID_SHORT()` into a token. Returns `None` if it is out of range. See [`TOKEN_EPOCH`].
fn token(drawn: u64) -> Option<Token> {
    (drawn & COUNTER_MASK).checked_sub(TOKEN_EPOCH).and_then(Token::new)
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}
