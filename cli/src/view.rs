//! A lock's queue as it is shown to people and scripts: its holders and its waiters.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use leasehold_core::claim::CAPACITY_MAX;
use leasehold_core::engine::{ClaimView, QueueView};
use leasehold_core::kit::dns::despite_slow_dns;
use leasehold_core::kit::listing::census::{self, Census, State, WAITERS_LISTED};
use leasehold_core::kit::listing::{await_listing, explain_listing, warn_if_incomplete};
use leasehold_core::mark::Mark;

use leasehold::route::{Router, Tier};
use leasehold::{Client, ListingHandle, Name, Page, Query, ReservationView};

use crate::exit::{Failure, UNAVAILABLE};
use crate::history::{now, timestamp};
use crate::output::{printable, span, span_rounded_up};

/// A table of locks shows this many characters of a reservation's reason.
const REASON_MAX: usize = 40;

/// Explains the `+` of [`View::waiters`].
pub(crate) const UNLISTED_WAITERS: &str = "`+` under WAITING means at least that many: a client or the lock service can keep more waiters than the engine lists";

/// How long a tier (an engine of the configuration file) may take to connect and answer. A tier that hangs must not hide the
/// locks of the others.
const TIER_TIMEOUT: Duration = Duration::from_secs(10);

/// How many locks one request of a listing asks for.
const PAGE_SIZE: usize = 1000;

/// The kind of lock that a name is currently used as.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    Mutex,
    Rwlock,
    Semaphore,
    /// The callers that wait for any member of a pool.
    Pool,
}

impl Kind {
    fn of(capacity: u32) -> Self {
        match capacity {
            1 => Self::Mutex,
            CAPACITY_MAX => Self::Rwlock,
            _ => Self::Semaphore,
        }
    }
}

/// A claim's owner, for people.
pub(crate) fn owner_of(claim: &ClaimView) -> String {
    // The remark "looks dead" precedes the owner, because tables cut off the end of long cells.
    format!("{}{}", if claim.looks_dead() { "(looks dead) " } else { "" }, claim.meta.owner)
}

/// One lock, with its holders and waiters.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize)]
pub(crate) struct View {
    /// Its name.
    pub(crate) name: Name,
    /// The configured engine that listed it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tier: Option<Arc<str>>,
    /// The kind of lock; `null` if the queue is empty.
    pub(crate) kind: Option<Kind>,
    /// The lock's capacity; `null` if the queue is empty.
    pub(crate) capacity: Option<u32>,
    /// The holders.
    pub(crate) holders: Vec<ClaimView>,
    /// The waiters, in queue order.
    pub(crate) waiting: Vec<ClaimView>,
    /// The states of the holders that are reservations, if their workers have been read.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) reservations: Vec<ReservationView>,
    /// A time before the lock was read.
    #[serde(skip)]
    pub(crate) read_at: SystemTime,
    /// Whether the holder is a candidate of an election that has not begun to lead.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) standby: bool,
    /// For a pool, the number of its members in use.
    #[serde(skip)]
    pub(crate) members_held: usize,
    /// Whether the times left are only upper bounds, which need not count down.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) ttl_left_at_most: bool,
    /// Whether the engine hides the waiters of other clients.
    #[serde(skip)]
    pub(crate) own_queues: bool,
}

impl From<QueueView> for View {
    fn from(queue: QueueView) -> Self {
        let (holders, waiting) = queue.claims.into_iter().partition(ClaimView::is_held);
        Self {
            name: queue.name,
            tier: None,
            kind: Some(Kind::of(queue.capacity)),
            capacity: Some(queue.capacity),
            holders,
            waiting,
            reservations: Vec::new(),
            read_at: now(),
            standby: false,
            members_held: 0,
            ttl_left_at_most: false,
            own_queues: false,
        }
    }
}

impl View {
    /// A lock without claims.
    pub(crate) fn free(name: &Name) -> Self {
        let empty = QueueView { name: name.clone(), capacity: 1, claims: Vec::new() };
        Self { kind: None, capacity: None, ..empty.into() }
    }

    /// Creates the view of a queue that `client` has listed.
    pub(crate) fn listed(client: &Client, queue: QueueView) -> Self {
        let route = client.route(&queue.name).ok().flatten();
        let info = route.as_ref().map_or(client.info(), |route| &route.info);
        Self { ttl_left_at_most: !info.lists_exact_times(), own_queues: info.own_queues, ..queue.into() }
    }

    /// Creates the views of a listing that has taken `elapsed`, sorted by name. The locks that leasehold itself uses, such as
    /// `NAME#leasehold-leader`, get none. A pool that has waiters gets one, and those waiters appear only there.
    pub(crate) fn all(client: &Client, queues: &[QueueView], elapsed: Duration) -> Vec<Self> {
        let (census, read_at) = (Census::new(queues, elapsed), now() - elapsed);
        let locks = queues.iter().filter(|queue| !queue.name.is_companion()).map(|queue| Self {
            waiting: census.waiters(queue).cloned().collect(),
            standby: census.is_standby(&queue.name),
            reservations: (queue.claims.iter())
                .filter_map(|claim| census::reservation(queues, queue, claim, read_at))
                .collect(),
            read_at,
            ..Self::listed(client, queue.clone())
        });
        let pools = census.pools(|_| true).into_iter().map(|pool| Self {
            kind: Some(Kind::Pool),
            members_held: census::members(queues, pool.name.as_str()).count(),
            waiting: pool.waiters,
            own_queues: client.info().own_queues,
            ..Self::free(&pool.name)
        });
        let mut views: Vec<_> = locks.chain(pools).collect();
        views.sort_by(|one, other| one.name.cmp(&other.name));
        views
    }

    pub(crate) fn is_pool(&self) -> bool {
        self.kind == Some(Kind::Pool)
    }

    /// Reads who works under its reservations.
    pub(crate) async fn read_workers(&mut self, client: &Client) -> Result<(), Failure> {
        let (name, claims) = (self.name.clone(), self.holders.clone());
        let queue = QueueView { name, capacity: self.capacity.unwrap_or(1), claims };
        self.reservations =
            census::read_reservations(&queue, self.read_at, |query| client.inspect(query)).await?;
        Ok(())
    }

    pub(crate) fn reservation(&self, claim: &ClaimView) -> Option<&ReservationView> {
        self.reservations.iter().find(|view| Some(view.token) == claim.token)
    }

    /// What a claim is doing, for tables.
    pub(crate) fn state(&self, claim: &ClaimView) -> String {
        let until = || {
            let bound = if self.ttl_left_at_most { " at the latest" } else { "" };
            let end = self.read_at.checked_add(claim.ttl_left).filter(|_| !claim.ttl_left.is_zero());
            let end = end.filter(|_| !self.reservation(claim).is_some_and(|view| view.is_end_moving));
            end.map(|end| format!(" until {}{bound}", timestamp(end))).unwrap_or_default()
        };
        match State::of(claim, self.standby) {
            State::Holds => "holds".into(),
            State::Waits => "waits".into(),
            State::Standby => "standby, no leader".into(),
            State::Reserved => match self.reservation(claim).map(|view| &view.worker) {
                Some(Some(worker)) => format!("reserved{}, in use by {worker}", until()),
                Some(None) => format!("reserved{}, idle", until()),
                None => format!("reserved{}", until()),
            },
            State::MinimumHold => format!("minimum hold{}", until()),
            State::Ending => match self.reservation(claim).and_then(|view| view.worker.as_ref()) {
                Some(worker) => format!("ending, once {worker} has stopped"),
                None => "ending".into(),
            },
            State::LooksDead => "looks dead".into(),
        }
    }

    /// The first holder and the number of the others, for tables. An unusual state precedes the owner, because tables cut off the
    /// end of long cells.
    pub(crate) fn held_by(&self) -> String {
        let Some((first, others)) = self.holders.split_first() else {
            return match self.members_held {
                0 => String::new(),
                1 => "1 member in use".into(),
                count => format!("{count} members in use"),
            };
        };
        let remark = match (State::of(first, self.standby), first.meta.text()) {
            (State::Holds, _) => String::new(),
            (State::Reserved, Some(reason)) => {
                let cut = if reason.chars().count() > REASON_MAX { "..." } else { "" };
                format!("({}: {reason:.REASON_MAX$}{cut}) ", self.state(first))
            }
            _ => format!("({}) ", self.state(first)),
        };
        let more = if others.is_empty() { String::new() } else { format!(" +{}", others.len()) };
        format!("{remark}{}{more}", first.meta.owner)
    }

    /// Whether the lock may have more waiters than the engine lists.
    pub(crate) fn may_have_more_waiters(&self) -> bool {
        self.own_queues || self.waiting.len() >= WAITERS_LISTED
    }

    /// The number of waiters, for tables. A `+` marks a lower bound.
    pub(crate) fn waiters(&self) -> String {
        format!("{}{}", self.waiting.len(), if self.may_have_more_waiters() { "+" } else { "" })
    }

    /// A claim's time left, for tables.
    pub(crate) fn ttl_left(&self, claim: &ClaimView) -> String {
        // A reservation that has been ended lasts only as long as its worker's lease.
        let ending = self.reservation(claim).filter(|_| claim.is_ended_reservation());
        match ending.map_or(claim.ttl_left, |view| view.worker_ttl_left) {
            Duration::ZERO => String::new(),
            left if self.ttl_left_at_most => format!("at most {}", span_rounded_up(left)),
            left => span_rounded_up(left),
        }
    }

    /// How it is held, for tables. The permits of a semaphore's holders are added up.
    pub(crate) fn mode(&self) -> String {
        match (&self.holders[..], self.capacity) {
            _ if self.is_pool() => "pool".into(),
            ([_, _, ..], Some(capacity)) if self.kind == Some(Kind::Semaphore) => {
                let taken: u64 = self.holders.iter().map(|claim| u64::from(claim.weight)).sum();
                format!("{taken} of {capacity}")
            }
            _ => self
                .holders
                .iter()
                .chain(&self.waiting)
                .next()
                .map_or_else(String::new, |claim| self.mode_of(claim)),
        }
    }

    /// The mode of a claim, for tables: `exclusive` whenever it takes the whole capacity.
    pub(crate) fn mode_of(&self, claim: &ClaimView) -> String {
        if Some(claim.weight) == self.capacity { "exclusive".into() } else { self.share(claim) }
    }

    /// The mode of a claim, for JSON, where all permits of a semaphore are `N of N`.
    pub(crate) fn share(&self, claim: &ClaimView) -> String {
        match self.kind {
            Some(Kind::Rwlock) if claim.weight < CAPACITY_MAX => "shared".into(),
            Some(Kind::Semaphore) => format!("{} of {}", claim.weight, self.capacity.unwrap_or_default()),
            _ => "exclusive".into(),
        }
    }
}

/// The message for an empty listing of an [`engine`](crate::engine::describe). An engine with `own_queues` may be unable to list the
/// locks of other clients.
pub(crate) fn nothing_found(prefix: &str, engine: &str, own_queues: bool) -> String {
    let found = match prefix {
        "" => format!("nothing is locked on {engine}"),
        _ => format!("no locks start with `{}` on {engine}", printable(prefix)),
    };
    let caveat = "; this engine may not list every lock, but `leasehold show NAME` checks one";
    if own_queues { found + caveat } else { found }
}

/// Formats a claim's duration. Zero means that the engine does not know the duration, so no time is shown.
pub(crate) fn span_if_known(time: Duration) -> String {
    if time.is_zero() { String::new() } else { span(time) }
}

/// When a claim with this age was requested, for tables. That can be long before it was granted.
pub(crate) fn requested(age: Duration) -> String {
    if age.is_zero() { String::new() } else { format!("{} ago", span(age)) }
}

/// How long the engine may keep a lock for a holder that stops renewing. The holder's own lease may end sooner.
pub(crate) fn kept_for(ttl_left: Duration, dead_ttls: u32) -> Duration {
    ttl_left.saturating_mul(dead_ttls)
}

/// Inspects one lock. If the lock is free, the view has no claims.
pub(crate) async fn look(client: &Client, name: &Name) -> Result<View, Failure> {
    let read_at = now();
    let found = client.inspect(Query::exactly(name)).await?.queue(name);
    Ok(found.map_or_else(|| View::free(name), |queue| View { read_at, ..View::listed(client, queue) }))
}

/// The locks of every tier that answered, and the failures of the others.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    /// Sorted by name, then by tier. During a move, a lock can be on two tiers.
    pub(crate) views: Vec<View>,
    /// The tiers that could not be listed: the name of each, and a failure whose message does not repeat that name.
    pub(crate) down: Vec<(String, Failure)>,
}

/// The tiers (named engines) of the client's configuration file. Without such a file, returns a single `None`, which stands for
/// the client's only engine.
pub(crate) fn tiers(client: &Client) -> Vec<Option<Tier>> {
    match client.engine().router().map(Router::tiers) {
        Some(tiers) => tiers.into_iter().map(Some).collect(),
        None => vec![None],
    }
}

/// Lists the locks whose names start with `prefix`, on all tiers concurrently. Without a configuration, a failure is reported
/// under the engine's name.
pub(crate) async fn look_tiers(client: &Client, prefix: &str) -> Listing {
    let tiers = tiers(client);
    let results = join_all(tiers.iter().map(|tier| look_tier(client, tier.as_ref(), prefix))).await;
    let mut listing = Listing::default();
    for (tier, result) in tiers.iter().zip(results) {
        match result {
            Ok(views) => listing.views.extend(views),
            Err(failure) => {
                let name = tier.as_ref().map_or(client.info().engine, |tier| &*tier.name);
                listing.down.push((name.to_owned(), failure));
            }
        }
    }
    listing.views.sort_by(|one, other| one.name.cmp(&other.name));
    listing
}

/// Lists the locks whose names start with `prefix` on one of the [`tiers`], as [`View::all`] shows them.
pub(crate) async fn look_tier(
    client: &Client,
    tier: Option<&Tier>,
    prefix: &str,
) -> Result<Vec<View>, Failure> {
    let mut query = Query { prefix: prefix.to_owned(), after: None, limit: PAGE_SIZE };
    let (handle, mut queues, began) = (ListingHandle::new(), Vec::new(), client.clock().now());
    loop {
        let page = page(client, tier, query.clone(), &handle).await?;
        queues.extend(page.queues);
        query.after = page.next;
        if query.after.is_none() {
            break;
        }
    }
    let views = View::all(client, &queues, client.clock().now().since(began)).into_iter();
    Ok(views.map(|view| View { tier: tier.map(|tier| Arc::clone(&tier.name)), ..view }).collect())
}

async fn page(
    client: &Client,
    tier: Option<&Tier>,
    query: Query,
    handle: &ListingHandle,
) -> Result<Page, Failure> {
    let Some(Tier { engine, .. }) = tier else {
        return match client.inspect_with(query, handle).await {
            Ok(page) => Ok(page),
            Err(error) => Err(explain_listing(&**client.engine(), &**client.clock(), error).await.into()),
        };
    };
    let page = despite_slow_dns(|| engine.inspect(query.clone(), Some(handle)));
    let page =
        await_listing(&**engine, &**client.clock(), TIER_TIMEOUT, page).await.ok_or_else(no_answer)??;
    warn_if_incomplete(page.incomplete, Some(handle));
    Ok(page)
}

/// Says why a listing of `subject` has failed.
pub(crate) fn not_listed(subject: &str, failure: &Failure) -> String {
    let state = if failure.marks.has(Mark::OnlyListingFailed) { "cannot be listed" } else { "is down" };
    format!("{subject} {state}: {}", failure.message)
}

/// Awaits a request to a tier for at most [`TIER_TIMEOUT`].
pub(crate) async fn in_tier_time<T>(
    client: &Client,
    request: impl Future<Output = leasehold::Result<T>>,
) -> Result<T, Failure> {
    let clock = client.clock();
    Ok(clock.in_time(clock.now() + TIER_TIMEOUT, request).await.ok_or_else(no_answer)??)
}

fn no_answer() -> Failure {
    let message = format!("no answer within {}; check the server and the network", span(TIER_TIMEOUT));
    Failure { is_passing: true, ..Failure::new(UNAVAILABLE, message) }
}
