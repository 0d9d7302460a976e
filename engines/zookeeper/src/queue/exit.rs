//! Deletes and revokes contenders, and detects when another client has deleted or revoked one of this
//! client's.

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::future::join;
use futures_util::stream;
use leasehold_core::engine::Left;
use leasehold_core::kit::ordered::store::SessionId;
use leasehold_core::kit::ordered::{Key, Owned, Queue};
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Claim, ClaimId, ClaimRef, Name, Result};
use zookeeper_client::{Error as Cause, MultiWriteError};

use crate::error::{self, Request};
use crate::queue::batch::{Delete, delete_behind};
use crate::queue::path_budget::PathBudget;
use crate::queue::session::Session;
use crate::queue::state::Inner;
use crate::queue::watch_budget::Reservation;
use crate::schema::node;
use crate::schema::record::{self, Record};

/// The most concurrent reads when `owned` checks a session's nodes for revocation.
const REQUESTS_AT_A_TIME: usize = 64;

/// A guard that marks one of this client's contenders as being deleted, until the guard is dropped.
struct Leaving {
    session: Arc<Session>,
    id: ClaimId,
    /// The next contender in the queue, if it is in the same session and the one being deleted is at the head.
    next: Option<(ClaimId, Key)>,
}

impl Drop for Leaving {
    fn drop(&mut self) {
        self.session.end_delete(self.id);
    }
}

impl Inner {
    pub(crate) async fn exit(&self, name: &Name, key: &Key) -> Result<Left> {
        let id = node::id_of(key);
        let Some(leaving) = id.and_then(|id| self.begin_delete(id)) else {
            return Ok(self
                .delete(&*self.any_session().await?, Delete { key: key.clone(), next: None })
                .await?
                .0);
        };
        // When deleting the head of the queue, check in the same transaction that its successor exists. If so, the
        // successor is the new head, and need not list the queue.
        let next = leaving.next.as_ref().map(|(_, key)| key.clone());
        let (left, next_exists) = self.delete(&leaving.session, Delete { key: key.clone(), next }).await?;
        self.record_deletion(name, leaving.id);
        leaving.next.iter().filter(|_| next_exists).for_each(|(next, _)| leaving.session.mark_first(*next));
        leaving.session.forget(leaving.id);
        Ok(left)
    }

    /// Deletes a waiter's node if all `blockers`, the contenders that keep it waiting, still exist. Otherwise the
    /// waiter may have been granted the lock, so this keeps its node and returns the queue.
    pub(crate) async fn withdraw(
        &self,
        session: &SessionId,
        claim: &ClaimRef,
        key: &Key,
        blockers: &[Key],
    ) -> Result<Option<Queue>> {
        let session = self.session(session)?;
        if blockers.is_empty() {
            return self.queue_up_to(&session, claim).await.map(Some);
        }
        let _leaving = self.begin_delete(claim.id);
        // Read the queue in the same round trip. If the delete fails, the claim may have been granted, and the lock
        // would sit idle during a separate read.
        let (deleted, queue) =
            join(delete_behind(&session.client, key, blockers), self.queue(&session.client, &claim.name))
                .await;
        match deleted {
            Ok(()) => {
                session.forget(claim.id);
                Ok(None)
            }
            Err(MultiWriteError::OperationFailed { source: Cause::NoNode, .. }) => queue.map(Some),
            // Checking a blocker needs permission to read it, which another user's ACL denies. Delete the node without
            // the checks.
            Err(MultiWriteError::OperationFailed { source: Cause::NoAuth, .. }) => {
                self.exit(&claim.name, key).await.map(|_| None)
            }
            Err(failed) => Err(error::request(Request { operation: "release", path: key }, failed.into())),
        }
    }

    /// Deletes a contender. Returns whether it was already missing, and whether `delete.next` existed at the deletion.
    async fn delete(&self, session: &Session, delete: Delete) -> Result<(Left, bool)> {
        let key = delete.key.clone();
        match session.writes.delete(delete).await {
            Ok(next_exists) => Ok((Left::Done, next_exists)),
            Err(Cause::NoNode) => Ok((Left::Missing, false)),
            Err(cause) => Err(error::request(Request { operation: "release", path: &key }, cause)),
        }
    }

    /// Marks a contender as being deleted until the result is dropped. `None` if it does not belong to this client.
    fn begin_delete(&self, id: ClaimId) -> Option<Leaving> {
        let sessions = self.sessions.lock().unpoisoned();
        let owner = |session: &Arc<Session>| Some((Arc::clone(session), session.begin_delete(id)?));
        let (session, next) = sessions.values().find_map(owner)?;
        Some(Leaving { session, id, next })
    }

    /// If the deleted contender `id` was this client's and at the head of its queue, records that no contender up to
    /// its sequence number remains.
    pub(crate) fn record_deletion(&self, name: &Name, id: ClaimId) {
        let contender = self.sessions.lock().unpoisoned().values().find_map(|session| session.contender(id));
        if let Some(contender) = contender.filter(|contender| contender.first) {
            self.locks.lock().unpoisoned().record_release(name, contender.number, contender.token);
        }
    }

    pub(crate) async fn revoke(&self, key: &Key) -> Result<()> {
        let session = self.any_session().await?;
        let failed = |cause| error::request(Request { operation: "revoke", path: key }, cause);
        loop {
            let (data, stat) = match session.client.get_data(key).await {
                Ok(read) => read,
                Err(Cause::NoNode) => return Ok(()),
                Err(cause) => return Err(failed(cause)),
            };
            // There is nothing to do if it is revoked already, or its data is not a leasehold record.
            let Some(data) = Record::read(&data).filter(|data| !data.revoked) else { return Ok(()) };
            match session.client.set_data(key, &data.revoked().write(), Some(stat.version)).await {
                Ok(_) | Err(Cause::NoNode) => return Ok(()),
                Err(Cause::BadVersion) => {}
                Err(cause) => return Err(failed(cause)),
            }
        }
    }

    /// Marks a granted permit in its node, which triggers the watch of the next waiter. Failures are ignored.
    pub(crate) async fn announce(&self, session: &SessionId, claim: &Claim, key: &Key) {
        let Ok(session) = self.session(session) else { return };
        session.will_write(claim.id);
        // Write only if the node is unchanged (version 0), so that this write cannot undo a revocation.
        drop(session.client.set_data(key, &Record::of(claim).granted().write(), Some(0)).await);
    }

    /// The periodic *sweep*: lists the session's contenders, and finds out which are revoked. It also watches those that
    /// fit into the watch budget, and frees the path budget of nodes that no longer exist.
    pub(crate) async fn owned(&self, id: &SessionId) -> Result<Vec<Owned>> {
        let session = self.session(id)?;
        let top = self.keys.top();
        let sweep = session.budget(PathBudget::start_sweep);
        session.writes.wait_for_creates().await;
        let listed = session.client.list_ephemerals(top).await;
        let paths =
            listed.map_err(|cause| error::request(Request { operation: "sweep", path: top }, cause))?;
        let ids = paths.iter().filter_map(|path| node::id_of(path)).collect();
        session.budget(|budget| budget.finish_sweep(sweep, &ids));
        let (mut owned, mut to_watch, mut unwatched) = (Vec::new(), Vec::new(), Vec::new());
        for path in paths {
            let (Some((name, _)), Some(id)) = (self.keys.split(&path), node::id_of(&path)) else { continue };
            let contender = Owned { name, key: path.into(), id, token: None, revoked: false };
            if let Some(revoked) = session.is_revoked(id) {
                // The node's watch has not fired, so the cached `revoked` still applies.
                owned.push(Owned { revoked, ..contender });
            } else if let Some(reservation) = session.own_watches.try_reserve(&contender.key) {
                to_watch.push((contender, reservation));
            } else {
                unwatched.push(contender);
            }
        }
        let mut read: Vec<_> = stream::iter(to_watch)
            .map(|(contender, reservation)| read_and_watch(&session, contender, reservation))
            .buffer_unordered(REQUESTS_AT_A_TIME)
            .collect()
            .await;
        let paths: Vec<_> = unwatched.iter().map(|contender| contender.key.to_string()).collect();
        let nodes = self.read(&session.client, &paths).await?;
        read.extend(unwatched.into_iter().zip(nodes.into_iter().map(|node| Ok(is_revoked(&node?.0)))));
        for (contender, revoked) in read {
            match revoked {
                Ok(revoked) => owned.push(Owned { revoked, ..contender }),
                Err(Cause::NoNode) => {}
                Err(cause) => {
                    return Err(error::request(Request { operation: "sweep", path: &contender.key }, cause));
                }
            }
        }
        Ok(owned)
    }
}

/// Reads whether one of the session's contenders is revoked, and watches it from now on.
async fn read_and_watch(
    session: &Arc<Session>,
    contender: Owned,
    reservation: Reservation,
) -> (Owned, Result<bool, Cause>) {
    let revoked = session.client.get_and_watch_data(&contender.key).await.map(|(data, _, watcher)| {
        let revoked = is_revoked(&data);
        session.watch(contender.id, watcher, reservation, revoked);
        revoked
    });
    (contender, revoked)
}

fn is_revoked(data: &[u8]) -> bool {
    data == record::CURATOR_REVOKE || Record::read(data).is_some_and(|record| record.revoked)
}
