//! An engine's connections: the main one, and a second for requests that could delay the others.
//!
//! The second connection is opened on demand and closed when it is idle. If the URL or the server allows only one, that one serves
//! all requests.

use std::sync::{Arc, PoisonError, RwLock, Weak};
use std::time::Duration;

use leasehold_core::warnings::Reporter;
use leasehold_core::{Error, ErrorKind, Moment, Result};
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::connection::context::Context;
use crate::error;
use crate::wire::fast_path::Prepared;
use crate::wire::session_setup::Connection;

/// The pause after a failed attempt to connect.
const PAUSE: Duration = Duration::from_millis(100);
/// The pause after the server has refused a second connection.
const PAUSE_REFUSED: Duration = Duration::from_secs(5);
/// The second connection is closed when it has not been used for this long.
const IDLE: Duration = Duration::from_secs(5);

/// Which connection a request should use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// For requests that end quickly.
    Main,
    /// For waits for row locks, repeated renewals, `examine`, and what [`Pool::idle_main`] cannot serve.
    Side,
}

/// The connections. Each serves one request at a time.
pub(crate) struct Pool {
    context: Arc<Context>,
    main: Arc<Mutex<Slot>>,
    /// Replaced as a whole, because a request on a dead connection keeps it locked.
    side: RwLock<Arc<Mutex<Slot>>>,
    at_limit: Reporter,
}

#[derive(Default)]
struct Slot {
    conn: Option<(Connection, Option<Box<Prepared>>)>,
    /// Why the last attempt to connect failed, and when the next may start.
    failed: Option<(Moment, Error)>,
    /// When the second connection counts as idle.
    idle_at: Moment,
}

impl Pool {
    pub(crate) fn new(context: Arc<Context>, main: Connection) -> Self {
        let main = Slot { conn: Some((main, None)), ..Slot::default() };
        Self {
            context,
            main: Arc::new(Mutex::new(main)),
            side: RwLock::default(),
            at_limit: Reporter::default(),
        }
    }

    /// A connection for one request. It is that of the other lane if no further one can be opened.
    pub(crate) async fn session(&self, lane: Lane) -> Result<Session> {
        if lane == Lane::Side
            && let Some(session) = Box::pin(self.side_session()).await?
        {
            return Ok(session);
        }
        let mut slot = Arc::clone(&self.main).lock_owned().await;
        let (conn, prepared) = match slot.conn.take() {
            Some(open) => open,
            None => match Box::pin(self.connect(&mut slot, PAUSE)).await {
                Ok(conn) => (conn, None),
                Err(why) if is_refusal(&why) => self.take_idle_side().ok_or(why)?,
                Err(why) => return Err(why),
            },
        };
        Ok(Session { slot, lane: Lane::Main, conn, prepared })
    }

    /// The main connection, if it is idle and that saves opening the second. The request must not wait for a row. On a cluster
    /// node it would wait for the other nodes.
    pub(crate) fn idle_main(&self) -> Option<Session> {
        let mut slot = Arc::clone(&self.main).try_lock_owned().ok()?;
        let (conn, prepared) = slot.conn.take_if(|(conn, _)| !conn.certifies && !self.has_side())?;
        Some(Session { slot, lane: Lane::Main, conn, prepared })
    }

    /// `None` if the URL or the server allows no second connection.
    async fn side_session(&self) -> Result<Option<Session>> {
        let shared = self.side();
        let mut slot = Arc::clone(&shared).lock_owned().await;
        let (conn, prepared) = match slot.conn.take() {
            Some(open) => open,
            None if self.context.config.max_connections < 2 => return Ok(None),
            None => match self.connect(&mut slot, PAUSE_REFUSED).await {
                Ok(conn) => {
                    self.close_when_idle(Arc::downgrade(&shared));
                    (conn, None)
                }
                Err(why) if is_refusal(&why) => {
                    self.report(&why);
                    return Ok(None);
                }
                Err(why) => return Err(why),
            },
        };
        slot.idle_at = self.context.env.now() + IDLE;
        Ok(Some(Session { slot, lane: Lane::Side, conn, prepared }))
    }

    /// Whether the second connection is open or in use.
    pub(crate) fn has_side(&self) -> bool {
        self.side().try_lock().map_or(true, |slot| slot.conn.is_some())
    }

    /// Opens a new second connection, because the existing ones may be dead.
    pub(crate) async fn reconnect(&self) -> Result<()> {
        // Closing it first keeps the number of connections down.
        drop(self.take_idle_side());
        let (conn, _) = self.context.connect().await.inspect_err(|why| self.report(why))?;
        let slot = Slot { conn: Some((conn, None)), failed: None, idle_at: self.context.env.now() + IDLE };
        let shared = Arc::new(Mutex::new(slot));
        self.close_when_idle(Arc::downgrade(&shared));
        *self.side.write().unwrap_or_else(PoisonError::into_inner) = shared;
        Ok(())
    }

    async fn connect(&self, slot: &mut Slot, pause_refused: Duration) -> Result<Connection> {
        if let Some((_, why)) = slot.failed.as_ref().filter(|(until, _)| self.context.env.now() < *until) {
            return Err(why.clone());
        }
        let connected = self.context.connect().await;
        slot.failed = connected.as_ref().err().map(|why| {
            (self.context.env.now() + if is_refusal(why) { pause_refused } else { PAUSE }, why.clone())
        });
        connected.map(|(conn, _)| conn)
    }

    fn side(&self) -> Arc<Mutex<Slot>> {
        Arc::clone(&self.side.read().unwrap_or_else(PoisonError::into_inner))
    }

    fn take_idle_side(&self) -> Option<(Connection, Option<Box<Prepared>>)> {
        self.side().try_lock().ok()?.conn.take()
    }

    fn close_when_idle(&self, slot: Weak<Mutex<Slot>>) {
        let env = self.context.env.clone();
        self.context.runtime.spawn(async move {
            let mut idle_at = env.now() + IDLE;
            loop {
                env.clock.sleep_until(idle_at).await;
                let Some(shared) = slot.upgrade() else { return };
                let mut slot = shared.lock().await;
                if slot.idle_at <= env.now() {
                    slot.conn = None;
                    return;
                }
                idle_at = slot.idle_at;
            }
        });
    }

    fn report(&self, why: &Error) {
        error::report_connection_limit(&self.at_limit, &self.context.address, why);
    }
}

/// Whether the server runs, but takes no further connection. An open one may outlast its password.
fn is_refusal(why: &Error) -> bool {
    error::is_connection_limit(why) || why.kind() == ErrorKind::Denied
}

/// A connection in use. Dropping it closes the connection, because a request on it may be unfinished.
pub(crate) struct Session {
    slot: OwnedMutexGuard<Slot>,
    pub(crate) lane: Lane,
    pub(crate) conn: Connection,
    pub(crate) prepared: Option<Box<Prepared>>,
}

impl Session {
    /// Returns the connection for the next request.
    pub(crate) fn keep(mut self) {
        self.slot.conn = Some((self.conn, self.prepared));
    }
}
