//! Pools: any free one of several mutexes. ADR 73 gives the reasons.
//!
//! Callers with the same list of members first queue for a *turnstile*, which is an additional mutex. The caller that holds
//! the turnstile tries the members, and then waits in their queues. The turnstile only orders callers; exclusion comes from
//! each member's own mutex.

use std::borrow::Cow;
use std::collections::HashSet;
use std::fmt::Display;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_all;
use xxhash_rust::xxh64::xxh64;

use super::within::{busy, within};
use super::{Guard, Lease, Mode, acquire, granted, pool_ranges, remaining, run_under, terms, timeout};
use crate::claim::WAITING_TTL_MAX;
use crate::client::{Client, Request, SHORT_TIMEOUT, Terms, Timeout};
use crate::clock::Moment;
use crate::engine::{EngineInfo, QueueView};
use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::name::{NAME_BYTES_MAX, Name};
use crate::testing::Target;

/// A caller waits in the queues of at most this many members for the whole of its wait.
const QUEUES_MAX: usize = 16;
/// The most members, beyond the first [`QUEUES_MAX`], that a caller tries or waits for at the same time.
const GROUP_MAX: usize = 64;
/// How long a caller waits in the queues of such a group in the first round, before it moves on to the next group.
const FIRST_STAY: Duration = Duration::from_secs(1);
/// The target duration for trying all members of a large pool. It decides how many tries run concurrently.
const SEARCH_TARGET: Duration = Duration::from_secs(2);
/// The shortest pause between two polls of the members in whose queues the caller does not wait permanently.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// After its timeout, a caller tries all members once more. This is how long that may take.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest name of a member's mutex. It leaves room for the suffix that turns a member's name into the name of the
/// turnstile, the extra mutex for which callers queue first.
const MEMBER_BYTES_MAX: usize = NAME_BYTES_MAX - "#leasehold-pool-00000000".len();

/// A lock on any one of several resources, such as GPUs or test accounts. Each member is the ordinary mutex
/// `POOL/MEMBER`, with its own fencing tokens. To take a member out of service, lock that mutex.
///
/// Waiters with the same members are served in FIFO order. Callers whose lists differ still exclude each other on each member.
/// A pool and a [`Semaphore`](super::Semaphore) of the same name do not exclude each other.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> leasehold_core::Result<()> {
/// # use leasehold_core::{Client, Env, Memory};
/// # let locks = Client::new(Memory::new(Env::system()))?;
/// let gpus = locks.pool("gpu", 0..4)?;
/// let (first, second) = (gpus.lock().await?, gpus.lock().await?);
/// assert_eq!([first.member(), second.member()], ["0", "1"]);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Pool {
    pub(super) client: Client,
    /// The pool's name and a slash.
    prefix: String,
    pub(super) members: Arc<[Name]>,
    turnstile: Name,
    pub(super) terms: Terms,
}

/// A held member of a [`Pool`]. It dereferences to the [`Guard`] of the member's mutex.
#[derive(Debug)]
#[must_use = "the member is released as soon as its guard is dropped"]
pub struct PoolGuard {
    guard: Guard,
    prefix_len: usize,
}

impl Client {
    /// Returns a handle to the pool with this name and these members. Nothing is sent until you lock it. A member that looks like
    /// a range, such as `gpu0-gpu3`, is one member, and causes a [warning](crate::warnings).
    ///
    /// # Errors
    /// As [`Pool::names`].
    pub fn pool(&self, name: &str, members: impl IntoIterator<Item: Display>) -> Result<Pool> {
        let members = Pool::names(name, members)?;
        let (prefix, turnstile) = (format!("{name}/"), turnstile(&members));
        pool_ranges::warn(name, &members);
        Ok(Pool { client: self.clone(), prefix, members: members.into(), turnstile, terms: Terms::default() })
    }
}

/// The name of the turnstile, the extra mutex that orders the callers of a pool. It is the name of one member plus a suffix, so
/// that the members' route and access rights apply to it.
fn turnstile(members: &[Name]) -> Name {
    let mut sorted: Vec<_> = members.iter().map(Name::as_str).collect();
    sorted.sort_unstable();
    let kind = format!("pool-{:08x}", xxh64(sorted.join("\n").as_bytes(), 0) as u32);
    members.iter().min().and_then(|first| first.companion(&kind)).expect("the members were validated")
}

/// The pool whose callers wait in this queue, if it is a turnstile. The pool's name ends at the last slash of the member's, unless
/// the callers' payload names the pool.
pub(crate) fn pool_of(queue: &QueueView) -> Option<Name> {
    let member = queue.name.primary();
    queue.name.as_str()[member.len()..].strip_prefix("#leasehold-pool-")?;
    let mut payloads = queue.claims.iter().filter_map(|claim| claim.meta.payload.as_deref());
    let named = payloads.find(|pool| member.strip_prefix(pool).is_some_and(|rest| rest.starts_with('/')));
    Name::new(named.or_else(|| Some(member.rsplit_once('/')?.0))?).ok()
}

impl Pool {
    /// The maximum number of members in a pool.
    pub const MEMBERS_MAX: usize = 1024;

    terms!();
    within!(lock_within: run_within, run_detached(member: String, lease: Lease));

    pub(super) fn name(&self) -> &str {
        &self.prefix[..self.prefix.len() - 1]
    }

    fn is_large(&self) -> bool {
        self.members.len() > QUEUES_MAX
    }

    /// The members, in the order in which to try them now.
    fn order(&self) -> Cow<'_, [Name]> {
        if !self.is_large() {
            return Cow::Borrowed(&self.members);
        }
        let shared = self.client.shared();
        shared.recent_members.order(&self.prefix, &self.members, &shared.env).into()
    }

    /// Validates a pool, and returns the names of its members' mutexes.
    ///
    /// # Errors
    /// [`InvalidInput`](ErrorKind::InvalidInput) if there are no members or more than
    /// [`MEMBERS_MAX`](Self::MEMBERS_MAX), if a member is empty or repeated, or if `POOL/MEMBER` is not a valid
    /// [name](Name::new) of at most 231 bytes.
    pub fn names(pool: &str, members: impl IntoIterator<Item: Display>) -> Result<Vec<Name>> {
        let pool = Name::new(pool)?;
        let refuse = |why: String| Err(Error::new(ErrorKind::InvalidInput, "pool", why).with("pool", &pool));
        let (mut names, mut seen) = (Vec::new(), HashSet::new());
        for member in members {
            let member = member.to_string();
            let name = format!("{pool}/{member}");
            if names.len() == Self::MEMBERS_MAX {
                return refuse("a pool has at most 1,024 members; split it into several pools".into());
            }
            if member.is_empty() {
                return refuse("a member of the pool is empty; remove it, or give it a name".into());
            }
            if name.len() > MEMBER_BYTES_MAX {
                return refuse(format!(
                    "`POOL/MEMBER` has {} bytes, and the limit is {MEMBER_BYTES_MAX}; shorten one of them",
                    name.len()
                ));
            }
            names.push(Name::new(&name)?);
            if !seen.insert(name) {
                return refuse(format!("the member `{member}` is listed twice; list each member once"));
            }
        }
        if names.is_empty() { refuse("the pool has no members; list at least one".into()) } else { Ok(names) }
    }

    /// Waits until a member is acquired. In a pool of up to 16, it prefers the first free one in the list.
    ///
    /// # Errors
    /// As [`Mutex::lock`](super::Mutex::lock). A member that is in use as another kind of lock counts as busy. If all members
    /// are in such use, the call is refused.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws its claims, which loses its position in the queue.
    pub async fn lock(&self) -> Result<PoolGuard> {
        self.acquire(Timeout::Never).await.map(granted)
    }

    /// Acquires a member that has neither a holder nor a waiter, or fails as `Busy`. It does not queue, so it can
    /// overtake a caller that is waiting for the pool.
    ///
    /// # Errors
    /// As [`lock`](Self::lock).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws its claims.
    pub async fn try_lock(&self) -> Result<PoolGuard> {
        self.lock_within(Duration::ZERO).await
    }

    /// Waits for at most `span`, and then [tries](Self::try_lock) once more, for up to 5 s. Fails as `Busy` if all members are busy.
    ///
    /// # Errors
    /// As [`lock`](Self::lock) and [`Mutex::lock_within`](super::Mutex::lock_within).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws its claims, which loses its position in the queue.
    pub async fn lock_within(&self, span: Duration) -> Result<PoolGuard> {
        self.acquire(timeout(span)).await?.ok_or_else(|| busy(self.name(), span))
    }

    /// Acquires a member, runs `work` with it and its lease, and releases it. The work is cancelled (dropped) if the lock is lost.
    ///
    /// # Errors
    /// As [`Mutex::run`](super::Mutex::run).
    ///
    /// # Cancel safety
    /// Dropping the future cancels the work and releases the member in the background.
    pub async fn run<T, Fut>(&self, work: impl FnOnce(String, Lease) -> Fut) -> Result<T>
    where
        Fut: Future<Output = T>,
    {
        run_under(self.lock().await?, |(member, lease)| work(member, lease)).await
    }

    pub(super) async fn acquire(&self, timeout: Timeout) -> Result<Option<PoolGuard>> {
        let first = &self.members[0];
        let (ttl, _) = self.client.lane(first)?.terms(mutex(first, &self.terms))?;
        let route = self.client.route(first)?;
        let info = route.as_ref().map_or(self.client.info(), |route| &route.info);
        let test = self.client.faults().map(|faults| faults.target(&self.members[..], Some(self.name())));
        if let Some(test) = &test
            && !test.admit(timeout.is_bounded()).await?
        {
            return Ok(None);
        }
        // Search without `take_over_dead` first, so that watching one member's dead claim cannot delay the caller while another
        // member is free.
        let terms = Terms { takes_over: false, is_part: true, ..self.terms.clone() };
        let search = Search { pool: self, info, terms, timeout, began: self.client.clock().now() };
        let mut guard = match timeout {
            Timeout::Zero => search.try_among(&self.order(), &mut 0).await?,
            _ => search.wait(ttl).await?,
        };
        if guard.is_none() && self.terms.takes_over && info.keeps_dead_claims {
            guard = search.take_over().await?;
        }
        if let Some(guard) = guard.as_ref().filter(|_| self.is_large()) {
            self.client.shared().recent_members.record(guard);
        }
        test.inspect(Target::apply_losses);
        Ok(guard.map(|guard| PoolGuard { guard, prefix_len: self.prefix.len() }))
    }
}

fn mutex<'a>(name: &'a Name, terms: &'a Terms) -> Request<'a> {
    Request { name, capacity: 1, weight: 1, terms }
}

/// The state of one call that acquires a member.
struct Search<'a> {
    pool: &'a Pool,
    info: &'a EngineInfo,
    terms: Terms,
    timeout: Timeout,
    began: Moment,
}

impl Search<'_> {
    async fn lock(&self, name: &Name, terms: &Terms, timeout: Timeout) -> Result<Option<Guard>> {
        Box::pin(acquire(&self.pool.client, mutex(name, terms), timeout, Guard::new(Mode::Exclusive))).await
    }

    /// Waits for the turnstile, the extra mutex that orders the pool's callers, and then for a member. `ttl` is the TTL of a
    /// member's mutex.
    async fn wait(&self, ttl: Duration) -> Result<Option<Guard>> {
        // Use a short TTL, because a caller that dies while holding the turnstile delays the others for that long. But keep
        // the members' TTL on engines where each different TTL needs its own session.
        let ttl =
            if self.info.session_per_ttl { ttl } else { ttl.min(WAITING_TTL_MAX.max(self.info.ttl_min)) };
        // The turnstile protects no data, so it is declared as fenced to pass a route's mandatory fencing.
        let mut terms = Terms { ttl: Some(ttl), fenced: true, ..Terms::default() };
        // If the member has a slash, a listing cannot tell from the turnstile's name where the pool's name ends.
        if self.pool.turnstile.as_str()[self.pool.prefix.len()..].contains('/') {
            terms.payload = Some(self.pool.name().into());
        }
        let is_short = matches!(self.timeout, Timeout::After(span) if span < SHORT_TIMEOUT);
        let turn = match self.lock(&self.pool.turnstile, &terms, self.timeout).await {
            Ok(Some(turn)) => turn,
            Err(error) if !(is_short && error.is_transient()) => return Err(error),
            timed_out => return self.last_try(timed_out.err()).await,
        };
        // Reading the token prevents a `TokenUnread` event.
        let _ = turn.token();
        let Timeout::After(span) = self.timeout else { return self.wait_for_one().await };
        let waited = self.pool.client.clock().in_time(self.began + span, self.wait_for_one()).await;
        drop(turn);
        match waited.unwrap_or(Ok(None)) {
            Ok(None) => self.last_try(None).await,
            // The timeout may have cut off a join that was sent just before it.
            Err(error) if error.is_transient() => self.last_try(Some(error)).await,
            result => result,
        }
    }

    /// Waits for a member. A claim with an owner id cannot be withdrawn, so only one may be sent at a time. Such a caller waits with
    /// ordinary claims, and exchanges the first grant for its own.
    async fn wait_for_one(&self) -> Result<Option<Guard>> {
        if !self.terms.has_owner_id() {
            return self.wait_for_any().await;
        }
        let ordinary = Search { terms: Terms { payload: None, ..self.terms.clone() }, ..*self };
        loop {
            let Some(guard) = Box::pin(ordinary.wait_for_any()).await? else { return Ok(None) };
            let (name, _token) = (guard.name().clone(), guard.token());
            drop(guard);
            if let Some(guard) = self.lock(&name, &self.terms, Timeout::Zero).await? {
                return Ok(Some(guard));
            }
        }
    }

    async fn wait_for_any(&self) -> Result<Option<Guard>> {
        let clock = self.pool.client.clock();
        // On engines whose locks belong to a database session, such as PostgreSQL's advisory locks, wait in only one queue,
        // because each wait occupies a connection.
        let queues = if self.info.own_queues { 1 } else { QUEUES_MAX };
        let (queued, polled) = self.pool.members.split_at(queues.min(self.pool.members.len()));
        // Try the members one by one first, because joining all queues at once would take every free member for a moment.
        if let Some(guard) = self.poll(&self.pool.order()).await? {
            return Ok(Some(guard));
        }
        let polls = async {
            let mut pause = POLL_INTERVAL;
            loop {
                clock.sleep_until(clock.now() + pause).await;
                let began = clock.now();
                match self.poll(polled).await {
                    Ok(None) => pause = POLL_INTERVAL.max(clock.now().since(began) * 4),
                    result => return result,
                }
            }
        };
        tokio::select! {
            biased;
            result = self.wait_among(queued) => result,
            result = self.rotate(polled), if !polled.is_empty() => result,
            result = polls, if !polled.is_empty() => result,
        }
    }

    /// Waits in the queues of one group of members after another. Polling alone is not enough, because a poll never gets a
    /// member that always has a waiter. The time in each group doubles with each round, so that it eventually outlasts any
    /// queue.
    async fn rotate(&self, members: &[Name]) -> Result<Option<Guard>> {
        let (clock, mut stay) = (self.pool.client.clock(), FIRST_STAY);
        let size = if self.info.own_queues { 3 } else { (members.len() / 4).clamp(QUEUES_MAX, GROUP_MAX) };
        // Delay these joins, because most waits in a busy pool end before they would help.
        clock.sleep_until(clock.now() + POLL_INTERVAL).await;
        if members.len() <= size {
            return self.wait_among(members).await;
        }
        loop {
            for group in members.chunks(size) {
                if let Some(result) = clock.in_time(clock.now() + stay, self.wait_among(group)).await {
                    return result;
                }
            }
            stay = stay.saturating_mul(2);
        }
    }

    async fn wait_among(&self, members: &[Name]) -> Result<Option<Guard>> {
        let waits = select_all(members.iter().map(|name| Box::pin(self.wait_for(name))));
        waits.await.0
    }

    async fn wait_for(&self, name: &Name) -> Result<Option<Guard>> {
        let clock = self.pool.client.clock();
        loop {
            match self.lock(name, &self.terms, remaining(self.timeout, clock.now().since(self.began))).await {
                Err(error) if error.kind() == ErrorKind::Refused => {
                    clock.sleep_until(clock.now() + POLL_INTERVAL).await
                }
                result => return result,
            }
        }
    }

    /// Tries these members on behalf of a waiting caller. Transient errors are ignored, because the caller's waits in the
    /// queues decide how long an outage is retried.
    async fn poll(&self, members: &[Name]) -> Result<Option<Guard>> {
        self.try_among(members, &mut 0)
            .await
            .or_else(|error| if error.is_transient() { Ok(None) } else { Err(error) })
    }

    /// Tries all members once more after a timeout. A member may be free although the caller timed out at the turnstile, for
    /// example behind a caller that died while holding it. The try also distinguishes a busy pool from an outage. `failure`
    /// is the error with which the wait ended.
    async fn last_try(&self, failure: Option<Error>) -> Result<Option<Guard>> {
        let (clock, mut answers) = (self.pool.client.clock(), 0);
        let order = self.pool.order();
        let search = self.try_among(&order, &mut answers);
        match clock.in_time(clock.now() + SEARCH_TIMEOUT, search).await {
            Some(Err(error)) if error.is_transient() => Err(error.with_outcome(Outcome::Unknown)),
            Some(result) => result,
            None if answers > 0 => Ok(None),
            None => {
                let message = "the engine did not say in time whether a member is free; check the server and the network";
                let error = failure.unwrap_or_else(|| Error::new(ErrorKind::Unavailable, "lock", message));
                Err(error.with_outcome(Outcome::Unknown))
            }
        }
    }

    /// Tries the members in order, and adds the number of tries that found no free member to `answers`. It does not list the
    /// members to find a free one, because on most engines a listing is a scan.
    ///
    /// Concurrent tries can take several free members for a moment, so they are used only for a large pool on an engine with
    /// slow round trips.
    async fn try_among(&self, members: &[Name], answers: &mut usize) -> Result<Option<Guard>> {
        let clock = self.pool.client.clock();
        let (mut rest, mut size, mut refused, mut round_trip) = (members, 1, 0, Duration::MAX);
        while let Some(group) = rest.chunks(size).next() {
            let began = clock.now();
            if let Some(guard) = self.try_together(group, &self.terms, &mut refused).await? {
                return Ok(Some(guard));
            }
            (rest, round_trip) = (&rest[group.len()..], round_trip.min(clock.now().since(began)));
            *answers += group.len();
            // Ignore the duration of the first try, which may have had to connect.
            if members.len() > QUEUES_MAX && *answers > 1 && !self.terms.has_owner_id() {
                let one_by_one = round_trip * members.len() as u32;
                size = (one_by_one.div_duration_f32(SEARCH_TARGET).ceil() as usize).clamp(1, GROUP_MAX);
            }
        }
        Ok(None)
    }

    /// Tries all members of `group` concurrently, keeps the first grant, and withdraws the other tries. `refused` counts the
    /// members that are in use as another kind of lock.
    async fn try_together(
        &self,
        group: &[Name],
        terms: &Terms,
        refused: &mut usize,
    ) -> Result<Option<Guard>> {
        let mut tries: Vec<_> =
            group.iter().map(|name| Box::pin(self.lock(name, terms, Timeout::Zero))).collect();
        while !tries.is_empty() {
            let (result, _, rest) = select_all(tries).await;
            tries = rest;
            match result {
                Ok(None) => {}
                Err(error)
                    if error.kind() == ErrorKind::Refused && *refused + 1 < self.pool.members.len() =>
                {
                    *refused += 1
                }
                result => return result,
            }
        }
        Ok(None)
    }

    /// Watches the members' dead claims concurrently, and takes the first member whose claim expires.
    async fn take_over(&self) -> Result<Option<Guard>> {
        for group in self.pool.members.chunks(if self.terms.has_owner_id() { 1 } else { QUEUES_MAX }) {
            if let Some(guard) = self.try_together(group, &self.pool.terms, &mut 0).await? {
                return Ok(Some(guard));
            }
        }
        Ok(None)
    }
}

impl PoolGuard {
    /// The member, as it was listed.
    pub fn member(&self) -> &str {
        &self.guard.name().as_str()[self.prefix_len..]
    }

    /// The guard of the member's mutex.
    pub fn into_guard(self) -> Guard {
        self.guard
    }

    /// Releases the member and waits for the engine to confirm it.
    ///
    /// # Errors
    /// As [`Guard::release`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the release continues in the background.
    pub async fn release(self) -> Result<()> {
        self.guard.release().await
    }
}

impl Deref for PoolGuard {
    type Target = Guard;

    fn deref(&self) -> &Guard {
        &self.guard
    }
}
