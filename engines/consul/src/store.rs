//! Implements [`Store`] for Consul. The methods mostly forward to the operations in `queue`.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryFutureExt;
use leasehold_core::engine::{EngineInfo, Left, Swap};
use leasehold_core::examine::Finding;
use leasehold_core::job::JobStore;
use leasehold_core::kit::Work;
use leasehold_core::kit::detach::detach_on_drop;
use leasehold_core::kit::ordered::store::{Session, SessionId};
use leasehold_core::kit::ordered::{Key, Owned, Queue, Store};
use leasehold_core::{Claim, ClaimRef, Name, Result};

use crate::queue::join::IfBusy;
use crate::queue::state::Inner;
use crate::wire::view;

/// Consul as a store of sessions and queues, on which [`open`](crate::open) builds the engine.
#[derive(Clone)]
pub struct Kv(pub(crate) Arc<Inner>);

impl fmt::Debug for Kv {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Kv").field("api", &self.0.api).field("keys", &self.0.keys).finish_non_exhaustive()
    }
}

impl Store for Kv {
    fn info(&self) -> &EngineInfo {
        &self.0.info
    }

    fn open(&self, ttl: Duration) -> Work<Result<Session>> {
        let inner = Arc::clone(&self.0);
        Box::pin(detach_on_drop(&self.0.runtime, async move { inner.open(ttl).await }))
    }

    fn beat(&self, session: &SessionId) -> Work<Result<Session>> {
        let (inner, session) = (Arc::clone(&self.0), Arc::clone(session));
        Box::pin(async move { inner.beat(&session).await })
    }

    fn reconnect(&self) -> Work<bool> {
        self.0.api.http.pool.close_idle();
        Box::pin(std::future::ready(true))
    }

    fn close(&self, session: &SessionId) -> Work<Result<()>> {
        Box::pin(detach_on_drop(&self.0.runtime, Arc::clone(&self.0).close(Arc::clone(session))))
    }

    fn enter(&self, session: &SessionId, claim: &Claim) -> Work<Result<Queue>> {
        let (inner, session, claim) = (Arc::clone(&self.0), Arc::clone(session), claim.clone());
        Box::pin(async move { inner.enter(&session, &claim, IfBusy::Wait).await })
    }

    fn peek(&self, claim: &Claim) -> Work<Result<Queue>> {
        let (inner, name) = (Arc::clone(&self.0), claim.name.clone());
        Box::pin(async move { inner.peek(&name).await })
    }

    fn try_enter(&self, session: &SessionId, claim: &Claim) -> Work<Result<Queue>> {
        let (inner, session, claim) = (Arc::clone(&self.0), Arc::clone(session), claim.clone());
        Box::pin(async move { inner.enter(&session, &claim, IfBusy::Refuse).await })
    }

    /// Ignores the blockers. An admission changes the waiter's own key, so it is enough to make the removal conditional
    /// on that key.
    fn withdraw(
        &self,
        session: &SessionId,
        claim: &Claim,
        _: &Key,
        _: Vec<Key>,
    ) -> Work<Result<Option<Queue>>> {
        let (inner, session, claim) = (Arc::clone(&self.0), Arc::clone(session), claim.clone());
        Box::pin(async move { inner.withdraw(&session, &claim).await })
    }

    fn line(&self, name: &Name) -> Work<Result<Queue>> {
        let (inner, name) = (Arc::clone(&self.0), name.clone());
        Box::pin(detach_on_drop(&self.0.runtime, async move { inner.poll(&name).await }))
    }

    fn line_up_to(&self, session: &SessionId, claim: &ClaimRef) -> Work<Result<Queue>> {
        match self.0.claims.admitted(session, claim.id) {
            Some(admitted) => {
                let queue = view::admitted_queue(view::key(session, claim.id), &admitted);
                Box::pin(std::future::ready(Ok(queue)))
            }
            None => self.line(&claim.name),
        }
    }

    fn contains(&self, name: &Name, keys: Vec<Key>) -> Work<Result<bool>> {
        let (inner, name) = (Arc::clone(&self.0), name.clone());
        Box::pin(async move { inner.contains(&name, &keys).await })
    }

    fn exit(&self, name: &Name, key: &Key) -> Work<Result<()>> {
        Box::pin(self.exit_checked(name, key).map_ok(drop))
    }

    fn exit_checked(&self, name: &Name, key: &Key) -> Work<Result<Left>> {
        self.0.start_exit(name, key)
    }

    fn revoke(&self, name: &Name, key: &Key) -> Work<Result<()>> {
        let (inner, name, key) = (Arc::clone(&self.0), name.clone(), Arc::clone(key));
        Box::pin(async move { inner.revoke(&name, &key).await })
    }

    fn gone(&self, name: &Name, key: &Key, own: &Key, stamp: u64) -> Work<()> {
        let (inner, name, key, own) = (Arc::clone(&self.0), name.clone(), Arc::clone(key), Arc::clone(own));
        Box::pin(async move { inner.gone(&name, &key, &own, stamp).await })
    }

    /// A waiting permit need not watch for the grant of the waiter ahead of it, because the client that makes room
    /// admits the permit directly.
    fn moved(&self, name: &Name, key: &Key, own: &Key, stamp: u64) -> Work<()> {
        self.gone(name, key, own, stamp)
    }

    fn announce(&self, _session: &SessionId, _claim: &Claim, _key: &Key) -> Work<()> {
        Box::pin(std::future::ready(()))
    }

    fn owned(&self, session: &SessionId) -> Work<Result<Vec<Owned>>> {
        let (inner, session) = (Arc::clone(&self.0), Arc::clone(session));
        Box::pin(async move { inner.owned(&session).await })
    }

    fn names(&self, prefix: &str, after: Option<&Name>, limit: usize) -> Work<Result<Vec<Name>>> {
        let (inner, prefix, after) = (Arc::clone(&self.0), prefix.to_owned(), after.cloned());
        Box::pin(async move { inner.names(&prefix, after.as_ref(), limit).await })
    }

    fn upset(&self, session: &SessionId) -> Work<()> {
        let mut status = self.0.status(session);
        // Count changes from this call on, not from when the future is first polled.
        if let Some(status) = &mut status {
            status.mark_unchanged();
        }
        Box::pin(async move {
            let Some(mut status) = status else { return };
            // The end of the listener counts as a change.
            let _ = status.changed().await;
        })
    }

    fn setting(&self, change: Option<Swap>) -> Work<Result<Option<String>>> {
        let inner = Arc::clone(&self.0);
        Box::pin(async move { inner.setting(change).await })
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        Some(self.0.clone())
    }

    fn name_warning(&self, name: &Name) -> Option<Finding> {
        crate::schema::keys::name_warning(name)
    }

    fn examine(&self) -> Work<Result<Vec<Finding>>> {
        let inner = Arc::clone(&self.0);
        Box::pin(async move { inner.examine().await })
    }
}
