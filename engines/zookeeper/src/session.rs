//! A session: a connection that the library makes anew as long as the servers keep the session, and what is known of the
//! contenders that we have put in line under it.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use leasehold_core::credentials::Login;
use leasehold_core::kit::ordered::Key;
use leasehold_core::kit::ordered::store::SessionId;
use leasehold_core::{Claim, ClaimId, Name, Token};
use tokio::sync::{Notify, watch};
use zookeeper_client::{Acls, Client, EventType, OneshotWatcher, SessionState};

use crate::batch::Writes;
use crate::budget::Budget;
use crate::node::Share;
use crate::watch::{BLOCKER_BYTES_MAX, OWN_BYTES_MAX, Reservation, WatchBudget};

/// A session.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) id: SessionId,
    pub(crate) client: Client,
    /// The latest login that was added after a denied request.
    pub(crate) added_login: Mutex<Option<Login>>,
    /// How long the servers keep it, for sure, after a heartbeat.
    pub(crate) granted: Duration,
    pub(crate) writes: Writes,
    /// Room for watches on its own contenders.
    pub(crate) own_watches: WatchBudget,
    /// Room for watches on the contenders that block its waiters.
    pub(crate) blocker_watches: WatchBudget,
    own: Mutex<LocalClaims>,
    /// Told when the end of one of our contenders has been tried.
    exits: Notify,
    /// Rings when somebody else has done something to one of our contenders.
    bell: watch::Sender<()>,
}

/// Our contenders.
#[derive(Debug, Default)]
struct LocalClaims {
    there: HashMap<ClaimId, Contender>,
    /// The same by lock and number.
    numbered: HashMap<(Name, i32), ClaimId>,
    /// Claims that have been sent and of which nobody knows what came.
    sent: HashSet<ClaimId>,
    budget: Budget,
}

/// One of our contenders.
#[derive(Clone, Debug)]
pub(crate) struct Contender {
    pub(crate) name: Name,
    pub(crate) key: Key,
    pub(crate) token: Token,
    pub(crate) number: i32,
    pub(crate) share: Share,
    /// Whether nobody is before it. That stays so.
    pub(crate) first: bool,
    /// We are about to end it ourselves.
    leaving: bool,
    /// Whether it had been revoked when a watch of it began. `None` if nobody watches it.
    revoked: Option<bool>,
}

impl Contender {
    pub(crate) fn new(claim: &Claim, key: Key, token: Token, number: i32) -> Self {
        let (name, share) = (claim.name.clone(), Share::of(claim));
        Self { name, key, token, number, share, first: false, leaving: false, revoked: None }
    }
}

impl LocalClaims {
    fn begin(&mut self, id: ClaimId) -> bool {
        !self.there.contains_key(&id) && self.sent.insert(id)
    }

    fn end(&mut self, id: ClaimId, contender: Option<Contender>) {
        self.sent.remove(&id);
        if let Some(contender) = contender {
            self.numbered.insert((contender.name.clone(), contender.number), id);
            self.there.insert(id, contender);
        } else {
            self.budget.free(id);
        }
    }
}

impl LocalClaims {
    /// The claim right behind one that is the first, if that is ours as well. Numbers stop at the highest, and then some are given
    /// to several: those do not say who is next.
    fn next_of(&self, first: &Contender) -> Option<&ClaimId> {
        let next = first.number.checked_add(1).filter(|next| first.first && (1..i32::MAX).contains(next))?;
        self.numbered.get(&(first.name.clone(), next))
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
            exits: Notify::new(),
            bell: watch::Sender::new(()),
        }
    }

    fn own(&self) -> MutexGuard<'_, LocalClaims> {
        // Each change of it is a single one.
        self.own.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A claim is about to be sent; `false` if it may have been before.
    pub(crate) fn begin(&self, id: ClaimId) -> bool {
        self.own().begin(id)
    }

    /// Gives access to the room for this session's nodes.
    pub(crate) fn budget<T>(&self, change: impl FnOnce(&mut Budget) -> T) -> T {
        change(&mut self.own().budget)
    }

    /// It is known what came of it: this contender, or nothing.
    pub(crate) fn end(&self, id: ClaimId, contender: Option<Contender>) {
        self.own().end(id, contender);
    }

    /// One of our contenders.
    pub(crate) fn contender(&self, id: ClaimId) -> Option<Contender> {
        self.own().there.get(&id).cloned()
    }

    /// The token of one of our contenders.
    pub(crate) fn token(&self, id: ClaimId) -> Option<Token> {
        self.own().there.get(&id).map(|contender| contender.token)
    }

    /// If this is a contender of ours, it is the first in its line.
    pub(crate) fn is_first(&self, id: ClaimId) {
        if let Some(contender) = self.own().there.get_mut(&id) {
            contender.first = true;
        }
    }

    /// If this is a contender of ours, we are about to end it: and if the next one is ours as well, which that is.
    pub(crate) fn leave(&self, id: ClaimId) -> Option<Option<(ClaimId, Key)>> {
        let mut own = self.own();
        own.sent.remove(&id);
        let contender = own.there.get_mut(&id)?;
        contender.leaving = true;
        let contender = contender.clone();
        let next = own.next_of(&contender);
        let next = next.and_then(|id| own.there.get(id).map(|next| (*id, next.key.clone())));
        Some(next)
    }

    /// The end of this contender has been tried: it is forgotten, or stays for now.
    pub(crate) fn has_tried(&self, id: ClaimId) {
        if let Some(contender) = self.own().there.get_mut(&id) {
            contender.leaving = false;
        }
        self.exits.notify_waiters();
    }

    /// If this was a contender of ours, it is gone; whether we have not ended it ourselves.
    pub(crate) fn forget(&self, id: ClaimId) -> bool {
        let mut own = self.own();
        let Some(contender) = own.there.remove(&id) else { return false };
        own.budget.free(id);
        own.numbered.remove(&(contender.name, contender.number));
        !contender.leaving
    }

    /// Whether a contender of ours is the first, as far as is known or is about to be: if the one just before it is ours
    /// and we are ending that, the answer to this will tell.
    pub(crate) async fn comes_first(&self, id: ClaimId) -> bool {
        loop {
            let exit = self.exits.notified();
            {
                let own = self.own();
                let Some(contender) = own.there.get(&id) else { return false };
                if contender.first {
                    return true;
                }
                let before = own.numbered.get(&(contender.name.clone(), contender.number.wrapping_sub(1)));
                if !before.and_then(|before| own.there.get(before)).is_some_and(|before| before.leaving) {
                    return false;
                }
            }
            exit.await;
        }
    }

    /// Whether this contender of ours has been revoked. `None` if nobody watches it yet, and the caller shall.
    pub(crate) fn is_revoked(&self, id: ClaimId) -> Option<bool> {
        self.own().there.get(&id)?.revoked
    }

    /// Watches one of our contenders, so that we hear at once if somebody else revokes or ends it.
    pub(crate) fn watch(
        self: &Arc<Self>,
        id: ClaimId,
        watcher: OneshotWatcher,
        reservation: Reservation,
        revoked: bool,
    ) {
        // If it is not known, we have ended it meanwhile, or will.
        let Some(()) = self.own().there.get_mut(&id).map(|contender| contender.revoked = Some(revoked))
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
                // The session is over, and tells that itself.
                _ => false,
            };
            if by_others {
                session.bell.send_replace(());
            }
        });
    }

    /// We are about to write to one of our contenders, which ends its watch: that is no news. The next sweep reads it again.
    pub(crate) fn will_write(&self, id: ClaimId) {
        self.unwatch(id);
    }

    /// A watch has ended; whether it was counted on.
    fn unwatch(&self, id: ClaimId) -> bool {
        self.own().there.get_mut(&id).is_some_and(|contender| contender.revoked.take().is_some())
    }

    /// Resolves when the session is over, or somebody else has done something to one of our contenders.
    pub(crate) fn upset(&self) -> impl Future<Output = ()> + Send + use<> {
        let (mut state, mut bell) = (self.client.state_watcher(), self.bell.subscribe());
        let over = self.is_over();
        async move {
            if over {
                return;
            }
            tokio::select! {
                () = terminal(&mut state) => {}
                // The bell is the session's: when it is gone, so is the session.
                _ = bell.changed() => {}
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
pub(crate) async fn terminal(state: &mut zookeeper_client::StateWatcher) {
    while !state.changed().await.is_terminated() {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_that_others_may_have_says_of_nobody_that_he_is_next() {
        let mut own = LocalClaims::default();
        let token = Token::new(7).unwrap();
        let mut next_of = |number: i32| {
            for (id, number) in [(1, number), (2, number.wrapping_add(1))] {
                let key = format!("/m/lock-{number:010}").into();
                let mut contender = Contender::new(&crate::node::tests::claim(1, 1), key, token, number);
                contender.first = id == 1;
                own.end(ClaimId(id), Some(contender));
            }
            own.next_of(&own.there[&ClaimId(1)]).copied()
        };
        assert_eq!([next_of(0), next_of(7), next_of(i32::MAX - 2)], [Some(ClaimId(2)); 3]);
        assert_eq!([next_of(i32::MAX - 1), next_of(i32::MAX), next_of(i32::MIN), next_of(-2)], [None; 4]);
    }

    #[test]
    fn what_has_been_sent_or_stands_is_not_sent_again() {
        let (mut own, id) = (LocalClaims::default(), ClaimId(1));
        assert!(own.begin(id) && !own.begin(id));
        own.end(id, None);
        assert!(own.begin(id), "nothing came of it");
        let (claim, token) = (crate::node::tests::claim(1, 1), Token::new(7).unwrap());
        own.end(id, Some(Contender::new(&claim, "/m/lock-0000000000".into(), token, 0)));
        assert!(!own.begin(id), "it stands, though nobody may know yet how");
    }
}
