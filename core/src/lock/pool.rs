//! Pools: any free one of several mutexes. ADR 63 gives the reasons.
//!
//! Callers with the same members queue for a *turnstile*, which is one more mutex. Its holder tries the members, and then waits in
//! their queues. The turnstile only orders callers; exclusion comes from each member's own mutex.

use std::collections::HashSet;
use std::fmt::Display;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_all;
use xxhash_rust::xxh64::xxh64;

use super::{Guard, Lease, Mode, acquire, granted, remaining, run_under, terms, timeout};
use crate::claim::WAITING_TTL_MAX;
use crate::client::{Client, Request, Terms, Timeout};
use crate::clock::Moment;
use crate::engine::{ClaimView, EngineInfo, Query};
use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::name::{NAME_BYTES_MAX, Name};

/// The most members in whose queues a caller waits at once.
const QUEUES_MAX: usize = 16;
/// The shortest pause between two searches among the other members.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a listing may take, and the last search after a timeout.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest name of a member's mutex. It leaves room for the turnstile's suffix.
const MEMBER_BYTES_MAX: usize = NAME_BYTES_MAX - "#leasehold-pool-00000000".len();

/// Any free one of several resources, such as GPUs or test accounts. Each member is the ordinary mutex `POOL/MEMBER`, with fencing
/// tokens of its own. To take a member out of service, lock that mutex.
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
    client: Client,
    /// The pool's name and a slash.
    prefix: String,
    members: Arc<[Name]>,
    turnstile: Name,
    terms: Terms,
}

/// A held member of a [`Pool`]. It dereferences to the [`Guard`] of the member's mutex.
#[derive(Debug)]
#[must_use = "the member is released as soon as its guard is dropped"]
pub struct PoolGuard {
    guard: Guard,
    prefix_len: usize,
}

impl Client {
    /// Returns a handle to the pool with this name and these members. Nothing is sent until you lock it.
    ///
    /// # Errors
    /// As [`Pool::names`].
    pub fn pool(&self, name: &str, members: impl IntoIterator<Item: Display>) -> Result<Pool> {
        let members = Pool::names(name, members)?;
        let (prefix, turnstile) = (format!("{name}/"), turnstile(&members));
        Ok(Pool { client: self.clone(), prefix, members: members.into(), turnstile, terms: Terms::default() })
    }
}

/// A companion of a member, so that the members' route and access rights cover it.
fn turnstile(members: &[Name]) -> Name {
    let mut sorted: Vec<_> = members.iter().map(Name::as_str).collect();
    sorted.sort_unstable();
    let kind = format!("pool-{:08x}", xxh64(sorted.join("\n").as_bytes(), 0) as u32);
    members.iter().min().and_then(|first| first.companion(&kind)).expect("the members were validated")
}

impl Pool {
    /// The most members of a pool.
    pub const MEMBERS_MAX: usize = 1024;

    terms!();

    /// Validates a pool, and returns the names of its members' mutexes.
    ///
    /// # Errors
    /// [`InvalidInput`](ErrorKind::InvalidInput) without members, for more than [`MEMBERS_MAX`](Self::MEMBERS_MAX), for an empty or
    /// repeated one, and if `POOL/MEMBER` is no [name](Name::new) of at most 231 bytes.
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

    /// Waits until a member is acquired. Of several free ones, it takes the first in the list.
    ///
    /// # Errors
    /// As [`Mutex::lock`](super::Mutex::lock). A member that is in use as another kind of lock counts as busy, unless all are.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws its claims, which loses its position in the queue.
    pub async fn lock(&self) -> Result<PoolGuard> {
        self.acquire(Timeout::Never).await.map(granted)
    }

    /// Acquires a member that has neither a holder nor a waiter, or returns `None`. It does not queue, so it can pass a waiter.
    ///
    /// # Errors
    /// As [`lock`](Self::lock).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws its claims.
    pub async fn try_lock(&self) -> Result<Option<PoolGuard>> {
        self.acquire(Timeout::Zero).await
    }

    /// Waits for at most `span`, and then [tries](Self::try_lock) once more, for up to 5 s. Returns `None` if all members are busy.
    ///
    /// # Errors
    /// As [`lock`](Self::lock) and [`Mutex::lock_timeout`](super::Mutex::lock_timeout).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws its claims, which loses its position in the queue.
    pub async fn lock_timeout(&self, span: Duration) -> Result<Option<PoolGuard>> {
        self.acquire(timeout(span)).await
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
        let held = self.lock().await?;
        let member = held.member().to_owned();
        run_under(held.guard, |lease| work(member, lease)).await
    }

    async fn acquire(&self, timeout: Timeout) -> Result<Option<PoolGuard>> {
        let first = &self.members[0];
        let (ttl, _) = self.client.lane(first)?.terms(mutex(first, &self.terms))?;
        let route = self.client.route(first)?;
        let info = route.as_ref().map_or(self.client.info(), |route| &route.info);
        // Watching one member's dead claim must not keep the caller from a free member.
        let terms = Terms { takes_over: false, ..self.terms.clone() };
        let search = Search { pool: self, info, terms, timeout, began: self.client.clock().now() };
        let mut guard = match timeout {
            Timeout::Zero => search.try_each().await?,
            _ => match search.wait(ttl).await? {
                None => search.last_try().await?,
                held => held,
            },
        };
        if guard.is_none() && self.terms.takes_over && info.keeps_dead_claims {
            guard = search.take_over().await?;
        }
        Ok(guard.map(|guard| PoolGuard { guard, prefix_len: self.prefix.len() }))
    }
}

fn mutex<'a>(name: &'a Name, terms: &'a Terms) -> Request<'a> {
    Request { name, capacity: 1, weight: 1, terms }
}

/// One call for a member.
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

    /// Waits for the turnstile, and then for a member. `ttl` is that of a member.
    async fn wait(&self, ttl: Duration) -> Result<Option<Guard>> {
        // A caller that dies in the turnstile delays the others for this long. Another TTL can cost another session.
        let ttl =
            if self.info.session_per_ttl { ttl } else { ttl.min(WAITING_TTL_MAX.max(self.info.ttl_min)) };
        // It protects no data, so it is exempt from a route's mandatory fencing.
        let terms = Terms { ttl: Some(ttl), fenced: true, ..Terms::default() };
        let Some(turn) = self.lock(&self.pool.turnstile, &terms, self.timeout).await? else {
            return Ok(None);
        };
        // Reading the token prevents a `TokenUnread` event.
        let _ = turn.token();
        match self.timeout {
            Timeout::After(span) => self
                .pool
                .client
                .clock()
                .in_time(self.began + span, self.wait_for_any())
                .await
                .unwrap_or(Ok(None)),
            _ => self.wait_for_any().await,
        }
    }

    async fn wait_for_any(&self) -> Result<Option<Guard>> {
        let clock = self.pool.client.clock();
        // With session locks, each wait occupies a connection.
        let queues = if self.info.own_queues { 1 } else { QUEUES_MAX };
        let (queued, polled) = self.pool.members.split_at(queues.min(self.pool.members.len()));
        // Joining the queues at once would take every free member for a moment.
        if let Some(guard) = self.poll(&self.pool.members).await? {
            return Ok(Some(guard));
        }
        let mut waits = Vec::new();
        for name in queued {
            waits.push(Box::pin(self.wait_for(name)));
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
            (result, ..) = select_all(waits) => result,
            result = polls, if !polled.is_empty() => result,
        }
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

    /// Tries these members for a waiter. The waits in the queues decide how long an outage is retried.
    async fn poll(&self, members: &[Name]) -> Result<Option<Guard>> {
        self.try_among(members)
            .await
            .or_else(|error| if error.is_transient() { Ok(None) } else { Err(error) })
    }

    async fn try_each(&self) -> Result<Option<Guard>> {
        self.try_among(&self.pool.members).await
    }

    /// A timeout can end in the turnstile although a member is free, such as behind a caller that has died there.
    async fn last_try(&self) -> Result<Option<Guard>> {
        let clock = self.pool.client.clock();
        clock.in_time(clock.now() + SEARCH_TIMEOUT, self.try_each()).await.unwrap_or_else(|| {
            let message =
                "the engine did not say in time whether a member is free; check the server and the network";
            Err(Error::new(ErrorKind::Unavailable, "lock", message).with_outcome(Outcome::Unknown))
        })
    }

    async fn try_among(&self, members: &[Name]) -> Result<Option<Guard>> {
        let mut refused = 0;
        for name in self.candidates(members).await {
            match self.lock(&name, &self.terms, Timeout::Zero).await {
                Ok(None) => {}
                // The member is in use as another kind of lock, as by an operator.
                Err(error) if error.kind() == ErrorKind::Refused && refused + 1 < self.pool.members.len() => {
                    refused += 1
                }
                result => return result,
            }
        }
        Ok(None)
    }

    /// Watches the members' dead claims side by side, and takes the first that expires.
    async fn take_over(&self) -> Result<Option<Guard>> {
        let (names, mut tries) = (self.candidates(&self.pool.members).await, Vec::new());
        for name in names.iter().take(QUEUES_MAX) {
            tries.push(Box::pin(self.lock(name, &self.pool.terms, Timeout::Zero)));
        }
        while !tries.is_empty() {
            let (result, _, rest) = select_all(tries).await;
            tries = rest;
            match result {
                Ok(None) => {}
                Err(error) if error.kind() == ErrorKind::Refused => {}
                result => return result,
            }
        }
        Ok(None)
    }

    /// The members that are worth a try. Among many, a listing rules out the busy ones, unless the engine refuses it.
    async fn candidates(&self, members: &[Name]) -> Vec<Name> {
        if members.len() <= QUEUES_MAX {
            return members.to_vec();
        }
        let (client, mut busy) = (&self.pool.client, HashSet::new());
        let list = async {
            let mut query = Query { prefix: self.pool.prefix.clone(), after: None, limit: Pool::MEMBERS_MAX };
            while let Ok(page) = client.inspect(query.clone()).await {
                let live =
                    page.queues.into_iter().filter(|queue| !queue.claims.iter().all(ClaimView::looks_dead));
                busy.extend(live.map(|queue| queue.name));
                let Some(next) = page.next else { break };
                query.after = Some(next);
            }
        };
        let clock = client.clock();
        clock.in_time(clock.now() + SEARCH_TIMEOUT, list).await;
        members.iter().filter(|name| !busy.contains(*name)).cloned().collect()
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
