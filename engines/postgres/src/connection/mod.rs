//! Connections that are opened on demand and reopened when lost, and the context that they share.

pub(crate) mod checks;
pub(crate) mod external_pooler;
mod grants;
mod login;
mod look_alike;
pub(crate) mod pool;
pub(crate) mod primary;
mod stall;
mod transport;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use futures_util::future::try_join;
use leasehold_core::clock::InTime;
use leasehold_core::kit::inbox::Inbox;
use leasehold_core::kit::sql_table::Stalls;
use leasehold_core::warnings::Reporter;
use leasehold_core::{ClaimId, Env, Error, ErrorKind, Hint, Moment, Result, Token};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio_postgres::{AsyncMessage, Client};

use crate::config::Config;
use crate::connection::grants::Grants;
use crate::connection::login::{Connector, Driver};
use crate::connection::primary::Endpoint;
use crate::error;
use crate::schema::install;
use crate::schema::install::{Installed, Location, Survey};
use crate::schema::locks_table::Limits;
use crate::schema::tokens::Baseline;
use crate::wire::reply::told;
use crate::wire::request::Statements;
use leasehold_core::kit::handoff::Handoff;

/// For so long after a connection could not be made nobody tries again.
const PAUSE: Duration = Duration::from_millis(100);

/// What the routines rely on; `leasehold_pooled` makes the same settings for a transaction. They force index scans, because the
/// tables may be empty when a plan is cached and large when it is used.
const SETTINGS: &str = "
    SET default_transaction_isolation = 'read committed'; SET TimeZone = 'UTC';
    SET standard_conforming_strings = on; SET row_security = on; SET exit_on_error = off; SET client_min_messages = warning;
    SET plan_cache_mode = force_generic_plan; SET enable_seqscan = off; SET enable_bitmapscan = off; SET enable_hashjoin = off;
    SET enable_mergejoin = off; SET enable_indexscan = on; SET enable_tidscan = on; SET enable_nestloop = on; SET jit = off;
    SET max_parallel_workers_per_gather = 0;
    SELECT set_config('synchronous_commit', coalesce(nullif(current_setting('synchronous_commit'), 'off'), 'on'), false);
    SELECT set_config(name, '0', false) FROM unnest(ARRAY['idle_session_timeout', 'transaction_timeout']) name
     WHERE current_setting(name, true) IS NOT NULL";

/// How long a statement waits for a locked row. It is short, because the requests for all other locks wait behind it.
const LOCK_TIMEOUT: &str = "SET lock_timeout = '20ms'";

/// What all connections of an engine share.
pub(crate) struct Context {
    pub(crate) config: Config,
    /// The servers, for messages.
    pub(crate) address: String,
    pub(crate) env: Env,
    pub(crate) connector: Connector,
    pub(crate) inbox: Inbox,
    pub(crate) stalls: Stalls,
    pub(crate) handoff: Handoff,
    grants: Mutex<Grants>,
    pub(crate) runtime: Handle,
    /// The channel on which this engine is told.
    pub(crate) channel: String,
    /// Set by the first connection.
    pub(crate) location: OnceLock<Location>,
    /// Warns of a changed user whose default database is another.
    pub(crate) other_database: Reporter,
    pub(crate) server_is_full: Reporter,
    highest_token: AtomicI64,
}

impl Context {
    pub(crate) fn new(mut config: Config, env: Env, channel: String) -> Result<Arc<Self>> {
        config.check()?;
        config.logins = config.logins.opened(config.login());
        Ok(Arc::new(Self {
            address: config.address(),
            connector: Connector::new(&config)?,
            inbox: Inbox::default(),
            stalls: Stalls::new(env.clone(), config.timeout),
            handoff: Handoff::default(),
            grants: Mutex::default(),
            runtime: Handle::current(),
            location: OnceLock::new(),
            other_database: Reporter::default(),
            server_is_full: Reporter::default(),
            highest_token: AtomicI64::new(0),
            channel,
            config,
            env,
        }))
    }

    /// The highest token that the database has returned. A sequence below it has been set back.
    pub(crate) fn highest_token(&self) -> i64 {
        self.highest_token.load(Ordering::Relaxed)
    }

    pub(crate) fn saw_token(&self, token: i64) {
        self.highest_token.fetch_max(token, Ordering::Relaxed);
    }

    /// Runs a step of opening the engine within the timeout.
    pub(crate) async fn step<T>(
        &self,
        step: impl Future<Output = Result<T, tokio_postgres::Error>>,
    ) -> Result<T> {
        self.step_of("connect", step).await
    }

    /// Runs a step of `operation` within the timeout.
    pub(crate) async fn step_of<T>(
        &self,
        operation: &'static str,
        step: impl Future<Output = Result<T, tokio_postgres::Error>>,
    ) -> Result<T> {
        let answer = self.in_time(step).await.ok_or_else(|| error::late(operation, &self.address))?;
        answer.map_err(|e| error::request(operation, &self.address, e))
    }

    /// What comes in time, or `None`.
    pub(crate) fn in_time<F: Future>(&self, event: F) -> InTime<'_, F> {
        self.env.clock.in_time(self.env.now() + self.config.timeout, event)
    }

    /// Hands the lock of a released claim to its local successor. Returns whether one is known.
    pub(crate) fn pass_on(&self, id: ClaimId) -> bool {
        let Some((next, token)) = self.handoff.goes(id, self.env.now()) else { return false };
        self.inbox.deliver(next, Hint::Held(token));
        true
    }

    /// Notifies a claim of its grant, or has it poll if the grant [cannot be trusted](crate::connection::grants) yet.
    pub(crate) fn tell(&self, id: ClaimId, token: Token) {
        // Locked until the hint is delivered, so that a `Look` cannot replace a later `Held`.
        let mut grants = self.grants();
        if grants.notified(id, token, self.env.now()) {
            self.deliver_grant(id, token);
        } else {
            self.inbox.deliver(id, Hint::Look);
        }
    }

    /// Records a waiter's durable position, from the reply to a request that was `sent` then.
    pub(crate) fn acknowledge(&self, id: ClaimId, token: Token, (sent, now): (Moment, Moment)) {
        if self.grants().acknowledged(id, token, (sent, now)) {
            self.deliver_grant(id, token);
        }
    }

    fn deliver_grant(&self, id: ClaimId, token: Token) {
        self.handoff.holds(id, token, self.env.now());
        self.inbox.deliver(id, Hint::Held(token));
    }

    fn grants(&self) -> MutexGuard<'_, Grants> {
        self.grants.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns once the sender is gone.
pub(crate) async fn closed(mut sender: watch::Receiver<()>) {
    while sender.changed().await.is_ok() {}
}

/// A connection, which ends with this.
pub(crate) struct Connection {
    pub(crate) client: Client,
    pub(crate) endpoint: Endpoint,
    /// The server process that answered its first query.
    pub(crate) pid: i64,
    /// Whether its [transport](crate::connection::transport) sends one request at a time.
    is_serial: Arc<AtomicBool>,
    /// Why the connection ended. The driver reports that once, and to later requests only that it is closed.
    reason: Arc<OnceLock<String>>,
    /// Closed with the connection.
    closed: watch::Receiver<()>,
    task: AbortHandle,
}

impl Connection {
    /// Drives the socket in a task, which also delivers notifications.
    pub(crate) fn spawn(
        context: &Arc<Context>,
        endpoint: Endpoint,
        client: Client,
        mut socket: Driver,
        is_serial: Arc<AtomicBool>,
    ) -> Self {
        let (alive, closed) = watch::channel(());
        let reason = Arc::new(OnceLock::new());
        let (weak, ended) = (Arc::downgrade(context), Arc::clone(&reason));
        let task = context.runtime.spawn(async move {
            let _alive = alive;
            while let Some(message) = poll_fn(|cx| socket.poll_message(cx)).await {
                match message {
                    Ok(AsyncMessage::Notification(note)) => {
                        if let (Some((id, token)), Some(context)) = (told(note.payload()), weak.upgrade()) {
                            context.tell(id, token);
                        }
                    }
                    // The warning precedes the reply's end, so the request fails with an unknown outcome.
                    Ok(AsyncMessage::Notice(notice)) if error::is_local_commit(&notice) => {
                        ended.get_or_init(|| error::LOCAL_COMMIT.to_owned());
                        break;
                    }
                    Ok(_) => {}
                    Err(e) => {
                        error::remember_end(&ended, &e);
                        break;
                    }
                }
            }
            // Whoever is told that it is closed finds it so.
            drop(socket);
        });
        Self { client, endpoint, pid: 0, is_serial, reason, closed, task: task.abort_handle() }
    }

    /// Converts the error of a request on this connection, adding why the connection ended if it has.
    pub(crate) fn error(
        &self,
        operation: &'static str,
        address: &str,
        cause: tokio_postgres::Error,
    ) -> Error {
        error::remember_end(&self.reason, &cause);
        let reason = self.reason.get().filter(|_| cause.as_db_error().is_none());
        let error = error::request(operation, address, cause);
        match reason {
            Some(reason) => error.with("reason", reason),
            None => error,
        }
    }

    /// Why the connection ended, if the server or the network has said so.
    pub(crate) fn end_reason(&self) -> Option<&str> {
        self.reason.get().map(String::as_str)
    }

    /// Records why this client ends the connection, for the errors of its other requests.
    pub(crate) fn set_end_reason(&self, reason: String) {
        self.reason.get_or_init(|| reason);
    }

    /// Returns once the connection is lost.
    pub(crate) fn lost(&self) -> impl Future<Output = ()> + use<> {
        closed(self.closed.clone())
    }

    /// Ends it at once. One that does not answer any more would not end by itself.
    pub(crate) fn end(&self) {
        self.task.abort();
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.end();
    }
}

/// A connection that has been looked over and set up.
pub(crate) struct Session {
    pub(crate) connection: Connection,
    pub(crate) work: Statements,
    pub(crate) checked: Checked,
}

/// What checking the database has found.
#[derive(Clone)]
pub(crate) struct Checked {
    pub(crate) limits: Limits,
    pub(crate) baseline: Baseline,
    /// The statement of `inspect`.
    pub(crate) inspect: String,
    /// The qualified name of `leasehold_claim`.
    pub(crate) claims: String,
    /// Whether requests go through `leasehold_request`.
    pub(crate) has_procedure: bool,
    pub(crate) has_fast_paths: bool,
}

impl Session {
    /// Sets a new connection up. Behind a pooler it is not ours to set anything in. The database is checked unless another
    /// session has just done that. Requests must follow [`prepare`](Self::prepare).
    pub(crate) async fn on(
        connection: Connection,
        context: &Arc<Context>,
        pooled: bool,
        checked: Option<Checked>,
    ) -> Result<Self> {
        connection.is_serial.store(pooled, Ordering::Relaxed);
        let fail = |e| connection.error("connect", &context.address, e);
        let ready = async {
            let client = &connection.client;
            let timeout = format!("SET statement_timeout = {}", context.timeout_millis());
            let set_up = || async {
                if !pooled {
                    try_join(client.batch_execute(&timeout), client.batch_execute(SETTINGS)).await?;
                }
                Ok(())
            };
            match checked {
                Some(checked) => error::despite_timeout(set_up).await.map(|()| checked).map_err(fail),
                None => {
                    // The survey reads the settings, so it is repeated with them.
                    let both = error::despite_timeout(|| try_join(set_up(), Survey::of(context, client)));
                    let ((), survey) = both.await.map_err(fail)?;
                    let (Installed { location, has_procedure, has_single }, limits) =
                        install::prepare(context, client, survey).await?;
                    let baseline = Baseline::raise(context, client, location).await.map_err(fail)?;
                    let inspect = crate::listing::statement(location, &baseline);
                    let claims = location.qualified("leasehold_claim");
                    let has_fast_paths = has_procedure && has_single;
                    Ok(Checked { limits, baseline, inspect, claims, has_procedure, has_fast_paths })
                }
            }
        };
        let ready = context.answer(&connection, pin!(ready)).await;
        let checked = ready.map_err(|stall| stall.error("connect", &context.address))??;
        let work = Statements::new(&checked, context.location.get().filter(|_| pooled));
        Ok(Self { connection, work, checked })
    }

    /// Makes the last settings and prepares the statements, except behind a pooler. The first poll sends all of that.
    pub(crate) async fn prepare(&self, context: &Arc<Context>, pooled: bool) -> Result<()> {
        if pooled {
            return Ok(());
        }
        let Self { connection, work, checked } = self;
        let (client, fail) = (&connection.client, |e| connection.error("connect", &context.address, e));
        let set = format!("{} {LOCK_TIMEOUT}", context.set_search_path(false));
        let both = pin!(try_join(client.batch_execute(&set), work.prepare(client, checked)));
        match context.answer(connection, both).await {
            Err(stall) => Err(stall.error("connect", &context.address)),
            Ok(Err(e)) if error::is_conflict(&e) => Err(context.explain(client, fail(e)).await),
            Ok(prepared) => prepared.map(drop).map_err(fail),
        }
    }
}

/// Holds one session, and replaces it when it is lost.
pub(crate) struct ConnectionSlot {
    context: Arc<Context>,
    /// Whether a pooler is in between.
    pooled: bool,
    current: Mutex<Option<Arc<Session>>>,
    /// Held by whoever connects; when the last try failed, and why.
    connecting: tokio::sync::Mutex<Option<(Moment, Error)>>,
}

impl ConnectionSlot {
    pub(crate) fn new(context: Arc<Context>, pooled: bool, session: Option<Arc<Session>>) -> Self {
        Self { context, pooled, current: Mutex::new(session), connecting: tokio::sync::Mutex::new(None) }
    }

    fn current(&self) -> MutexGuard<'_, Option<Arc<Session>>> {
        // Nothing in here panics half-way.
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The session, if there is one.
    pub(crate) fn open(&self) -> Option<Arc<Session>> {
        self.current().clone().filter(|session| !session.connection.client.is_closed())
    }

    /// The session; made if there is none.
    pub(crate) async fn session(&self) -> Result<Arc<Session>> {
        if let Some(session) = self.open() {
            return Ok(session);
        }
        let mut failed = self.connecting.lock().await;
        // Somebody else may have done it, or tried to, in the meantime.
        if let Some(session) = self.open() {
            return Ok(session);
        }
        if let Some((_, why)) = failed.as_ref().filter(|(when, _)| self.context.env.now() < *when + PAUSE) {
            return Err(why.clone());
        }
        // Boxed, because the future is large and every request would carry it.
        match Box::pin(self.reconnect(None)).await {
            Ok(session) => {
                *failed = None;
                Ok(session)
            }
            Err(why) => {
                // Whatever it is, the request that wants the session has not been sent.
                let why = match why.kind() {
                    ErrorKind::Unexpected => why.with_outcome(leasehold_core::Outcome::NotApplied),
                    _ => why,
                };
                *failed = Some((self.context.env.now(), why.clone()));
                Err(why)
            }
        }
    }

    /// Opens a new session for later requests. On failure, the current one stays. `checked` is as for [`Session::on`].
    pub(crate) async fn reconnect(&self, checked: Option<Checked>) -> Result<Arc<Session>> {
        let session =
            Arc::new(Session::on(self.context.connect().await?, &self.context, self.pooled, checked).await?);
        session.prepare(&self.context, self.pooled).await?;
        *self.current() = Some(session.clone());
        Ok(session)
    }

    /// Sends no new requests on this session, and returns whether it was the current one. Requests in flight still get their answers.
    pub(crate) fn retire(&self, session: &Arc<Session>) -> bool {
        self.current().take_if(|current| Arc::ptr_eq(current, session)).is_some()
    }
}
