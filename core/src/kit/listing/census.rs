//! Interprets a listing for people, so that the command, the service's metrics and its dashboard agree.
//!
//! Pools and elections keep a part of their state in [companion locks](Name::companion). A listing has those too, so a
//! [`Census`] sends no request.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, SystemTime};

use crate::claim::ClaimId;
use crate::engine::{ClaimView, Page, Query, QueueView};
use crate::error::Result;
use crate::lock::{ReservationView, STANDBY_COMPANION, find_worker, pool_of, standby_among, work_companion};
use crate::name::Name;

/// A client sends about this many of its waiters for one lock to the engine, and may keep the others in a local queue.
pub const WAITERS_LISTED: usize = 16;

/// What a claim is doing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// It holds the lock, and nothing below applies.
    Holds,
    /// It waits for the lock.
    Waits,
    /// It is a candidate of an election that has been granted the lock, but has not begun to lead.
    Standby,
    /// It is a reservation.
    Reserved,
    /// Only its [minimum hold](ClaimView::minimum_hold) keeps it.
    MinimumHold,
    /// It has been revoked, and ends with its lease, or as a reservation with its work.
    Ending,
    /// Its [renewal is overdue](ClaimView::looks_dead).
    LooksDead,
}

impl State {
    /// The state of a claim. `is_standby` says whether the holder of its lock is a standby.
    pub fn of(claim: &ClaimView, is_standby: bool) -> Self {
        match claim {
            _ if claim.looks_dead() => Self::LooksDead,
            _ if !claim.is_held() => Self::Waits,
            _ if claim.is_ended_reservation() => Self::Ending,
            _ if claim.meta.is_reservation() => Self::Reserved,
            _ if is_standby => Self::Standby,
            ClaimView { minimum_hold: true, .. } => Self::MinimumHold,
            ClaimView { revoked: true, .. } => Self::Ending,
            _ => Self::Holds,
        }
    }
}

/// The callers that wait for any member of a pool.
#[derive(Clone, Debug)]
pub struct PoolQueue {
    /// The pool's name.
    pub name: Name,
    /// The first member. Its route, access rights and group of metrics apply to the queue.
    pub member: Name,
    /// The callers, in order.
    pub waiters: Vec<ClaimView>,
}

/// What the companion locks of a listing say about its other locks.
#[derive(Debug, Default)]
pub struct Census {
    /// One queue for each list of members.
    turnstiles: Vec<PoolQueue>,
    /// For each member of a pool, the claims with which the pool's first callers wait for it.
    pool_claims: HashMap<Name, Vec<ClaimId>>,
    /// The elections whose holder is a standby, in the order of their names.
    standbys: Vec<Name>,
}

impl Census {
    /// Examines `queues`, which are sorted by name, and were all read within `skew`.
    pub fn new(queues: &[QueueView], skew: Duration) -> Self {
        let mut census = Self::default();
        for queue in queues.iter().filter(|queue| queue.name.is_companion()) {
            let Ok(primary) = Name::new(queue.name.primary()) else { continue };
            if let Some(name) = pool_of(queue) {
                let waiters = queue.claims.clone();
                census.turnstiles.push(PoolQueue { name, member: primary, waiters });
            } else if primary.companion(STANDBY_COMPANION).as_ref() == Some(&queue.name)
                && find(queues, &primary).is_some_and(|lock| standby_among(&lock.claims, &queue.claims, skew))
            {
                census.standbys.push(primary);
            }
        }
        census.standbys.sort_unstable();
        census.pool_claims = pool_claims(&census.turnstiles, queues);
        census
    }

    /// The waiters of a lock, without those that count as waiters of a pool.
    pub fn waiters<'a>(&'a self, queue: &'a QueueView) -> impl Iterator<Item = &'a ClaimView> {
        let of_pools = self.pool_claims.get(&queue.name).map_or(&[][..], Vec::as_slice);
        queue.claims.iter().filter(move |claim| !claim.is_held() && !of_pools.contains(&claim.id))
    }

    /// Whether the holder of this lock is a [standby](State::Standby).
    pub fn is_standby(&self, name: &Name) -> bool {
        self.standbys.binary_search(name).is_ok()
    }

    /// The pools that have waiters, in the order of their names. It includes the callers whose first member is `wanted`.
    pub fn pools(&self, wanted: impl Fn(&Name) -> bool) -> Vec<PoolQueue> {
        let mut by_name = BTreeMap::<_, Vec<_>>::new();
        for turnstile in self.turnstiles.iter().filter(|turnstile| wanted(&turnstile.member)) {
            by_name.entry(&turnstile.name).or_default().push(turnstile);
        }
        let merge = |turnstiles: Vec<&PoolQueue>| {
            let claims = turnstiles.iter().flat_map(|turnstile| &turnstile.waiters);
            let mut waiters: Vec<_> = claims.map(as_waiter).collect();
            // Callers with different lists of members have no common order.
            if turnstiles.len() > 1 {
                waiters.sort_by_key(|waiter| std::cmp::Reverse(waiter.age));
            }
            PoolQueue { name: turnstiles[0].name.clone(), member: turnstiles[0].member.clone(), waiters }
        };
        by_name.into_values().map(merge).collect()
    }
}

/// A turnstile's claim as a waiter of its pool. The turnstile's holder is still waiting for a member too.
fn as_waiter(claim: &ClaimView) -> ClaimView {
    let mut waiter = ClaimView { token: None, ..claim.clone() };
    waiter.meta.payload = None;
    waiter
}

/// Finds the claims with which the holders of turnstiles wait in the queues of members. Nothing marks such a claim, because it
/// becomes the caller's hold. So each holder is matched with one waiter of the same owner in each lock under its pool.
fn pool_claims(turnstiles: &[PoolQueue], queues: &[QueueView]) -> HashMap<Name, Vec<ClaimId>> {
    let mut callers = HashMap::<(&str, &str), usize>::new();
    for PoolQueue { name, waiters, .. } in turnstiles {
        for holder in waiters.iter().filter(|claim| claim.is_held()) {
            *callers.entry((name.as_str(), &holder.meta.owner)).or_default() += 1;
        }
    }
    let mut found = HashMap::<_, Vec<_>>::new();
    for queue in queues.iter().filter(|queue| !callers.is_empty() && !queue.name.is_companion()) {
        let (name, mut unmatched) = (queue.name.as_str(), HashMap::new());
        for claim in queue.claims.iter().rev().filter(|claim| !claim.is_held()) {
            let owner = &*claim.meta.owner;
            let left = unmatched.entry(owner).or_insert_with(|| {
                name.match_indices('/')
                    .filter_map(|(at, _)| callers.get(&(&name[..at], owner)))
                    .sum::<usize>()
            });
            if *left > 0 {
                *left -= 1;
                found.entry(queue.name.clone()).or_default().push(claim.id);
            }
        }
    }
    found
}

/// The reservation that `claim` of `queue` is, if any. Its worker is among `queues`, which are sorted by name. `read_at` is a time
/// before they were read.
pub fn reservation(
    queues: &[QueueView],
    queue: &QueueView,
    claim: &ClaimView,
    read_at: SystemTime,
) -> Option<ReservationView> {
    let token = claim.token.filter(|_| claim.meta.is_reservation())?;
    let companion = work_companion(&queue.name, token, claim.weight == queue.capacity);
    let worker = companion.and_then(|name| find_worker(&find(queues, &name)?.claims, token));
    ReservationView::of(&queue.name, claim, worker, read_at)
}

/// The reservations that hold `queue`. It reads the locks of their workers with `inspect`.
///
/// # Errors
/// The error of `inspect`.
///
/// # Cancel safety
/// This function only reads, so it is safe to cancel.
pub async fn read_reservations<F: Future<Output = Result<Page>>>(
    queue: &QueueView,
    read_at: SystemTime,
    inspect: impl Fn(Query) -> F,
) -> Result<Vec<ReservationView>> {
    let mut views = Vec::new();
    for claim in &queue.claims {
        let Some(token) = claim.token.filter(|_| claim.meta.is_reservation()) else { continue };
        let workers = match work_companion(&queue.name, token, claim.weight == queue.capacity) {
            Some(name) => inspect(Query::exactly(&name)).await?.queue(&name),
            None => None,
        };
        views.extend(reservation(workers.as_slice(), queue, claim, read_at));
    }
    Ok(views)
}

/// The lock with this name, among `queues` that are sorted by name.
pub fn find<'a>(queues: &'a [QueueView], name: &Name) -> Option<&'a QueueView> {
    queues.binary_search_by(|queue| queue.name.cmp(name)).ok().map(|at| &queues[at])
}

/// The held members of a pool, among `queues` that are sorted by name. Engines store no pools, so every lock `POOL/MEMBER` counts.
pub fn members<'a>(queues: &'a [QueueView], pool: &str) -> impl Iterator<Item = &'a QueueView> + use<'a> {
    let prefix = format!("{pool}/");
    let rest = &queues[queues.partition_point(|queue| queue.name.as_str() < prefix.as_str())..];
    let under = rest.iter().take_while(move |queue| queue.name.as_str().starts_with(&prefix));
    under.filter(|queue| !queue.name.is_companion() && queue.claims.iter().any(ClaimView::is_held))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Meta, Token};

    /// A mutex whose first owner holds it. A claim's age is its owner's number in seconds, counted down from 100.
    fn queue(name: &str, owners: &[u8]) -> QueueView {
        let claim = |(at, owner): (usize, &u8)| ClaimView {
            id: ClaimId(at as u128 + 1),
            weight: 1,
            token: Token::new(7).filter(|_| at == 0),
            age: Duration::from_secs(100 - u64::from(*owner)),
            ttl_left: Duration::ZERO,
            revoked: false,
            minimum_hold: false,
            is_overdue: false,
            meta: Meta { owner: owner.to_string().into(), payload: None },
        };
        QueueView {
            name: Name::new(name).unwrap(),
            capacity: 1,
            claims: owners.iter().enumerate().map(claim).collect(),
        }
    }

    fn owners<'a>(claims: impl IntoIterator<Item = &'a ClaimView>) -> String {
        claims.into_iter().map(|claim| &*claim.meta.owner).collect()
    }

    #[test]
    fn each_caller_of_a_pool_counts_once_and_other_waiters_stay() {
        let queues = [
            queue("ci/gpu/a", &[0, 1, 9]),
            queue("ci/gpu/a#leasehold-pool-00000001", &[1, 3]),
            // The owner 1 also waits for this member itself.
            queue("ci/gpu/b", &[0, 1, 1, 2]),
            queue("ci/gpu/b#leasehold-pool-00000002", &[2, 4]),
            queue("ci/other", &[0, 1]),
        ];
        let census = Census::new(&queues, Duration::ZERO);
        assert_eq!([0, 2, 4].map(|at| owners(census.waiters(&queues[at]))), ["9", "1", "1"]);
        let [pool] = &census.pools(|_| true)[..] else { panic!("{census:?}") };
        assert_eq!((pool.name.as_str(), &*owners(&pool.waiters)), ("ci/gpu", "1234"));
        assert!(!pool.waiters.iter().any(ClaimView::is_held));
        assert_eq!(owners(&census.pools(|member| member.as_str() == "ci/gpu/b")[0].waiters), "24");
        assert_eq!(members(&queues, "ci/gpu").count(), 2);
    }
}
