//! The claims that have passed through this replica and may still be alive: for the limit on claims per principal, and to recognize
//! a repeated request. Only the engine decides who holds.

mod provisional;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use hashbrown::{HashMap, HashSet};
use leasehold::claim::WAITING_TTL_MAX;
use leasehold::remote::wire::{Code, Problem};
use leasehold::{CAPACITY_MAX, Claim, ClaimId, Moment, Name, Token};

use super::snapshot::Snapshot;
use crate::sync::lock;

/// How long the id of a released or [single-use](Claims::mark_single_use) claim is remembered after its end.
const SPENT_FOR: Duration = Duration::from_secs(30);
/// With this many ids remembered, a release adds no more. The end of a single-use claim always does.
const SPENT_MAX: usize = 400_000;

pub(crate) struct Claims {
    principal_max: usize,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    records: HashMap<ClaimId, Record>,
    counts: HashMap<Arc<str>, usize>,
    /// The claims that have recently ended, and when and how.
    spent: HashMap<ClaimId, (Moment, Ending)>,
    /// Whether a principal near its limit has asked for a claim since the last sweep.
    needs_room: bool,
}

struct Record {
    principal: Arc<str>,
    /// When it stops counting, unless its owner asks again.
    until: Moment,
    /// How long the engine has said that it keeps the claim. A later request cannot shorten that.
    promised: Moment,
    /// The end of its minimum hold.
    kept_until: Moment,
    at_least: Duration,
    /// Whether the engine may have the claim.
    sent: bool,
    single_use: bool,
    /// When the engine last confirmed it.
    confirmed: Moment,
    /// When this replica first saw it held.
    held_since: Option<Moment>,
    /// The token that the engine last reported.
    token: Option<Token>,
    /// What its acquisition asked for; `None` if this replica has only renewed it.
    shape: Option<Shape>,
    /// Whether a client has been [promised](Service::promise) a deadline.
    answered: bool,
    lapse: Option<Lapse>,
}

/// When a provisional claim ends, unless a client asks for it again.
struct Lapse {
    name: Name,
    at: Moment,
}

impl Record {
    /// Notes an answer of the engine. Until a client has been promised a hold, the claim lasts as long as a waiter's place.
    fn extend_wait(&mut self, now: Moment) {
        if let Some(lapse) = self.lapse.as_mut().filter(|_| !self.answered) {
            lapse.at = now + WAITING_TTL_MAX;
        }
    }
}

/// A claim's mode and weight.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Shape {
    pub(crate) capacity: u32,
    pub(crate) weight: u32,
}

impl Shape {
    pub(crate) const fn of(claim: &Claim) -> Self {
        Self { capacity: claim.capacity, weight: claim.weight }
    }
}

/// How a claim has ended.
#[derive(Clone, Copy)]
pub(crate) enum Ending {
    /// The engine keeps it until its minimum hold ends.
    Released,
    /// The engine no longer renews it. If it was revoked, the engine keeps it until its lease ends.
    Gone,
    Removed,
    /// A try that was answered as busy.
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

    fn check(&self, id: ClaimId, asked: Shape) -> Result<bool, Problem> {
        match self.records.get(&id).and_then(|record| record.shape) {
            Some(first) if first != asked => Err(other_shape(first, asked)),
            first => Ok(first.is_some()),
        }
    }

    fn retain(&mut self, now: Moment, keep: impl Fn(&ClaimId, &Record) -> bool) {
        let ended: Vec<_> =
            self.records.extract_if(|id, record| record.lapse.is_none() && !keep(id, record)).collect();
        for (id, record) in ended {
            if record.single_use {
                self.spent.insert(id, (now, Ending::Gone));
            }
            self.uncount(record);
        }
        self.spent.retain(|_, (ended, _)| now.since(*ended) < SPENT_FOR);
    }

    fn uncount(&mut self, record: Record) {
        self.counts.entry(record.principal).and_modify(|count| *count -= 1);
    }
}

impl Claims {
    pub(crate) fn new(principal_max: usize) -> Self {
        Self { principal_max, table: Mutex::default() }
    }

    /// Whether this replica has admitted the claim before. Fails if that was with another shape.
    pub(crate) fn check(&self, id: ClaimId, shape: Shape) -> Result<bool, Problem> {
        lock(&self.table).check(id, shape)
    }

    /// [Checks](Self::check) a claim, and counts it until `until` at least. The limit applies only to a new claim.
    pub(crate) fn admit(
        &self,
        principal: &Arc<str>,
        id: ClaimId,
        shape: Shape,
        until: Moment,
    ) -> Result<(), Problem> {
        let mut table = lock(&self.table);
        table.check(id, shape)?;
        let count = table.counts.get(principal).copied().unwrap_or_default();
        table.needs_room |= count >= self.principal_max / 2;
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

    /// Notes that a `join` is being sent.
    pub(crate) fn sending(&self, principal: &Arc<str>, id: ClaimId, at_least: Duration, until: Moment) {
        let mut table = lock(&self.table);
        let record = table.record(principal, id);
        (record.sent, record.at_least, record.until) = (true, at_least, record.until.max(until));
    }

    /// Keeps [`was_sent`](Self::was_sent) true for a while after this claim has ended.
    pub(crate) fn mark_single_use(&self, principal: &Arc<str>, id: ClaimId) {
        lock(&self.table).record(principal, id).single_use = true;
    }

    /// Whether the engine may have this claim, as far as this replica knows.
    pub(crate) fn was_sent(&self, id: ClaimId) -> bool {
        let table = lock(&self.table);
        table.records.get(&id).is_some_and(|record| record.sent) || table.spent.contains_key(&id)
    }

    /// Whether this replica has a record of the claim, or remembers its end.
    pub(crate) fn knows(&self, id: ClaimId) -> bool {
        let table = lock(&self.table);
        table.records.contains_key(&id) || table.spent.contains_key(&id)
    }

    /// The token that the engine last reported to this replica.
    pub(crate) fn token(&self, id: ClaimId) -> Option<Token> {
        lock(&self.table).records.get(&id)?.token
    }

    /// Notes that the engine keeps the claim for `ttl`, as a holder if it has a token.
    pub(crate) fn confirm(
        &self,
        principal: &Arc<str>,
        id: ClaimId,
        token: Option<Token>,
        now: Moment,
        ttl: Duration,
    ) {
        let mut table = lock(&self.table);
        let record = table.record(principal, id);
        record.token = token;
        record.extend_wait(now);
        if token.is_some() && record.held_since.is_none() {
            (record.held_since, record.kept_until) = (Some(now), now + record.at_least);
        }
        record.promised = record.promised.max(record.kept_until).max(now + ttl);
        (record.sent, record.confirmed, record.until) = (true, now, record.promised);
    }

    /// Stops counting a claim as soon as the engine no longer keeps it. The first call returns how long it was held.
    pub(crate) fn end(&self, id: ClaimId, ending: Ending, now: Moment) -> Option<Duration> {
        let mut table = lock(&self.table);
        let record = table.records.remove(&id)?;
        let held = record.held_since.map(|since| now.since(since));
        let until = match ending {
            Ending::Released => record.kept_until,
            Ending::Gone => record.promised,
            Ending::Removed | Ending::Refused => now,
        };
        if record.single_use {
            table.spent.insert(id, (now, ending));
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

    /// Notes that the owner is releasing the claim, so that a late copy of its acquisition is recognized.
    pub(crate) fn retire(&self, id: ClaimId, now: Moment) {
        let mut table = lock(&self.table);
        if table.spent.len() < SPENT_MAX {
            table.spent.insert(id, (now, Ending::Released));
        }
    }

    /// Whether the claim has recently been released here, or is single-use and has ended.
    pub(crate) fn is_spent(&self, id: ClaimId) -> bool {
        lock(&self.table).spent.contains_key(&id)
    }

    /// Whether the claim is spent because its try was refused.
    pub(crate) fn was_refused(&self, id: ClaimId) -> bool {
        matches!(lock(&self.table).spent.get(&id), Some((_, Ending::Refused)))
    }

    /// Removes the expired records. Returns whether a principal near its limit has asked for a claim since the last call.
    pub(crate) fn forget_expired(&self, now: Moment) -> bool {
        lock(&self.table).retain(now, |_, record| record.until > now);
        std::mem::take(&mut lock(&self.table).needs_room)
    }

    /// Removes the records of claims that are missing from the snapshot, although the engine confirmed them before the scan began.
    pub(crate) fn forget_unlisted(&self, snapshot: &Snapshot, now: Moment) {
        let alive: HashSet<ClaimId> =
            snapshot.queues.iter().flat_map(|queue| &queue.claims).map(|claim| claim.id).collect();
        lock(&self.table).retain(now, |id, record| record.confirmed >= snapshot.began || alive.contains(id));
    }
}

/// The answer to a key that is repeated with another mode or weight.
pub(crate) fn other_shape(first: Shape, asked: Shape) -> Problem {
    let describe = |shape: Shape| match (shape.capacity, shape.weight) {
        (1, _) => "a mutex".into(),
        (CAPACITY_MAX, 1) => "a read lock".into(),
        (CAPACITY_MAX, CAPACITY_MAX) => "a write lock".into(),
        (capacity, weight) => format!("{weight} of {capacity} permits"),
    };
    let detail = format!(
        "this key was first sent for {}, and now for {}; a claim cannot change, so release it and use a new key",
        describe(first),
        describe(asked)
    );
    Problem::new(Code::Conflict, detail)
}
