//! The `Server` implementation for advisory locks: opens sessions and runs lock operations on them.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::join;
use leasehold_core::claim::CAPACITY_MAX;
use leasehold_core::kit::session_lock::lock_table::PendingWait;
use leasehold_core::kit::session_lock::{Server, Session as _, Sessions, Waited};
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Claim, Env, Error, ErrorKind, Name, Result, Token};

use crate::advisory::connection::{Failure, LockConnection};
use crate::advisory::headroom::Headroom;
use crate::advisory::keys::{Key, Keys};
use crate::connection::{Connection, Context};
use crate::error;

/// How long to wait for a cancellation to take effect before sending another.
const CANCEL_PAUSE: Duration = Duration::from_millis(100);

/// How often a waiter checks whether its snapshot blocks a statement.
const SNAPSHOT_CHECK: Duration = Duration::from_secs(1);

/// The database that sessions are opened on.
pub(super) struct AdvisoryServer {
    pub(super) context: Arc<Context>,
    pub(super) keys: Keys,
    pub(super) has_numeric_keys: bool,
    /// Caches the last name's key, because computing a key takes one or more hashes and the same lock is often taken again.
    pub(super) last_key: Mutex<Option<(Name, Key)>>,
    /// The connection that was opened to detect a pooler. The first session takes it over.
    pub(super) first: Mutex<Option<Connection>>,
    pub(super) headroom: Headroom,
}

impl AdvisoryServer {
    /// Unlocks a key. On any error it closes the session, because the session must not keep the key.
    async fn unlock(&self, session: &LockConnection, key: Key, shared: bool) -> Result<()> {
        // Return the entry before the reply arrives, so that a lock request that is pipelined behind this one can use it.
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
                // If drawing the token failed, the key may already be locked, and an error does not release a session's
                // lock. So unlock it.
                let error = session.error("join", e);
                drop(Box::pin(self.unlock(session, key, shared)).await);
                Err(error)
            }
        }
    }

    async fn unlock_then_try(
        &self,
        session: &LockConnection,
        (free, was_shared): (Key, bool),
        (take, shared): (Key, bool),
    ) -> Result<Option<Token>> {
        if let Err(e) = session.prepare_unlock(free, was_shared).await {
            drop(self.unlock(session, free, was_shared).await);
            return Err(session.error("join", e));
        }
        // Pipeline the two requests, with the unlock first.
        let (left, token) =
            join(self.unlock(session, free, was_shared), self.try_lock(session, take, shared)).await;
        left?;
        token
    }

    /// Returns when a wait must be cancelled: either no claim needs it any more, or its snapshot blocks another statement
    /// and it must start again with a new one. The lock's holder may be running that statement on another connection, which
    /// is a deadlock that the server cannot detect.
    async fn interruption(sessions: &Arc<Sessions<Self>>, pid: i32, pending: &PendingWait) -> Waited {
        let env = sessions.server().env();
        let obstructs = async {
            loop {
                env.clock.sleep_until(env.now() + SNAPSHOT_CHECK).await;
                let reply = sessions.on_main(move |main| async move { main.obstructs(pid).await });
                if matches!(reply.await, Some(Ok(true))) {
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

    /// Asks the server, through the main session, to cancel the wait of `session`. Returns whether that session still exists
    /// on the server.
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
        let mut last = self.last_key.lock().unpoisoned();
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
        error::timed_out(operation, &self.context.address)
    }

    async fn open(&self, sessions: &Weak<Sessions<Self>>) -> Result<Arc<LockConnection>> {
        let _opening = self.headroom.opening();
        let first = self.first.lock().unpoisoned().take();
        let open = || sessions.upgrade().map(|sessions| sessions.all()).unwrap_or_default();
        let connection = match first {
            Some(connection) => connection,
            None => self.headroom.connect(&self.context, open()).await?,
        };
        LockConnection::start(connection, &self.context, sessions.clone()).await
    }

    async fn keep(&self, session: &LockConnection, time: Duration) -> Result<()> {
        session.raise_timeout(time).await.map_err(|e| session.error("refresh", e))
    }

    async fn beat(&self, session: &LockConnection) -> Result<()> {
        session.heartbeat().await.map_err(|e| session.error("refresh", e))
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
            // Boxed, because this future is twice as large as the others, and every request would otherwise carry that size.
            (Some(free), Some(take)) => Box::pin(self.unlock_then_try(session, free, take)).await,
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
                    // Repeat the cancellation, because one that arrives before the server has begun to wait has no effect.
                    let exists = Self::cancel(sessions, session).await?;
                    tokio::select! {
                        biased;
                        waited = &mut waiting => match waited {
                            Err(Failure::Database(e)) if error::is_cancelled(&e) => {
                                // The server may have granted the key just as the wait was cancelled, and the error does not
                                // release it. So unlock, or close the session if that fails.
                                if !matches!(sessions.server().in_time(session.unlock_all()).await, Some(Ok(()))) {
                                    session.give_up();
                                }
                                return Ok(outcome);
                            }
                            // The lock was granted before the cancellation arrived, or the session has failed.
                            waited => break waited,
                        },
                        () = context.env.clock.sleep_until(context.env.now() + CANCEL_PAUSE) => {}
                    }
                    if !exists || context.env.now() >= until {
                        // The session is gone or does not respond. Close it and stop cancelling, because its process id may
                        // belong to another session by now.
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
        // The caller may give the lock's name, or the `#KEY` form in which listings show it.
        let is_target = |key: Key| key == self.key(name) || key.to_string() == name.as_str();
        let evicted = side.evict(session as i32, is_target).await;
        evicted.map_err(|e| side.error("unlock", e))
    }

    async fn draw(&self, session: &LockConnection) -> Result<Option<Token>> {
        session.draw().await.map_err(|e| session.error("join", e))
    }
}
