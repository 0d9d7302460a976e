//! Implements [`Store`] for etcd: a session is a lease, and a queue is the keys of a lock ordered by create revision.
//! The methods mostly forward to the operations in `queue`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::TryFutureExt;
use leasehold_core::engine::{EngineInfo, Left, Swap, TimesLeft};
use leasehold_core::examine::Finding;
use leasehold_core::job::JobStore;
use leasehold_core::kit::Work;
use leasehold_core::kit::ordered::store::{Key, Owned, Queue, Session, SessionId, Store};
use leasehold_core::{Claim, ClaimRef, Name, Result};

use crate::queue::session::lease;
use crate::queue::state::{Inner, is_exclusive};
use crate::records::setting;
use crate::schema::keys::split_id;

/// The [`Store`] of the etcd engine: sessions are leases, and queues are keys ordered by create revision.
#[derive(Clone, Debug)]
pub struct Leases(pub(crate) Arc<Inner>);

impl Leases {
    fn work<T, F>(&self, work: impl FnOnce(Arc<Inner>) -> F) -> Work<T>
    where
        F: Future<Output = T> + Send + 'static,
    {
        Box::pin(work(Arc::clone(&self.0)))
    }
}

impl Store for Leases {
    fn info(&self) -> &EngineInfo {
        &self.0.info
    }

    fn open(&self, ttl: Duration) -> Work<Result<Session>> {
        self.work(|inner| async move { inner.open(ttl).await })
    }

    fn beat(&self, session: &SessionId) -> Work<Result<Session>> {
        let session = SessionId::clone(session);
        self.work(|inner| async move { inner.beat(session).await })
    }

    fn reconnect(&self) -> Work<bool> {
        self.work(|inner| async move { inner.connection.reconnect().await })
    }

    fn close(&self, session: &SessionId) -> Work<Result<()>> {
        let lease = lease(session);
        self.work(|inner| async move { inner.close(lease).await })
    }

    fn enter(&self, session: &SessionId, claim: &Claim) -> Work<Result<Queue>> {
        let (lease, claim) = (lease(session), claim.clone());
        self.work(|inner| async move { inner.enter(lease, &claim, false).await })
    }

    fn peek(&self, claim: &Claim) -> Work<Result<Queue>> {
        let claim = claim.clone();
        self.work(|inner| async move { inner.peek(&claim).await })
    }

    /// Only an exclusive claim joins conditionally, if the queue is empty. A reader or permit always joins, because an
    /// etcd transaction cannot add up the weights ahead of it.
    fn try_enter(&self, session: &SessionId, claim: &Claim) -> Work<Result<Queue>> {
        let (lease, claim) = (lease(session), claim.clone());
        self.work(|inner| async move { inner.enter(lease, &claim, is_exclusive(&claim)).await })
    }

    fn withdraw(
        &self,
        _session: &SessionId,
        claim: &Claim,
        key: &Key,
        blockers: Vec<Key>,
    ) -> Work<Result<Option<Queue>>> {
        let (claim, key) = (claim.clone(), Key::clone(key));
        self.work(|inner| async move { inner.withdraw(&claim, &key, &blockers).await })
    }

    fn line(&self, name: &Name) -> Work<Result<Queue>> {
        let name = name.clone();
        self.work(|inner| async move { inner.inspect_queue(&name).await })
    }

    fn times_left(&self, name: &Name) -> Work<Result<TimesLeft>> {
        let name = name.clone();
        self.work(|inner| async move { inner.times_left(&name).await })
    }

    fn line_of(&self, _session: &SessionId, name: &Name) -> Work<Result<Queue>> {
        let name = name.clone();
        self.work(|inner| async move { inner.read_queue(&name, None).await })
    }

    fn line_up_to(&self, _session: &SessionId, claim: &ClaimRef) -> Work<Result<Queue>> {
        let claim = claim.clone();
        self.work(|inner| async move { inner.queue_up_to(&claim).await })
    }

    fn contains(&self, name: &Name, keys: Vec<Key>) -> Work<Result<bool>> {
        let name = name.clone();
        self.work(|inner| async move { inner.contains(&name, &keys).await })
    }

    fn exit(&self, name: &Name, key: &Key) -> Work<Result<()>> {
        Box::pin(self.exit_checked(name, key).map_ok(drop))
    }

    fn exit_checked(&self, name: &Name, key: &Key) -> Work<Result<Left>> {
        let (name, key) = (name.clone(), Key::clone(key));
        self.work(|inner| async move { inner.exit(&name, &key).await })
    }

    fn revoke(&self, name: &Name, key: &Key) -> Work<Result<()>> {
        let (name, key) = (name.clone(), Key::clone(key));
        self.work(|inner| async move { inner.revoke(&name, &key).await })
    }

    fn gone(&self, _name: &Name, key: &Key, _own: &Key, stamp: u64) -> Work<()> {
        let key = Key::clone(key);
        self.work(|inner| async move { inner.gone(&key, stamp).await })
    }

    fn any_gone(&self, name: &Name, keys: &[Key], own: &Key, stamp: u64) -> Work<()> {
        let (name, keys, own) = (name.clone(), keys.to_vec(), Key::clone(own));
        self.work(|inner| async move { inner.any_gone(&name, &keys, &own, stamp).await })
    }

    fn moved(&self, _name: &Name, key: &Key, _own: &Key, stamp: u64) -> Work<()> {
        let key = Key::clone(key);
        self.work(|inner| async move { inner.changed(split_id(&key).0, stamp).await })
    }

    fn announce(&self, _session: &SessionId, claim: &Claim, key: &Key) -> Work<()> {
        let (claim, key) = (claim.id, Key::clone(key));
        self.work(|inner| async move { inner.announce(split_id(&key).0, claim).await })
    }

    fn owned(&self, session: &SessionId) -> Work<Result<Vec<Owned>>> {
        let lease = lease(session);
        self.work(|inner| async move { inner.owned(lease).await })
    }

    fn names(&self, prefix: &str, after: Option<&Name>, limit: usize) -> Work<Result<Vec<Name>>> {
        let (prefix, after) = (prefix.to_owned(), after.cloned());
        self.work(|inner| async move { inner.names(&prefix, after.as_ref(), limit).await })
    }

    fn upset(&self, session: &SessionId) -> Work<()> {
        let lease = lease(session);
        self.work(|inner| async move { inner.watch_session(lease).await })
    }

    fn setting(&self, change: Option<Swap>) -> Work<Result<Option<String>>> {
        self.work(|inner| async move { setting::setting(&inner.connection, change).await })
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        Some(self.0.connection.clone())
    }

    fn name_warning(&self, name: &Name) -> Option<Finding> {
        self.0.connection.keys.name_warning(name)
    }

    fn examine(&self) -> Work<Result<Vec<Finding>>> {
        self.work(|inner| async move { inner.connection.examine().await })
    }
}
