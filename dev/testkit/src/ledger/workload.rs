//! Generates random steps that reach the engines' single, batched and handoff paths, and the ends of their deadlines.

use std::time::Duration;

use leasehold_core::claim::CAPACITY_MAX;
use leasehold_core::{EngineInfo, Manner, Moment};

use super::operation::{Item, Operation, Subject};
use super::oracle::{Oracle, number};
use super::step::{Request, Step};
use super::{Conditions, Precision};

/// What kind of requests a run sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Profile {
    /// One caller with small batches, on every kind of lock that the engine offers. Time passes in milliseconds.
    Milliseconds,
    /// One item at a time, in milliseconds, with a few ids that join again after their end, on both locks and with changing terms.
    /// That is more than the contract demands.
    ReusedIds,
    /// One item at a time, on a few semaphores.
    Sequential,
    /// Batches and concurrent callers on a few semaphores, with mixed weights, capacities and at-least holds.
    Semaphores,
    /// Batches and concurrent callers on two mutexes. Reaches the paths for one long queue and for local handoff.
    HotMutexes,
    /// The same request for each of many mutexes. Reaches the fast paths for many uncontended locks.
    ManyMutexes,
}

impl Profile {
    pub(super) const COARSE: [Self; 4] =
        [Self::Sequential, Self::Semaphores, Self::HotMutexes, Self::ManyMutexes];

    pub(super) fn is_coarse(self) -> bool {
        Self::COARSE.contains(&self)
    }

    fn has_only_mutexes(self) -> bool {
        matches!(self, Self::HotMutexes | Self::ManyMutexes)
    }

    pub(super) fn locks(self) -> usize {
        match self {
            Self::Milliseconds | Self::Sequential | Self::Semaphores => 3,
            Self::ReusedIds | Self::HotMutexes => 2,
            // MySQL uses its bulk procedures from 8 items on, and Redis batches from the fifth request in flight on.
            Self::ManyMutexes => 12,
        }
    }

    fn steps(self) -> u64 {
        match self {
            Self::Milliseconds => 60,
            Self::ReusedIds | Self::Sequential => 400,
            Self::Semaphores | Self::HotMutexes => 80,
            Self::ManyMutexes => 40,
        }
    }
}

/// The first steps of [`Profile::ManyMutexes`]: an operation for every lock, and whether the items form one batch. They reach each
/// bulk path whatever the seed is, so a test can assert that these paths ran.
const OPENING: [(Operation, bool); 9] = [
    (Operation::Join, true),
    (Operation::Leave, true),
    (Operation::Join, false),
    (Operation::Leave, false),
    (Operation::Join, true),
    (Operation::Refresh, true),
    (Operation::Join, true),
    (Operation::Refresh, true),
    (Operation::Leave, true),
];

/// The number of a claim that never joins.
const UNKNOWN: u32 = 0;

/// Where a server rounds to milliseconds, time passes in multiples of this many, and every deadline is halfway between two of
/// them. That includes the 5 s of a waiting claim.
const GRID_MILLIS: u64 = 16;

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ mixed >> 31) % end as u64) as usize
    }

    fn one_in(&mut self, times: usize) -> bool {
        self.below(times) == 0
    }

    fn of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn seconds(&mut self, choices: &[u64]) -> Duration {
        Duration::from_secs(self.of(choices))
    }

    /// A little more than one of the choices. Where a server rounds, it is `offset` after a point of the grid.
    fn millis(&mut self, choices: &[u64], precision: Precision, offset: u64) -> Duration {
        let millis = self.of(choices) + self.below(10) as u64;
        let on_grid = millis.next_multiple_of(GRID_MILLIS) + offset;
        Duration::from_millis(if precision == Precision::Exact { millis } else { on_grid })
    }
}

/// What the generator knows about one lock, by the numbers of its claims.
#[derive(Clone, Default)]
struct Lock {
    /// The number of the newest claim.
    newest: u32,
    /// The claims that were live before this step, in queue order.
    live: Vec<u32>,
    /// All claims of earlier steps.
    past: Vec<u32>,
    /// The claims that join in this step, and those that leave. A claim is never in both, because the contract does not say
    /// how a join that races with its own leave is answered.
    joining: Vec<u32>,
    leaving: Vec<u32>,
}

pub(super) struct Workload<'a> {
    profile: Profile,
    seed: u64,
    conditions: Conditions,
    info: &'a EngineInfo,
    engines: usize,
    step: u64,
    random: Random,
    /// Whether this step has only new claims and releases of holders. One exception can keep a whole batch off a fast path.
    regular: bool,
    locks: Vec<Lock>,
}

impl<'a> Workload<'a> {
    pub(super) fn new(
        profile: Profile,
        seed: u64,
        conditions: Conditions,
        info: &'a EngineInfo,
        engines: usize,
    ) -> Self {
        let locks = vec![Lock::default(); profile.locks()];
        Self {
            profile,
            seed,
            conditions,
            info,
            engines,
            step: 0,
            random: Random(seed),
            regular: false,
            locks,
        }
    }

    /// The next step, or `None` at the end. There is one oracle for each lock.
    pub(super) fn next_step(&mut self, oracles: &[Oracle], now: Moment) -> Option<Step> {
        self.step += 1;
        // Each step has its own seed, so the order in which a server applied earlier requests cannot change the kind of step.
        self.random = Random(self.seed << 32 | self.step);
        for (lock, oracle) in self.locks.iter_mut().zip(oracles) {
            lock.live = oracle.live(now).map(|entry| number(entry.id)).collect();
            lock.past.append(&mut lock.joining);
            lock.leaving.clear();
        }
        let opening = OPENING.get(self.step as usize - 1).filter(|_| self.profile == Profile::ManyMutexes);
        self.regular = opening.is_some() || self.profile == Profile::ManyMutexes && self.random.one_in(2);
        if let Some(&(operation, batched)) = opening {
            return Some(Step::Send(self.for_every_lock(&[operation], batched)));
        }
        let has_one_caller = self.profile == Profile::Sequential || !self.profile.is_coarse();
        let draw = self.random.below(if has_one_caller { 20 } else { 10 });
        let requests = match (draw, self.profile) {
            _ if self.step > self.profile.steps() => return None,
            _ if draw == 0 || self.step == self.profile.steps() => {
                return Some(Step::Inspect(self.random.below(self.engines)));
            }
            (1..=3, Profile::Milliseconds) => {
                let span =
                    self.random.millis(&[1, 50, 300, 1500, 5000, 31_000], self.conditions.precision, 0);
                return Some(Step::Advance(span));
            }
            (1..=6, Profile::ReusedIds) => return Some(Step::Advance(self.towards_deadline(oracles, now))),
            (1, _) => return Some(Step::Advance(self.random.seconds(&[10, 10, 20, 60]))),
            // A retried batch may get other answers, because its later items have been applied by then.
            (4..=8, Profile::Milliseconds) if !self.conditions.faults => {
                self.mixed(1, self.info.batch_max.min(4))
            }
            _ if has_one_caller => self.mixed(1, 1),
            (_, Profile::ManyMutexes) => self.sweep(),
            (2..=3, _) => self.mixed(1, 8),
            (4..=5, _) => self.mixed(4, 3),
            _ => self.mixed(7, 1),
        };
        Some(Step::Send(self.spread(requests)))
    }

    /// A short span, which often ends exactly at the next deadline or 1 ms before it.
    fn towards_deadline(&mut self, oracles: &[Oracle], now: Moment) -> Duration {
        let next = oracles.iter().flat_map(|oracle| oracle.live(now)).map(|entry| entry.deadline).min();
        match next.filter(|_| self.random.one_in(3)) {
            Some(deadline) => deadline.since(now) - Duration::from_millis(self.random.of(&[0, 1])),
            None => Duration::from_millis(self.random.below(600) as u64),
        }
    }

    /// Assigns the requests to one engine, or spreads them over both.
    fn spread(&mut self, mut requests: Vec<Request>) -> Vec<Request> {
        // Batching and local handoff depend on what an engine has seen before, so one engine gets most steps of a coarse profile.
        let skewed = self.random.of::<&[usize]>(&[&[0], &[0], &[0], &[1], &[0, 1], &[0, 1]]);
        let engines = if self.profile.is_coarse() { skewed } else { &[0, 1] };
        requests.iter_mut().for_each(|request| request.engine = self.random.of(engines) % self.engines);
        requests
    }

    /// That many requests, each with a random operation and up to `items_max` items on random locks.
    fn mixed(&mut self, callers: usize, items_max: usize) -> Vec<Request> {
        let count = self.locks.len();
        let all_on = self.random.one_in(2).then(|| self.random.below(count));
        let request = |_| {
            let operation = self.random.of(Operation::MIX);
            let items = 1 + self.random.below(items_max);
            let on: Vec<_> = (0..items).map(|_| all_on.unwrap_or_else(|| self.random.below(count))).collect();
            // MySQL merges adjacent items that have the same terms into one call.
            let same_ttl = self.random.one_in(2) && self.profile.is_coarse();
            let ttl = same_ttl.then(|| self.coarse_ttl());
            self.request(operation, &on, ttl)
        };
        (0..callers).map(request).collect()
    }

    /// One item for each lock, sent as one batch or by a caller each. Sometimes a release and a join for each.
    fn sweep(&mut self) -> Vec<Request> {
        let operation = self.random.of(Operation::MIX);
        let operations: &[Operation] = match self.random.below(7) {
            0 => &[Operation::Leave, Operation::Join],
            1 | 2 => &[Operation::Leave],
            _ => &[operation],
        };
        let batched = self.random.one_in(2);
        self.for_every_lock(operations, batched)
    }

    fn for_every_lock(&mut self, operations: &[Operation], batched: bool) -> Vec<Request> {
        let mut all: Vec<usize> = (0..self.locks.len()).collect();
        // Engines sort items by name, and must restore the caller's order in the answer.
        for end in (1..all.len()).rev() {
            all.swap(end, self.random.below(end + 1));
        }
        let (size, ttl) = (if batched { all.len() } else { 1 }, self.coarse_ttl());
        let batches =
            all.chunks(size).flat_map(|on| operations.iter().map(move |operation| (*operation, on)));
        batches.map(|(operation, on)| self.request(operation, on, Some(ttl))).collect()
    }

    /// A request to the first engine, with one item for each lock in `on`. `ttl` replaces the TTLs of all items.
    fn request(&mut self, operation: Operation, on: &[usize], ttl: Option<Duration>) -> Request {
        let mut items = Vec::new();
        for &lock in on {
            let number = match operation.subject() {
                _ if self.profile == Profile::ReusedIds => 1 + self.random.below(12) as u32,
                Subject::Arriving => self.arriving(lock, &items),
                Subject::Trying => self.trying(lock),
                Subject::Known => self.known(lock),
                Subject::Leaving => self.leaving(lock),
            };
            let item = self.item(lock, number);
            items.push(Item { ttl: ttl.unwrap_or(item.ttl), ..item });
        }
        Request { engine: 0, operation, items, answers: Vec::new() }
    }

    /// A new claim, or one that is live or earlier in the `batch`.
    fn arriving(&mut self, lock: usize, batch: &[Item]) -> u32 {
        let Lock { newest, live, joining, leaving, .. } = &mut self.locks[lock];
        let in_batch = batch.iter().filter(|item| item.lock == lock).map(|item| item.number);
        let repeatable: Vec<_> =
            live.iter().copied().filter(|number| !leaving.contains(number)).chain(in_batch).collect();
        let rarely = if self.profile.is_coarse() { 6 } else { 3 };
        let number = if !self.regular && self.random.one_in(rarely) && !repeatable.is_empty() {
            self.random.of(&repeatable)
        } else {
            *newest += 1;
            *newest
        };
        joining.push(number);
        number
    }

    /// A new claim, or a live one that nothing else in this step joins or ends.
    fn trying(&mut self, lock: usize) -> u32 {
        let Lock { newest, live, joining, leaving, .. } = &mut self.locks[lock];
        let is_untouched = |number: &u32| !joining.contains(number) && !leaving.contains(number);
        let untouched: Vec<_> = live.iter().copied().filter(is_untouched).collect();
        let number = if !self.regular && self.random.one_in(3) && !untouched.is_empty() {
            self.random.of(&untouched)
        } else {
            *newest += 1;
            *newest
        };
        joining.push(number);
        leaving.push(number);
        number
    }

    /// A claim of an earlier step, which is usually live.
    fn known(&mut self, lock: usize) -> u32 {
        let Lock { live, past, .. } = &self.locks[lock];
        let recent = &past[past.len().saturating_sub(6)..];
        let numbers = if live.is_empty() || self.random.one_in(4) { recent } else { live };
        if numbers.is_empty() { UNKNOWN } else { self.random.of(numbers) }
    }

    fn leaving(&mut self, lock: usize) -> u32 {
        let mut number = self.known(lock);
        let Lock { newest, live, joining, leaving, .. } = &mut self.locks[lock];
        // Prefer the holder and then its successors, as clients do.
        let rarely = if self.profile.has_only_mutexes() { 6 } else { 2 };
        let next = live.iter().find(|number| !leaving.contains(number));
        if let Some(next) = next.filter(|_| self.regular || !self.random.one_in(rarely)) {
            number = *next;
        }
        if joining.contains(&number) {
            number = UNKNOWN;
        }
        // A leave that has overtaken the join of a later step.
        if self.profile == Profile::Milliseconds && self.random.one_in(8) {
            number = *newest + 1;
        }
        leaving.push(number);
        number
    }

    fn coarse_ttl(&mut self) -> Duration {
        self.random.seconds(&[5, 15, 25, 55])
    }

    /// Random arguments for a claim.
    fn item(&mut self, lock: usize, number: u32) -> Item {
        let is_forced =
            !self.regular && self.random.one_in(if self.profile.has_only_mutexes() { 12 } else { 2 });
        let manner =
            if is_forced { self.random.of(&[Manner::Revoke, Manner::Evict]) } else { Manner::Release };
        let ttl = self.coarse_ttl();
        let mutex = Item { lock, number, weight: 1, capacity: 1, ttl, at_least: Duration::ZERO, manner };
        let random = &mut self.random;
        match self.profile {
            Profile::HotMutexes | Profile::ManyMutexes => mutex,
            Profile::Sequential | Profile::Semaphores => {
                let capacity = if random.one_in(20) { 2 } else { 3 };
                let weight = 1 + random.below(capacity as usize) as u32;
                Item { weight, capacity, at_least: random.seconds(&[0, 0, 0, 0, 15, 35]), ..mutex }
            }
            Profile::ReusedIds => Item {
                weight: random.of(&[1, 2, 3]),
                capacity: 3,
                ttl: Duration::from_millis(100 + 100 * random.below(20) as u64),
                at_least: Duration::from_millis(random.of(&[0, 0, 300])),
                ..mutex
            },
            Profile::Milliseconds => self.with_fixed_terms(mutex),
        }
    }

    /// Gives an item terms that the engine offers, and that are the same in every request for its claim.
    fn with_fixed_terms(&self, item: Item) -> Item {
        let (info, precision) = (self.info, self.conditions.precision);
        let of_lock = self.seed << 32 | (1 + item.lock as u64) << 24;
        let kinds = [1, 1, if info.permits() { 3 } else { 1 }, if info.shared { CAPACITY_MAX } else { 1 }];
        let random = &mut Random(of_lock | (1 + u64::from(item.number)));
        // Sometimes a claim disagrees about the capacity.
        let capacity = if info.permits() && random.one_in(20) { 2 } else { Random(of_lock).of(&kinds) };
        let weight = match capacity {
            CAPACITY_MAX => random.of(&[1, 1, CAPACITY_MAX]),
            _ => 1 + random.below(capacity as usize) as u32,
        };
        let ttl =
            random.millis(&[200, 1000, 4000, 8000, 30_000], precision, GRID_MILLIS / 2).min(info.ttl_max);
        let at_least = random.millis(&[500, 3000, 20_000], precision, GRID_MILLIS / 2);
        let at_least = if info.at_least && random.one_in(5) { at_least } else { Duration::ZERO };
        Item { weight, capacity, ttl, at_least, ..item }
    }
}
