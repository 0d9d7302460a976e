//! Generates random requests that reach the engines' single, batched and handoff paths.

use std::time::Duration;

use leasehold_core::{Claim, ClaimRef, Leave, Manner, Moment, Name, Refresh};

use super::oracle::Oracle;
use crate::requests::{key, share};

/// What kind of requests a workload sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Profile {
    /// One item at a time, on a few semaphores.
    Sequential,
    /// Batches and concurrent callers on a few semaphores, with mixed weights, capacities and at-least holds.
    Semaphores,
    /// Batches and concurrent callers on two mutexes. Reaches the paths for one long queue and for local handoff.
    HotMutexes,
    /// The same request for each of many mutexes. Reaches the fast paths for many uncontended locks.
    ManyMutexes,
}

pub(super) const WORKLOADS: [Profile; 4] =
    [Profile::Sequential, Profile::Semaphores, Profile::HotMutexes, Profile::ManyMutexes];

impl Profile {
    fn resources(self) -> usize {
        match self {
            Self::Sequential | Self::Semaphores => 3,
            Self::HotMutexes => 2,
            // MySQL uses its bulk procedures from 8 items on, and Redis batches from the fifth request in flight on.
            Self::ManyMutexes => 12,
        }
    }

    fn steps(self) -> u64 {
        match self {
            Self::Sequential => 400,
            Self::Semaphores | Self::HotMutexes => 80,
            Self::ManyMutexes => 40,
        }
    }
}

#[derive(Debug)]
pub(super) enum Request {
    Join(Vec<Claim>),
    Refresh(Vec<Refresh>),
    Leave(Vec<Leave>),
}

pub(super) struct Caller {
    /// Which of the two engines it uses. They stand for two processes.
    pub(super) engine: usize,
    pub(super) request: Request,
}

pub(super) enum Step {
    /// These callers send their requests concurrently.
    Send(Vec<Caller>),
    /// The clock moves forward.
    Advance(Duration),
    Inspect,
}

#[derive(Clone, Copy)]
enum Verb {
    Join,
    Refresh,
    Leave,
}

/// The first steps of [`Profile::ManyMutexes`]: a verb for every resource, and whether the items form one batch. They reach each
/// bulk path whatever the seed is, so a test can assert that these paths ran.
const OPENING: [(Verb, bool); 9] = [
    (Verb::Join, true),
    (Verb::Leave, true),
    (Verb::Join, false),
    (Verb::Leave, false),
    (Verb::Join, true),
    (Verb::Refresh, true),
    (Verb::Join, true),
    (Verb::Refresh, true),
    (Verb::Leave, true),
];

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

    fn ttl(&mut self) -> Duration {
        self.seconds(&[5, 15, 25, 55])
    }
}

/// An id that never joins this resource. Like every id, it is used for one resource only.
fn unknown_id(resource: usize) -> u128 {
    1 + resource as u128
}

/// What the generator knows about one resource.
struct Resource {
    name: Name,
    /// The ids of the claims that were live before this step, in queue order.
    live: Vec<u128>,
    /// The ids of all claims of earlier steps.
    past: Vec<u128>,
    /// The ids that join in this step, and those that leave. An id is never in both, because the contract does not say
    /// how a join that arrives after its own leave is answered.
    joining: Vec<u128>,
    leaving: Vec<u128>,
}

pub(super) struct Workload {
    profile: Profile,
    seed: u64,
    step: u64,
    random: Random,
    claims: u128,
    /// Whether this step has only new claims and releases of holders. One exception can keep a whole batch off a fast path.
    regular: bool,
    resources: Vec<Resource>,
}

impl Workload {
    pub(super) fn new(profile: Profile, seed: u64) -> Self {
        let resource = |nth: usize| Resource {
            name: Name::new(&format!("seed {seed}/{nth:02}")).unwrap(),
            live: Vec::new(),
            past: Vec::new(),
            joining: Vec::new(),
            leaving: Vec::new(),
        };
        let resources = (0..profile.resources()).map(resource).collect();
        Self { profile, seed, step: 0, random: Random(seed), claims: 0, regular: false, resources }
    }

    /// The prefix of all its names.
    pub(super) fn prefix(&self) -> String {
        format!("seed {}/", self.seed)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = Name> {
        self.resources.iter().map(|resource| resource.name.clone())
    }

    pub(super) fn any_engine(&mut self) -> usize {
        self.random.below(2)
    }

    /// The next step, or `None` at the end. `oracles` are in the order of [`names`](Self::names).
    pub(super) fn next_step(&mut self, oracles: &[Oracle], now: Moment) -> Option<Step> {
        self.step += 1;
        // Each step has its own seed, so the order in which a server applied earlier requests cannot change the kind of step.
        self.random = Random(self.seed << 32 | self.step);
        for (resource, oracle) in self.resources.iter_mut().zip(oracles) {
            resource.live = oracle.live(now).iter().map(|entry| entry.id.0).collect();
            resource.past.append(&mut resource.joining);
            resource.leaving.clear();
        }
        let opening = OPENING.get(self.step as usize - 1).filter(|_| self.profile == Profile::ManyMutexes);
        self.regular = opening.is_some() || self.profile == Profile::ManyMutexes && self.random.one_in(2);
        if let Some(&(verb, batched)) = opening {
            let requests = self.for_every_resource(&[verb], batched);
            return Some(Step::Send(
                requests.into_iter().map(|request| Caller { engine: 0, request }).collect(),
            ));
        }
        let rarely = if self.profile == Profile::Sequential { 20 } else { 10 };
        Some(match (self.random.below(rarely), self.profile) {
            _ if self.step > self.profile.steps() => return None,
            _ if self.step == self.profile.steps() => Step::Inspect,
            (0, _) => Step::Advance(self.random.seconds(&[10, 10, 20, 60])),
            (1, _) => Step::Inspect,
            (_, Profile::Sequential) => Step::Send(self.mixed(1, 1)),
            (_, Profile::ManyMutexes) => Step::Send(self.sweep()),
            (2..=3, _) => Step::Send(self.mixed(1, 8)),
            (4..=5, _) => Step::Send(self.mixed(4, 3)),
            _ => Step::Send(self.mixed(7, 1)),
        })
    }

    /// Assigns the requests to one engine, or spreads them over both.
    fn callers(&mut self, requests: Vec<Request>) -> Vec<Caller> {
        // Batching and local handoff depend on what an engine has seen before, so one engine gets most steps.
        let engines = self.random.of::<&[usize]>(&[&[0], &[0], &[0], &[1], &[0, 1], &[0, 1]]);
        requests.into_iter().map(|request| Caller { engine: self.random.of(engines), request }).collect()
    }

    /// That many callers, each with a random verb and up to `items_max` items on random resources.
    fn mixed(&mut self, callers: usize, items_max: usize) -> Vec<Caller> {
        let count = self.resources.len();
        let all_on = self.random.one_in(2).then(|| self.random.below(count));
        let mut requests = Vec::new();
        for _ in 0..callers {
            let verb = self.random.of(&[
                Verb::Join,
                Verb::Join,
                Verb::Join,
                Verb::Refresh,
                Verb::Refresh,
                Verb::Leave,
                Verb::Leave,
            ]);
            let items = 1 + self.random.below(items_max);
            let on: Vec<_> = (0..items).map(|_| all_on.unwrap_or_else(|| self.random.below(count))).collect();
            // MySQL merges adjacent items that have the same terms into one call.
            let ttl = self.random.one_in(2).then(|| self.random.ttl());
            requests.push(self.request(verb, &on, ttl));
        }
        self.callers(requests)
    }

    /// One item for each resource, sent as one batch or by a caller each. Sometimes a release and a join for each.
    fn sweep(&mut self) -> Vec<Caller> {
        let verbs = self.random.of::<&[Verb]>(&[
            &[Verb::Join],
            &[Verb::Join],
            &[Verb::Refresh],
            &[Verb::Leave],
            &[Verb::Leave],
            &[Verb::Leave],
            &[Verb::Leave, Verb::Join],
        ]);
        let batched = self.random.one_in(2);
        let requests = self.for_every_resource(verbs, batched);
        self.callers(requests)
    }

    fn for_every_resource(&mut self, verbs: &[Verb], batched: bool) -> Vec<Request> {
        let mut all: Vec<usize> = (0..self.resources.len()).collect();
        // Engines sort items by name, and must restore the caller's order in the answer.
        for end in (1..all.len()).rev() {
            all.swap(end, self.random.below(end + 1));
        }
        let (size, ttl) = (if batched { all.len() } else { 1 }, self.random.ttl());
        let batches = all.chunks(size).flat_map(|on| verbs.iter().map(move |verb| (*verb, on)));
        batches.map(|(verb, on)| self.request(verb, on, Some(ttl))).collect()
    }

    /// A request with one item for each entry of `on`, which are indexes of resources.
    fn request(&mut self, verb: Verb, on: &[usize], ttl: Option<Duration>) -> Request {
        let items: Vec<_> = on.iter().map(|&at| (at, ttl.unwrap_or_else(|| self.random.ttl()))).collect();
        let items = items.into_iter();
        match verb {
            Verb::Join => {
                let mut claims = Vec::new();
                for (at, ttl) in items {
                    let claim = self.join(at, ttl, &claims);
                    claims.push(claim);
                }
                Request::Join(claims)
            }
            Verb::Refresh => Request::Refresh(
                items.map(|(at, ttl)| Refresh { claim: self.known(at), ttl, raise: None }).collect(),
            ),
            Verb::Leave => Request::Leave(items.map(|(at, _)| self.leave(at)).collect()),
        }
    }

    /// A new claim, or a repeated join of one that is live or earlier in the `batch`.
    fn join(&mut self, at: usize, ttl: Duration, batch: &[Claim]) -> Claim {
        let Resource { name, live, joining, leaving, .. } = &mut self.resources[at];
        let in_batch = batch.iter().filter(|claim| claim.name == *name).map(|claim| claim.id.0);
        let repeatable: Vec<_> =
            live.iter().copied().filter(|id| !leaving.contains(id)).chain(in_batch).collect();
        let id = if !self.regular && self.random.one_in(6) && !repeatable.is_empty() {
            self.random.of(&repeatable)
        } else {
            self.claims += 1;
            // Failure messages show only the first digits of an id.
            self.claims << 96 | u128::from(self.seed)
        };
        joining.push(id);
        if matches!(self.profile, Profile::HotMutexes | Profile::ManyMutexes) {
            return Claim { ttl, ..share(name.as_str(), id, (1, 1)) };
        }
        let capacity = if self.random.one_in(20) { 2 } else { 3 };
        let weight = 1 + self.random.below(capacity) as u32;
        let at_least = self.random.seconds(&[0, 0, 0, 0, 15, 35]);
        Claim { ttl, at_least, ..share(name.as_str(), id, (weight, capacity as u32)) }
    }

    fn leave(&mut self, at: usize) -> Leave {
        let mut claim = self.known(at);
        let Resource { name, live, joining, leaving, .. } = &mut self.resources[at];
        let mutex = matches!(self.profile, Profile::HotMutexes | Profile::ManyMutexes);
        // Prefer the holder and then its successors, as clients do.
        let next = live.iter().find(|id| !leaving.contains(id));
        if let Some(next) = next.filter(|_| self.regular || !self.random.one_in(if mutex { 6 } else { 2 })) {
            claim = key(name.as_str(), *next);
        }
        if joining.contains(&claim.id.0) {
            claim = key(name.as_str(), unknown_id(at));
        }
        leaving.push(claim.id.0);
        let other = !self.regular && self.random.one_in(if mutex { 12 } else { 2 });
        Leave {
            claim,
            manner: if other { self.random.of(&[Manner::Revoke, Manner::Evict]) } else { Manner::Release },
        }
    }

    /// A claim of an earlier step, which is usually live.
    fn known(&mut self, at: usize) -> ClaimRef {
        let Resource { name, live, past, .. } = &self.resources[at];
        let recent = &past[past.len().saturating_sub(6)..];
        let ids = if live.is_empty() || self.random.one_in(4) { recent } else { live };
        key(name.as_str(), if ids.is_empty() { unknown_id(at) } else { self.random.of(ids) })
    }
}
