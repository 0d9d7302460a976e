//! An engine over a database's session locks, such as PostgreSQL's advisory locks and MySQL's `GET_LOCK`. These
//! locks belong to a session, are re-entrant within it, and have neither claims nor tokens.
//!
//! Implement [`Server`] and [`Session`] for the database, and forward the engine's methods to a [`SessionDriver`].
//! It uses three kinds of session:
//!
//! - The *main* session takes every key that is free when it is requested.
//! - A *waiting* session blocks in the server on one key and then holds it. Their number is limited; when none is
//!   available, waiters poll.
//! - The *side* session holds nothing. It serves `inspect`, admits further readers and evicts.
//!
//! Waiting sessions and the side session are opened on demand, and closed when they have been idle for five seconds.
//!
//! Within a client, the [`lock_table`] records which claim owns each lock that the sessions hold.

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
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use futures_util::stream;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;

use crate::claim::{ClaimRef, Leave, Refresh};
use crate::clock::InTime;
use crate::engine::{Alarms, Batch, Hints, QueueView, Reply, Standing};
use crate::kit::detach::detach_on_drop;
use crate::kit::inbox::Inbox;
use crate::util::releases::Releases;
use crate::{Claim, Env, Error, Moment, Name, Result, Token};

use connection::LazyConnection;
use lock_table::{LockTable, PendingWait};

/// A session with claims is confirmed if nothing has been heard of it for this part of its time.
const BEATS: u32 = 3;

/// A waiting session or the side session is closed when it has not been used for this long.
const IDLE: Duration = Duration::from_secs(5);

/// While it holds nothing, a session is kept for so long.
pub const KEPT: Duration = Duration::from_secs(30);

/// A session of the server.
pub trait Session: Send + Sync + 'static {
    /// Whether it is over, and with it all that it held.
    fn is_over(&self) -> bool;

    /// When the last request was sent that has been answered.
    fn heard(&self) -> Moment;

    /// How long the server keeps it after it was heard, at the least; zero as long as nobody has asked for that.
    fn kept(&self) -> Duration;

    /// It is over, or will be at once: what it holds counts as lost.
    fn give_up(&self);

    /// Why it is over, if the server or the network has said so.
    fn end_reason(&self) -> Option<Error> {
        None
    }

    /// How long it surely lasts yet.
    fn left(&self, now: Moment) -> Duration {
        if self.is_over() { Duration::ZERO } else { self.kept().saturating_sub(now.since(self.heard())) }
    }
}

/// How a wait in the server has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waited {
    /// The session has the key.
    Had,
    /// It has not, and nobody needs it any more. The session can be used again unless it has been given up.
    Over,
    /// The server has ended the wait.
    Missed,
}

/// What is asked of the server, in its own words.
///
/// A request that fails and may have changed what a session has must end the session: it must not keep a key that nobody
/// knows of.
pub trait Server: Send + Sync + Sized + 'static {
    /// What the server calls a lock.
    type Key: Clone + Eq + Hash + Send + Sync + 'static;
    /// What holds it.
    type Session: Session;

    /// Refuses what the server cannot do.
    ///
    /// # Errors
    /// What cannot be done, and what to use instead.
    fn check(&self, claim: &Claim) -> Result<()>;

    /// The key of a lock.
    fn key(&self, name: &Name) -> Self::Key;

    /// Clock and randomness.
    fn env(&self) -> &Env;

    /// How long a request may take.
    fn timeout(&self) -> Duration;

    /// What comes before the time for a request is over, or `None`.
    fn in_time<F: Future>(&self, event: F) -> InTime<'_, F> {
        self.env().clock.in_time(self.env().now() + self.timeout(), event)
    }

    /// What is said when no answer has come in time.
    fn late(&self, operation: &'static str) -> Error;

    /// Opens a session. When it is over, [`Sessions::bury`] must be called.
    ///
    /// # Errors
    /// If there can be none, in time.
    fn open(
        &self,
        sessions: &Weak<Sessions<Self>>,
    ) -> impl Future<Output = Result<Arc<Self::Session>>> + Send;

    /// No session could be opened for a wait, so it polls on the main session.
    fn report_no_session(&self, _why: &Error) {}

    /// Has the server keep a session for so long after each request, at the least.
    ///
    /// # Errors
    /// As any request.
    fn keep(&self, session: &Self::Session, time: Duration) -> impl Future<Output = Result<()>> + Send;

    /// Has the server hear of a session.
    ///
    /// # Errors
    /// As any request.
    fn beat(&self, session: &Self::Session) -> impl Future<Output = Result<()>> + Send;

    /// Lets go of a key first, and then takes one if it is free, each alone or with others; the token of what is taken, or
    /// `None` if somebody else has it.
    ///
    /// # Errors
    /// As any request.
    fn exchange(
        &self,
        session: &Self::Session,
        free: Option<(Self::Key, bool)>,
        take: Option<(Self::Key, bool)>,
    ) -> impl Future<Output = Result<Option<Token>>> + Send;

    /// A token for one more reader of a key that another session has, unless somebody waits to have it alone.
    ///
    /// # Errors
    /// As any request.
    fn admit(
        &self,
        side: &Self::Session,
        key: Self::Key,
    ) -> impl Future<Output = Result<Option<Token>>> + Send;

    /// Waits for a key in the server, by a session that does nothing else meanwhile, until [`PendingWait::over`].
    ///
    /// # Errors
    /// As any request.
    fn wait(
        sessions: &Arc<Sessions<Self>>,
        session: &Self::Session,
        key: Self::Key,
        pursuit: &PendingWait,
    ) -> impl Future<Output = Result<Waited>> + Send;

    /// Whether `session` still waits for this key, as the server tells `main`. The future is not dropped before it ends.
    ///
    /// # Errors
    /// As any request.
    fn waits(
        &self,
        main: &Self::Session,
        session: &Self::Session,
        key: &Self::Key,
    ) -> impl Future<Output = Result<bool>> + Send;

    /// Ends a session of another client, by its number in the server, if it has this lock still; with all else that it has.
    ///
    /// # Errors
    /// As any request.
    fn evict(
        &self,
        side: &Self::Session,
        name: &Name,
        session: u64,
    ) -> impl Future<Output = Result<()>> + Send;

    /// A token for what a session has; `None` if there is none any more.
    ///
    /// # Errors
    /// As any request.
    fn draw(&self, session: &Self::Session) -> impl Future<Output = Result<Option<Token>>> + Send;
}

/// The sessions with one server, and who has what by them.
pub struct Sessions<S: Server> {
    server: S,
    runtime: Handle,
    inbox: Inbox,
    /// Where nothing waits: all keys that are free when they are asked for are taken here.
    main: LazyConnection<S::Session>,
    /// Where nothing is held: it serves readers, evictions and `inspect`.
    side: LazyConnection<S::Session>,
    pool: wait::Pool<S::Session>,
    table: Mutex<LockTable<S::Key, S::Session>>,
    /// The claims that have left the table, but whose locks the server may still have.
    releases: Releases,
    /// All sessions.
    links: Mutex<Vec<Weak<S::Session>>>,
    /// The longest TTL that was asked for, in nanoseconds.
    longest: AtomicU64,
    /// When the maintenance task looks next, in nanoseconds.
    maintenance_at: AtomicU64,
    /// Something is due before that.
    earlier: Notify,
    /// Signals that claims were lost that their owners believe in.
    alarm: watch::Sender<()>,
    closed: AtomicBool,
}

impl<S: Server> fmt::Debug for Sessions<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sessions").finish_non_exhaustive()
    }
}

/// [`Sessions`] that are kept up until this is dropped: what an engine consists of.
pub struct SessionDriver<S: Server> {
    sessions: Arc<Sessions<S>>,
    maintenance: AbortHandle,
}

impl<S: Server> SessionDriver<S> {
    /// Opens the main session. As many as `waiters` may wait in the server at a time.
    ///
    /// # Errors
    /// If it cannot be opened.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    ///
    /// # Cancel safety
    /// Dropped on the way, nothing stays open.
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
            links: Mutex::default(),
            longest: AtomicU64::new(0),
            maintenance_at: AtomicU64::new(Moment::NEVER.as_nanos()),
            earlier: Notify::new(),
            alarm: watch::Sender::new(()),
            closed: AtomicBool::new(false),
        });
        sessions.main.session(&sessions).await?;
        let maintenance = runtime.spawn(maintenance::run(Arc::downgrade(&sessions))).abort_handle();
        Ok(Self { sessions, maintenance })
    }

    /// What is kept up.
    pub const fn sessions(&self) -> &Arc<Sessions<S>> {
        &self.sessions
    }

    /// [`Engine::join`](crate::Engine::join)
    pub fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.verb("join", claims.len(), Arc::clone(&self.sessions).join(claims.into(), false))
    }

    /// [`Engine::try_claim`](crate::Engine::try_claim)
    pub fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.verb("join", claims.len(), Arc::clone(&self.sessions).join(claims.into(), true))
    }

    /// [`Engine::refresh`](crate::Engine::refresh)
    pub fn refresh(&self, asks: &[Refresh]) -> Reply<Standing> {
        self.verb("refresh", asks.len(), Arc::clone(&self.sessions).refresh(asks.into()))
    }

    /// [`Engine::leave`](crate::Engine::leave)
    pub fn leave(&self, asks: &[Leave]) -> Reply<()> {
        self.verb("leave", asks.len(), Arc::clone(&self.sessions).leave(asks.into()))
    }

    /// [`Engine::watch`](crate::Engine::watch)
    pub fn watch(&self, claim: &ClaimRef) -> Hints {
        self.sessions.stay(claim.id);
        self.sessions.inbox.watch(claim.id)
    }

    /// [`Engine::alarms`](crate::Engine::alarms)
    pub fn alarms(&self) -> Alarms {
        let alarm = self.sessions.alarm.subscribe();
        Box::pin(stream::unfold(alarm, |mut alarm| async {
            alarm.changed().await.ok().map(|()| ((), alarm))
        }))
    }

    /// [`Engine::gone_reason`](crate::Engine::gone_reason)
    pub fn gone_reason(&self, claim: &ClaimRef) -> Option<Error> {
        self.sessions.table().end_reason(claim.id)
    }

    /// A verb on its way, which comes to its end whoever waits for it.
    fn verb<T: Send + 'static>(
        &self,
        operation: &'static str,
        count: usize,
        work: impl Future<Output = Batch<Result<T>>> + Send + 'static,
    ) -> Reply<T> {
        // The server's answer must be taken in, whoever waits.
        let work = detach_on_drop(&self.sessions.runtime, work);
        let sessions = Arc::clone(&self.sessions);
        Reply::later(async move {
            // What needs no answer of the server would let a loop of requests keep its thread for ever.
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
        for link in self.sessions.all() {
            link.give_up();
        }
    }
}

impl<S: Server> Sessions<S> {
    /// What is asked.
    pub const fn server(&self) -> &S {
        &self.server
    }

    /// All that are open.
    pub fn all(&self) -> Vec<Arc<S::Session>> {
        let links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        links.iter().filter_map(Weak::upgrade).filter(|link| !link.is_over()).collect()
    }

    /// The claims of this client to locks whose names begin with this, by key and in no order.
    pub fn view(&self, prefix: &str) -> Vec<(S::Key, QueueView)> {
        self.table().view(prefix, self.now())
    }

    /// The session by which nothing is held.
    ///
    /// # Errors
    /// If there is none and it cannot be opened.
    ///
    /// # Cancel safety
    /// Dropped on the way, nothing stays open.
    pub async fn side(self: &Arc<Self>) -> Result<Arc<S::Session>> {
        let side = self.side.session(self).await?;
        let idle_at = self.now() + IDLE;
        self.side.close_at(idle_at);
        self.look_at(idle_at);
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

    /// Nothing that was sent since then was answered: new sessions for what is asked from now on, but for those that
    /// did answer. What they hold they hold for as long as the server surely keeps them.
    fn retire(&self, since: Moment) {
        self.main.retire(since);
        self.retire_side(since);
    }

    /// The same for the one by which nothing is held, if nobody else was asked.
    pub fn retire_side(&self, since: Moment) {
        self.side.retire(since);
    }

    /// A session is over: the claims that it held are, too.
    pub fn bury(self: &Arc<Self>) {
        let keys = self.table().bury_lost();
        if !keys.is_empty() {
            self.alarm.send_replace(());
        }
        self.go_on(keys);
    }

    /// A new session.
    async fn open(self: &Arc<Self>) -> Result<Arc<S::Session>> {
        let link = self.server.open(&Arc::downgrade(self)).await?;
        let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        links.retain(|link| link.strong_count() > 0);
        links.push(Arc::downgrade(&link));
        // Who has closed meanwhile has not seen this one.
        if self.closed.load(Ordering::Acquire) {
            link.give_up();
        }
        Ok(link)
    }

    fn table(&self) -> MutexGuard<'_, LockTable<S::Key, S::Session>> {
        // Nothing under this lock can panic between two changes that belong together.
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> Moment {
        self.server.env().now()
    }
}
