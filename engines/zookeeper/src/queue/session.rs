//! A ZooKeeper session, and what this client knows about the session's contenders. The library reconnects by itself
//! until the session ends.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use leasehold_core::credentials::Login;
use leasehold_core::kit::ordered::Key;
use leasehold_core::kit::ordered::store::SessionId;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Claim, ClaimId, Name, Token};
use tokio::sync::{Notify, watch};
use zookeeper_client::{Acls, Client, EventType, OneshotWatcher, SessionState};

use crate::queue::batch::Writes;
use crate::queue::path_budget::PathBudget;
use crate::queue::watch_budget::{BLOCKER_BYTES_MAX, OWN_BYTES_MAX, Reservation, WatchBudget};
use crate::schema::node::Share;

#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) id: SessionId,
    pub(crate) client: Client,
    /// The latest login that was added after a denied request.
    pub(crate) added_login: Mutex<Option<Login>>,
    /// How long a holder can rely on the session after a heartbeat: the session's timeout minus the
    /// [margin](crate::queue::state::safety_margin).
    pub(crate) granted: Duration,
    pub(crate) writes: Writes,
    /// The byte budget for watches on this session's own contenders.
    pub(crate) own_watches: WatchBudget,
    /// The byte budget for watches on the contenders that block this session's waiters.
    pub(crate) blocker_watches: WatchBudget,
    own: Mutex<LocalClaims>,
    /// Notified when a request to delete one of the session's contenders has succeeded or failed.
    delete_ended: Notify,
    /// Signals that another client has changed or deleted one of the session's contenders.
    external_changes: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct LocalClaims {
    stored: HashMap<ClaimId, Contender>,
    /// An index of `stored` by lock and sequence number.
    by_number: HashMap<(Name, i32), ClaimId>,
    /// The claims whose create is in flight or had an unknown outcome.
    pending: HashSet<ClaimId>,
    budget: PathBudget,
}

/// A contender that this session has created.
#[derive(Clone, Debug)]
pub(crate) struct Contender {
    pub(crate) name: Name,
    pub(crate) key: Key,
    pub(crate) token: Token,
    pub(crate) number: i32,
    pub(crate) share: Share,
    /// Whether the contender is known to be at the head of its queue. It stays there, because others join at the back.
    pub(crate) first: bool,
    /// Whether this client's request to delete the node is in flight.
    leaving: bool,
    /// Whether the contender was already revoked when the watch on its node was set. `None` if there is no watch.
    revoked: Option<bool>,
}

impl Contender {
    pub(crate) fn new(claim: &Claim, key: Key, token: Token, number: i32) -> Self {
        let (name, share) = (claim.name.clone(), Share::of(claim));
        Self { name, key, token, number, share, first: false, leaving: false, revoked: None }
    }
}

impl LocalClaims {
    fn begin_create(&mut self, id: ClaimId) -> bool {
        !self.stored.contains_key(&id) && self.pending.insert(id)
    }

    fn end_create(&mut self, id: ClaimId, contender: Option<Contender>) {
        self.pending.remove(&id);
        if let Some(contender) = contender {
            self.by_number.insert((contender.name.clone(), contender.number), id);
            self.stored.insert(id, contender);
        } else {
            self.budget.free(id);
        }
    }

    /// The claim of this session whose sequence number directly follows that of `first`, and which is therefore its
    /// successor. Returns `None` unless `first` is known to be at the head of its queue. Also returns `None` once the
    /// numbers have wrapped, because they can then repeat.
    fn successor(&self, first: &Contender) -> Option<&ClaimId> {
        let next = first.number.checked_add(1).filter(|next| first.first && (1..i32::MAX).contains(next))?;
        self.by_number.get(&(first.name.clone(), next))
    }
}

impl Session {
    pub(crate) fn new(client: Client, granted: Duration, acls: Acls<'static>) -> Self {
        Self {
            id: client.session_id().to_string().into(),
            writes: Writes::new(&client, acls),
            client,
            added_login: Mutex::default(),
            granted,
            own_watches: WatchBudget::new(OWN_BYTES_MAX),
            blocker_watches: WatchBudget::new(BLOCKER_BYTES_MAX),
            own: Mutex::default(),
            delete_ended: Notify::new(),
            external_changes: watch::Sender::new(()),
        }
    }

    fn own(&self) -> MutexGuard<'_, LocalClaims> {
        self.own.lock().unpoisoned()
    }

    /// Records the start of a create. Returns `false` if the claim may already have a node.
    pub(crate) fn begin_create(&self, id: ClaimId) -> bool {
        self.own().begin_create(id)
    }

    /// Runs `change` on the budget that limits the total path length of this session's nodes.
    pub(crate) fn budget<T>(&self, change: impl FnOnce(&mut PathBudget) -> T) -> T {
        change(&mut self.own().budget)
    }

    /// Records the outcome of a create. `None` means that it was certainly not applied.
    pub(crate) fn end_create(&self, id: ClaimId, contender: Option<Contender>) {
        self.own().end_create(id, contender);
    }

    pub(crate) fn contender(&self, id: ClaimId) -> Option<Contender> {
        self.own().stored.get(&id).cloned()
    }

    pub(crate) fn token(&self, id: ClaimId) -> Option<Token> {
        self.own().stored.get(&id).map(|contender| contender.token)
    }

    /// Records that a contender is at the head of its queue. Does nothing for a contender of another session.
    pub(crate) fn mark_first(&self, id: ClaimId) {
        if let Some(contender) = self.own().stored.get_mut(&id) {
            contender.first = true;
        }
    }

    /// Marks a contender as being deleted, and returns its [successor](LocalClaims::successor) if that is known. The
    /// outer `None` means that the contender is not in this session.
    pub(crate) fn begin_delete(&self, id: ClaimId) -> Option<Option<(ClaimId, Key)>> {
        let mut own = self.own();
        own.pending.remove(&id);
        let contender = own.stored.get_mut(&id)?;
        contender.leaving = true;
        let contender = contender.clone();
        let next = own.successor(&contender);
        let next = next.and_then(|id| own.stored.get(id).map(|next| (*id, next.key.clone())));
        Some(next)
    }

    /// Records that a delete is no longer in flight, whatever its outcome.
    pub(crate) fn end_delete(&self, id: ClaimId) {
        if let Some(contender) = self.own().stored.get_mut(&id) {
            contender.leaving = false;
        }
        self.delete_ended.notify_waiters();
    }

    /// Forgets a deleted contender. Returns whether it was this session's and was deleted by another client.
    pub(crate) fn forget(&self, id: ClaimId) -> bool {
        let mut own = self.own();
        let Some(contender) = own.stored.remove(&id) else { return false };
        own.budget.free(id);
        own.by_number.remove(&(contender.name, contender.number));
        !contender.leaving
    }

    /// Whether a contender is known to be at the head of its queue. If this session is deleting the contender's
    /// predecessor, waits for the result of that delete.
    pub(crate) async fn is_head(&self, id: ClaimId) -> bool {
        loop {
            let exit = self.delete_ended.notified();
            {
                let own = self.own();
                let Some(contender) = own.stored.get(&id) else { return false };
                if contender.first {
                    return true;
                }
                let before = own.by_number.get(&(contender.name.clone(), contender.number.wrapping_sub(1)));
                if !before.and_then(|before| own.stored.get(before)).is_some_and(|before| before.leaving) {
                    return false;
                }
            }
            exit.await;
        }
    }

    /// Whether a watched contender is revoked. Returns `None` if it has no watch, in which case the caller must read
    /// its node.
    pub(crate) fn is_revoked(&self, id: ClaimId) -> Option<bool> {
        self.own().stored.get(&id)?.revoked
    }

    /// Watches a contender, to notify its holder at once if another client revokes or deletes it.
    pub(crate) fn watch(
        self: &Arc<Self>,
        id: ClaimId,
        watcher: OneshotWatcher,
        reservation: Reservation,
        revoked: bool,
    ) {
        // Do not watch a contender that is missing from `stored`. It is either deleted already, or an orphan that the
        // periodic cleanup deletes.
        let Some(()) = self.own().stored.get_mut(&id).map(|contender| contender.revoked = Some(revoked))
        else {
            return;
        };
        let session = Arc::downgrade(self);
        tokio::spawn(async move {
            let event = watcher.changed().await;
            drop(reservation);
            let Some(session) = session.upgrade() else { return };
            let by_others = match event.event_type {
                EventType::NodeDeleted => session.forget(id),
                EventType::NodeDataChanged => session.unwatch(id),
                // The state watcher reports the end of the session.
                _ => false,
            };
            if by_others {
                session.external_changes.send_replace(());
            }
        });
    }

    /// Call this before writing to one of this session's contenders, so that the write is not reported as a change by
    /// another client. The next sweep of the session's nodes sets a new watch.
    pub(crate) fn will_write(&self, id: ClaimId) {
        self.unwatch(id);
    }

    /// Marks a contender as unwatched, and returns whether it was watched.
    fn unwatch(&self, id: ClaimId) -> bool {
        self.own().stored.get_mut(&id).is_some_and(|contender| contender.revoked.take().is_some())
    }

    /// Resolves when the session ends, or another client changes or deletes a watched contender.
    pub(crate) fn changed(&self) -> impl Future<Output = ()> + Send + use<> {
        let (mut state, mut external_changes) =
            (self.client.state_watcher(), self.external_changes.subscribe());
        let over = self.is_over();
        async move {
            if over {
                return;
            }
            tokio::select! {
                () = session_end(&mut state) => {}
                // This also resolves if the session is dropped.
                _ = external_changes.changed() => {}
            }
        }
    }

    pub(crate) fn is_over(&self) -> bool {
        self.client.state().is_terminated()
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.client.state() == SessionState::SyncConnected
    }
}

/// Resolves when a session is over.
pub(crate) async fn session_end(state: &mut zookeeper_client::StateWatcher) {
    while !state.changed().await.is_terminated() {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrapped_numbers_identify_no_successor() {
        let mut own = LocalClaims::default();
        let token = Token::new(7).unwrap();
        let mut successor = |number: i32| {
            for (id, number) in [(1, number), (2, number.wrapping_add(1))] {
                let key = format!("/m/lock-{number:010}").into();
                let mut contender =
                    Contender::new(&crate::schema::node::tests::claim(1, 1), key, token, number);
                contender.first = id == 1;
                own.end_create(ClaimId(id), Some(contender));
            }
            own.successor(&own.stored[&ClaimId(1)]).copied()
        };
        assert_eq!([successor(0), successor(7), successor(i32::MAX - 2)], [Some(ClaimId(2)); 3]);
        assert_eq!(
            [successor(i32::MAX - 1), successor(i32::MAX), successor(i32::MIN), successor(-2)],
            [None; 4]
        );
    }

    #[test]
    fn a_claim_that_may_have_a_node_is_not_created_again() {
        let (mut own, id) = (LocalClaims::default(), ClaimId(1));
        assert!(own.begin_create(id) && !own.begin_create(id));
        own.end_create(id, None);
        assert!(own.begin_create(id), "the create was not applied");
        let (claim, token) = (crate::schema::node::tests::claim(1, 1), Token::new(7).unwrap());
        own.end_create(id, Some(Contender::new(&claim, "/m/lock-0000000000".into(), token, 0)));
        assert!(!own.begin_create(id), "its node exists");
    }
}
