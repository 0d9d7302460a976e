//! Decodes a lock's keys, as one transaction has read them, and orders their claims.
//!
//! One holder, the *owner*, is stored in the lock key. Every other claim has a queue key of its own. An uncontended claim therefore
//! needs one key, and other programs see the lock as held for as long as any leasehold claim holds it.

use std::collections::BTreeSet;
use std::sync::Arc;

use hashbrown::HashSet;
use leasehold_core::kit::ordered::{Contender, Key, Queue};
use leasehold_core::{ClaimId, Meta, Name, Token};

use super::{Entry, LOCK_FLAGS};
use crate::schema::keys::Keys;
use crate::schema::record::Record;

/// The lock key.
#[derive(Debug, Clone, Default)]
pub(crate) struct Lock {
    /// The index of its last change.
    pub(crate) index: u64,
    /// How many times any client has acquired the key.
    pub(crate) lock_index: u64,
    /// The session that has acquired it.
    pub(crate) session: Option<Arc<str>>,
    /// The claim that owns the key; `None` if the key is free or another program holds it.
    pub(crate) record: Option<Record>,
}

/// The key of a claim that does not own the lock key.
#[derive(Debug, Clone)]
pub(crate) struct QueueKey {
    pub(crate) key: String,
    /// The index of its last change.
    pub(crate) index: u64,
    pub(crate) created: u64,
    pub(crate) session: Arc<str>,
    pub(crate) record: Record,
}

impl QueueKey {
    pub(crate) fn position(&self) -> Position<'_> {
        Position {
            session: &self.session,
            record: &self.record,
            joined: self.record.joined.unwrap_or(self.created),
            token: self.record.held.then_some(self.record.token.unwrap_or(self.index)),
            queue_key: Some(self),
        }
    }
}

/// The keys of one lock.
#[derive(Debug, Clone, Default)]
pub(crate) struct View {
    pub(crate) lock: Option<Lock>,
    /// The queue keys, in no particular order.
    pub(crate) queue_keys: Vec<QueueKey>,
    /// Queue keys that belong to the owner of the lock key, left over from a join that was applied twice. They are
    /// deleted when the owner is removed.
    pub(crate) duplicates: Vec<QueueKey>,
    /// The session that has the [pause key](Keys::pause).
    pub(crate) paused_by: Option<Arc<str>>,
}

/// The lock key lacks the flags of a Consul lock.
#[derive(Debug)]
pub(crate) struct NotALock;

/// One claim's position in the queue.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Position<'a> {
    pub(crate) session: &'a Arc<str>,
    pub(crate) record: &'a Record,
    /// The Raft index at which the claim joined.
    pub(crate) joined: u64,
    /// Its token, once it has been admitted.
    pub(crate) token: Option<u64>,
    /// `None` for the owner of the lock key.
    pub(crate) queue_key: Option<&'a QueueKey>,
}

impl Position<'_> {
    pub(crate) fn key(&self) -> Key {
        key(self.session, self.record.claim)
    }

    pub(crate) fn is_owner(&self) -> bool {
        self.queue_key.is_none()
    }

    /// The sort key of the queue. Claims that joined in the same transaction come from one client, so that client's
    /// timestamps break the tie.
    fn order(&self) -> (u64, u64, ClaimId) {
        (self.joined, self.record.since, self.record.claim)
    }
}

/// The claims at the front of the queue that together fit the capacity. The result stops before a claim that specifies
/// a different capacity, because that claim is about to be refused.
pub(crate) fn fitting<'a, 'p>(positions: &'a [Position<'p>]) -> &'a [Position<'p>] {
    let capacity = positions.first().map_or(0, |first| first.record.capacity);
    let mut total = 0;
    let fits = |position: &&Position<'_>| {
        total += u64::from(position.record.weight);
        position.record.capacity == capacity && total <= u64::from(capacity)
    };
    &positions[..positions.iter().take_while(fits).count()]
}

/// A claim that is being removed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Leaving<'a> {
    pub(crate) session: &'a str,
    pub(crate) claim: ClaimId,
}

impl Leaving<'_> {
    pub(crate) fn is(&self, position: &Position<'_>) -> bool {
        position.record.claim == self.claim && **position.session == *self.session
    }
}

/// The id by which `kit::ordered` refers to a claim. It is not a Consul key, and stays the same when the claim moves
/// between the lock key and a queue key.
pub(crate) fn key(session: &str, claim: ClaimId) -> Key {
    format!("{session}/{claim}").into()
}

/// The inverse of [`key`]: the session and the claim of a contender's id.
pub(crate) fn parse_key(key: &str) -> Option<(&str, ClaimId)> {
    let (session, claim) = key.split_once('/')?;
    Some((session, claim.parse().ok()?))
}

/// The prefix of the id of a contender that represents another program's lock.
const FOREIGN: &str = "!";
/// The id of the contender that represents the lock-delay.
pub(crate) const DELAY: &str = "!delay";

/// Parses the id of another program's contender into its session, and the lock key's acquisition count when the view
/// was read.
pub(crate) fn parse_foreign(key: &str) -> Option<(&str, u64)> {
    let (session, lock_index) = key.strip_prefix(FOREIGN)?.split_once('/')?;
    Some((session, lock_index.parse().ok()?))
}

impl View {
    /// Parses the results of a transaction. Consul omits the value of a key that the transaction wrote, so the caller
    /// supplies that key and its record in `written`.
    pub(crate) fn parse(
        keys: &Keys,
        name: &Name,
        entries: &[Entry],
        written: Option<(&str, &Record)>,
    ) -> Result<Self, NotALock> {
        let (lock, queue) = (keys.lock(name), keys.queue(name));
        let (mut view, mut known) = (Self::default(), HashSet::with_capacity(entries.len()));
        for entry in entries {
            let session = entry.session.as_deref().map(Arc::from);
            let record = match written.filter(|(key, _)| *key == entry.key) {
                Some((_, record)) => Some(record.clone()),
                None => Record::read(&entry.text()),
            };
            if entry.key == lock {
                if entry.flags != LOCK_FLAGS {
                    return Err(NotALock);
                }
                let (index, lock_index) = (entry.modify_index, entry.lock_index);
                view.lock =
                    Some(Lock { index, lock_index, record: record.filter(|_| session.is_some()), session });
            } else if let (true, Some(session)) = (entry.key.starts_with(&queue), session) {
                match record {
                    Some(record) if known.insert(&entry.key) => {
                        let (key, index, created) =
                            (entry.key.clone(), entry.modify_index, entry.create_index);
                        view.queue_keys.push(QueueKey { key, index, created, session, record });
                    }
                    None if entry.key == keys.pause(name) => view.paused_by = Some(session),
                    _ => {}
                }
            }
        }
        view.separate_duplicates();
        Ok(view)
    }

    /// Moves the owner's queue keys to `duplicates`. They exist if a join with an unknown outcome was applied twice,
    /// once to the lock key and once to a queue key.
    fn separate_duplicates(&mut self) {
        let Some(Lock { index, record: Some(record), .. }) = &mut self.lock else { return };
        let is_duplicate = |queue_key: &mut QueueKey| queue_key.record.claim == record.claim;
        self.duplicates = self.queue_keys.extract_if(.., is_duplicate).collect();
        // Use the index of the earliest join, because a delayed duplicate must not move a holder behind its waiters.
        if let Some(first) = self.duplicates.iter().map(|duplicate| duplicate.position().joined).min() {
            record.joined = Some(record.joined.or(record.token).unwrap_or(*index).min(first));
        }
    }

    /// If another program holds the lock, its session and the lock key.
    pub(crate) fn foreign(&self) -> Option<(&Arc<str>, &Lock)> {
        let lock = self.lock.as_ref().filter(|lock| lock.record.is_none())?;
        Some((lock.session.as_ref()?, lock))
    }

    /// The claim in the lock key.
    pub(crate) fn owner(&self) -> Option<Position<'_>> {
        let lock = self.lock.as_ref()?;
        let (session, record) = (lock.session.as_ref()?, lock.record.as_ref()?);
        let token = record.token.unwrap_or(lock.index);
        let joined = record.joined.unwrap_or(token);
        Some(Position { session, record, joined, token: Some(token), queue_key: None })
    }

    pub(crate) fn is_owned_by(&self, leaving: Leaving<'_>) -> bool {
        self.owner().is_some_and(|owner| leaving.is(&owner))
    }

    /// All claims, in no order.
    pub(crate) fn claims(&self) -> impl Iterator<Item = Position<'_>> {
        self.owner().into_iter().chain(self.queue_keys.iter().map(QueueKey::position))
    }

    /// All claims, in the order of the queue.
    pub(crate) fn positions(&self) -> Vec<Position<'_>> {
        let mut all: Vec<_> = self.claims().collect();
        all.sort_by_key(Position::order);
        all
    }

    pub(crate) fn first_waiter(&self) -> Option<Position<'_>> {
        self.claims().filter(|position| position.token.is_none()).min_by_key(Position::order)
    }

    /// Whether a new claim would fit behind all others.
    pub(crate) fn has_room_for(&self, record: &Record) -> bool {
        let total: u64 = self.claims().map(|position| u64::from(position.record.weight)).sum();
        self.foreign().is_none()
            && self.claims().all(|position| position.record.capacity == record.capacity)
            && total + u64::from(record.weight) <= u64::from(record.capacity)
    }

    /// The waiters that the removal of these claims unblocks: they fit without the `removed` claims, but not with them.
    /// The view may be from before or after the removal.
    pub(crate) fn unblocked_by(&self, removed: &[Position<'_>]) -> BTreeSet<ClaimId> {
        let mut after = self.positions();
        after.retain(|position| !removed.iter().any(|gone| gone.record.claim == position.record.claim));
        let mut before = [&after, removed].concat();
        before.sort_by_key(Position::order);
        let last_unblocked = fitting(&before).last().map(Position::order);
        let was_blocked = |position: &&Position<'_>| Some(position.order()) > last_unblocked;
        let waiters = fitting(&after).iter().filter(|position| position.token.is_none());
        waiters.filter(was_blocked).map(|position| position.record.claim).collect()
    }

    /// The next waiter, if both it and the leaving owner are exclusive. Such a handoff admits only that waiter, even if
    /// more claims have joined since the view was read.
    pub(crate) fn exclusive_successor(&self, leaving: Leaving<'_>) -> Option<Position<'_>> {
        let [owner, next, ..] = self.positions()[..] else { return None };
        let is_handoff = owner.is_owner()
            && leaving.is(&owner)
            && owner.record.is_exclusive()
            && next.record.is_exclusive()
            && next.token.is_none()
            && next.record.capacity == owner.record.capacity;
        (is_handoff && self.duplicates.is_empty()).then_some(next)
    }

    /// The value of the lock key once this claim has moved into it.
    pub(crate) fn record_as_owner(&self, claim: &Position<'_>) -> Record {
        let keep =
            self.lock.as_ref().is_some_and(|lock| lock.record.as_ref().is_none_or(|record| record.keep));
        Record { held: false, token: claim.token, joined: Some(claim.joined), keep, ..claim.record.clone() }
    }

    /// The view after this claim has replaced the owner. The lock key's index is not known yet.
    pub(crate) fn after_handoff(&self, next: &Position<'_>) -> Self {
        let lock_index = self.lock.as_ref().map_or(0, |lock| lock.lock_index) + 1;
        let (session, record) = (Some(Arc::clone(next.session)), Some(self.record_as_owner(next)));
        let others = self.queue_keys.iter().filter(|queue_key| queue_key.record.claim != next.record.claim);
        let lock = Some(Lock { index: 0, lock_index, session, record });
        Self { lock, queue_keys: others.cloned().collect(), ..Self::default() }
    }

    /// Updates the view with the results of a transaction that admitted waiters in their queue keys, and left the owner in place.
    pub(crate) fn record_admissions(&mut self, lock_key: &str, results: &[Entry]) {
        self.paused_by = None;
        for result in results {
            if let Some(queue_key) = self.queue_keys.iter_mut().find(|queue_key| queue_key.key == result.key)
            {
                (queue_key.index, queue_key.record.held) = (result.modify_index, true);
            } else if let Some(Lock { index, record: Some(record), .. }) = &mut self.lock
                && result.key == lock_key
            {
                record.token.get_or_insert(*index);
                *index = result.modify_index;
            }
        }
    }

    /// Converts the view into the [`Queue`] that `kit::ordered` expects. `delayed` means that the lock-delay is in
    /// force.
    pub(crate) fn queue(&self, stamp: u64, delayed: bool) -> Queue {
        let mut contenders = Vec::with_capacity(self.queue_keys.len() + 2);
        if let Some((session, lock)) = self.foreign() {
            let key = format!("{FOREIGN}{session}/{}", lock.lock_index);
            contenders.push(obstacle(&key, &format!("another client of Consul, session {session}")));
        } else if delayed {
            contenders.push(obstacle(DELAY, "the lock-delay of an ended session"));
        }
        contenders.extend(self.positions().iter().map(contender));
        Queue { contenders, stamp }
    }
}

/// A claim that has been admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Admitted {
    pub(crate) claim: ClaimId,
    pub(crate) weight: u32,
    pub(crate) capacity: u32,
    pub(crate) token: u64,
}

/// Builds a queue that contains only this admitted claim. The claims ahead of it can be left out, because its admission
/// has shown that it fits with them.
pub(crate) fn admitted_queue(key: Key, claim: &Admitted) -> Queue {
    let contender = Contender {
        key,
        id: Some(claim.claim),
        capacity: claim.capacity,
        weight: claim.weight,
        token: Token::new(claim.token),
        ttl: None,
        since: None,
        revoked: false,
        meta: Meta::default(),
    };
    Queue { contenders: vec![contender], stamp: 0 }
}

fn contender(position: &Position<'_>) -> Contender {
    Contender {
        key: position.key(),
        id: Some(position.record.claim),
        capacity: position.record.capacity,
        weight: position.record.weight,
        token: position.token.and_then(Token::new),
        ttl: Some(position.record.ttl()),
        since: Some(position.record.since),
        revoked: position.record.revoked,
        meta: position.record.meta(),
    }
}

/// A contender that stands for another program's lock or for the lock-delay. It blocks all claims.
fn obstacle(key: &str, owner: &str) -> Contender {
    Contender {
        key: key.into(),
        id: None,
        capacity: 1,
        weight: u32::MAX,
        token: None,
        ttl: None,
        since: None,
        revoked: false,
        meta: Meta { owner: owner.into(), payload: None },
    }
}
