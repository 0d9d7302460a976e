//! An engine over a database's session locks, such as PostgreSQL's advisory locks and MySQL's `GET_LOCK`. These locks
//! belong to a session, are re-entrant within it, and have neither claims nor tokens.
//!
//! Implement [`Server`] and [`Session`] for the database, and forward the engine's methods to a [`SessionDriver`]. It
//! uses three kinds of session:
//!
//! - The *main* session takes every key that is free when it is requested.
//! - A *waiting* session blocks in the server on one key and then holds it. Their number is limited; when none is
//!   available, waiters poll.
//! - The *side* session holds no locks. It serves `inspect` and evictions, and admits further readers to a key that this
//!   client already holds in shared mode.
//!
//! Waiting sessions and the side session are opened on demand, and closed when they have been idle for five seconds.
//!
//! # Why holders exclude each other
//!
//! 1. Between sessions, the server's lock manager excludes conflicting holders.
//! 2. Within a client, the [`lock_table`] excludes them. It grants a claim only while a session has the key, and unlocks the
//!    key only after all its holders have left or expired.
//! 3. The server keeps a session for its idle timeout after each request. A lease never exceeds [what remains of that
//!    time](Session::left), so the lease ends before the server frees the lock of a client that has stopped sending
//!    requests.
//! 4. A token is drawn from the server while the key is locked, so it exceeds the tokens of earlier conflicting holders.
//!
//! A closed connection, a killed session or a server restart frees the locks *before* their leases end. Holders are
//! notified as soon as the client detects that. Until then, only a fence protects their data.

mod connection;
pub mod lock_table;
mod maintenance;
#[cfg(test)]
mod tests;
mod tries;
mod verbs;
mod wait;

use std::fmt;
use std::hash::Hash;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;

use crate::claim::{ClaimRef, Leave, Refresh};
use crate::clock::InTime;
use crate::engine::Left;
use crate::engine::{Alarms, Batch, Hints, QueueView, Reply, Standing, alarms_of};
use crate::kit::detach::detach_on_drop;
use crate::kit::inbox::Inbox;
use crate::sync::Unpoisoned;
use crate::util::releases::Releases;
use crate::{Claim, Env, Error, Moment, Name, Result, Token};

use connection::LazyConnection;
use lock_table::{LockTable, PendingWait};

/// How many times per idle timeout the main session is checked. A check sends a heartbeat if the session has been idle.
const HEARTBEATS_PER_TIMEOUT: u32 = 3;

/// A waiting session or the side session is closed when it has not been used for this long.
const CLOSE_UNUSED_AFTER: Duration = Duration::from_secs(5);

/// The idle timeout that is assumed for scheduling heartbeats until [`Server::keep`] sets one. No lease depends on it.
pub const KEPT: Duration = Duration::from_secs(30);

/// A database session, which owns the locks that are taken through it.
pub trait Session: Send + Sync + 'static {
    /// Whether the session is known to have ended, which releases all its locks.
    fn is_over(&self) -> bool;

    /// When the latest answered request was *sent*. The server's idle timer restarted no earlier than that.
    fn heard(&self) -> Moment;

    /// The idle timeout that the server has confirmed; zero before the first [`Server::keep`].
    fn kept(&self) -> Duration;

    /// Closes the session. Its locks count as lost from now on.
    fn give_up(&self);

    /// The error that ended the session, if one is known.
    fn end_reason(&self) -> Option<Error> {
        None
    }

    /// The minimum time until the server can end the session for being idle. This limits the leases of its locks.
    fn left(&self, now: Moment) -> Duration {
        if self.is_over() { Duration::ZERO } else { self.kept().saturating_sub(now.since(self.heard())) }
    }
}

/// The result of [`Server::wait`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waited {
    /// The session has acquired the key.
    Had,
    /// The wait was cancelled through [`PendingWait::over`]. The session is reused unless it has been closed.
    Over,
    /// The wait ended without the key for another reason, and is retried.
    Missed,
}

/// The lock operations of one kind of database.
///
/// A failed request that may have left a key locked must unlock it or close the session. Otherwise the key would stay
/// locked with no claim to release it.
///
/// The server must count re-entrant acquisitions, because a new claim's lock request can overtake the unlock for the
/// previous holder on the same session.
pub trait Server: Send + Sync + Sized + 'static {
    /// The server's identifier for a lock.
    type Key: Clone + Eq + Hash + Send + Sync + 'static;
    /// A session on this server.
    type Session: Session;

    /// Checks that the server supports this kind of claim.
    ///
    /// # Errors
    /// If the server does not support the claim. The error should name an alternative.
    fn check(&self, claim: &Claim) -> Result<()>;

    /// The key of a lock.
    fn key(&self, name: &Name) -> Self::Key;

    /// The clock and the source of randomness.
    fn env(&self) -> &Env;

    /// How long a request may take.
    fn timeout(&self) -> Duration;

    /// Awaits `event`, or returns `None` after the [request timeout](Self::timeout).
    fn in_time<F: Future>(&self, event: F) -> InTime<'_, F> {
        self.env().clock.in_time(self.env().now() + self.timeout(), event)
    }

    /// The error for a request that has timed out.
    fn late(&self, operation: &'static str) -> Error;

    /// Opens a session, which must call [`Sessions::bury`] when it ends.
    ///
    /// # Errors
    /// If connecting fails or times out.
    fn open(
        &self,
        sessions: &Weak<Sessions<Self>>,
    ) -> impl Future<Output = Result<Arc<Self::Session>>> + Send;

    /// Reports that a waiting session could not be opened. The waiter polls on the main session instead.
    fn report_no_session(&self, _why: &Error) {}

    /// Raises the session's idle timeout to at least `time`. It must not lower a timeout that it has set, because
    /// leases depend on it.
    ///
    /// # Errors
    /// If the request fails.
    fn keep(&self, session: &Self::Session, time: Duration) -> impl Future<Output = Result<()>> + Send;

    /// Sends a heartbeat, which restarts the session's idle timer.
    ///
    /// # Errors
    /// If the request fails.
    fn beat(&self, session: &Self::Session) -> impl Future<Output = Result<()>> + Send;

    /// Unlocks `free`, and then tries to lock `take` without waiting. Each flag is `true` for a shared lock. Returns a
    /// token drawn while `take` is locked, or `None` if no key was taken.
    ///
    /// # Errors
    /// If the request fails.
    fn exchange(
        &self,
        session: &Self::Session,
        free: Option<(Self::Key, bool)>,
        take: Option<(Self::Key, bool)>,
    ) -> impl Future<Output = Result<Option<Token>>> + Send;

    /// Draws a token for a further reader of a key that this client holds in shared mode. Returns `None` if a writer is
    /// waiting. The request uses `side`, a session without locks, because the server would let the session that holds
    /// the key overtake that writer.
    ///
    /// # Errors
    /// If the request fails.
    fn admit(
        &self,
        side: &Self::Session,
        key: Self::Key,
    ) -> impl Future<Output = Result<Option<Token>>> + Send;

    /// Blocks `session` in the server until it acquires the key or [`PendingWait::over`] is notified.
    ///
    /// # Errors
    /// If the request fails.
    fn wait(
        sessions: &Arc<Sessions<Self>>,
        session: &Self::Session,
        key: Self::Key,
        pending: &PendingWait,
    ) -> impl Future<Output = Result<Waited>> + Send;

    /// Asks through `main` whether `session` is still waiting for this key. The future always runs to completion.
    ///
    /// # Errors
    /// If the request fails.
    fn waits(
        &self,
        main: &Self::Session,
        session: &Self::Session,
        key: &Self::Key,
    ) -> impl Future<Output = Result<bool>> + Send;

    /// Terminates the session with this server-side id if it still holds the lock. That releases its other locks too.
    ///
    /// # Errors
    /// If the request fails.
    fn evict(
        &self,
        side: &Self::Session,
        name: &Name,
        session: u64,
    ) -> impl Future<Output = Result<()>> + Send;

    /// Draws a token for the key that `session` has acquired by waiting. If this returns `None`, the driver closes the
    /// session and retries the wait.
    ///
    /// # Errors
    /// If the request fails.
    fn draw(&self, session: &Self::Session) -> impl Future<Output = Result<Option<Token>>> + Send;
}

/// A client's sessions on one server, and its lock table.
pub struct Sessions<S: Server> {
    server: S,
    runtime: Handle,
    inbox: Inbox,
    /// The session that locks free keys. It never waits for a key, so that renewals and releases are not delayed.
    main: LazyConnection<S::Session>,
    /// The session that holds no locks. It serves evictions, `inspect`, and new readers of a key that this client
    /// already holds in shared mode.
    side: LazyConnection<S::Session>,
    pool: wait::Pool<S::Session>,
    table: Mutex<LockTable<S::Key, S::Session>>,
    /// The claims that have left the table, but whose locks the server may still have.
    releases: Releases,
    /// Every session, including those that were replaced after a timeout but still hold locks.
    opened: Mutex<Vec<Weak<S::Session>>>,
    /// The longest TTL requested so far, in nanoseconds. It is the idle timeout of waiting sessions.
    longest_ttl: AtomicU64,
    /// When the maintenance task runs next, in nanoseconds.
    maintenance_at: AtomicU64,
    /// Wakes the maintenance task when `maintenance_at` moves earlier.
    reschedule: Notify,
    /// Makes the client refresh its claims. It is raised when claims have been lost before their leases expired.
    alarm: watch::Sender<()>,
    closed: AtomicBool,
}

impl<S: Server> fmt::Debug for Sessions<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sessions").finish_non_exhaustive()
    }
}

/// Implements an engine's requests over [`Sessions`], and runs their maintenance. Dropping it closes all sessions.
pub struct SessionDriver<S: Server> {
    sessions: Arc<Sessions<S>>,
    maintenance: AbortHandle,
}

impl<S: Server> SessionDriver<S> {
    /// Opens the main session. `waiters` is the maximum number of waiting sessions.
    ///
    /// # Errors
    /// If the session cannot be opened.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    ///
    /// # Cancel safety
    /// Dropping the future leaves no session open.
    pub async fn start(server: S, waiters: usize) -> Result<Self> {
        let runtime = Handle::current();
        let sessions = Arc::new(Sessions {
            server,
            runtime: runtime.clone(),
            inbox: Inbox::default(),
            main: LazyConnection::default(),
            side: LazyConnection::default(),
            pool: wait::Pool::new(waiters),
            table: Mutex::default(),
            releases: Releases::default(),
            opened: Mutex::default(),
            longest_ttl: AtomicU64::new(0),
            maintenance_at: AtomicU64::new(Moment::NEVER.as_nanos()),
            reschedule: Notify::new(),
            alarm: watch::Sender::new(()),
            closed: AtomicBool::new(false),
        });
        sessions.main.session(&sessions).await?;
        let maintenance = runtime.spawn(maintenance::run(Arc::downgrade(&sessions))).abort_handle();
        Ok(Self { sessions, maintenance })
    }

    /// The sessions that this driver maintains.
    pub const fn sessions(&self) -> &Arc<Sessions<S>> {
        &self.sessions
    }

    /// [`Engine::join`](crate::Engine::join)
    pub fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.request("join", claims.len(), Arc::clone(&self.sessions).join(claims.into(), false))
    }

    /// [`Engine::try_claim`](crate::Engine::try_claim)
    pub fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.request("join", claims.len(), Arc::clone(&self.sessions).join(claims.into(), true))
    }

    /// [`Engine::refresh`](crate::Engine::refresh)
    pub fn refresh(&self, requests: &[Refresh]) -> Reply<Standing> {
        self.request("refresh", requests.len(), Arc::clone(&self.sessions).refresh(requests.into()))
    }

    /// [`Engine::leave`](crate::Engine::leave)
    pub fn leave(&self, requests: &[Leave]) -> Reply<Left> {
        self.request("leave", requests.len(), Arc::clone(&self.sessions).leave(requests.into()))
    }

    /// [`Engine::watch`](crate::Engine::watch)
    pub fn watch(&self, claim: &ClaimRef) -> Hints {
        self.sessions.stay(claim.id);
        self.sessions.inbox.watch(claim.id)
    }

    /// [`Engine::alarms`](crate::Engine::alarms)
    pub fn alarms(&self) -> Alarms {
        alarms_of(&self.sessions.alarm)
    }

    /// [`Engine::gone_reason`](crate::Engine::gone_reason)
    pub fn gone_reason(&self, claim: &ClaimRef) -> Option<Error> {
        self.sessions.table().end_reason(claim.id)
    }

    /// Runs a request with a timeout. After a timeout, later requests avoid the sessions that have not answered.
    fn request<T: Send + 'static>(
        &self,
        operation: &'static str,
        count: usize,
        work: impl Future<Output = Batch<Result<T>>> + Send + 'static,
    ) -> Reply<T> {
        // The work continues if the caller stops waiting, because the lock table must record the server's reply.
        let work = detach_on_drop(&self.sessions.runtime, work);
        let sessions = Arc::clone(&self.sessions);
        Reply::later(async move {
            // Yield occasionally, or a loop of requests that are answered locally would starve other tasks.
            tokio::task::consume_budget().await;
            let started = sessions.now();
            match sessions.server.env().clock.in_time(started + sessions.server.timeout(), work).await {
                Some(answers) => answers,
                None => {
                    sessions.retire(started);
                    let late = sessions.server.late(operation);
                    (0..count).map(|_| Err(late.clone())).collect()
                }
            }
        })
    }
}

impl<S: Server> Drop for SessionDriver<S> {
    fn drop(&mut self) {
        self.maintenance.abort();
        self.sessions.closed.store(true, Ordering::Release);
        for session in self.sessions.all() {
            session.give_up();
        }
    }
}

impl<S: Server> Sessions<S> {
    /// The database's lock operations.
    pub const fn server(&self) -> &S {
        &self.server
    }

    /// All open sessions.
    pub fn all(&self) -> Vec<Arc<S::Session>> {
        let opened = self.opened.lock().unpoisoned();
        opened.iter().filter_map(Weak::upgrade).filter(|session| !session.is_over()).collect()
    }

    /// This client's claims on locks whose names start with `prefix`, with their keys, in no particular order.
    pub fn view(&self, prefix: &str) -> Vec<(S::Key, QueueView)> {
        self.table().view(prefix, self.now())
    }

    /// Returns the side session, which holds no locks, and opens it if necessary.
    ///
    /// # Errors
    /// If the session cannot be opened.
    ///
    /// # Cancel safety
    /// Dropping the future leaves no new session open.
    pub async fn side(self: &Arc<Self>) -> Result<Arc<S::Session>> {
        let side = self.side.session(self).await?;
        let idle_at = self.now() + CLOSE_UNUSED_AFTER;
        self.side.close_at(idle_at);
        self.schedule_maintenance(idle_at);
        Ok(side)
    }

    /// Runs a short request on the main session. `None` if it times out, and then later requests use a new session.
    ///
    /// # Cancel safety
    /// The request continues in the background, because an unfinished one can end the session and its locks.
    pub async fn on_main<T: Send + 'static, F: Future<Output = Result<T>> + Send>(
        self: &Arc<Self>,
        request: impl FnOnce(Arc<S::Session>) -> F + Send + 'static,
    ) -> Option<Result<T>> {
        let (sessions, started) = (Arc::clone(self), self.now());
        let work = async move { request(sessions.main.session(&sessions).await?).await };
        let answer = self.server.in_time(detach_on_drop(&self.runtime, work)).await;
        if answer.is_none() {
            self.main.retire(started);
        }
        answer
    }

    /// Stops using the main and side sessions for new work, unless they have answered a request sent at or after
    /// `since`. A retired session stays open while it holds locks, because closing it would free them during their
    /// leases.
    fn retire(&self, since: Moment) {
        self.main.retire(since);
        self.retire_side(since);
    }

    /// Replaces the side session at its next use, unless it has answered a request sent at or after `since`.
    pub fn retire_side(&self, since: Moment) {
        self.side.retire(since);
    }

    /// Removes the holders whose sessions have ended, and raises an alarm so that their owners learn of the loss.
    pub fn bury(self: &Arc<Self>) {
        let keys = self.table().bury_lost();
        if !keys.is_empty() {
            self.alarm.send_replace(());
        }
        self.advance_keys(keys);
    }

    async fn open(self: &Arc<Self>) -> Result<Arc<S::Session>> {
        let session = self.server.open(&Arc::downgrade(self)).await?;
        let mut opened = self.opened.lock().unpoisoned();
        opened.retain(|session| session.strong_count() > 0);
        opened.push(Arc::downgrade(&session));
        // Dropping the driver closes only the sessions in `opened`. If that happened while this session was connecting,
        // close it here.
        if self.closed.load(Ordering::Acquire) {
            session.give_up();
        }
        Ok(session)
    }

    fn table(&self) -> MutexGuard<'_, LockTable<S::Key, S::Session>> {
        self.table.lock().unpoisoned()
    }

    fn now(&self) -> Moment {
        self.server.env().now()
    }
}
