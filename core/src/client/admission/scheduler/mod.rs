//! Decides when each request is sent. It does no I/O and reads no clock, and its tests are a table of transitions.
//!
//! A request is *held back* until [`Scheduler::next`] returns it, and then *in flight* until [`Scheduler::finish`].

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

use hashbrown::HashMap;

use super::budget::{BUDGET_INITIAL, BUDGET_MIN, Budget, DELAY_MAX, RECENT, STALL_MAX, Sent};
use super::contention::Contention;
use super::slots::{OLDEST_EVERY, SIZE_MIN};
use crate::claim::WAITING_TTL_MAX;
use crate::clock::Moment;
use crate::engine::EngineInfo;
use crate::name::Name;

/// A batch of refreshes or leaves may be this large even if the budget has less room. Smaller batches waste the engine's
/// disk flushes, and larger ones delay the joins of free locks.
const BATCH_MIN: usize = 32;
/// If a waiter's refresh is held back for this long, the engine is assumed to have too many waiters. This is about half of
/// the time between two refreshes.
const REFRESH_DELAY_MAX: Duration = Duration::from_millis(800);

/// The kinds of requests, from the highest priority to the lowest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Kind {
    /// The refresh of a holder.
    Renewal,
    /// A release, a withdrawal, or the try with which a waiter ends its wait just before its timeout.
    Leave,
    /// The refresh of a waiter.
    Refresh,
    /// A join or try of a lock that may be free.
    Join,
    /// A join or try of a lock that was found taken recently, or earlier in the same call.
    Contended,
}

const KINDS: [Kind; 5] = [Kind::Renewal, Kind::Leave, Kind::Refresh, Kind::Join, Kind::Contended];

impl Kind {
    fn is_join(self) -> bool {
        self >= Self::Join
    }

    /// The range of the keys of this kind whose time is `at` or later.
    const fn since(self, at: Moment) -> RangeInclusive<Key> {
        Key { kind: self, at, number: 0 }..=Key { kind: self, at: Moment::NEVER, number: u64::MAX }
    }
}

/// Identifies a request that is held back or in flight.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Key {
    kind: Kind,
    /// When the request was held back or sent.
    at: Moment,
    number: u64,
}

/// How a join may share a request with the adjacent joins of its lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Order {
    /// The joins are sent as one batch, which the engine applies in order.
    Exact,
    /// The joins are sent as concurrent requests. This is faster on engines that need a round trip for each claim of a batch,
    /// because those answer the batch only after its last claim.
    Any,
}

/// How a request in flight has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ending {
    /// The engine has granted a new claim.
    Granted,
    /// The engine has queued a new claim.
    Queued,
    /// The engine has given any other answer.
    Answered,
    /// The request has failed or timed out, or was not sent after all.
    Unanswered,
}

/// A request in flight.
#[derive(Debug)]
pub(crate) struct Flight {
    key: Key,
    sent: Sent,
    /// The lock whose next joins must wait until this request has ended.
    lock: Option<Name>,
    /// The engine has no room for more waiters, so a join should be sent as a try.
    pub(crate) must_not_queue: bool,
}

#[derive(Debug)]
struct HeldBack<T> {
    request: T,
    claims: usize,
    lock: Option<(Name, Order)>,
}

/// The joins of one lock that are held back. Requests can overtake each other, so only one group of them is in flight at a time.
#[derive(Debug, Default)]
struct LockQueue {
    keys: VecDeque<Key>,
    is_sending: bool,
}

#[derive(Debug)]
pub(crate) struct Scheduler<T> {
    pub(crate) budget: Budget,
    pub(crate) contention: Contention,
    /// When the latest join of the kind `Contended` was started.
    last_contended: Moment,
    /// The most claims in one request.
    batch_max: usize,
    renewals_max: usize,
    /// See [`EngineInfo::cheap_waiters`].
    cheap_waiters: bool,
    held_back: BTreeMap<Key, HeldBack<T>>,
    /// The held-back requests that could be sent. This omits the joins that are known to be waiting for earlier joins of
    /// their lock.
    ready: BTreeSet<Key>,
    locks: HashMap<Name, LockQueue>,
    /// The number of claims in each request that counts against the budget.
    flights: BTreeMap<Key, usize>,
    /// The number of claims in flight, for each kind.
    in_flight: [usize; KINDS.len()],
    /// For each kind of join, how many times the scheduler has chosen a held-back one, modulo [`OLDEST_EVERY`].
    turns: [usize; KINDS.len()],
    last_number: u64,
    /// Until this time, the scheduler sheds load: joins that are older than `age_max` are sent after newer ones.
    shedding_until: Moment,
    age_max: Duration,
    /// Until this time, the engine is assumed to have as many waiters as it can refresh.
    too_many_waiters_until: Moment,
    /// How many of this client's claims are waiting in the engine's queues.
    waiters: usize,
}

impl<T> Scheduler<T> {
    pub(crate) fn new(info: &EngineInfo) -> Self {
        // An engine's batch size reflects what it handles well within a waiter's TTL.
        let scale = info.batch_max.clamp(128, 1024);
        Self {
            budget: Budget::new(info.min_in_flight),
            contention: Contention::default(),
            last_contended: Moment::BOOT,
            batch_max: info.batch_max.clamp(1, scale),
            renewals_max: 4 * scale,
            cheap_waiters: info.cheap_waiters,
            held_back: BTreeMap::new(),
            ready: BTreeSet::new(),
            locks: HashMap::new(),
            flights: BTreeMap::new(),
            in_flight: [0; _],
            turns: [0; _],
            last_number: 0,
            shedding_until: Moment::BOOT,
            age_max: Duration::ZERO,
            too_many_waiters_until: Moment::BOOT,
            waiters: 0,
        }
    }

    /// The fast path: starts a request if there is room and it overtakes no other.
    pub(crate) fn admit(
        &mut self,
        kind: Kind,
        claims: usize,
        lock: Option<&Name>,
        now: Moment,
    ) -> Option<Flight> {
        let kind = self.classify(kind, lock, now);
        let overtakes = !self.held_back.is_empty()
            && (self.oldest(kind).is_some()
                || lock.and_then(|name| self.locks.get(name)).is_some_and(|queue| !queue.keys.is_empty()));
        (!overtakes && self.room(kind, now) > 0).then(|| self.start(kind, claims, now))
    }

    /// Starts a request whether or not there is room.
    pub(crate) fn start(&mut self, kind: Kind, claims: usize, now: Moment) -> Flight {
        let (key, in_flight) = (self.key(kind, now), self.total() + claims);
        if kind == Kind::Contended {
            self.last_contended = now;
        }
        self.flights.insert(key, claims);
        self.in_flight[kind as usize] += claims;
        // Under overload, send joins as tries, because on most engines a try costs less than queueing a waiter and
        // withdrawing it.
        let have_many_given_up = now < self.shedding_until && self.contention.is_paced(now + RECENT);
        let must_not_queue = have_many_given_up && !self.cheap_waiters
            || now < self.too_many_waiters_until && self.waiters >= self.budget.taken.size;
        Flight { key, sent: Sent { claims, in_flight }, lock: None, must_not_queue }
    }

    /// Holds a request back. If `lock` is given, the request is ordered after the earlier joins of that lock.
    pub(crate) fn submit(
        &mut self,
        kind: Kind,
        claims: usize,
        lock: Option<(Name, Order)>,
        request: T,
        now: Moment,
    ) -> Key {
        let kind = self.classify(kind, lock.as_ref().map(|(name, _)| name), now);
        let key = self.key(kind, now);
        if let Some((name, _)) = &lock {
            self.locks.entry_ref(name).or_default().keys.push_back(key);
        }
        self.ready.insert(key);
        self.held_back.insert(key, HeldBack { request, claims, lock });
        key
    }

    /// Removes and returns a held-back request. `None` if it has already been started.
    pub(crate) fn cancel(&mut self, key: Key) -> Option<T> {
        self.ready.remove(&key);
        let HeldBack { request, lock, .. } = self.held_back.remove(&key)?;
        if let Some((name, _)) = lock
            && let Some(queue) = self.locks.get_mut(&name)
        {
            queue.keys.retain(|other| *other != key);
            if queue.keys.is_empty() && !queue.is_sending {
                self.locks.remove(&name);
            }
        }
        Some(request)
    }

    /// Removes and returns all held-back requests of this and lower priorities.
    pub(crate) fn cancel_from(&mut self, kind: Kind) -> Vec<T> {
        let keys: Vec<_> = self.held_back.keys().filter(|key| key.kind >= kind).copied().collect();
        keys.into_iter().filter_map(|key| self.cancel(key)).collect()
    }

    /// Records that a caller has timed out or been cancelled after its join was held back for `age`. Under overload this starts
    /// load shedding, because in FIFO order the following joins would reach the engine just as late, and none would be served.
    pub(crate) fn gave_up(&mut self, age: Duration, now: Moment) {
        if age <= DELAY_MAX {
            return;
        }
        let size = self.budget.free.size.min(self.budget.taken.size);
        if self.total() >= size || size < BUDGET_INITIAL {
            self.contention.record_overload(now);
        }
        if self.contention.is_paced(now) {
            (self.shedding_until, self.age_max) = (now + RECENT, age.saturating_sub(self.budget.latency) / 4);
        }
    }

    /// Records that the engine has queued a claim, or refused it as busy.
    pub(crate) fn found_taken(&mut self, name: &Name, is_queued: bool, now: Moment) {
        self.waiters += usize::from(is_queued);
        self.contention.record_taken(name, now);
    }

    /// Records that a queued claim has stopped waiting.
    pub(crate) fn left_queue(&mut self, is_granted: bool, now: Moment) {
        self.waiters -= 1;
        if is_granted {
            self.contention.record_grant(now);
            // A grant shows that the queues are moving, so lower `misjudged`, which keeps the limits strict while it is high.
            // Otherwise only a join that finds its lock free could lower it, and there may be no such join.
            if self.oldest(Kind::Join).is_none() {
                self.budget.misjudged.record(false);
            }
        }
    }

    /// Records the end of a call for this lock.
    pub(super) fn call_ended(
        &mut self,
        name: &Name,
        timeout: Option<Duration>,
        waited: Duration,
        is_granted: bool,
        now: Moment,
    ) {
        let Budget { free, taken, missed, .. } = &mut self.budget;
        if self.contention.is_contended(name, now) { taken } else { free }.record_call(timeout, waited);
        missed.record(!is_granted && timeout.is_some());
    }

    /// Ends a request in flight.
    pub(crate) fn finish(&mut self, flight: Flight, ending: Ending, now: Moment) {
        let Flight { key, sent, lock, must_not_queue } = flight;
        self.uncount(key);
        if matches!(ending, Ending::Granted | Ending::Queued) {
            self.contention.record_stored(now);
        }
        if ending != Ending::Unanswered {
            self.budget.record_answer(sent.claims, now);
            if key.kind == Kind::Join {
                self.budget
                    .misjudged
                    .record(ending == Ending::Queued || must_not_queue && ending != Ending::Granted);
            }
            // Only joins adjust the limits, because releases can be much faster and would hide the joins' delay.
            if key.kind.is_join() {
                self.budget.record_join(key.kind == Kind::Join, sent, now.since(key.at), now);
            }
        }
        if let Some(name) = lock
            && let Some(queue) = self.locks.get_mut(&name)
        {
            queue.is_sending = false;
            self.ready.extend(&queue.keys);
            if queue.keys.is_empty() {
                self.locks.remove(&name);
            }
        }
    }

    pub(crate) fn is_holding_back(&self) -> bool {
        !self.held_back.is_empty()
    }

    pub(crate) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Starts the next requests, which are all of one kind. If none may be sent now, returns the time at which to call this
    /// again, unless the scheduler's state changes before then.
    pub(crate) fn next(&mut self, now: Moment) -> Result<(Flight, Vec<T>), Moment> {
        if !self.has_ready() {
            return Err(Moment::NEVER);
        }
        let next_stuck = self.uncount_stuck(now);
        for kind in KINDS {
            while let (room @ 1.., Some(oldest)) = (self.room(kind, now), self.oldest(kind)) {
                if !kind.is_join() {
                    return Ok(self.next_batch(oldest, room, now));
                }
                if let Some(joins) = self.next_joins(oldest, room, now) {
                    return Ok(joins);
                }
            }
        }
        Err(self.paced_until(now).map_or(next_stuck, |at| at.min(next_stuck)))
    }

    pub(super) fn classify(&mut self, kind: Kind, lock: Option<&Name>, now: Moment) -> Kind {
        if lock.is_some_and(|name| self.contention.is_contended(name, now)) { Kind::Contended } else { kind }
    }

    /// The time until which the joins for contended locks are held back by pacing, the rate limit that applies after an
    /// overload; `None` if pacing allows a join now. One such join is still sent every `STALL_MAX`, so that they do not starve.
    fn paced_until(&self, now: Moment) -> Option<Moment> {
        let paced = self.contention.is_paced(now).then(|| self.contention.next_join(now))?;
        Some(paced.min(self.last_contended + STALL_MAX)).filter(|at| *at > now)
    }

    /// How many more claims of this kind may be in flight. For joins, that is the budget's `free` or `taken` limit minus the
    /// claims of all kinds in flight. Joins of locks that may be free are always allowed half of their limit.
    fn room(&self, kind: Kind, now: Moment) -> usize {
        let (own, free, taken) =
            (self.in_flight[kind as usize], self.budget.free.size, self.budget.taken.size);
        match kind {
            Kind::Renewal => self.renewals_max.saturating_sub(own),
            Kind::Leave => free.max(taken).max(SIZE_MIN).saturating_sub(own),
            Kind::Refresh => (taken / 2).max(BUDGET_MIN).saturating_sub(own),
            Kind::Contended if self.paced_until(now).is_some() => 0,
            Kind::Contended => taken.saturating_sub(self.total()).max(usize::from(own == 0)),
            Kind::Join => {
                free.saturating_sub(self.total()).max((free / 2).max(BUDGET_MIN).saturating_sub(own))
            }
        }
    }

    fn next_batch(&mut self, oldest: Key, room: usize, now: Moment) -> (Flight, Vec<T>) {
        if oldest.kind == Kind::Refresh && now.since(oldest.at) > REFRESH_DELAY_MAX {
            self.too_many_waiters_until = now + WAITING_TTL_MAX;
        }
        let most = room.max(BATCH_MIN).min(self.batch_max);
        let keys = self.ready.range(oldest.kind.since(oldest.at)).take(most).copied().collect();
        self.start_held_back(oldest.kind, keys, now)
    }

    /// Chooses a join and starts it. `None` if the chosen join must wait for earlier joins of its lock.
    fn next_joins(&mut self, oldest: Key, room: usize, now: Moment) -> Option<(Flight, Vec<T>)> {
        let kind = oldest.kind;
        if now.since(oldest.at) > STALL_MAX {
            self.budget.record_strain(now);
        }
        self.turns[kind as usize] = (self.turns[kind as usize] + 1) % OLDEST_EVERY;
        let is_oldest_turn = self.turns[kind as usize] == 0;
        let newest = *self.ready.range(kind.since(oldest.at)).next_back()?;
        if now < self.shedding_until {
            let recent = self.ready.range(kind.since(now - self.age_max)).next().map_or(newest, |key| *key);
            // Every few turns, send the oldest join and let it queue in the engine, so that it cannot starve.
            let (mut flight, joins) =
                self.start_held_back(kind, vec![if is_oldest_turn { oldest } else { recent }], now);
            flight.must_not_queue &= !is_oldest_turn || now < self.too_many_waiters_until;
            return Some((flight, joins));
        }
        // Every few turns, serve the newest caller's lock, so that it need not wait for the whole of an earlier burst.
        let key = if self.turns[kind as usize].is_multiple_of(OLDEST_EVERY / 2) { newest } else { oldest };
        let Some((name, _)) = self.held_back[&key].lock.clone() else {
            return Some(self.start_held_back(kind, vec![key], now));
        };
        let queue = self.locks.entry_ref(&name).or_default();
        if std::mem::replace(&mut queue.is_sending, true) {
            self.ready.remove(&key);
            return None;
        }
        let first = &self.held_back[&queue.keys[0]].lock;
        let alike = queue.keys.iter().take_while(|key| self.held_back[*key].lock == *first);
        let keys = alike.take(room.min(self.batch_max)).copied().collect();
        let (flight, joins) = self.start_held_back(kind, keys, now);
        Some((Flight { lock: Some(name), ..flight }, joins))
    }

    fn start_held_back(&mut self, kind: Kind, keys: Vec<Key>, now: Moment) -> (Flight, Vec<T>) {
        let claims = keys.iter().map(|key| self.held_back[key].claims).sum();
        (self.start(kind, claims, now), keys.into_iter().filter_map(|key| self.cancel(key)).collect())
    }

    /// Stops counting the requests that are stuck, for example on a failed shard, or whose futures are not polled. Returns
    /// when the next request will count as stuck.
    fn uncount_stuck(&mut self, now: Moment) -> Moment {
        let (mut next, usual) =
            (Moment::NEVER, (4 * self.budget.latency).clamp(STALL_MAX, WAITING_TTL_MAX / 2));
        for kind in KINDS {
            let span = if kind == Kind::Renewal { WAITING_TTL_MAX / 2 } else { usual };
            while let Some((&key, _)) = self.flights.range(kind.since(Moment::BOOT)).next() {
                if now < key.at + span {
                    next = next.min(key.at + span);
                    break;
                }
                self.uncount(key);
                // If no request is being answered, raise the latency estimate, so that the next requests are counted for
                // longer. Otherwise they would pile up in front of a stalled engine.
                if self.budget.last_answer <= key.at {
                    self.budget.latency = usual;
                }
            }
        }
        next
    }

    /// The claims in flight.
    fn total(&self) -> usize {
        self.in_flight.iter().sum()
    }

    fn uncount(&mut self, key: Key) {
        self.in_flight[key.kind as usize] -= self.flights.remove(&key).unwrap_or(0);
    }

    fn oldest(&self, kind: Kind) -> Option<Key> {
        self.ready.range(kind.since(Moment::BOOT)).next().copied()
    }

    const fn key(&mut self, kind: Kind, at: Moment) -> Key {
        self.last_number += 1;
        Key { kind, at, number: self.last_number }
    }
}
