//! The store: contenders are ephemeral nodes with a number, children of the lock's node; a session is a connection.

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
use crate::connect::{SessionConnector, silence};
use crate::error::{self, Request};
use crate::keys::Keys;
use crate::locks::Locks;
use crate::session::{Session, terminal};

/// The [`Store`] of the ZooKeeper engine: a queue is the ephemeral sequential children of a lock's node.
pub struct Tree {
    inner: Arc<Inner>,
}

/// What all that a store does knows. [`enter`](crate::enter), [`queue`](crate::queue) and [`exit`](crate::exit) say more.
pub(crate) struct Inner {
    pub(crate) info: EngineInfo,
    pub(crate) connector: SessionConnector,
    pub(crate) keys: Keys,
    /// The servers' unit of time.
    pub(crate) tick: Duration,
    /// The session for inspection while there is no other. It is closed when there is one, because servers limit the
    /// connections of a host.
    pub(crate) home: tokio::sync::Mutex<Option<Arc<Session>>>,
    pub(crate) sessions: Mutex<BTreeMap<SessionId, Arc<Session>>>,
    /// What is known of locks.
    pub(crate) locks: Mutex<Locks>,
}

impl fmt::Debug for Tree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tree").field("config", &self.inner.connector.config).finish_non_exhaustive()
    }
}

impl Tree {
    pub(crate) fn new(info: EngineInfo, connector: SessionConnector, home: Client, tick: Duration) -> Self {
        let keys = Keys::new(&connector.config.chroot);
        let (sessions, locks) = (Mutex::default(), Mutex::default());
        let home = Some(Arc::new(Session::new(home, Duration::ZERO, acls(&connector.config)))).into();
        Self { inner: Arc::new(Inner { info, connector, keys, tick, home, sessions, locks }) }
    }

    fn add_contender(&self, session: &SessionId, claim: &Claim, with_listing: bool) -> Work<Result<Queue>> {
        let (inner, session, claim) = (Arc::clone(&self.inner), session.clone(), claim.clone());
        Box::pin(async move {
            let enter = inner.with_current_login(|| inner.enter(&session, &claim, with_listing));
            inner.connector.in_time("lock", pin!(enter)).await
        })
    }
}

/// How much of a session's time-out cannot be counted on after a heartbeat. A heartbeat is agreed on by a majority, so
/// its leader is one; but the leader learns who is alive from what the other servers tell it every half tick. If the one
/// that we are connected to is cut off before it has, the leader counts from what it was told last: from the last request
/// or ping before that. The library looks every eighth of the time that a server may be silent, and pings if it has sent
/// nothing for three of them: between two pings is less than half of that time. A tick is twice the half that is meant.
pub(crate) fn unsure(timeout: Duration, tick: Duration) -> Duration {
    silence(timeout, tick) / 2 + tick
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Maps and sets, each changed in one step.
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

    /// A session to look around with.
    pub(crate) async fn any(&self) -> Result<Arc<Session>> {
        let connected = lock(&self.sessions).values().find(|session| session.is_connected()).cloned();
        if let Some(session) = connected {
            return Ok(session);
        }
        let mut home = self.home.lock().await;
        if let Some(session) = home.as_ref().filter(|session| !session.is_over()) {
            return Ok(Arc::clone(session));
        }
        let mut opening = Box::pin(self.connector.open(self.info.ttl_max, self.tick));
        let client = self.connector.in_time("look", opening.as_mut()).await?;
        Ok(Arc::clone(home.insert(Arc::new(Session::new(client, Duration::ZERO, self.acls())))))
    }

    /// Closes the session for inspection once its requests have ended, unless it is just being opened.
    fn close_home(&self) {
        if let Ok(mut home) = self.home.try_lock() {
            *home = None;
        }
    }

    pub(crate) fn token(&self, key: &str, zxid: i64) -> Result<Token> {
        Token::new(u64::try_from(zxid).unwrap_or_default()).ok_or_else(|| error::out_of_tokens(key))
    }

    pub(crate) fn acls(&self) -> Acls<'static> {
        acls(&self.connector.config)
    }

    async fn open(&self, ttl: Duration) -> Result<store::Session> {
        self.close_home();
        let client = Box::pin(self.connector.open(ttl, self.tick)).await?;
        let granted = client.session_timeout().saturating_sub(unsure(client.session_timeout(), self.tick));
        let session = Arc::new(Session::new(client, granted, self.acls()));
        let opened = store::Session { id: session.id.clone(), ttl: granted };
        let mut sessions = lock(&self.sessions);
        // Nobody closes one that was lost.
        sessions.retain(|_, session| !session.is_over());
        sessions.insert(session.id.clone(), session);
        Ok(opened)
    }

    async fn beat(&self, id: &SessionId) -> Result<store::Session> {
        let session = self.session(id)?;
        self.confirm_quorum(&session.client, "heartbeat").await?;
        self.close_home();
        Ok(store::Session { id: id.clone(), ttl: session.granted })
    }

    /// A transaction that changes nothing, which a majority must agree on all the same: so the session was there when
    /// the leader took it up, and the leader was one.
    pub(crate) async fn confirm_quorum(&self, client: &Client, operation: &'static str) -> Result<()> {
        let request = Request { operation, path: self.keys.top() };
        let failed = |cause| error::request(request, cause);
        let transaction = client.new_check_writer(request.path, None).map_err(failed)?;
        match transaction.commit().await.map_err(Cause::from) {
            Ok(_) => Ok(()),
            // Whatever is wrong with that node, it was said by the majority.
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
        // The library ends a session when nobody can use it any more.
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

    /// A lock that callers only try is idle until the winner has its listing, so that is sent with the create.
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
            inner.with_current_login(|| inner.line_of_leader(&name)).await.map_err(error::looking)
        })
    }

    fn line_of(&self, session: &SessionId, name: &Name) -> Work<Result<Queue>> {
        let (inner, session, name) = (Arc::clone(&self.inner), session.clone(), name.clone());
        Box::pin(async move {
            let session = inner.session(&session)?;
            // Others' holds are renewed together with this.
            let line = inner.with_current_login(|| inner.line(&session.client, &name));
            inner.connector.in_time("look", pin!(line)).await
        })
    }

    fn line_up_to(&self, session: &SessionId, claim: &ClaimRef) -> Work<Result<Queue>> {
        let (inner, session, claim) = (Arc::clone(&self.inner), session.clone(), claim.clone());
        Box::pin(async move {
            let session = inner.session(&session)?;
            inner.with_current_login(|| inner.line_up_to(&session, &claim)).await
        })
    }

    fn describe(&self, line: Queue) -> Work<Result<Queue>> {
        let inner = Arc::clone(&self.inner);
        Box::pin(async move { inner.describe(line).await.map_err(error::looking) })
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
        Box::pin(async move { inner.with_current_login(|| inner.revoke(&key)).await.map_err(error::looking) })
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
            names.await.map_err(error::looking)
        })
    }

    fn upset(&self, session: &SessionId) -> Work<()> {
        match self.inner.session(session) {
            Ok(session) => Box::pin(session.upset()),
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
        Box::pin(async move { inner.examine().await.map_err(error::looking) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tick_and_the_time_between_two_pings_are_not_counted_on() {
        let of = |timeout, tick| unsure(Duration::from_secs(timeout), Duration::from_millis(tick));
        assert_eq!(of(4, 2000), Duration::from_millis(2500));
        assert_eq!(of(2, 500), Duration::from_millis(875));
        assert_eq!(of(2, 100), Duration::from_millis(225));
        assert_eq!(of(30, 2000), Duration::from_millis(3875));
        assert_eq!(of(30, 500), Duration::from_millis(2375));
    }
}
