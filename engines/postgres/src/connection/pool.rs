//! The table engine's connections: the main one, and optional ones that stay open only while they are needed.

use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Error, ErrorKind, Moment, Outcome, Result};
use tokio::task::JoinHandle;

use crate::connection::stall::REPLICATION;
use crate::connection::{Context, Session};
use crate::error;
use crate::schema::Checked;

/// After a failed attempt to connect, requests fail with the same error for this long before the next attempt.
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

/// The number of lanes. A lane is an independent stream of batches, and each lock name belongs to one lane. Under load each
/// lane has its own connection, so that the server can work on one lane's batch while this process prepares the other's.
pub(crate) const LANES: usize = 2;

/// The load counts as sustained if, this many times within [`LOAD_WINDOW`], one lane starts a batch while the other has one
/// in flight.
const OVERLAPS: u32 = 16;
const LOAD_WINDOW: Duration = Duration::from_millis(250);

/// An optional connection is closed when it has not been needed for this long. If opening one fails, this is also the delay
/// before the next attempt.
const IDLE: Duration = Duration::from_secs(5);

/// The server drops a connection whose machine is silent for a minute, as that of a frozen function is, and the machine does not
/// notice. A request on it would have an unknown outcome, so a connection that has been unused for this long is tested first.
const UNUSED_MAX: Duration = Duration::from_secs(50);

/// What an optional connection is for, in the order in which `max_connections` allows them.
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    SecondLane,
    SlowListings,
}

/// An optional connection. Its tasks refer to this and not to the pool, so that they do not keep the main connection open.
struct Optional {
    slot: ConnectionSlot,
    /// When the connection was last needed, in nanoseconds.
    needed_at: AtomicU64,
    /// The earliest time for the next attempt to connect. The mutex is locked during an attempt.
    retry_at: tokio::sync::Mutex<Moment>,
}

impl Optional {
    /// The session, which is opened first unless an attempt has failed recently.
    async fn session(
        self: Arc<Self>,
        purpose: Purpose,
        checked: Checked,
        main_lost: impl Future<Output = ()> + Send + 'static,
    ) -> Option<Arc<Session>> {
        let env = &self.slot.context.env;
        // A listing waits for another caller's attempt to connect, because it would otherwise run on the main connection.
        let mut retry_at = match purpose {
            Purpose::SecondLane => self.retry_at.try_lock().ok()?,
            Purpose::SlowListings => self.retry_at.lock().await,
        };
        if self.slot.open().is_none() && env.now() >= *retry_at {
            match self.slot.connect_beside_main(Some(checked)).await {
                Some(session) => self.close_later(purpose, &session, main_lost),
                None => *retry_at = env.now() + IDLE,
            }
        }
        self.slot.open()
    }

    /// Retires a session when it is idle. The session for listings is also retired when the main connection ends, because at a
    /// connection limit the new main connection needs its place. The second lane's session stays, because it serves locks.
    fn close_later(
        self: &Arc<Self>,
        purpose: Purpose,
        session: &Arc<Session>,
        main_lost: impl Future<Output = ()> + Send + 'static,
    ) {
        let (optional, session) = (Arc::downgrade(self), Arc::downgrade(session));
        let clock = self.slot.context.env.clock.clone();
        self.slot.context.runtime.spawn(async move {
            let (mut main_lost, mut must_close) = (pin!(main_lost), false);
            while let Some((optional, session)) = optional.upgrade().zip(session.upgrade()) {
                let until = Moment::from_nanos(optional.needed_at.load(Ordering::Relaxed)) + IDLE;
                if must_close || clock.now() >= until {
                    optional.slot.retire(&session);
                    return;
                }
                drop((optional, session));
                tokio::select! {
                    () = clock.sleep_until(until) => {}
                    () = &mut main_lost, if matches!(purpose, Purpose::SlowListings) => must_close = true,
                }
            }
        });
    }
}

pub(crate) struct Pool {
    context: Arc<Context>,
    main: ConnectionSlot,
    /// When the main session was last handed out, in nanoseconds.
    used_at: AtomicU64,
    optional: [Arc<Optional>; 2],
    in_flight: [AtomicUsize; LANES],
    /// When the current load window began, and the overlaps in it.
    overlaps: Mutex<(Moment, u32)>,
}

/// Counts one batch of a lane as in flight, until this guard is dropped.
pub(crate) struct InFlight<'a>(&'a AtomicUsize);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Pool {
    pub(crate) fn new(context: &Arc<Context>, pooled: bool, main: Arc<Session>) -> Self {
        let slot = |session| ConnectionSlot::new(Arc::clone(context), pooled, session);
        Self {
            context: Arc::clone(context),
            main: slot(Some(main)),
            used_at: AtomicU64::new(context.env.now().as_nanos()),
            optional: std::array::from_fn(|_| {
                Arc::new(Optional {
                    slot: slot(None),
                    needed_at: AtomicU64::new(0),
                    retry_at: tokio::sync::Mutex::new(Moment::BOOT),
                })
            }),
            in_flight: Default::default(),
            overlaps: Mutex::new((Moment::BOOT, 0)),
        }
    }

    /// The main session, which is reopened if it was lost.
    pub(crate) async fn main(&self) -> Result<Arc<Session>> {
        let now = self.context.env.now();
        if now.since(Moment::from_nanos(self.used_at.load(Ordering::Relaxed))) >= UNUSED_MAX {
            Box::pin(self.forget_dead_main()).await;
        }
        self.used_at.store(now.as_nanos(), Ordering::Relaxed);
        self.main.session().await
    }

    /// Closes the main session unless it answers an empty query. A pooler's connection does not have the server's short limit.
    async fn forget_dead_main(&self) {
        let Some(session) = self.main.open().filter(|_| !self.main.pooled) else { return };
        let query = pin!(session.connection.client.batch_execute(""));
        if !matches!(self.await_reply("request", &session, query).await, Ok(Ok(()))) {
            self.forget(&session);
        }
    }

    /// Reopens the main session if it was lost. Otherwise it sends nothing.
    pub(crate) async fn keep_main_open(&self) -> Result<()> {
        self.main.session().await.map(drop)
    }

    /// Whether this is the main session, and still open.
    pub(crate) fn is_main(&self, session: &Weak<Session>) -> bool {
        self.main.open().is_some_and(|main| Arc::as_ptr(&main) == session.as_ptr())
    }

    pub(crate) fn is_open(&self, purpose: Purpose) -> bool {
        self.optional[purpose as usize].slot.open().is_some()
    }

    /// The session for a lane's batch.
    pub(crate) async fn of_lane(&self, lane: usize) -> Result<Arc<Session>> {
        let own = if lane == 0 { None } else { self.optional[Purpose::SecondLane as usize].slot.open() };
        match own {
            Some(session) => Ok(session),
            None => self.main().await,
        }
    }

    /// Counts a lane's batch, and starts to open the second lane's connection if the load is sustained.
    pub(crate) fn begin(&self, lane: usize) -> InFlight<'_> {
        if self.in_flight[1 - lane].load(Ordering::Relaxed) > 0 && self.count_overlap() {
            self.open_optional(Purpose::SecondLane);
        }
        self.in_flight[lane].fetch_add(1, Ordering::Relaxed);
        InFlight(&self.in_flight[lane])
    }

    /// Counts one overlap of the two lanes. Returns whether a window with sustained load has just ended.
    fn count_overlap(&self) -> bool {
        let now = self.context.env.now();
        let mut overlaps = self.overlaps.lock().unpoisoned();
        let (age, count) = (now.since(overlaps.0), overlaps.1);
        *overlaps = if age < LOAD_WINDOW { (overlaps.0, count + 1) } else { (now, 1) };
        count >= OVERLAPS && (LOAD_WINDOW..2 * LOAD_WINDOW).contains(&age)
    }

    /// Starts a task that returns an optional session, and opens it first if necessary and if the server allows it. Returns
    /// `None` if the configuration does not allow that session, or if the main connection is not open.
    pub(crate) fn open_optional(&self, purpose: Purpose) -> Option<JoinHandle<Option<Arc<Session>>>> {
        let optional = Arc::clone(&self.optional[purpose as usize]);
        // This comes first, so that a busy second lane stays open while the main connection is down.
        optional.needed_at.store(self.context.env.now().as_nanos(), Ordering::Relaxed);
        let main =
            self.main.open().filter(|_| purpose as usize + 2 <= self.context.config.max_connections)?;
        let main_lost = main.connection.lost();
        let session = optional.session(purpose, main.checked.clone(), main.connection.lost());
        // An attempt can wait in the queue of a full pooler. It ends with the main connection, because it would otherwise get
        // that connection's place, and renewals could not reconnect.
        Some(self.context.runtime.spawn(async move {
            tokio::select! {
                biased;
                () = main_lost => None,
                session = session => session,
            }
        }))
    }

    /// Moves all later requests to a new main connection, because the open connections may have died silently. Returns
    /// whether a new one was opened.
    pub(crate) async fn reconnect(&self) -> bool {
        let is_new =
            self.main.connect_beside_main(self.main.open().map(|main| main.checked.clone())).await.is_some();
        for optional in self.optional.iter().filter(|_| is_new) {
            optional.slot.open().map(|session| optional.slot.retire(&session));
        }
        is_new
    }

    /// Awaits a request on `session`, and ends the session after a timeout.
    pub(crate) async fn await_reply<T>(
        &self,
        operation: &'static str,
        session: &Arc<Session>,
        request: Pin<&mut impl Future<Output = T>>,
    ) -> Result<T> {
        let stall = match self.context.await_reply(&session.connection, request).await {
            Ok(answer) => return Ok(answer),
            Err(stall) => stall,
        };
        if let Some(cause) = &stall.cause {
            session.connection.set_end_reason(cause.to_string());
        }
        self.forget(session);
        if !self.main.pooled && stall.cause.as_ref().is_some_and(|cause| cause.check == REPLICATION) {
            Box::pin(self.context.end_commit_wait(&session.connection)).await;
        }
        Err(stall.error(operation, &self.context.address))
    }

    /// Closes a session that can no longer be used, which fails all its requests in flight.
    pub(crate) fn forget(&self, session: &Arc<Session>) {
        session.connection.end();
        self.main.retire(session);
        self.retire_optional(session);
    }

    /// Retires a session whose database has changed, and returns a main session instead. A new main session checks the
    /// database and raises the token sequence.
    pub(crate) async fn replace(&self, session: &Arc<Session>) -> Result<Arc<Session>> {
        // An optional session reused the main session's check, so the main session is out of date too.
        let main = if self.retire_optional(session) { self.main.open() } else { None };
        self.main.retire(main.as_ref().unwrap_or(session));
        drop(main);
        self.main().await
    }

    fn retire_optional(&self, session: &Arc<Session>) -> bool {
        self.optional.iter().any(|optional| optional.slot.retire(session))
    }
}

/// Holds one session, and replaces it when it is lost.
struct ConnectionSlot {
    context: Arc<Context>,
    /// Whether the connection goes through a transaction pooler.
    pooled: bool,
    current: Mutex<Option<Arc<Session>>>,
    /// Locked by the task that is connecting. It holds the time and the error of the last attempt, if that attempt failed.
    connecting: tokio::sync::Mutex<Option<(Moment, Error)>>,
}

impl ConnectionSlot {
    fn new(context: Arc<Context>, pooled: bool, session: Option<Arc<Session>>) -> Self {
        Self { context, pooled, current: Mutex::new(session), connecting: tokio::sync::Mutex::new(None) }
    }

    fn current(&self) -> MutexGuard<'_, Option<Arc<Session>>> {
        self.current.lock().unpoisoned()
    }

    /// The current session, unless there is none or its connection has closed.
    fn open(&self) -> Option<Arc<Session>> {
        self.current().clone().filter(|session| !session.connection.client.is_closed())
    }

    /// The current session. If none is open, this connects first.
    async fn session(&self) -> Result<Arc<Session>> {
        if let Some(session) = self.open() {
            return Ok(session);
        }
        let mut failed = self.connecting.lock().await;
        // While this task waited for the mutex, another may have connected, or failed to.
        if let Some(session) = self.open() {
            return Ok(session);
        }
        if let Some((_, why)) =
            failed.as_ref().filter(|(when, _)| self.context.env.now() < *when + RECONNECT_PAUSE)
        {
            return Err(why.clone());
        }
        // Boxed, because the future is large and every request would carry it.
        match Box::pin(self.reconnect(None)).await {
            Ok(session) => {
                *failed = None;
                self.context.monitor.reconnected();
                Ok(session)
            }
            Err(why) => {
                // Whatever the error was, the request that needs this session has not been sent, so it was not applied.
                let why = match why.kind() {
                    ErrorKind::Unexpected => why.with_outcome(Outcome::NotApplied),
                    _ => why,
                };
                *failed = Some((self.context.env.now(), why.clone()));
                Err(why)
            }
        }
    }

    /// Opens a new session that the client can do without, so a failure is no error. `checked` is the main session's check of
    /// the database.
    async fn connect_beside_main(&self, checked: Option<Checked>) -> Option<Arc<Session>> {
        // Checking the database again would wait for the disk, behind every other client that is connecting. Skipping it is
        // safe, because each request detects a changed database itself.
        let connected = self.reconnect(checked).await;
        if connected.as_ref().is_err_and(error::is_full) {
            self.context.warn_of_limit();
        }
        connected.ok()
    }

    /// Opens a new session for later requests. On failure, the current one stays. `checked` is as for [`Session::set_up`].
    async fn reconnect(&self, checked: Option<Checked>) -> Result<Arc<Session>> {
        let session = Arc::new(
            Session::set_up(self.context.connect().await?, &self.context, self.pooled, checked).await?,
        );
        session.prepare(&self.context, self.pooled).await?;
        *self.current() = Some(session.clone());
        Ok(session)
    }

    /// Sends no new requests on this session, and returns whether it was the current one. Requests in flight still get their answers.
    fn retire(&self, session: &Arc<Session>) -> bool {
        self.current().take_if(|current| Arc::ptr_eq(current, session)).is_some()
    }
}
