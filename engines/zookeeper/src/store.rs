//! ZooKeeper as a [`Store`]. A contender is an ephemeral sequential child of its lock's node.
//!
//! It keeps the store's contract as follows:
//! - **Order.** The leader assigns sequence numbers and zxids in the order of the creates. The zxid is the
//!   token.
//! - **Lifetime.** An ephemeral node exists until it is deleted or its session ends.
//! - **Retries.** A repeated join [searches](crate::queue::enter) for its node first.
//! - **Leases.** A heartbeat is a transaction, so a server without a quorum cannot confirm it. A holder
//!   relies on the session timeout less a [margin](safety_margin). This assumes that the leader does not end
//!   a session early, as it can after a stall.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::TryFutureExt;
use futures_util::future::ready;
use leasehold_core::engine::{Left, Swap};
use leasehold_core::examine::Finding;
use leasehold_core::job::JobStore;
use leasehold_core::kit::Work;
use leasehold_core::kit::ordered::store::SessionId;
use leasehold_core::kit::ordered::{Key, Owned, Queue, Store, store};
use leasehold_core::{Claim, ClaimRef, EngineInfo, Name, Result, Token};
use zookeeper_client::{Acls, Client, Error as Cause};

use crate::config::{Acl, Config};
use crate::connection::connector::{SessionConnector, silence};
use crate::error::{self, Request};
use crate::queue::lock_cache::Locks;
use crate::queue::session::{Session, terminal};
use crate::schema::keys::Keys;

/// The [`Store`] of the ZooKeeper engine: a queue is the ephemeral sequential children of a lock's node.
pub struct Tree {
    inner: Arc<Inner>,
}

/// State shared by all operations.
pub(crate) struct Inner {
    pub(crate) info: EngineInfo,
    pub(crate) connector: SessionConnector,
    pub(crate) keys: Keys,
    /// The servers' `tickTime`.
    pub(crate) tick: Duration,
    /// A session for requests that belong to no claim, used while none of `sessions` is connected. It is closed once
    /// one of them is available, because servers limit the connections per host.
    pub(crate) inspection: tokio::sync::Mutex<Option<Arc<Session>>>,
    pub(crate) sessions: Mutex<BTreeMap<SessionId, Arc<Session>>>,
    pub(crate) locks: Mutex<Locks>,
}

impl fmt::Debug for Tree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tree").field("config", &self.inner.connector.config).finish_non_exhaustive()
    }
}

impl Tree {
    pub(crate) fn new(
        info: EngineInfo,
        connector: SessionConnector,
        inspection: Client,
        tick: Duration,
    ) -> Self {
        let keys = Keys::new(&connector.config.chroot);
        let (sessions, locks) = (Mutex::default(), Mutex::default());
        let inspection =
            Some(Arc::new(Session::new(inspection, Duration::ZERO, acls(&connector.config)))).into();
        Self { inner: Arc::new(Inner { info, connector, keys, tick, inspection, sessions, locks }) }
    }

    fn add_contender(&self, session: &SessionId, claim: &Claim, with_listing: bool) -> Work<Result<Queue>> {
        let (inner, session, claim) = (Arc::clone(&self.inner), session.clone(), claim.clone());
        Box::pin(async move {
            let enter = inner.with_current_login(|| inner.enter(&session, &claim, with_listing));
            inner.connector.in_time("lock", pin!(enter)).await
        })
    }
}

/// The part of a session's timeout that a holder must not rely on after a heartbeat.
///
/// The leader expires sessions, and followers report their active sessions to it every half tick. If a
/// follower is cut off before it reports a heartbeat, the leader counts from its previous report. The margin
/// allows a whole tick for that, plus the longest gap between the client's packets. The library pings after
/// three eighths of the [`silence`] limit and checks every eighth, so that gap is under half of the limit.
pub(crate) fn safety_margin(timeout: Duration, tick: Duration) -> Duration {
    silence(timeout, tick) / 2 + tick
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No critical section can panic between two related updates, so poisoning is harmless.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn acls(config: &Config) -> Acls<'static> {
    match config.acl {
        Acl::Open => Acls::anyone_all(),
        Acl::Creator => Acls::creator_all(),
    }
}

impl Inner {
    pub(crate) fn session(&self, id: &SessionId) -> Result<Arc<Session>> {
        match lock(&self.sessions).get(id) {
            Some(session) if !session.is_over() => Ok(Arc::clone(session)),
            over => Err(error::session_over(over.map(|session| session.client.state()))),
        }
    }

    /// A session for requests that belong to no claim. Opens one if necessary.
    pub(crate) async fn any_session(&self) -> Result<Arc<Session>> {
        let connected = lock(&self.sessions).values().find(|session| session.is_connected()).cloned();
        if let Some(session) = connected {
            return Ok(session);
        }
        let mut inspection = self.inspection.lock().await;
        if let Some(session) = inspection.as_ref().filter(|session| !session.is_over()) {
            return Ok(Arc::clone(session));
        }
        let mut opening = Box::pin(self.connector.open(self.info.ttl_max, self.tick));
        let client = self.connector.in_time("look", opening.as_mut()).await?;
        Ok(Arc::clone(inspection.insert(Arc::new(Session::new(client, Duration::ZERO, self.acls())))))
    }

    /// Closes the session for inspection once its requests have ended, unless it is just being opened.
    fn close_inspection_session(&self) {
        if let Ok(mut inspection) = self.inspection.try_lock() {
            *inspection = None;
        }
    }

    pub(crate) fn token(&self, key: &str, zxid: i64) -> Result<Token> {
        Token::new(u64::try_from(zxid).unwrap_or_default()).ok_or_else(|| error::out_of_tokens(key))
    }

    pub(crate) fn acls(&self) -> Acls<'static> {
        acls(&self.connector.config)
    }

    async fn open(&self, ttl: Duration) -> Result<store::Session> {
        self.close_inspection_session();
        let client = Box::pin(self.connector.open(ttl, self.tick)).await?;
        let granted =
            client.session_timeout().saturating_sub(safety_margin(client.session_timeout(), self.tick));
        let session = Arc::new(Session::new(client, granted, self.acls()));
        let opened = store::Session { id: session.id.clone(), ttl: granted };
        let mut sessions = lock(&self.sessions);
        // Drop lost sessions here, because `close` is not called for them.
        sessions.retain(|_, session| !session.is_over());
        sessions.insert(session.id.clone(), session);
        Ok(opened)
    }

    async fn beat(&self, id: &SessionId) -> Result<store::Session> {
        let session = self.session(id)?;
        self.confirm_quorum(&session.client, "heartbeat").await?;
        self.close_inspection_session();
        Ok(store::Session { id: id.clone(), ttl: session.granted })
    }

    /// Commits a transaction that changes nothing. Its reply proves that the leader had a quorum and that the
    /// session was alive.
    pub(crate) async fn confirm_quorum(&self, client: &Client, operation: &'static str) -> Result<()> {
        let request = Request { operation, path: self.keys.top() };
        let failed = |cause| error::request(request, cause);
        let transaction = client.new_check_writer(request.path, None).map_err(failed)?;
        match transaction.commit().await.map_err(Cause::from) {
            Ok(_) => Ok(()),
            // A failed check is also committed by a quorum.
            Err(cause) if error::is_answer(&cause) || cause == Cause::RuntimeInconsistent => Ok(()),
            Err(cause) => Err(failed(cause)),
        }
    }

    async fn close(&self, id: &SessionId) {
        let Some(session) = lock(&self.sessions).remove(id) else { return };
        let mut state = session.client.state_watcher();
        if session.is_over() {
            return;
        }
        // The library closes a session when its last handle is dropped.
        drop(session);
        terminal(&mut state).await;
    }
}

impl Store for Tree {
    fn info(&self) -> &EngineInfo {
        &self.inner.info
    }

    fn open(&self, ttl: Duration) -> Work<Result<store::Session>> {
        let inner = Arc::clone(&self.inner);
        Box::pin(async move { inner.connector.in_time("session", pin!(inner.open(ttl))).await })
    }

    fn beat(&self, session: &SessionId) -> Work<Result<store::Session>> {
        let (inner, session) = (Arc::clone(&self.inner), session.clone());
        Box::pin(async move { inner.connector.in_time("heartbeat", pin!(inner.beat(&session))).await })
    }

    fn close(&self, session: &SessionId) -> Work<Result<()>> {
        let (inner, session) = (Arc::clone(&self.inner), session.clone());
        Box::pin(async move {
            inner.close(&session).await;
            Ok(())
        })
    }

    fn enter(&self, session: &SessionId, claim: &Claim) -> Work<Result<Queue>> {
        self.add_contender(session, claim, false)
    }

    /// Lists the queue in the same round trip as the create. The caller learns from the listing that it holds the lock,
    /// so with a separate request the lock would be held but unused for a round trip.
    fn try_enter(&self, session: &SessionId, claim: &Claim) -> Work<Result<Queue>> {
        self.add_contender(session, claim, true)
    }

    fn peek(&self, claim: &Claim) -> Work<Result<Queue>> {
        let (inner, name) = (Arc::clone(&self.inner), claim.name.clone());
        Box::pin(async move {
            let peek = inner.with_current_login(|| inner.peek(&name));
            inner.connector.in_time("lock", pin!(peek)).await
        })
    }

    fn withdraw(
        &self,
        session: &SessionId,
        claim: &Claim,
        key: &Key,
        blockers: Vec<Key>,
    ) -> Work<Result<Option<Queue>>> {
        let (inner, session, claim, key) =
            (Arc::clone(&self.inner), session.clone(), claim.key(), key.clone());
        Box::pin(async move {
            let withdraw = inner.with_current_login(|| inner.withdraw(&session, &claim, &key, &blockers));
            inner.connector.in_time("release", pin!(withdraw)).await
        })
    }

    fn line(&self, name: &Name) -> Work<Result<Queue>> {
        let (inner, name) = (Arc::clone(&self.inner), name.clone());
        Box::pin(async move {
            inner.with_current_login(|| inner.queue_of_leader(&name)).await.map_err(error::lost_as_transient)
        })
    }

    fn line_of(&self, session: &SessionId, name: &Name) -> Work<Result<Queue>> {
        let (inner, session, name) = (Arc::clone(&self.inner), session.clone(), name.clone());
        Box::pin(async move {
            let session = inner.session(&session)?;
            // This read needs a timeout, because a whole batch of refreshes waits for it, including the renewals of
            // held locks.
            let queue = inner.with_current_login(|| inner.queue(&session.client, &name));
            inner.connector.in_time("look", pin!(queue)).await
        })
    }

    fn line_up_to(&self, session: &SessionId, claim: &ClaimRef) -> Work<Result<Queue>> {
        let (inner, session, claim) = (Arc::clone(&self.inner), session.clone(), claim.clone());
        Box::pin(async move {
            let session = inner.session(&session)?;
            inner.with_current_login(|| inner.queue_up_to(&session, &claim)).await
        })
    }

    fn describe(&self, queue: Queue) -> Work<Result<Queue>> {
        let inner = Arc::clone(&self.inner);
        Box::pin(async move { inner.describe(queue).await.map_err(error::lost_as_transient) })
    }

    fn exit(&self, name: &Name, key: &Key) -> Work<Result<()>> {
        Box::pin(self.exit_checked(name, key).map_ok(drop))
    }

    fn exit_checked(&self, name: &Name, key: &Key) -> Work<Result<Left>> {
        let (inner, name, key) = (Arc::clone(&self.inner), name.clone(), key.clone());
        Box::pin(async move { inner.with_current_login(|| inner.exit(&name, &key)).await })
    }

    fn revoke(&self, _name: &Name, key: &Key) -> Work<Result<()>> {
        let (inner, key) = (Arc::clone(&self.inner), key.clone());
        Box::pin(async move {
            inner.with_current_login(|| inner.revoke(&key)).await.map_err(error::lost_as_transient)
        })
    }

    fn gone(&self, name: &Name, key: &Key, own: &Key, _stamp: u64) -> Work<()> {
        let (inner, name, key, own) = (Arc::clone(&self.inner), name.clone(), key.clone(), own.clone());
        Box::pin(async move { inner.gone(&name, &key, &own, false).await })
    }

    fn moved(&self, name: &Name, key: &Key, own: &Key, _stamp: u64) -> Work<()> {
        let (inner, name, key, own) = (Arc::clone(&self.inner), name.clone(), key.clone(), own.clone());
        Box::pin(async move { inner.gone(&name, &key, &own, true).await })
    }

    fn announce(&self, session: &SessionId, claim: &Claim, key: &Key) -> Work<()> {
        let (inner, session, claim, key) =
            (Arc::clone(&self.inner), session.clone(), claim.clone(), key.clone());
        Box::pin(async move { inner.announce(&session, &claim, &key).await })
    }

    fn owned(&self, session: &SessionId) -> Work<Result<Vec<Owned>>> {
        let (inner, session) = (Arc::clone(&self.inner), session.clone());
        Box::pin(async move { inner.owned(&session).await })
    }

    fn names(&self, prefix: &str, after: Option<&Name>, limit: usize) -> Work<Result<Vec<Name>>> {
        let (inner, prefix, after) = (Arc::clone(&self.inner), prefix.to_owned(), after.cloned());
        Box::pin(async move {
            let names = inner.with_current_login(|| inner.names(&prefix, after.as_ref(), limit));
            names.await.map_err(error::lost_as_transient)
        })
    }

    fn upset(&self, session: &SessionId) -> Work<()> {
        match self.inner.session(session) {
            Ok(session) => Box::pin(session.changed()),
            Err(_) => Box::pin(ready(())),
        }
    }

    fn setting(&self, change: Option<Swap>) -> Work<Result<Option<String>>> {
        let inner = Arc::clone(&self.inner);
        Box::pin(async move { inner.setting(change).await })
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        Some(self.inner.clone())
    }

    fn name_warning(&self, name: &Name) -> Option<String> {
        self.inner.keys.name_warning(name)
    }

    fn examine(&self) -> Work<Result<Vec<Finding>>> {
        let inner = Arc::clone(&self.inner);
        Box::pin(async move { inner.examine().await.map_err(error::lost_as_transient) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_margin_is_a_tick_plus_the_gap_between_pings() {
        let of = |timeout, tick| safety_margin(Duration::from_secs(timeout), Duration::from_millis(tick));
        assert_eq!(of(4, 2000), Duration::from_millis(2500));
        assert_eq!(of(2, 500), Duration::from_millis(875));
        assert_eq!(of(2, 100), Duration::from_millis(225));
        assert_eq!(of(30, 2000), Duration::from_millis(3875));
        assert_eq!(of(30, 500), Duration::from_millis(2375));
    }
}
