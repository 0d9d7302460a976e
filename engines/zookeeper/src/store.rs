//! ZooKeeper as a [`Store`]. Each claim is a *contender*: an ephemeral sequential child of its lock's node.
//!
//! The engine meets the contract of `Store` as follows:
//! - **Order.** The leader assigns sequence numbers and zxids (transaction ids) in the order of the creates. A
//!   contender's token is the zxid of its create.
//! - **Lifetime.** An ephemeral node exists until it is deleted or its session ends.
//! - **Retries.** A repeated join first [searches](Inner::enter) for the node that an earlier attempt may have created.
//! - **Leases.** A heartbeat is a transaction, so a server without a quorum cannot confirm it. A holder relies on the
//!   session timeout minus a [margin](crate::queue::state::safety_margin). This assumes that the leader does not end a
//!   session early, which it can do after it has stalled.

use std::fmt;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::TryFutureExt;
use futures_util::future::ready;
use leasehold_core::engine::{Left, Swap};
use leasehold_core::examine::Finding;
use leasehold_core::job::JobStore;
use leasehold_core::kit::Work;
use leasehold_core::kit::ordered::store::SessionId;
use leasehold_core::kit::ordered::{Key, Owned, Queue, Store, store};
use leasehold_core::{Claim, ClaimRef, EngineInfo, Name, Result};
use zookeeper_client::Client;

use crate::connection::connector::SessionConnector;
use crate::error;
use crate::queue::session::Session;
use crate::queue::state::{Inner, acls};
use crate::schema::keys::Keys;

/// The [`Store`] of the ZooKeeper engine: a queue is the ephemeral sequential children of a lock's node.
pub struct Tree {
    inner: Arc<Inner>,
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
    /// so a separate request would leave the lock held but unused for a round trip.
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

    fn name_warning(&self, name: &Name) -> Option<Finding> {
        self.inner.keys.name_warning(name)
    }

    fn examine(&self) -> Work<Result<Vec<Finding>>> {
        let inner = Arc::clone(&self.inner);
        Box::pin(async move { inner.examine().await.map_err(error::lost_as_transient) })
    }
}
