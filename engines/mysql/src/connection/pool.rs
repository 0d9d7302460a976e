//! An engine's connections: the main one, and a second for requests that could delay the others.
//!
//! The second connection is opened on demand and closed when it is idle. If the URL or the server allows only one, that one serves
//! all requests.

use std::sync::{Arc, RwLock, Weak};
use std::time::Duration;

use leasehold_core::sync::Unpoisoned;
use leasehold_core::warnings::Reporter;
use leasehold_core::{Error, ErrorKind, Moment, Result};
use mysql_async::prelude::Queryable;
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::connection::context::Context;
use crate::error;
use crate::session::Connection;
use crate::wire::fast_path::Prepared;

/// How long after a failed attempt to connect the next one may start.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long after the server has refused the second connection the pool may try to open it again.
const REFUSED_DELAY: Duration = Duration::from_secs(5);
/// The second connection is closed when it has not been used for this long.
const IDLE: Duration = Duration::from_secs(5);

/// Which of the engine's two connections a request should use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// For requests that end quickly.
    Main,
    /// For requests that may take long: waits for row locks, repeated renewals, `examine`, and the listings and writes of
    /// records that [`Pool::idle_main`] cannot serve.
    Second,
}

/// The connections. Each serves one request at a time.
pub(crate) struct Pool {
    context: Arc<Context>,
    main: Arc<Mutex<Slot>>,
    /// [`reconnect`](Self::reconnect) replaces the whole slot, because a request that hangs on a dead connection keeps the
    /// old slot's mutex locked.
    second: RwLock<Arc<Mutex<Slot>>>,
    /// Locked while the main connection is checked, so that [`idle_main`](Self::idle_main) does not take it for busy.
    checking: Mutex<()>,
    /// Warns once that the server's connection limit is reached.
    at_limit: Reporter,
}

#[derive(Default)]
struct Slot {
    conn: Option<(Connection, Option<Box<Prepared>>)>,
    /// Why the last attempt to connect failed, and when the next may start.
    failed: Option<(Moment, Error)>,
    /// The time at which the second connection is closed, unless it is used again.
    idle_at: Moment,
    /// Whether the connection has been used since the last [check](Pool::keep_main_open).
    was_used: bool,
}

impl Pool {
    pub(crate) fn new(context: Arc<Context>, main: Connection) -> Self {
        let main = Slot { conn: Some((main, None)), ..Slot::default() };
        Self {
            context,
            main: Arc::new(Mutex::new(main)),
            second: RwLock::default(),
            checking: Mutex::default(),
            at_limit: Reporter::default(),
        }
    }

    /// Takes a connection for one request. If the requested one is not open and no further connection is allowed, this
    /// returns the other one.
    pub(crate) async fn session(&self, role: Role) -> Result<Session> {
        if role == Role::Second
            && let Some(session) = Box::pin(self.second_session()).await?
        {
            return Ok(session);
        }
        let mut slot = Arc::clone(&self.main).lock_owned().await;
        let (conn, prepared) = match slot.conn.take() {
            Some(open) => open,
            None => match Box::pin(self.connect(&mut slot, RETRY_DELAY)).await {
                Ok(conn) => {
                    self.context.monitor.reconnected();
                    (conn, None)
                }
                Err(why) if is_refusal(&why) => self.take_idle_second().ok_or(why)?,
                Err(why) => return Err(why),
            },
        };
        Ok(Session { slot, role: Role::Main, conn, prepared })
    }

    /// Reopens the main connection if it has closed. The driver reads only while it awaits a response, so a connection that has
    /// not been used since the last call is pinged.
    pub(crate) async fn keep_main_open(&self) -> Result<()> {
        let _checking = self.checking.lock().await;
        let mut session = self.session(Role::Main).await?;
        if std::mem::take(&mut session.slot.was_used) {
            session.slot.conn = Some((session.conn, session.prepared));
            return Ok(());
        }
        // A proxy may refuse the ping, which also shows that the connection is open.
        let answer = self.context.in_time(session.conn.ping()).await;
        if answer.is_none_or(|answer| answer.as_ref().is_err_and(error::is_connection_broken)) {
            drop(session);
            session = self.session(Role::Main).await?;
        }
        session.put_back();
        Ok(())
    }

    /// Takes the main connection if it is idle and the second one is closed, which saves opening the second. The caller's
    /// request must not wait for a row lock. On a cluster node this always returns `None`, because the request would wait
    /// for the other nodes.
    pub(crate) async fn idle_main(&self) -> Option<Session> {
        drop(self.checking.lock().await);
        let mut slot = Arc::clone(&self.main).try_lock_owned().ok()?;
        let (conn, prepared) = slot.conn.take_if(|(conn, _)| !conn.in_cluster && !self.has_second())?;
        Some(Session { slot, role: Role::Main, conn, prepared })
    }

    /// Takes the second connection, and opens it if necessary. Returns `None` if the URL or the server does not allow it.
    async fn second_session(&self) -> Result<Option<Session>> {
        let shared = self.second();
        let mut slot = Arc::clone(&shared).lock_owned().await;
        let (conn, prepared) = match slot.conn.take() {
            Some(open) => open,
            None if self.context.config.max_connections < 2 => return Ok(None),
            None => match self.connect(&mut slot, REFUSED_DELAY).await {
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
        Ok(Some(Session { slot, role: Role::Second, conn, prepared }))
    }

    /// Whether the second connection is open or in use.
    pub(crate) fn has_second(&self) -> bool {
        self.second().try_lock().map_or(true, |slot| slot.conn.is_some())
    }

    /// Opens a new second connection, because the existing ones may be dead.
    pub(crate) async fn reconnect(&self) -> Result<()> {
        // Close the old second connection first, to keep the number of connections down.
        drop(self.take_idle_second());
        let (conn, _) = self.context.connect().await.inspect_err(|why| self.report(why))?;
        let slot =
            Slot { conn: Some((conn, None)), idle_at: self.context.env.now() + IDLE, ..Slot::default() };
        let shared = Arc::new(Mutex::new(slot));
        self.close_when_idle(Arc::downgrade(&shared));
        *self.second.write().unpoisoned() = shared;
        Ok(())
    }

    async fn connect(&self, slot: &mut Slot, refused_delay: Duration) -> Result<Connection> {
        if let Some((_, why)) = slot.failed.as_ref().filter(|(until, _)| self.context.env.now() < *until) {
            return Err(why.clone());
        }
        let connected = self.context.connect().await;
        slot.failed = connected.as_ref().err().map(|why| {
            (self.context.env.now() + if is_refusal(why) { refused_delay } else { RETRY_DELAY }, why.clone())
        });
        connected.map(|(conn, _)| conn)
    }

    fn second(&self) -> Arc<Mutex<Slot>> {
        Arc::clone(&self.second.read().unpoisoned())
    }

    fn take_idle_second(&self) -> Option<(Connection, Option<Box<Prepared>>)> {
        self.second().try_lock().ok()?.conn.take()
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

/// Whether the server is running but refuses a further connection, so that an open one may still work. That includes a
/// denied login, because an open connection outlasts a change of its password.
fn is_refusal(why: &Error) -> bool {
    error::is_connection_limit(why) || why.kind() == ErrorKind::Denied
}

/// A connection that was taken from the pool for one request. Unless the caller calls [`put_back`](Self::put_back),
/// dropping it closes the connection, because a request on it may be unfinished.
pub(crate) struct Session {
    slot: OwnedMutexGuard<Slot>,
    pub(crate) role: Role,
    pub(crate) conn: Connection,
    pub(crate) prepared: Option<Box<Prepared>>,
}

impl Session {
    /// Returns the connection to the pool, for the next request.
    pub(crate) fn put_back(mut self) {
        self.slot.was_used = true;
        self.slot.conn = Some((self.conn, self.prepared));
    }
}
