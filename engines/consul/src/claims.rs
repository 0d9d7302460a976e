//! The registry of the claims that this client has, or may have, in Consul, by session.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use hashbrown::{HashMap, HashSet};
use leasehold_core::{Claim, ClaimId, Moment, Name};

use crate::plan::Successor;
use crate::queue::{Seen, of_key};
use crate::restore::Released;

/// A claim that has been let in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Admitted {
    pub(crate) claim: ClaimId,
    pub(crate) weight: u32,
    pub(crate) capacity: u32,
    pub(crate) token: u64,
}

/// A claim.
#[derive(Debug)]
struct LocalClaim {
    name: Name,
    weight: u32,
    capacity: u32,
    /// The number of its key in the line, if it has had one. Numbers are used again, for every key that Consul has ever
    /// had costs it something for a while: it keeps the graves of deleted keys, and walks over all of them to read a line.
    slot: Option<u32>,
    /// A request for it was sent of which nobody knows what became: it may still arrive, so it is not forgotten before this.
    doubt: Option<Moment>,
    /// What was last seen of the resource, if the lock's own key was its place.
    hold: Option<Arc<Seen>>,
    /// Its token, if it was told that it has been let in.
    token: Option<u64>,
    /// The waiters directly behind it, as its predecessor passed them on.
    successors: Vec<Successor>,
    /// It took the lock key while others were queued, so it may have been put back into the queue.
    early: bool,
}

impl LocalClaim {
    fn new(claim: &Claim) -> Self {
        let Claim { name, weight, capacity, .. } = claim.clone();
        let (slot, hold, token) = (None, None, None);
        Self { name, weight, capacity, slot, doubt: None, hold, token, successors: Vec::new(), early: false }
    }

    fn suspect(&self, claim: ClaimId) -> Suspect {
        Suspect { claim, name: self.name.clone(), slot: self.slot, doubt: self.doubt, early: self.early }
    }
}

#[derive(Debug, Default)]
struct Session {
    claims: HashMap<ClaimId, LocalClaim>,
    slots: HashMap<Name, HashSet<u32>>,
    released: Released,
}

/// This client's claims, by session.
#[derive(Debug, Default)]
pub(crate) struct LocalClaims(Mutex<HashMap<Arc<str>, Session>>);

/// A claim that may be there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Suspect {
    pub(crate) claim: ClaimId,
    pub(crate) name: Name,
    pub(crate) slot: Option<u32>,
    pub(crate) doubt: Option<Moment>,
    pub(crate) early: bool,
}

impl LocalClaims {
    fn lock(&self) -> MutexGuard<'_, HashMap<Arc<str>, Session>> {
        // Nothing under this lock can panic between two changes that belong together.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A session has been opened.
    pub(crate) fn open(&self, session: &Arc<str>) {
        self.lock().insert(Arc::clone(session), Session::default());
    }

    /// A session is over.
    pub(crate) fn close(&self, session: &str) {
        self.lock().remove(session);
    }

    /// Whether a session is one of ours.
    pub(crate) fn has(&self, session: &str) -> bool {
        self.lock().contains_key(session)
    }

    /// A claim is about to be sent: whether it has been before. `None` if the session is over.
    pub(crate) fn begin(&self, session: &str, claim: &Claim) -> Option<bool> {
        let mut all = self.lock();
        let claims = &mut all.get_mut(session)?.claims;
        let known = claims.contains_key(&claim.id);
        claims.entry(claim.id).or_insert_with(|| LocalClaim::new(claim));
        Some(known)
    }

    /// The number of its key in the line.
    pub(crate) fn slot(&self, session: &str, claim: ClaimId) -> Option<u32> {
        let mut all = self.lock();
        let session = all.get_mut(session)?;
        let mine = session.claims.get_mut(&claim)?;
        if mine.slot.is_none() {
            let taken = session.slots.entry(mine.name.clone()).or_default();
            let free = (0..).find(|slot| taken.insert(*slot)).expect("there are more numbers than claims");
            mine.slot = Some(free);
        }
        mine.slot
    }

    /// Another number: the key of the one it had is in use.
    pub(crate) fn skip_slot(&self, session: &str, claim: ClaimId) {
        if let Some(mine) = self.lock().get_mut(session).and_then(|s| s.claims.get_mut(&claim)) {
            mine.slot = None;
        }
    }

    /// A request for it was sent, and nobody knows what became of it: it may be done until this time.
    pub(crate) fn doubt(&self, session: &str, claim: ClaimId, until: Moment) {
        if let Some(mine) = self.lock().get_mut(session).and_then(|s| s.claims.get_mut(&claim)) {
            mine.doubt = Some(until);
        }
    }

    /// The claim has taken the lock key while others were queued.
    pub(crate) fn came_early(&self, session: &str, claim: ClaimId) {
        if let Some(mine) = self.lock().get_mut(session).and_then(|s| s.claims.get_mut(&claim)) {
            mine.early = true;
        }
    }

    /// Reads or changes the record of a session's releases. `None` if the session is not ours.
    pub(crate) fn released<T>(&self, session: &str, with: impl FnOnce(&mut Released) -> T) -> Option<T> {
        self.lock().get_mut(session).map(|session| with(&mut session.released))
    }

    /// Remembers what was seen by the claim whose place the lock's own key is.
    pub(crate) fn note(&self, seen: &Arc<Seen>) {
        let Some(holder) = seen.holder() else { return };
        let mut all = self.lock();
        let session = all.get_mut(holder.session);
        if let Some(mine) = session.and_then(|s| s.claims.get_mut(&holder.record.claim)) {
            mine.hold = Some(Arc::clone(seen));
        }
    }

    /// What was last seen of its resource, if it holds in the lock's own key.
    pub(crate) fn hold(&self, session: &str, claim: ClaimId) -> Option<Arc<Seen>> {
        self.lock().get(session)?.claims.get(&claim)?.hold.clone()
    }

    /// A claim has been let in, if it is one of ours.
    pub(crate) fn admit(&self, key: &str, token: u64, successors: &[Successor]) {
        let Some((session, claim)) = of_key(key) else { return };
        if let Some(mine) = self.lock().get_mut(session).and_then(|s| s.claims.get_mut(&claim)) {
            (mine.token, mine.successors) = (Some(token), successors.to_vec());
        }
    }

    /// Takes a claim's successors. There are none after an unknown outcome, because the release must then search the queue for a
    /// second key of the claim.
    pub(crate) fn take_successors(&self, session: &str, claim: ClaimId) -> Vec<Successor> {
        let mut all = self.lock();
        let mine = all.get_mut(session).and_then(|s| s.claims.get_mut(&claim));
        mine.filter(|mine| mine.doubt.is_none())
            .map(|mine| std::mem::take(&mut mine.successors))
            .unwrap_or_default()
    }

    /// How a claim has been let in, if it was told.
    pub(crate) fn admitted(&self, session: &str, claim: ClaimId) -> Option<Admitted> {
        let all = self.lock();
        let LocalClaim { weight, capacity, token, .. } = *all.get(session)?.claims.get(&claim)?;
        Some(Admitted { claim, weight, capacity, token: token? })
    }

    /// Its place has ended, or never was.
    pub(crate) fn end(&self, session: &str, claim: ClaimId, now: Moment) {
        let mut all = self.lock();
        let Some(session) = all.get_mut(session) else { return };
        let Some(mine) = session.claims.get_mut(&claim) else { return };
        (mine.hold, mine.token) = (None, None);
        if mine.doubt.is_some_and(|until| now < until) {
            return;
        }
        if let Some(slot) = mine.slot
            && let Some(taken) = session.slots.get_mut(&mine.name)
        {
            taken.remove(&slot);
            if taken.is_empty() {
                session.slots.remove(&mine.name);
            }
        }
        session.claims.remove(&claim);
    }

    /// What there are claims to that others may hold beside.
    pub(crate) fn shared(&self, session: &str) -> BTreeSet<Name> {
        let all = self.lock();
        let claims = all.get(session).into_iter().flat_map(|session| session.claims.values());
        claims.filter(|mine| mine.weight < mine.capacity).map(|mine| mine.name.clone()).collect()
    }

    /// All that may be there.
    pub(crate) fn suspects(&self, session: &str) -> Vec<Suspect> {
        let all = self.lock();
        let claims = all.get(session).into_iter().flat_map(|session| &session.claims);
        claims.map(|(id, mine)| mine.suspect(*id)).collect()
    }

    /// One of them.
    pub(crate) fn suspect(&self, session: &str, claim: ClaimId) -> Option<Suspect> {
        Some(self.lock().get(session)?.claims.get(&claim)?.suspect(claim))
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
    fn numbers_are_used_again_but_not_those_of_the_doubtful() {
        let (claims, session) = (LocalClaims::default(), Arc::from("s"));
        claims.open(&session);
        let slot = |id| {
            assert_eq!(claims.begin("s", &claim(id)), Some(false));
            claims.slot("s", ClaimId(id)).unwrap()
        };
        assert_eq!([slot(1), slot(2), slot(3)], [0, 1, 2]);
        let (before, until) = (Moment::BOOT, Moment::from_nanos(1));
        claims.doubt("s", ClaimId(2), until);
        claims.end("s", ClaimId(2), before);
        claims.end("s", ClaimId(1), before);
        assert_eq!(claims.begin("s", &claim(2)), Some(true), "it is still known");
        assert_eq!([slot(4), slot(5)], [0, 3]);
        [3, 4, 5].into_iter().for_each(|id| claims.end("s", ClaimId(id), before));
        let doubtful = Suspect {
            claim: ClaimId(2),
            name: claim(2).name,
            slot: Some(1),
            doubt: Some(until),
            early: false,
        };
        assert_eq!(claims.suspects("s"), [doubtful]);
        claims.end("s", ClaimId(2), until);
        assert_eq!((claims.suspects("s"), slot(6)), (Vec::new(), 0));
        claims.close("s");
        assert!(claims.suspects("s").is_empty() && !claims.has("s"));
        assert_eq!(claims.begin("s", &claim(7)), None);
    }
}
