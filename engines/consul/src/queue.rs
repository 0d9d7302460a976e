//! A snapshot of a resource's queue as read from Consul, and the order of its claims.
//!
//! The lock key stores the claim that arrived when the resource was free, or the first of those that were
//! queued when the holder left. Every other claim has a queue key of its own next to it. An uncontended claim
//! therefore needs one key, and other programs see the lock as held for as long as any leasehold claim holds
//! it.

use std::sync::Arc;

use hashbrown::HashSet;
use leasehold_core::kit::ordered::store::is_permit;
use leasehold_core::kit::ordered::{Contender, Key, Queue};
use leasehold_core::{ClaimId, Meta, Name, Token};

use crate::claims::Admitted;
use crate::keys::Keys;
use crate::plan::Leaving;
use crate::record::Record;
use crate::wire::{Entry, LOCK_FLAGS};

/// The lock's own key.
#[derive(Debug, Clone)]
pub(crate) struct Lock {
    /// The index of its last change.
    pub(crate) index: u64,
    /// How often it has been taken, by whomever.
    pub(crate) taken: u64,
    /// Who has it.
    pub(crate) session: Option<Arc<str>>,
    /// The claim for which it is held; `None` if another program's client holds it.
    pub(crate) record: Option<Record>,
}

/// The key of a queued claim.
#[derive(Debug, Clone)]
pub(crate) struct QueueKey {
    pub(crate) key: String,
    /// The index of its last change.
    pub(crate) index: u64,
    pub(crate) created: u64,
    pub(crate) session: Arc<str>,
    pub(crate) record: Record,
}

/// What was seen.
#[derive(Debug, Clone, Default)]
pub(crate) struct Seen {
    pub(crate) lock: Option<Lock>,
    /// In no order.
    pub(crate) queue_keys: Vec<QueueKey>,
    /// Further keys of the one who has the lock's own; they go with it.
    pub(crate) doubles: Vec<QueueKey>,
}

/// The lock's own key is not one.
#[derive(Debug)]
pub(crate) struct NotALock;

/// One claim's position in the queue.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Position<'a> {
    pub(crate) session: &'a Arc<str>,
    pub(crate) record: &'a Record,
    /// The index by which it came.
    pub(crate) joined: u64,
    /// The number of its token, once it has been let in.
    pub(crate) token: Option<u64>,
    /// Its key, if that is not the lock's own.
    pub(crate) queue_key: Option<&'a QueueKey>,
}

impl Position<'_> {
    pub(crate) fn key(&self) -> Key {
        key(self.session, self.record.claim)
    }

    /// Whether nobody can hold beside it.
    pub(crate) fn takes_all(&self) -> bool {
        self.record.weight == self.record.capacity
    }

    pub(crate) fn is_permit(&self) -> bool {
        is_permit(self.record.weight, self.record.capacity)
    }
}

/// How a contender is called: by its session and its claim, wherever it stands.
pub(crate) fn key(session: &str, claim: ClaimId) -> Key {
    format!("{session}/{claim}").into()
}

/// The session and the claim of a contender.
pub(crate) fn of_key(key: &str) -> Option<(&str, ClaimId)> {
    let (session, claim) = key.split_once('/')?;
    Some((session, claim.parse().ok()?))
}

/// What stands for another program's client, and for the time in which Consul gives the lock to nobody.
const FOREIGN: &str = "!";
pub(crate) const DELAY: &str = "!delay";

/// Which session of another program's client a key stands for, and how often the lock had been taken then.
pub(crate) fn of_foreign(key: &str) -> Option<(&str, u64)> {
    let (session, taken) = key.strip_prefix(FOREIGN)?.split_once('/')?;
    Some((session, taken.parse().ok()?))
}

impl Seen {
    /// Reads what the server has told. The value of a key that was `written` by the same request is not told.
    pub(crate) fn read(
        keys: &Keys,
        name: &Name,
        entries: &[Entry],
        written: Option<(&str, &Record)>,
    ) -> Result<Self, NotALock> {
        let (lock, line) = (keys.lock(name), keys.line(name));
        let (mut seen, mut known) = (Self::default(), HashSet::with_capacity(entries.len()));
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
                let (index, taken) = (entry.modify_index, entry.lock_index);
                seen.lock =
                    Some(Lock { index, taken, record: record.filter(|_| session.is_some()), session });
            } else if let (true, Some(session), Some(record)) =
                (entry.key.starts_with(&line), session, record)
                && known.insert(&entry.key)
            {
                let (key, index, created) = (entry.key.clone(), entry.modify_index, entry.create_index);
                seen.queue_keys.push(QueueKey { key, index, created, session, record });
            }
        }
        seen.set_aside_doubles();
        Ok(seen)
    }

    /// A request that was thought lost may have put a claim into the lock's own key that has come into the line since.
    fn set_aside_doubles(&mut self) {
        let Some(Lock { index, record: Some(record), .. }) = &mut self.lock else { return };
        let (doubles, queue_keys) =
            std::mem::take(&mut self.queue_keys).into_iter().partition(|s| s.record.claim == record.claim);
        self.queue_keys = queue_keys;
        self.doubles = doubles;
        // It stands where it came first: a request that is done late must not put a holder behind those who wait for it.
        let came = record.joined.or(record.token).unwrap_or(*index);
        let first = self.doubles.iter().map(|double| double.record.joined.unwrap_or(double.created)).min();
        if let Some(first) = first {
            record.joined = Some(came.min(first));
        }
    }

    /// Whether what was planned by this may have left somebody out who fits: by these entries, which a transaction has checked and
    /// read, somebody has come into the line since, or has gone while others waited.
    pub(crate) fn is_outdated(&self, entries: &[Entry], line: &str) -> bool {
        let seen: HashSet<_> = self
            .queue_keys
            .iter()
            .chain(&self.doubles)
            .map(|queue_key| (&queue_key.key, queue_key.created))
            .collect();
        let there = entries.iter().filter(|entry| entry.key.starts_with(line));
        let there: HashSet<_> = there.map(|entry| (&entry.key, entry.create_index)).collect();
        !there.is_subset(&seen)
            || there != seen && self.queue_keys.iter().any(|queue_key| !queue_key.record.held)
    }

    /// Whether another program's client has the lock.
    pub(crate) fn foreign(&self) -> Option<(&Arc<str>, &Lock)> {
        let lock = self.lock.as_ref().filter(|lock| lock.record.is_none())?;
        Some((lock.session.as_ref()?, lock))
    }

    /// Whose place the lock's own key is.
    pub(crate) fn holder(&self) -> Option<Position<'_>> {
        let lock = self.lock.as_ref()?;
        let (session, record) = (lock.session.as_ref()?, lock.record.as_ref()?);
        let token = record.token.unwrap_or(lock.index);
        Some(Position {
            session,
            record,
            joined: record.joined.unwrap_or(token),
            token: Some(token),
            queue_key: None,
        })
    }

    /// Who is next if this one goes, and nobody with it: where each of the two takes everything, so that whoever has
    /// come since this was seen stands behind both, and none of them could be let in, too.
    pub(crate) fn heir(&self, leaving: Leaving<'_>) -> Option<Position<'_>> {
        let stands = self.stands();
        let [holder, heir, ..] = stands[..] else { return None };
        let fits = holder.queue_key.is_none() && leaving.is(&holder) && holder.takes_all();
        let fits = fits
            && heir.token.is_none()
            && heir.takes_all()
            && heir.record.capacity == holder.record.capacity;
        (fits && self.doubles.is_empty()).then_some(heir)
    }

    /// The lock's own key as the place of one who comes from the line.
    pub(crate) fn record_of_first(&self, first: &Position<'_>) -> Record {
        let used =
            self.lock.as_ref().is_some_and(|lock| lock.record.as_ref().is_none_or(|record| record.keep));
        let (token, joined) = (first.token, Some(first.joined));
        Record { held: false, token, joined, keep: used, ..first.record.clone() }
    }

    /// What is seen once the heir has come in; the index of that is not known before.
    pub(crate) fn handed_on(&self, heir: &Position<'_>) -> Self {
        let taken = self.lock.as_ref().map_or(0, |lock| lock.taken) + 1;
        let (session, record) = (Some(Arc::clone(heir.session)), Some(self.record_of_first(heir)));
        // Also another key of the same claim, which a request that was thought lost has left.
        let others = self.queue_keys.iter().filter(|queue_key| queue_key.record.claim != heir.record.claim);
        let queue_keys = others.cloned().collect();
        Self { lock: Some(Lock { index: 0, taken, session, record }), queue_keys, doubles: Vec::new() }
    }

    /// All claims, in their order.
    pub(crate) fn stands(&self) -> Vec<Position<'_>> {
        let queue_keys = self.queue_keys.iter().map(|queue_key| Position {
            session: &queue_key.session,
            record: &queue_key.record,
            joined: queue_key.record.joined.unwrap_or(queue_key.created),
            token: queue_key.record.held.then_some(queue_key.record.token.unwrap_or(queue_key.index)),
            queue_key: Some(queue_key),
        });
        let mut all: Vec<_> = self.holder().into_iter().chain(queue_keys).collect();
        // Those who came by one transaction are of one client, and it says in which order; it is the same for everybody.
        all.sort_by_key(|stand| (stand.joined, stand.record.since, stand.record.claim));
        all
    }

    /// The line as others know it. `delayed` says that Consul gives the lock to nobody now.
    pub(crate) fn line(&self, stamp: u64, delayed: bool) -> Queue {
        let mut contenders = Vec::with_capacity(self.queue_keys.len() + 2);
        if let Some((session, lock)) = self.foreign() {
            let key = format!("{FOREIGN}{session}/{}", lock.taken);
            contenders.push(nobody_of_ours(&key, &format!("another client of Consul, session {session}")));
        } else if delayed {
            contenders.push(nobody_of_ours(DELAY, "the lock-delay of an ended session"));
        }
        contenders.extend(self.stands().iter().map(contender));
        Queue { contenders, stamp }
    }
}

/// The line up to one that has been let in: whoever is ahead of it makes room for it.
pub(crate) fn let_in(key: Key, claim: &Admitted) -> Queue {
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

fn contender(stand: &Position<'_>) -> Contender {
    Contender {
        key: stand.key(),
        id: Some(stand.record.claim),
        capacity: stand.record.capacity,
        weight: stand.record.weight,
        token: stand.token.and_then(Token::new),
        ttl: Some(stand.record.ttl()),
        since: Some(stand.record.since),
        revoked: stand.record.revoked,
        meta: stand.record.meta(),
    }
}

fn nobody_of_ours(key: &str, who: &str) -> Contender {
    Contender {
        key: key.into(),
        id: None,
        capacity: 1,
        weight: u32::MAX,
        token: None,
        ttl: None,
        since: None,
        revoked: false,
        meta: Meta { owner: who.into(), payload: None },
    }
}
