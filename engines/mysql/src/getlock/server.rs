//! The `Server` implementation for `GET_LOCK`: opens sessions and runs lock operations on them.

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use leasehold_core::kit::session_lock::lock_table::PendingWait;
use leasehold_core::kit::session_lock::{Server, Session as _, Sessions, Waited};
use leasehold_core::kit::sql_table::fast_paths::FastPaths;
use leasehold_core::warnings::Reporter;
use leasehold_core::{Claim, Env, Error, ErrorKind, Name, Result, Token};
use tokio::runtime::Handle;

use crate::connection::endpoint::{Endpoint, first_server};
use crate::error;
use crate::getlock::connection::{Command, LockConnection};
use crate::getlock::keys::Key;
use crate::session::Connection;

/// How long a blocked `GET_LOCK` may take to return after `KILL QUERY`, before the client interrupts it again.
const INTERRUPT_TIMEOUT: Duration = Duration::from_millis(100);

/// The server that sessions are opened on.
#[derive(Clone)]
pub(super) struct GetLockServer {
    /// The server's address, as error messages show it.
    pub(super) name: String,
    pub(super) endpoint: Arc<Endpoint>,
    /// How long a request may take before its outcome counts as unknown.
    pub(super) timeout: Duration,
    pub(super) env: Env,
    pub(super) runtime: Handle,
    pub(super) at_limit: Arc<Reporter>,
    /// Whether a single command may be sent as a prepared statement.
    pub(super) fast_paths: Arc<FastPaths>,
}

impl GetLockServer {
    /// Connects to the first of the server's IP addresses on which `accept` succeeds.
    pub(super) async fn connect<T, F: Future<Output = Result<T>>>(
        &self,
        accept: impl Fn(Connection) -> F,
    ) -> Result<T> {
        let servers = (std::slice::from_ref(&*self.endpoint), self.name.as_str());
        first_server(&self.env, self.timeout, servers, |_, conn| accept(conn)).await
    }
}

impl Server for GetLockServer {
    type Key = Key;
    type Session = LockConnection;

    fn check(&self, claim: &Claim) -> Result<()> {
        let refuse = |message: &str| {
            Err(Error::new(ErrorKind::Unsupported, "lock", message).with("lock", &claim.name))
        };
        if claim.capacity != 1 {
            return refuse(
                "`GET_LOCK` locks are exclusive; use a mutex, or `mysql://` for reader/writer locks and semaphores",
            );
        }
        if !claim.at_least.is_zero() {
            return refuse(
                "`mysql+getlock` has no at-least hold, because locks end with their session; use `mysql://`",
            );
        }
        Ok(())
    }

    fn key(&self, name: &Name) -> Key {
        Key::of(name.as_str())
    }

    fn env(&self) -> &Env {
        &self.env
    }

    fn timeout(&self) -> Duration {
        self.timeout
    }

    fn late(&self, operation: &'static str) -> Error {
        error::timed_out(operation, &self.name)
    }

    async fn open(&self, sessions: &Weak<Sessions<Self>>) -> Result<Arc<LockConnection>> {
        LockConnection::open(self, sessions.clone()).await.map(Arc::new)
    }

    fn report_no_session(&self, why: &Error) {
        error::report_connection_limit(&self.at_limit, &self.name, why);
    }

    async fn keep(&self, session: &LockConnection, time: Duration) -> Result<()> {
        session.raise_idle_timeout(time).await
    }

    async fn beat(&self, session: &LockConnection) -> Result<()> {
        session.heartbeat().await
    }

    async fn exchange(
        &self,
        session: &LockConnection,
        unlock: Option<(Key, bool)>,
        take: Option<(Key, bool)>,
    ) -> Result<Option<Token>> {
        let [unlock, take] = [unlock, take].map(|key| key.map(|(key, _)| key));
        let is_release = take.is_none();
        match session.submit(Command { unlock, take }).await {
            // The driver does not read from an idle connection, so the connection may have been closed long ago, and
            // another client may have held the lock since. Report the lock as lost.
            Err(error) if is_release && error::is_closed(&error) => {
                let message = format!("the lock was lost before it was released: the session ended: {error}");
                Err(Error::new(ErrorKind::Lost, "release", message).with_source(error))
            }
            result => result,
        }
    }

    async fn admit(&self, _side: &LockConnection, _key: Key) -> Result<Option<Token>> {
        // There are no readers to admit, because `check` refuses shared locks.
        Ok(None)
    }

    async fn wait(
        sessions: &Arc<Sessions<Self>>,
        session: &LockConnection,
        key: Key,
        pending: &PendingWait,
    ) -> Result<Waited> {
        if pending.over.notified().now_or_never().is_some() {
            return Ok(Waited::Over);
        }
        let mut waiting = pin!(session.lock(&key));
        let granted = tokio::select! {
            biased;
            granted = &mut waiting => Some(granted?),
            () = pending.over.notified() => None,
        };
        let waited = match granted {
            Some(true) => return Ok(Waited::Had),
            Some(false) => Waited::Missed,
            None => {
                let (env, id) = (&sessions.server().env, session.id());
                let interrupt = || {
                    let key = key.clone();
                    sessions.on_main(move |main| async move { main.end_wait(id, &key).await })
                };
                // Keep using the session only if the server has confirmed the interruption. An unconfirmed `KILL QUERY`
                // could still arrive, and hit a later request of this session.
                if let Some(Ok(())) = interrupt().await {
                    match env.clock.in_time(env.now() + INTERRUPT_TIMEOUT, waiting).await {
                        Some(Ok(true)) => return Ok(Waited::Had),
                        Some(_) => {}
                        // The statement had not started to wait when the first interruption arrived, so interrupt it again.
                        None => drop(interrupt().await),
                    }
                }
                Waited::Over
            }
        };
        // End the session, because an interrupted statement may have locked the key anyway.
        session.give_up();
        Ok(waited)
    }

    async fn waits(&self, main: &LockConnection, session: &LockConnection, key: &Key) -> Result<bool> {
        main.is_waiting(session.id(), key).await
    }

    async fn evict(&self, side: &LockConnection, name: &Name, session: u64) -> Result<()> {
        // Check two keys: the one that leasehold derives from the name, and the name itself, as another program would lock
        // it. The latter is used only if the server lists it, because the server may reject an arbitrary name.
        let mut keys = side.held_keys(name.as_str()).await?.unwrap_or_default();
        keys.retain(|key| key.as_str() == name.as_str());
        keys.push(Key::of(name.as_str()));
        if side.holders_of(&keys).await?.contains(&Some(session)) { side.kill(session).await } else { Ok(()) }
    }

    async fn draw(&self, session: &LockConnection) -> Result<Option<Token>> {
        session.draw_token().await
    }
}
