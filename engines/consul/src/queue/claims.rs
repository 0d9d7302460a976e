//! The registry of the claims that this client has, or may have, in Consul, by session.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};

use hashbrown::{HashMap, HashSet};
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Claim, ClaimId, Moment, Name};

use super::plan::Successor;
use crate::wire::view::{Admitted, QueueKey, View, parse_key};

/// Where a claim was stored when this client last saw it. Knowing this lets a removal skip reading the queue.
#[derive(Debug, Clone)]
pub(crate) enum Stored {
    Unknown,
    /// The claim is in this queue key.
    Queued(QueueKey),
    /// The claim is in the lock key, and this is the last view of its lock.
    Owner(Arc<View>),
    /// In the lock key, according to a notification. The notification also listed these waiters as next in the queue.
    AdmittedOwner(Vec<Successor>),
}

/// What this client knows about one of its claims.
#[derive(Debug)]
struct LocalClaim {
    name: Name,
    weight: u32,
    capacity: u32,
    /// The number in the name of its queue key, if it has had such a key. Numbers are reused, because Consul keeps a
    /// tombstone for each deleted key for a while, and scans all tombstones when it reads a queue.
    slot: Option<u32>,
    /// Set if a request for the claim had an unknown outcome. Consul may apply that request until this time, so the
    /// claim is remembered until then.
    in_doubt: Option<Moment>,
    stored: Stored,
    /// Its token, once this client has learned of its admission.
    token: Option<u64>,
    /// Whether the claim has been seen with no waiter ahead of it.
    is_first: bool,
    /// Whether it *barged*: it acquired the lock key while other claims were queued. It may then have been moved back
    /// into the queue.
    barged: bool,
}

impl LocalClaim {
    fn new(claim: &Claim) -> Self {
        let Claim { name, weight, capacity, .. } = claim.clone();
        let (slot, in_doubt, stored, token) = (None, None, Stored::Unknown, None);
        Self { name, weight, capacity, slot, in_doubt, stored, token, is_first: false, barged: false }
    }

    fn to_sent(&self, claim: ClaimId) -> SentClaim {
        let Self { slot, in_doubt, barged, .. } = *self;
        SentClaim { claim, name: self.name.clone(), slot, in_doubt, barged }
    }
}

#[derive(Debug, Default)]
struct Session {
    claims: HashMap<ClaimId, LocalClaim>,
    slots: HashMap<Name, HashSet<u32>>,
    released: Released,
}

/// The most released keys that are remembered between two sweeps. Beyond that, the next sweep reads all keys.
const KEYS_MAX: usize = 100_000;

/// The released keys that a session's next sweep has to recheck, in case a snapshot restore has brought them back.
#[derive(Debug, Default)]
pub(crate) struct Released {
    /// The keys of the claims that have ended since the last checkpoint.
    pub(crate) keys: HashSet<String>,
    /// The index at which the checkpoint key was last written, or 0.
    pub(crate) checkpoint: u64,
    /// Whether the next sweep has to read all keys under the prefix.
    pub(crate) scan: bool,
}

impl Released {
    pub(crate) fn add(&mut self, keys: impl IntoIterator<Item = String>) {
        self.keys.extend(keys);
        if self.keys.len() > KEYS_MAX {
            (self.keys, self.scan) = (HashSet::new(), true);
        }
    }

    /// Takes the pending work, and leaves only the checkpoint's index in `self`.
    pub(crate) fn take(&mut self) -> Self {
        std::mem::replace(self, Self { checkpoint: self.checkpoint, ..Self::default() })
    }

    pub(crate) fn merge(&mut self, taken: Self) {
        self.checkpoint = taken.checkpoint;
        self.scan |= taken.scan;
        self.add(taken.keys);
    }
}

/// This client's claims, by session.
#[derive(Debug, Default)]
pub(crate) struct LocalClaims(Mutex<HashMap<Arc<str>, Session>>);

/// A claim that this client has sent to Consul, and that may therefore be stored there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SentClaim {
    pub(crate) claim: ClaimId,
    pub(crate) name: Name,
    pub(crate) slot: Option<u32>,
    pub(crate) in_doubt: Option<Moment>,
    pub(crate) barged: bool,
}

impl LocalClaims {
    fn lock(&self) -> MutexGuard<'_, HashMap<Arc<str>, Session>> {
        self.0.lock().unpoisoned()
    }

    /// Registers a new session.
    pub(crate) fn open(&self, session: &Arc<str>) {
        self.lock().insert(Arc::clone(session), Session::default());
    }

    /// Forgets a session and its claims.
    pub(crate) fn close(&self, session: &str) {
        self.lock().remove(session);
    }

    /// Whether a session belongs to this client.
    pub(crate) fn has(&self, session: &str) -> bool {
        self.lock().contains_key(session)
    }

    pub(crate) fn has_sessions(&self) -> bool {
        !self.lock().is_empty()
    }

    /// Reads or changes a claim. `None` if the claim does not belong to this client.
    fn with<T>(&self, session: &str, claim: ClaimId, with: impl FnOnce(&mut LocalClaim) -> T) -> Option<T> {
        self.lock().get_mut(session)?.claims.get_mut(&claim).map(with)
    }

    /// Registers a claim that is about to be sent, and returns whether it was sent before. `None` if the session has
    /// ended.
    pub(crate) fn begin(&self, session: &str, claim: &Claim) -> Option<bool> {
        let mut all = self.lock();
        let claims = &mut all.get_mut(session)?.claims;
        let known = claims.contains_key(&claim.id);
        claims.entry(claim.id).or_insert_with(|| LocalClaim::new(claim));
        Some(known)
    }

    /// The number in the name of the claim's queue key. The first call assigns the lowest free number.
    pub(crate) fn slot(&self, session: &str, claim: ClaimId) -> Option<u32> {
        let mut all = self.lock();
        let session = all.get_mut(session)?;
        let local = session.claims.get_mut(&claim)?;
        if local.slot.is_none() {
            let taken = session.slots.entry(local.name.clone()).or_default();
            let free = (0..).find(|slot| taken.insert(*slot)).expect("there are more numbers than claims");
            local.slot = Some(free);
        }
        local.slot
    }

    /// Makes the claim choose another number for its queue key, because a key with its current number already exists.
    pub(crate) fn skip_slot(&self, session: &str, claim: ClaimId) {
        self.with(session, claim, |local| local.slot = None);
    }

    /// Records that a request for the claim had an unknown outcome, and that Consul may apply it until the time
    /// `until`.
    pub(crate) fn mark_in_doubt(&self, session: &str, claim: ClaimId, until: Moment) {
        self.with(session, claim, |local| local.in_doubt = Some(until));
    }

    /// Records that the claim acquired the lock key while other claims were queued.
    pub(crate) fn mark_barged(&self, session: &str, claim: ClaimId) {
        self.with(session, claim, |local| local.barged = true);
    }

    /// Reads or changes the record of a session's releases. `None` if the session does not belong to this client.
    pub(crate) fn released<T>(&self, session: &str, with: impl FnOnce(&mut Released) -> T) -> Option<T> {
        self.lock().get_mut(session).map(|session| with(&mut session.released))
    }

    /// If the view's owner is a claim of this client, caches the view, so that the claim's release need not read the
    /// queue.
    pub(crate) fn remember_if_owner(&self, view: &Arc<View>) {
        let Some(owner) = view.owner() else { return };
        self.with(owner.session, owner.record.claim, |local| local.stored = Stored::Owner(Arc::clone(view)));
    }

    /// Caches the queue key that a join has created, unless the claim's admission was reported before the join's reply
    /// arrived.
    pub(crate) fn remember_queue_key(&self, queue_key: &QueueKey) {
        self.with(&queue_key.session, queue_key.record.claim, |local| {
            if local.token.is_none() {
                local.stored = Stored::Queued(queue_key.clone());
            }
        });
    }

    /// Records an admission, if the claim belongs to this client.
    pub(crate) fn admit(&self, key: &str, token: u64, is_owner: bool, successors: &[Successor]) {
        let Some((session, claim)) = parse_key(key) else { return };
        self.with(session, claim, |local| {
            local.token = Some(token);
            if is_owner || local.weight == local.capacity {
                local.stored = Stored::AdmittedOwner(successors.to_vec());
            } else if let Stored::Queued(queue_key) = &mut local.stored {
                (queue_key.index, queue_key.record.held) = (token, true);
            }
        });
    }

    /// Where a claim is stored. After a request with an unknown outcome, the claim may have a second key, so only a
    /// cached view of the whole queue is trusted then.
    pub(crate) fn stored(&self, session: &str, claim: ClaimId) -> Stored {
        let known = |local: &mut LocalClaim| {
            (local.in_doubt.is_none() || matches!(local.stored, Stored::Owner(_)))
                .then(|| local.stored.clone())
        };
        self.with(session, claim, known).flatten().unwrap_or(Stored::Unknown)
    }

    /// Whether the claim is known to have held the lock.
    pub(crate) fn was_held(&self, session: &str, claim: ClaimId) -> bool {
        let held = |local: &mut LocalClaim| local.token.is_some() || matches!(local.stored, Stored::Owner(_));
        self.with(session, claim, held).unwrap_or(false)
    }

    /// Records that no waiter is ahead of the claim. Returns `true` if the claim belongs to this client and was not
    /// marked before.
    pub(crate) fn mark_first(&self, session: &str, claim: ClaimId) -> bool {
        self.with(session, claim, |local| !std::mem::replace(&mut local.is_first, true)).unwrap_or(false)
    }

    pub(crate) fn is_first(&self, session: &str, claim: ClaimId) -> bool {
        self.with(session, claim, |local| local.is_first).unwrap_or(false)
    }

    /// The claim and its token, if this client has learned of its admission.
    pub(crate) fn admitted(&self, session: &str, claim: ClaimId) -> Option<Admitted> {
        let admitted = |local: &mut LocalClaim| {
            Some(Admitted { claim, weight: local.weight, capacity: local.capacity, token: local.token? })
        };
        self.with(session, claim, admitted).flatten()
    }

    /// Forgets a claim that is no longer in Consul, unless Consul may still apply a request for it.
    pub(crate) fn end(&self, session: &str, claim: ClaimId, now: Moment) {
        let mut all = self.lock();
        let Some(session) = all.get_mut(session) else { return };
        let Some(local) = session.claims.get_mut(&claim) else { return };
        (local.stored, local.token) = (Stored::Unknown, None);
        if local.in_doubt.is_some_and(|until| now < until) {
            return;
        }
        if let Some(slot) = local.slot
            && let Some(taken) = session.slots.get_mut(&local.name)
        {
            taken.remove(&slot);
            if taken.is_empty() {
                session.slots.remove(&local.name);
            }
        }
        session.claims.remove(&claim);
    }

    /// The locks on which the session has shared claims (readers or permits).
    pub(crate) fn shared(&self, session: &str) -> BTreeSet<Name> {
        let all = self.lock();
        let claims = all.get(session).into_iter().flat_map(|session| session.claims.values());
        claims.filter(|local| local.weight < local.capacity).map(|local| local.name.clone()).collect()
    }

    /// The session's claims that may be stored in Consul.
    pub(crate) fn all_sent(&self, session: &str) -> Vec<SentClaim> {
        let all = self.lock();
        let claims = all.get(session).into_iter().flat_map(|session| &session.claims);
        claims.map(|(id, local)| local.to_sent(*id)).collect()
    }

    /// Looks up one claim of [`all_sent`](Self::all_sent).
    pub(crate) fn sent(&self, session: &str, claim: ClaimId) -> Option<SentClaim> {
        Some(self.lock().get(session)?.claims.get(&claim)?.to_sent(claim))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use leasehold_core::Meta;

    use super::*;

    pub(crate) fn claim(id: u128) -> Claim {
        Claim {
            name: Name::new("m").unwrap(),
            id: ClaimId(id),
            capacity: 1,
            weight: 1,
            ttl: std::time::Duration::from_secs(10),
            at_least: std::time::Duration::ZERO,
            raise: None,
            meta: Meta::default(),
        }
    }

    #[test]
    fn slots_are_reused_unless_an_outcome_is_unknown() {
        let (claims, session) = (LocalClaims::default(), Arc::from("s"));
        claims.open(&session);
        let slot = |id| {
            assert_eq!(claims.begin("s", &claim(id)), Some(false));
            claims.slot("s", ClaimId(id)).unwrap()
        };
        assert_eq!([slot(1), slot(2), slot(3)], [0, 1, 2]);
        let (before, until) = (Moment::BOOT, Moment::from_nanos(1));
        claims.mark_in_doubt("s", ClaimId(2), until);
        claims.end("s", ClaimId(2), before);
        claims.end("s", ClaimId(1), before);
        assert_eq!(claims.begin("s", &claim(2)), Some(true), "it is still known");
        assert_eq!([slot(4), slot(5)], [0, 3]);
        [3, 4, 5].into_iter().for_each(|id| claims.end("s", ClaimId(id), before));
        let unanswered = SentClaim {
            claim: ClaimId(2),
            name: claim(2).name,
            slot: Some(1),
            in_doubt: Some(until),
            barged: false,
        };
        assert_eq!(claims.all_sent("s"), [unanswered]);
        claims.end("s", ClaimId(2), until);
        assert_eq!((claims.all_sent("s"), slot(6)), (Vec::new(), 0));
        claims.close("s");
        assert!(claims.all_sent("s").is_empty() && !claims.has("s"));
        assert_eq!(claims.begin("s", &claim(7)), None);
    }
}
