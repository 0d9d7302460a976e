//! The claims that have passed through this replica and may still be alive. The table enforces the limit on claims per principal,
//! and recognizes repeated requests. It never decides which claim holds a lock; only the engine does.
//!
//! A claim that has ended may leave a *tombstone* for a while, so that a late or repeated request cannot queue it again.
//! [`provisional`] tracks the claims that only this replica can serve, and that their clients have not confirmed yet.

mod provisional;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use hashbrown::{HashMap, HashSet};
use leasehold::remote::wire::{Code, Problem};
use leasehold::{CAPACITY_MAX, ClaimId, Moment, Name, Token};
use leasehold_core::Claim;
use leasehold_core::claim::WAITING_TTL_MAX;
use leasehold_core::sync::Unpoisoned;

use super::snapshot::Snapshot;

/// How long the tombstone of a released or [single-use](Claims::mark_single_use) claim is kept.
const TOMBSTONE_TTL: Duration = Duration::from_secs(30);
/// Once there are this many tombstones, a release adds no more. The end of a single-use claim always adds one.
const TOMBSTONES_MAX: usize = 400_000;

pub(crate) struct Claims {
    principal_max: usize,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    records: HashMap<ClaimId, Record>,
    counts: HashMap<Arc<str>, usize>,
    /// The claims that have recently ended, each with the time and the manner of its end.
    tombstones: HashMap<ClaimId, (Moment, Ending)>,
    /// Whether a principal near its limit has asked for a claim since the last sweep.
    near_limit: bool,
}

struct Record {
    principal: Arc<str>,
    /// When the claim stops counting towards its principal's limit, unless its owner sends another request for it.
    until: Moment,
    /// Until when the engine has promised to keep the claim. A later request cannot shorten that time.
    promised: Moment,
    /// When the claim's minimum hold ends.
    kept_until: Moment,
    at_least: Duration,
    /// Whether the engine may have the claim, because a `join` was sent or the engine has confirmed the claim.
    sent: bool,
    /// Whether the claim may join only once, and so leaves a tombstone no matter how it ends.
    single_use: bool,
    /// When the engine last reported the claim as held or waiting.
    confirmed: Moment,
    /// When this replica first saw the claim hold its lock.
    held_since: Option<Moment>,
    /// The token that the engine last reported.
    token: Option<Token>,
    /// What the claim was acquired with; `None` if this replica has only renewed the claim.
    shape: Option<Shape>,
    /// Whether a client has been [promised](Claims::promise) a deadline for the claim.
    answered: bool,
    /// Set while the claim is *provisional*: this replica will remove it unless a client confirms it in time.
    lapse: Option<Lapse>,
}

/// When this replica will remove a provisional claim, unless a client sends another request for it first.
struct Lapse {
    name: Name,
    at: Moment,
}

impl Record {
    /// Called for each reply in which the engine confirms the claim. If the claim is provisional and no client has been promised
    /// a deadline yet, this postpones its removal by the longest TTL that a waiter can have.
    fn extend_wait(&mut self, now: Moment) {
        if let Some(lapse) = self.lapse.as_mut().filter(|_| !self.answered) {
            lapse.at = now + WAITING_TTL_MAX;
        }
    }
}

/// What a repeated request must not change: the claim's owner label, and the capacity and weight, which together determine the
/// kind of lock.
#[derive(Clone)]
pub(crate) struct Shape {
    pub(crate) capacity: u32,
    pub(crate) weight: u32,
    pub(crate) owner: Arc<str>,
}

impl Shape {
    pub(crate) fn of(claim: &Claim) -> Self {
        Self { capacity: claim.capacity, weight: claim.weight, owner: Arc::clone(&claim.meta.owner) }
    }

    /// Fails unless `asked` repeats the request that had this shape. The error does not quote the first owner, because the caller
    /// may lack the right to read it.
    pub(crate) fn check_repeat(&self, asked: &Self) -> Result<(), Problem> {
        let detail = if self.owner != asked.owner {
            "this key was first sent with another `owner`, so two processes share it; use a new random key for each claim, and \
             do not release this one, because that would end the other's claim"
                .to_owned()
        } else if (self.capacity, self.weight) != (asked.capacity, asked.weight) {
            format!(
                "this key was first sent for {}, and now for {}; a claim cannot change, so release it and use a new key",
                self.kind(),
                asked.kind()
            )
        } else {
            return Ok(());
        };
        Err(Problem::new(Code::Conflict, detail))
    }

    fn kind(&self) -> String {
        match (self.capacity, self.weight) {
            (1, _) => "a mutex".into(),
            (CAPACITY_MAX, 1) => "a read lock".into(),
            (CAPACITY_MAX, CAPACITY_MAX) => "a write lock".into(),
            (capacity, weight) => format!("{weight} of {capacity} permits"),
        }
    }
}

/// How a claim has ended.
#[derive(Clone, Copy)]
pub(crate) enum Ending {
    /// The owner has released the claim. The engine keeps it until its minimum hold ends.
    Released,
    /// The engine no longer renews the claim. If the claim was revoked, the engine keeps it until its lease ends.
    Gone,
    /// The claim was evicted, or the engine does not have it.
    Removed,
    /// The claim was a try, and the lock was busy.
    Refused,
}

impl Table {
    fn record(&mut self, principal: &Arc<str>, id: ClaimId) -> &mut Record {
        self.records.entry(id).or_insert_with(|| {
            *self.counts.entry(Arc::clone(principal)).or_default() += 1;
            Record {
                principal: Arc::clone(principal),
                until: Moment::BOOT,
                promised: Moment::BOOT,
                kept_until: Moment::BOOT,
                at_least: Duration::ZERO,
                sent: false,
                single_use: false,
                confirmed: Moment::NEVER,
                held_since: None,
                token: None,
                shape: None,
                answered: false,
                lapse: None,
            }
        })
    }

    fn shape(&self, id: ClaimId) -> Option<&Shape> {
        self.records.get(&id)?.shape.as_ref()
    }

    fn retain(&mut self, now: Moment, keep: impl Fn(&ClaimId, &Record) -> bool) {
        let ended: Vec<_> =
            self.records.extract_if(|id, record| record.lapse.is_none() && !keep(id, record)).collect();
        for (id, record) in ended {
            if record.single_use {
                self.tombstones.insert(id, (now, Ending::Gone));
            }
            self.uncount(record);
        }
        self.tombstones.retain(|_, (ended, _)| now.since(*ended) < TOMBSTONE_TTL);
    }

    fn uncount(&mut self, record: Record) {
        self.counts.entry(record.principal).and_modify(|count| *count -= 1);
    }
}

impl Claims {
    pub(crate) fn new(principal_max: usize) -> Self {
        Self { principal_max, table: Mutex::default() }
    }

    /// The shape with which this replica has admitted the claim, if it has.
    pub(crate) fn shape(&self, id: ClaimId) -> Option<Shape> {
        self.table.lock().unpoisoned().shape(id).cloned()
    }

    /// When the claim was granted, if it was acquired through this replica.
    pub(crate) fn held_since(&self, id: ClaimId) -> Option<Moment> {
        self.table.lock().unpoisoned().records.get(&id).filter(|record| record.shape.is_some())?.held_since
    }

    /// Counts a claim towards its principal's limit until `until` or later. A new claim is rejected if it exceeds the limit, and a
    /// known one if its shape has changed.
    pub(crate) fn admit(
        &self,
        principal: &Arc<str>,
        id: ClaimId,
        shape: Shape,
        until: Moment,
    ) -> Result<(), Problem> {
        let mut table = self.table.lock().unpoisoned();
        table.shape(id).map_or(Ok(()), |first| first.check_repeat(&shape))?;
        let count = table.counts.get(principal).copied().unwrap_or_default();
        table.near_limit |= count >= self.principal_max / 2;
        if count >= self.principal_max && !table.records.contains_key(&id) {
            let detail = format!(
                "`{principal}` holds or awaits {count} locks, which is the limit; release some, or raise `--max-claims`"
            );
            return Err(Problem::new(Code::Limit, detail));
        }
        let record = table.record(principal, id);
        (record.until, record.shape) = (record.until.max(until), Some(shape));
        Ok(())
    }

    /// Records that a `join` for the claim is about to be sent. Unless the engine confirms the claim, it counts only until `until`,
    /// so that the calls that fail in an outage do not use up the limit.
    pub(crate) fn sending(&self, principal: &Arc<str>, id: ClaimId, at_least: Duration, until: Moment) {
        let mut table = self.table.lock().unpoisoned();
        let record = table.record(principal, id);
        (record.sent, record.at_least, record.until) = (true, at_least, record.promised.max(until));
    }

    /// Marks a claim that may join only once. It leaves a tombstone no matter how it ends, so that [`was_sent`](Self::was_sent)
    /// stays true for a while afterwards.
    pub(crate) fn mark_single_use(&self, principal: &Arc<str>, id: ClaimId) {
        self.table.lock().unpoisoned().record(principal, id).single_use = true;
    }

    /// Whether the engine may have this claim, as far as this replica knows.
    pub(crate) fn was_sent(&self, id: ClaimId) -> bool {
        let table = self.table.lock().unpoisoned();
        table.records.get(&id).is_some_and(|record| record.sent) || table.tombstones.contains_key(&id)
    }

    /// Whether this replica has a record or a tombstone for the claim.
    pub(crate) fn knows(&self, id: ClaimId) -> bool {
        let table = self.table.lock().unpoisoned();
        table.records.contains_key(&id) || table.tombstones.contains_key(&id)
    }

    /// The token that the engine last reported to this replica.
    pub(crate) fn token(&self, id: ClaimId) -> Option<Token> {
        self.table.lock().unpoisoned().records.get(&id)?.token
    }

    /// Records a reply in which the engine promises to keep the claim for `ttl`: as a holder if there is a token, and otherwise
    /// as a waiter.
    pub(crate) fn confirm(
        &self,
        principal: &Arc<str>,
        id: ClaimId,
        token: Option<Token>,
        now: Moment,
        ttl: Duration,
    ) {
        let mut table = self.table.lock().unpoisoned();
        let record = table.record(principal, id);
        record.token = token;
        record.extend_wait(now);
        if token.is_some() && record.held_since.is_none() {
            (record.held_since, record.kept_until) = (Some(now), now + record.at_least);
        }
        record.promised = record.promised.max(record.kept_until).max(now + ttl);
        (record.sent, record.confirmed, record.until) = (true, now, record.promised);
    }

    /// Records that a claim has ended. The claim keeps counting towards its principal's limit for as long as the engine may still
    /// keep it. If the claim held its lock, the first call for it returns how long the hold lasted.
    pub(crate) fn end(&self, id: ClaimId, ending: Ending, now: Moment) -> Option<Duration> {
        let mut table = self.table.lock().unpoisoned();
        let record = table.records.remove(&id)?;
        let held = record.held_since.map(|since| now.since(since));
        let until = match ending {
            Ending::Released => record.kept_until,
            Ending::Gone => record.promised,
            Ending::Removed | Ending::Refused => now,
        };
        if record.single_use {
            table.tombstones.insert(id, (now, ending));
        }
        if until > now {
            table
                .records
                .insert(id, Record { until, promised: until, held_since: None, lapse: None, ..record });
        } else {
            table.uncount(record);
        }
        held
    }

    /// Adds a tombstone for a claim that its owner is releasing, so that a late copy of its acquire request is recognized.
    pub(crate) fn mark_released(&self, id: ClaimId, now: Moment) {
        let mut table = self.table.lock().unpoisoned();
        if table.tombstones.len() < TOMBSTONES_MAX {
            table.tombstones.insert(id, (now, Ending::Released));
        }
    }

    /// Whether the claim has recently been released through this replica, or is single-use and has recently ended.
    pub(crate) fn has_ended(&self, id: ClaimId) -> bool {
        self.table.lock().unpoisoned().tombstones.contains_key(&id)
    }

    /// Whether the claim has a tombstone because it was a try and the lock was busy.
    pub(crate) fn was_refused(&self, id: ClaimId) -> bool {
        matches!(self.table.lock().unpoisoned().tombstones.get(&id), Some((_, Ending::Refused)))
    }

    /// Removes the expired records. Returns whether a principal near its limit has asked for a claim since the last call.
    pub(crate) fn forget_expired(&self, now: Moment) -> bool {
        self.table.lock().unpoisoned().retain(now, |_, record| record.until > now);
        std::mem::take(&mut self.table.lock().unpoisoned().near_limit)
    }

    /// Removes the records of claims that are missing from the snapshot, although the engine confirmed them before the scan began.
    /// A truncated snapshot removes nothing, because it also misses live claims.
    pub(crate) fn forget_unlisted(&self, snapshot: &Snapshot, now: Moment) {
        if snapshot.truncated {
            return;
        }
        let alive: HashSet<ClaimId> =
            snapshot.queues.iter().flat_map(|queue| &queue.claims).map(|claim| claim.id).collect();
        self.table
            .lock()
            .unpoisoned()
            .retain(now, |id, record| record.confirmed >= snapshot.began || alive.contains(id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_scan_ends_the_claims_that_it_misses() {
        for truncated in [false, true] {
            let (claims, principal, id) = (Claims::new(10), Arc::from("ci"), ClaimId(1));
            claims.mark_single_use(&principal, id);
            claims.confirm(&principal, id, Token::new(1), Moment::BOOT, TOMBSTONE_TTL);
            let began = Moment::BOOT + Duration::from_secs(1);
            claims.forget_unlisted(
                &Snapshot { began, queues: Vec::new(), census: Default::default(), truncated },
                began,
            );
            assert_eq!(claims.has_ended(id), !truncated);
        }
    }
}
