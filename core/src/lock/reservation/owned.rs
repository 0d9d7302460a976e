//! Reservations that belong to an owner id.
//!
//! Any call with the id may find a granted claim and work under it, before its maker has even heard of the grant. So a client never
//! sends a `leave` for a claim that it makes with an id, and one that no call confirms ends with its short lease.

use std::cmp::Reverse;
use std::time::Duration;

use xxhash_rust::xxh64::xxh64;

use super::found::{self, FoundReservation};
use super::making::{Making, UndeliveredReservation};
use super::mark::OwnerId;
use super::view::{ReservationView, Reserved};
use super::work::{finish_ended, helper_terms};
use super::{info_of, limits};
use crate::claim::WAITING_TTL_MAX;
use crate::client::{Client, Request, TTL_DEFAULT, Terms};
use crate::clock::Moment;
use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::lock::within::busy;
use crate::lock::{Guard, Mode, Pool, acquire, timeout};
use crate::name::Name;
use crate::util::backoff::Backoff;

/// The pauses between the reads with which a waiting call looks for a reservation with its id.
const POLLS: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

/// The reservation of one owner id on a mutex, a semaphore or a pool, whether or not it exists. Any process with the same id can
/// make it, extend it, work under it and end it, so nobody needs to store its token. Through the lock service, an id counts only
/// within its principal.
///
/// ```
/// # use std::time::Duration;
/// # async fn example(locks: leasehold_core::Client, job_id: &str) -> leasehold_core::Result<()> {
/// let (minute, staging) = (Duration::from_secs(60), locks.mutex("staging")?.reservation(job_id)?);
/// staging.reserve_within(30 * minute, 10 * minute).await?;
/// let guard = staging.work_under(minute).await?;
/// guard.release().await?;
/// staging.end().await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Reservation {
    client: Client,
    name: Name,
    terms: Terms,
    id: OwnerId,
    share: Share,
}

/// What is reserved.
#[derive(Clone, Debug)]
pub(super) enum Share {
    Permits { capacity: u32, weight: u32 },
    Member(Box<Pool>),
}

impl Reservation {
    pub(super) fn new(client: &Client, name: Name, terms: &Terms, id: &str, share: Share) -> Result<Self> {
        Ok(Self { client: client.clone(), name, terms: terms.clone(), id: OwnerId::new(id)?, share })
    }

    /// Sets how many of a semaphore's permits are reserved. The default is 1.
    #[must_use]
    pub fn permits(mut self, permits: u32) -> Self {
        if let Share::Permits { weight, .. } = &mut self.share {
            *weight = permits;
        }
        self
    }

    /// Reserves the lock for `span`, as [`Mutex::reserve`](crate::Mutex::reserve) does; `None` if it is busy. If the id has a
    /// reservation already, that is extended, and keeps its token. One that is ending counts as another holder.
    ///
    /// # Errors
    /// As [`Mutex::reserve`](crate::Mutex::reserve). [`Refused`](ErrorKind::Refused) if the id has reserved other permits, or a
    /// member that is not in this pool's list. After an error the reservation may exist, so repeat the call or [end](Self::end) it.
    ///
    /// # Cancel safety
    /// Dropping the future leaves the queue, but never withdraws a grant, because another call may be working under it.
    pub async fn reserve(&self, span: Duration) -> Result<Option<Reserved>> {
        Ok(self.reserve_undelivered(span, Duration::ZERO).await?.map(UndeliveredReservation::deliver))
    }

    /// Like [`reserve`](Self::reserve), but waits for at most `wait`, and fails as `Busy` on timeout. Calls that race with one id
    /// all get the same reservation.
    ///
    /// # Errors
    /// As [`reserve`](Self::reserve).
    ///
    /// # Cancel safety
    /// As [`reserve`](Self::reserve).
    pub async fn reserve_within(&self, span: Duration, wait: Duration) -> Result<Reserved> {
        Ok(self.reserve_undelivered(span, wait).await?.ok_or_else(|| busy(&self.name, wait))?.deliver())
    }

    /// Makes the reservation last for at least `span` from now.
    ///
    /// # Errors
    /// As [`Mutex::extend_reservation`](crate::Mutex::extend_reservation).
    ///
    /// # Cancel safety
    /// If the future is dropped, the reservation may or may not have been extended.
    pub async fn extend(&self, span: Duration) -> Result<Reserved> {
        self.find().await?.ok_or_else(|| self.missing())?.extend(span).await
    }

    /// Returns a guard for work under the reservation, as [`Mutex::work_under`](crate::Mutex::work_under) does.
    ///
    /// # Errors
    /// As that method.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the call, and does not end the reservation.
    pub async fn work_under(&self, wait: Duration) -> Result<Guard> {
        self.find().await?.ok_or_else(|| self.missing())?.work(wait).await
    }

    /// Ends the reservation as [`Mutex::end_reservation`](crate::Mutex::end_reservation) does, and returns whether it was found.
    ///
    /// # Errors
    /// As that method.
    ///
    /// # Cancel safety
    /// After an error, or if the future is dropped, the lock may still be taken. Call this again.
    pub async fn end(&self) -> Result<bool> {
        let Some(found) = self.find().await? else { return Ok(false) };
        found.end().await.map(|()| true)
    }

    /// Reads the reservation; `None` if the id has none.
    ///
    /// # Errors
    /// [`Unsupported`](ErrorKind::Unsupported) if the engine has no reservations; otherwise the engine's error.
    ///
    /// # Cancel safety
    /// This method only reads, so it is safe to cancel.
    pub async fn read(&self) -> Result<Option<ReservationView>> {
        let Some(found) = self.find().await? else { return Ok(None) };
        found.view().await.map(Some)
    }

    /// Resolves the id to a claim. Not part of the stable API.
    #[doc(hidden)]
    pub async fn find(&self) -> Result<Option<FoundReservation>> {
        self.check_engine()?;
        match self.share {
            Share::Permits { .. } => Ok(self.own(found::of_lock(&self.client, &self.name).await?)),
            Share::Member(_) => self.find_member().await,
        }
    }

    /// Like [`find`](Self::find), but takes the lock's name for that of a pool. Not part of the stable API.
    #[doc(hidden)]
    pub async fn find_member(&self) -> Result<Option<FoundReservation>> {
        let mut found = found::of_pool(&self.client, &self.name).await?;
        found.retain(|one| one.mark().is_some_and(|mark| mark.pool_len == Some(self.name.as_str().len())));
        Ok(self.own(found))
    }

    /// The error for an id without a reservation. Not part of the stable API.
    #[doc(hidden)]
    pub fn missing(&self) -> Error {
        let why = "no reservation has this owner id, so it has expired or was ended; reserve the lock again";
        Error::new(ErrorKind::Lost, "reservation", why).with("lock", &self.name)
    }

    /// Picks the id's reservation. A claim that a failed request has left has only a short lease, so the longest one counts.
    fn own(&self, mut found: Vec<FoundReservation>) -> Option<FoundReservation> {
        found.retain(|one| one.mark().is_some_and(|mark| mark.is(&self.id)));
        found.sort_by_key(|one| (!one.claim.revoked, one.claim.ttl_left, Reverse(one.token)));
        let last = found.pop()?;
        Some(last.with(&self.terms, found))
    }

    /// The locks of which one is reserved.
    fn names(&self) -> &[Name] {
        match &self.share {
            Share::Permits { .. } => std::slice::from_ref(&self.name),
            Share::Member(pool) => &pool.members,
        }
    }

    fn check_engine(&self) -> Result<()> {
        let name = &self.names()[0];
        limits(&self.client, name)?;
        if info_of(&self.client, name, |info| info.hides_principals)? {
            let why = "the lock service is too old to keep the owner ids of its principals apart; upgrade it to 0.10, or use the token";
            return Err(Error::new(ErrorKind::Unsupported, "reservation", why).with("lock", name));
        }
        Ok(())
    }

    /// See [`Mutex::reserve_undelivered`](crate::Mutex::reserve_undelivered). Not part of the stable API.
    #[doc(hidden)]
    pub async fn reserve_undelivered(
        &self,
        span: Duration,
        wait: Duration,
    ) -> Result<Option<UndeliveredReservation>> {
        self.check_engine()?;
        let pool = matches!(self.share, Share::Member(_)).then(|| self.name.as_str());
        let making = Making::new(&self.client, self.names(), &self.terms, span, &self.id.mark(pool))?;
        let until = self.client.clock().now() + wait;
        // A failed `join` is repeated here, as a new claim, and only if the id has no reservation by then.
        let (clock, mut pauses, mut give_up) = (self.client.clock(), POLLS, None);
        loop {
            let began = clock.now();
            let attempt = match self.share {
                Share::Permits { capacity, weight } if capacity == weight => {
                    Box::pin(self.reserve_whole(&making, until)).await
                }
                _ => Box::pin(self.reserve_in_turn(&making, until)).await,
            };
            let error = match attempt {
                Err(error) if error.is_transient() => error,
                reserved => return Ok(reserved?.map(UndeliveredReservation::from)),
            };
            let now = clock.now();
            let patience = match wait {
                Duration::ZERO => now + WAITING_TTL_MAX,
                Duration::MAX => now + TTL_DEFAULT,
                _ => until,
            };
            // An attempt that has lasted this long has waited in the queue, so this is a new outage.
            let give_up =
                give_up.insert(give_up.filter(|_| now < began + TTL_DEFAULT * 2).unwrap_or(patience));
            if now >= *give_up {
                return Err(error.with_outcome(Outcome::Unknown));
            }
            clock.sleep_until(now + pauses.next_delay()).await;
        }
    }

    /// The lock itself orders the calls that race for all of it. Those that lose find the winner's claim while they wait.
    async fn reserve_whole(&self, making: &Making, until: Moment) -> Result<Option<Reserved>> {
        let (mut found, mut is_over) = (self.find().await?, false);
        loop {
            if let Some(reserved) = self.repeat(found.as_ref(), making).await? {
                return Ok(Some(reserved));
            }
            if is_over {
                return Ok(None);
            }
            found = tokio::select! {
                biased;
                guard = self.acquire(making, until) => match guard? {
                    Some(guard) => return self.confirm(making, guard).await.map(Some),
                    None => {
                        is_over = true;
                        None
                    }
                },
                winner = self.await_winner() => Some(winner),
            };
            // A claim that stayed in the queue would be granted as soon as the caller ends the reservation.
            self.client.lane(&self.name)?.await_withdrawals(&self.name).await;
            if is_over {
                found = self.find().await?;
            }
        }
    }

    /// A helper mutex orders the calls that race for permits or members, because each of them could get its own.
    async fn reserve_in_turn(&self, making: &Making, until: Moment) -> Result<Option<Reserved>> {
        let (clock, mut polls) = (self.client.clock(), POLLS);
        let kind = format!("id-{:08x}", xxh64(self.id.escaped().as_bytes(), 0) as u32);
        let helper = self.names().iter().min().and_then(|first| first.companion(&kind)).ok_or_else(|| {
            let why =
                "the name is too long for a reservation of permits with an owner id; use at most 233 bytes";
            Error::new(ErrorKind::InvalidInput, "reserve", why).with("lock", &self.name)
        })?;
        let terms = Terms { takes_over: true, ..helper_terms(&self.client, &helper)? };
        let request = Request { name: &helper, capacity: 1, weight: 1, terms: &terms };
        // Even a try waits for a call that is under way, because it must return that call's token.
        let wait = self.left(until).max(WAITING_TTL_MAX);
        let turn = acquire(&self.client, request, timeout(wait), Guard::new(Mode::Exclusive)).await?;
        let _token = turn.as_ref().map(|turn| turn.token());
        loop {
            let found = self.find().await?;
            if let Some(reserved) = self.repeat(found.as_ref(), making).await? {
                return Ok(Some(reserved));
            }
            let Some(ending) = found else { break };
            if clock.now() >= until {
                return Ok(None);
            }
            clock.sleep_until(until.min(clock.now() + polls.next_delay())).await;
            finish_ended(&self.client, ending.name()).await?;
        }
        if turn.is_none() {
            return Ok(None);
        }
        let Some(guard) = self.acquire(making, until).await? else { return Ok(None) };
        self.confirm(making, guard).await.map(Some)
    }

    fn left(&self, until: Moment) -> Duration {
        if until == Moment::NEVER { Duration::MAX } else { until.since(self.client.clock().now()) }
    }

    async fn acquire(&self, making: &Making, until: Moment) -> Result<Option<Guard>> {
        let wait = timeout(self.left(until));
        match self.share {
            Share::Permits { capacity, weight } => {
                let request = Request { name: &self.name, capacity, weight, terms: &making.terms };
                acquire(&self.client, request, wait, Guard::new(Mode::Exclusive)).await
            }
            Share::Member(ref pool) => making.acquire_member(pool, wait).await,
        }
    }

    async fn confirm(&self, making: &Making, guard: Guard) -> Result<Reserved> {
        let pool = matches!(self.share, Share::Member(_)).then(|| self.name.as_str());
        making.confirm(guard, pool).await.map(UndeliveredReservation::deliver)
    }

    /// Extends the reservation that the id has already. Returns `None` if it has none, or one that has ended.
    async fn repeat(&self, found: Option<&FoundReservation>, making: &Making) -> Result<Option<Reserved>> {
        let Some(found) = found.filter(|found| !found.claim.revoked) else { return Ok(None) };
        let other = match self.share {
            Share::Member(_) if self.names().contains(found.name()) => None,
            Share::Member(_) => Some("a member that is not in this list".to_owned()),
            Share::Permits { capacity, weight } if found.is_whole() => {
                (weight != capacity).then(|| "the whole lock".to_owned())
            }
            Share::Permits { capacity, weight } => ((weight, capacity)
                != (found.claim.weight, found.capacity))
                .then(|| format!("{} of {} permits", found.claim.weight, found.capacity)),
        };
        if let Some(other) = other {
            let why = format!(
                "this owner id has reserved {other}; ask for the same again, or end that reservation first"
            );
            return Err(found.error(ErrorKind::Refused, &why));
        }
        match found.extend(making.span).await {
            Err(error) if error.kind() == ErrorKind::Lost => Ok(None),
            extended => extended.map(Some),
        }
    }

    /// Resolves once the id has a reservation. Errors are left to the caller's wait in the queue, which meets their cause too.
    async fn await_winner(&self) -> FoundReservation {
        let (clock, mut polls) = (self.client.clock(), POLLS);
        loop {
            clock.sleep_until(clock.now() + polls.next_delay()).await;
            if let Ok(Some(found)) = self.find().await
                && !found.claim.revoked
            {
                return found;
            }
        }
    }
}
