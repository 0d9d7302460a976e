//! The `Server` implementation for advisory locks: opens sessions and runs lock operations on them.

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use futures_util::future::join;
use leasehold_core::claim::CAPACITY_MAX;
use leasehold_core::kit::session_lock::lock_table::PendingWait;
use leasehold_core::kit::session_lock::{Server, Session as _, Sessions, Waited};
use leasehold_core::{Claim, Env, Error, ErrorKind, Name, Result, Token};

use crate::advisory::connection::{Failure, LockConnection};
use crate::advisory::headroom::Headroom;
use crate::advisory::keys::{Key, Keys};
use crate::connection::{Connection, Context};
use crate::error;

/// How long a cancel has time to do its work before the next.
const PAUSE: Duration = Duration::from_millis(100);

/// How often a waiter checks whether its snapshot blocks a statement.
const SNAPSHOT_CHECK: Duration = Duration::from_secs(1);

/// The database that sessions are opened on.
pub(super) struct AdvisoryServer {
    pub(super) context: Arc<Context>,
    pub(super) keys: Keys,
    pub(super) has_numeric_keys: bool,
    /// The last key that was made: that takes a hash or several, and a lock is often taken again.
    pub(super) last: Mutex<Option<(Name, Key)>>,
    /// The connection that has checked for a pooler, until the first session takes it.
    pub(super) first: Mutex<Option<Connection>>,
    pub(super) headroom: Headroom,
}

impl AdvisoryServer {
    /// Lets go of a key. Whatever an error was, the session must not keep it.
    async fn unlock(&self, session: &LockConnection, key: Key, shared: bool) -> Result<()> {
        // Before the answer, so that a hand-over sent right behind it can use the entry.
        session.allowance.give_back();
        session.unlock(key, shared).await.map_err(|e| {
            session.give_up();
            session.error("leave", e)
        })
    }

    async fn try_lock(&self, session: &LockConnection, key: Key, shared: bool) -> Result<Option<Token>> {
        if !session.allowance.take() {
            Box::pin(session.allowance.renew(&self.context, &session.connection)).await?;
        }
        match session.try_lock(key, shared).await {
            Ok(None) => {
                session.allowance.give_back();
                Ok(None)
            }
            Ok(token) => Ok(token),
            Err(e) => {
                // If it was the token that could not be had, the key may have been: an error does not undo that.
                let error = session.error("join", e);
                drop(Box::pin(self.unlock(session, key, shared)).await);
                Err(error)
            }
        }
    }

    async fn hand_over(
        &self,
        session: &LockConnection,
        (free, was_shared): (Key, bool),
        (take, shared): (Key, bool),
    ) -> Result<Option<Token>> {
        if let Err(e) = session.get_ready_to_unlock(free, was_shared).await {
            drop(self.unlock(session, free, was_shared).await);
            return Err(session.error("join", e));
        }
        // Both are sent before the first is answered, in this order.
        let (left, token) =
            join(self.unlock(session, free, was_shared), self.try_lock(session, take, shared)).await;
        left?;
        token
    }

    /// Returns when a wait must be cancelled: because it is over, or to start again with a new snapshot. The holder may be running
    /// the statement that the old one blocks, on another connection, and the server cannot see that deadlock.
    async fn interruption(sessions: &Arc<Sessions<Self>>, pid: i32, pending: &PendingWait) -> Waited {
        let env = sessions.server().env();
        let obstructs = async {
            loop {
                env.clock.sleep_until(env.now() + SNAPSHOT_CHECK).await;
                let asked = sessions.on_main(move |main| async move { main.obstructs(pid).await });
                if matches!(asked.await, Some(Ok(true))) {
                    break;
                }
            }
        };
        tokio::select! {
            biased;
            () = pending.over.notified() => Waited::Over,
            () = obstructs => Waited::Missed,
        }
    }

    /// Has the server cancel what a session waits for; whether it knows that session.
    async fn cancel(sessions: &Arc<Sessions<Self>>, session: &LockConnection) -> Result<bool> {
        let pid = session.pid();
        let cancelled = sessions.on_main(move |main| async move { main.cancel(pid).await }).await;
        cancelled.unwrap_or_else(|| Err(sessions.server().late("cancel")))
    }
}

impl Server for AdvisoryServer {
    type Key = Key;
    type Session = LockConnection;

    fn check(&self, claim: &Claim) -> Result<()> {
        let refuse = |message: &str| {
            Err(Error::new(ErrorKind::Unsupported, "lock", message).with("lock", &claim.name))
        };
        if claim.capacity != 1 && claim.capacity != CAPACITY_MAX
            || claim.weight != 1 && claim.weight != claim.capacity
        {
            return refuse(
                "the engine `postgres+advisory` has no semaphores; use a mutex or a reader/writer lock, or use \
                 `postgres://`",
            );
        }
        if !claim.at_least.is_zero() {
            return refuse(
                "the engine `postgres+advisory` has no at-least hold, because its locks end with their session; use \
                 `postgres://`",
            );
        }
        if self.has_numeric_keys && Key::is_malformed(claim.name.as_str()) {
            let message = "this name is no usable key for `keys=number`; write one signed 64-bit integer, such as `4200`, or two of 32 bits, \
                           such as `1,2`";
            return Err(Error::new(ErrorKind::InvalidInput, "lock", message).with("lock", &claim.name));
        }
        Ok(())
    }

    fn key(&self, name: &Name) -> Key {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        last.take_if(|(known, _)| known != name);
        let number = || Key::parse(name.as_str()).filter(|_| self.has_numeric_keys);
        last.get_or_insert_with(|| (name.clone(), number().unwrap_or_else(|| self.keys.key(name.as_str())))).1
    }

    fn env(&self) -> &Env {
        &self.context.env
    }

    fn timeout(&self) -> Duration {
        self.context.config.timeout
    }

    fn late(&self, operation: &'static str) -> Error {
        error::late(operation, &self.context.address)
    }

    async fn open(&self, sessions: &Weak<Sessions<Self>>) -> Result<Arc<LockConnection>> {
        let _opening = self.headroom.opening();
        let first = self.first.lock().unwrap_or_else(PoisonError::into_inner).take();
        let connection = match first {
            Some(connection) => connection,
            None => {
                let open = sessions.upgrade().map(|sessions| sessions.all()).unwrap_or_default();
                self.headroom.connect(&self.context, open).await?
            }
        };
        LockConnection::on(connection, &self.context, sessions.clone()).await
    }

    async fn keep(&self, session: &LockConnection, time: Duration) -> Result<()> {
        session.keep(time).await.map_err(|e| session.error("refresh", e))
    }

    async fn beat(&self, session: &LockConnection) -> Result<()> {
        session.beat().await.map_err(|e| session.error("refresh", e))
    }

    async fn exchange(
        &self,
        session: &LockConnection,
        free: Option<(Key, bool)>,
        take: Option<(Key, bool)>,
    ) -> Result<Option<Token>> {
        match (free, take) {
            (None, None) => Ok(None),
            (Some((key, shared)), None) => self.unlock(session, key, shared).await.map(|()| None),
            (None, Some((key, shared))) => self.try_lock(session, key, shared).await,
            // Boxed, for it is twice as much, and each request would be moved with it.
            (Some(free), Some(take)) => Box::pin(self.hand_over(session, free, take)).await,
        }
    }

    async fn admit(&self, side: &LockConnection, key: Key) -> Result<Option<Token>> {
        side.probe(key).await.map_err(|e| side.error("join", e))
    }

    async fn wait(
        sessions: &Arc<Sessions<Self>>,
        session: &LockConnection,
        key: Key,
        pending: &PendingWait,
    ) -> Result<Waited> {
        let context = &sessions.server().context;
        let waiting = session.lock(key, pending.shared);
        tokio::pin!(waiting);
        let waited = tokio::select! {
            biased;
            waited = &mut waiting => waited,
            outcome = Self::interruption(sessions, session.pid(), pending) => {
                let until = context.env.now() + context.config.timeout;
                loop {
                    // One that comes before the server has begun to wait cancels nothing.
                    let is_there = Self::cancel(sessions, session).await?;
                    tokio::select! {
                        biased;
                        waited = &mut waiting => match waited {
                            Err(Failure::Database(e)) if error::is_cancelled(&e) => {
                                // It may have got the key in the same moment, and an error does not undo that.
                                if !matches!(sessions.server().in_time(session.unlock_all()).await, Some(Ok(()))) {
                                    session.give_up();
                                }
                                return Ok(outcome);
                            }
                            // It was faster, or is lost.
                            waited => break waited,
                        },
                        () = context.env.clock.sleep_until(context.env.now() + PAUSE) => {}
                    }
                    if !is_there || context.env.now() >= until {
                        // Its answers do not come, and its number may be another's by now.
                        session.give_up();
                        return Ok(outcome);
                    }
                }
            }
        };
        waited.map(|()| Waited::Had).map_err(|e| session.error("join", e))
    }

    async fn waits(&self, main: &LockConnection, session: &LockConnection, _key: &Key) -> Result<bool> {
        main.waits(session.pid()).await.map_err(|e| main.error("join", e))
    }

    async fn evict(&self, side: &LockConnection, name: &Name, session: u64) -> Result<()> {
        // By the name that we give it, or by the one that it is listed by.
        let is_it = |key: Key| key == self.key(name) || key.to_string() == name.as_str();
        let evicted = side.evict(session as i32, is_it).await;
        evicted.map_err(|e| side.error("unlock", e))
    }

    async fn draw(&self, session: &LockConnection) -> Result<Option<Token>> {
        session.draw().await.map_err(|e| session.error("join", e))
    }
}
