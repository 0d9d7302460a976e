//! Reservations. A reservation is a held claim with a mark in its payload, which has been renewed once for its whole duration, and
//! which no client keeps track of. Any process finds it in the lock's listing, by its token or its owner id. ADR 82 gives the reasons.
//!
//! `making` acquires and confirms one, `found` extends and ends it, and `work` holds a guard under it. `owned` adds owner ids, which
//! `mark` stores in the payload.

mod found;
mod making;
mod mark;
mod owned;
mod view;
mod work;

use std::time::{Duration, SystemTime};

use futures_util::future::try_join_all;

use super::within::busy;
use super::{Guard, Mutex, Pool, Semaphore};
use crate::claim::RESERVATION_MARK;
use crate::client::{Client, Request};
use crate::engine::EngineInfo;
use crate::error::{Error, ErrorKind, Result};
use crate::name::Name;
use crate::token::Token;
use crate::url::format_duration;

pub use found::FoundReservation;
pub use making::UndeliveredReservation;
use making::{Making, reserve};
pub(crate) use mark::IdMark;
pub use mark::{OWNER_ID_BYTES_MAX, hide_owner_id};
pub use owned::Reservation;
use owned::Share;
pub use view::{ReservationState, ReservationView, Reserved};
pub(super) use work::stop_work;
pub use work::{find_worker, finish_ended, work_companion};

/// Defines the methods that find a reservation by its lock's name and its token, whatever kind of lock made it.
macro_rules! by_token {
    () => {
        /// Makes the reservation with this token last for at least `span` from now, and returns about how long it lasts. It never
        /// shortens a reservation. For a member of a [`Pool`], use the mutex `POOL/MEMBER`.
        ///
        /// # Errors
        /// [`Lost`](ErrorKind::Lost) if the reservation has ended, or if leasehold 0.8 has made it.
        /// [`Denied`](ErrorKind::Denied) if it belongs to another principal of the lock service. Otherwise as
        /// [`reserve`](Self::reserve).
        ///
        /// # Cancel safety
        /// If the future is dropped, the reservation may or may not have been extended.
        pub async fn extend_reservation(&self, token: Token, span: Duration) -> Result<Duration> {
            check_span(&self.client, &self.name, span)?;
            let found = self.find_reservation(token).await?.ok_or_else(|| found::ended(&self.name, token))?;
            Ok(found.extend(span).await?.left)
        }

        /// Ends the reservation with this token, and returns whether it was found. It never ends a guard's hold or another
        /// reservation, so a late or repeated call is harmless.
        ///
        /// If [work runs under it](Self::work_under), that guard is lost at its next renewal, and the lock stays taken until the guard
        /// is released. The call waits for that, unless the guard belongs to this client.
        ///
        /// # Errors
        /// [`Busy`](ErrorKind::Busy) if such a guard is still held after about twice its TTL; its release then frees the lock.
        /// [`Denied`](ErrorKind::Denied) if the reservation belongs to another principal of the lock service, and the caller lacks
        /// the right `admin`. [`Unsupported`](ErrorKind::Unsupported) if the engine has no reservations; otherwise the engine's error.
        /// A transient one is first retried for 30 s.
        ///
        /// # Cancel safety
        /// After an error, or if the future is dropped, the lock may still be taken. Call this again.
        pub async fn end_reservation(&self, token: Token) -> Result<bool> {
            let Some(found) = self.find_reservation(token).await? else { return Ok(false) };
            found.end().await.map(|()| true)
        }

        /// Returns a guard for work under the reservation with this token. The guard has that token, and keeps the reservation from
        /// expiring, also for a short time after its release. Releasing it does not end the reservation.
        ///
        /// Guards under one reservation exclude each other, and this call waits at most `wait` for the previous one. If the
        /// reservation is [ended](Self::end_reservation), the guard is lost. Release it once the work has stopped, which frees the lock.
        ///
        /// # Errors
        /// [`Busy`](ErrorKind::Busy) if other work is still running after `wait`. Otherwise as
        /// [`extend_reservation`](Self::extend_reservation).
        ///
        /// # Cancel safety
        /// Dropping the future withdraws the call, and does not end the reservation.
        pub async fn work_under(&self, token: Token, wait: Duration) -> Result<Guard> {
            self.find_reservation(token)
                .await?
                .ok_or_else(|| found::ended(&self.name, token))?
                .work(wait)
                .await
        }

        /// Reads the reservations that hold this lock, with their states. It reads no other lock.
        ///
        /// # Errors
        /// [`Unsupported`](ErrorKind::Unsupported) if the engine has no reservations; otherwise the engine's error.
        ///
        /// # Cancel safety
        /// This method only reads, so it is safe to cancel.
        pub async fn reservations(&self) -> Result<Vec<ReservationView>> {
            limits(&self.client, &self.name)?;
            try_join_all(found::of_lock(&self.client, &self.name).await?.iter().map(FoundReservation::view))
                .await
        }

        /// Resolves a token to a claim. Not part of the stable API.
        #[doc(hidden)]
        pub async fn find_reservation(&self, token: Token) -> Result<Option<FoundReservation>> {
            limits(&self.client, &self.name)?;
            let found = work::find(&self.client, &self.name, token).await?;
            Ok(found.map(|found| found.with(&self.terms, Vec::new())))
        }
    };
}

impl Mutex {
    /// Returns a handle to the reservation that `owner_id` has or makes on this lock. Nothing is sent.
    ///
    /// # Errors
    /// [`InvalidInput`](ErrorKind::InvalidInput) if the id is empty, has a control character, or is longer than 200 bytes.
    pub fn reservation(&self, owner_id: &str) -> Result<Reservation> {
        let share = Share::Permits { capacity: 1, weight: 1 };
        Reservation::new(&self.client, self.name.clone(), &self.terms, owner_id, share)
    }

    /// Takes the lock for `span` without a guard, and returns its fencing token; `None` if the lock is busy. A reservation outlasts this
    /// process, and any process can [extend](Self::extend_reservation) or [end](Self::end_reservation) it. It lasts for at least the
    /// engine's shortest TTL.
    ///
    /// # Errors
    /// As [`try_lock`](Self::try_lock). [`Unsupported`](ErrorKind::Unsupported) if the engine has no reservations, and
    /// [`InvalidInput`](ErrorKind::InvalidInput) if `span` is zero or over the engine's
    /// [limit](crate::EngineInfo::reservation_max). Once the engine has granted the lock, an outage only delays the token, unless the
    /// grant's lease ends meanwhile. After an error, the client withdraws the reservation as soon as it reaches the engine.
    ///
    /// # Fencing
    /// There is no notification when a reservation expires. Work that can outlast the reservation needs a fence, or a
    /// [guard](Self::work_under).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the reservation.
    pub async fn reserve(&self, span: Duration) -> Result<Option<Token>> {
        Ok(self.reserve_undelivered(span, Duration::ZERO).await?.map(|made| made.deliver().token))
    }

    /// Like [`reserve`](Self::reserve), but waits in the queue for at most `wait`, and fails as `Busy` on timeout. `span` starts when the
    /// lock is granted. A process that dies while it waits leaves no reservation.
    ///
    /// # Errors
    /// As [`reserve`](Self::reserve) and [`lock_within`](Self::lock_within).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the claim, which loses its position in the queue.
    pub async fn reserve_within(&self, span: Duration, wait: Duration) -> Result<Token> {
        Ok(self.reserve_undelivered(span, wait).await?.ok_or_else(|| busy(&self.name, wait))?.deliver().token)
    }

    /// For a caller that can still fail or be cancelled before it has passed the token on. Not part of the stable API.
    #[doc(hidden)]
    pub async fn reserve_undelivered(
        &self,
        span: Duration,
        wait: Duration,
    ) -> Result<Option<UndeliveredReservation>> {
        let request = Request { name: &self.name, capacity: 1, weight: 1, terms: &self.terms };
        reserve(&self.client, request, span, wait).await
    }

    by_token!();
}

impl Semaphore {
    /// Returns a handle to the reservation that `owner_id` has or makes on this semaphore. Nothing is sent.
    ///
    /// # Errors
    /// [`InvalidInput`](ErrorKind::InvalidInput) if the id is empty, has a control character, or is longer than 200 bytes.
    pub fn reservation(&self, owner_id: &str) -> Result<Reservation> {
        let share = Share::Permits { capacity: self.request(1).capacity, weight: 1 };
        Reservation::new(&self.client, self.name.clone(), &self.terms, owner_id, share)
    }

    /// Reserves one permit for `span`, as [`Mutex::reserve`] does with a mutex; `None` if no permit is free.
    ///
    /// # Errors
    /// As [`Mutex::reserve`] and [`try_acquire`](Self::try_acquire).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the reservation.
    pub async fn reserve(&self, span: Duration) -> Result<Option<Token>> {
        Ok(self.reserve_undelivered(1, span, Duration::ZERO).await?.map(|made| made.deliver().token))
    }

    /// Waits at most `wait` for one permit, and reserves it for `span`. Fails as `Busy` on timeout.
    ///
    /// # Errors
    /// As [`reserve_many_within`](Self::reserve_many_within).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the claim, which loses its position in the queue.
    pub async fn reserve_within(&self, span: Duration, wait: Duration) -> Result<Token> {
        self.reserve_many_within(1, span, wait).await
    }

    /// Waits at most `wait` for several permits, and reserves them for `span` under one token. Fails as `Busy` on timeout.
    ///
    /// # Errors
    /// As [`Mutex::reserve`] and [`acquire_many_within`](Self::acquire_many_within).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the claim, which loses its position in the queue.
    pub async fn reserve_many_within(&self, permits: u32, span: Duration, wait: Duration) -> Result<Token> {
        let reserved = self.reserve_undelivered(permits, span, wait).await?;
        Ok(reserved.ok_or_else(|| busy(&self.name, wait))?.deliver().token)
    }

    /// See [`Mutex::reserve_undelivered`]. Not part of the stable API.
    #[doc(hidden)]
    pub async fn reserve_undelivered(
        &self,
        permits: u32,
        span: Duration,
        wait: Duration,
    ) -> Result<Option<UndeliveredReservation>> {
        reserve(&self.client, self.request(permits), span, wait).await
    }

    by_token!();
}

impl Pool {
    /// Returns a handle to the reservation that `owner_id` has or makes on a member. Each of its calls lists the locks under
    /// `POOL/`, which is a scan on most engines.
    ///
    /// # Errors
    /// [`InvalidInput`](ErrorKind::InvalidInput) if the id is empty, has a control character, or is longer than 200 bytes.
    pub fn reservation(&self, owner_id: &str) -> Result<Reservation> {
        let share = Share::Member(Box::new(self.clone()));
        Reservation::new(&self.client, Name::new(self.name())?, &self.terms, owner_id, share)
    }

    /// Reserves a free member for `span`, as [`Mutex::reserve`] does with a mutex. Returns the member and its token, or `None` if all
    /// members are busy. Extend or end the reservation through the mutex `POOL/MEMBER`.
    ///
    /// # Errors
    /// As [`Mutex::reserve`] and [`try_lock`](Self::try_lock).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the reservation.
    pub async fn reserve(&self, span: Duration) -> Result<Option<(String, Token)>> {
        Ok(self.reserve_undelivered(span, Duration::ZERO).await?.map(deliver_member))
    }

    /// Like [`reserve`](Self::reserve), but waits for at most `wait`, and fails as `Busy` on timeout.
    ///
    /// # Errors
    /// As [`Mutex::reserve`] and [`lock_within`](Self::lock_within).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws its claims, which loses its position in the queue.
    pub async fn reserve_within(&self, span: Duration, wait: Duration) -> Result<(String, Token)> {
        let reserved = self.reserve_undelivered(span, wait).await?;
        reserved.map(deliver_member).ok_or_else(|| busy(self.name(), wait))
    }

    /// See [`Mutex::reserve_undelivered`]. Not part of the stable API.
    #[doc(hidden)]
    pub async fn reserve_undelivered(
        &self,
        span: Duration,
        wait: Duration,
    ) -> Result<Option<UndeliveredReservation>> {
        let making = Making::new(&self.client, &self.members, &self.terms, span, RESERVATION_MARK)?;
        let Some(guard) = making.acquire_member(self, super::timeout(wait)).await? else { return Ok(None) };
        making.confirm(guard, Some(self.name())).await.map(Some)
    }
}

fn deliver_member(made: UndeliveredReservation) -> (String, Token) {
    let Reserved { member, token, .. } = made.deliver();
    (member.unwrap_or_default(), token)
}

fn wall_time(client: &Client) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_micros(client.clock().wall_micros())
}

/// Reads a feature of the engine that has this lock.
fn info_of<T>(client: &Client, name: &Name, read: impl FnOnce(&EngineInfo) -> T) -> Result<T> {
    Ok(read(client.route(name)?.as_ref().map_or(client.info(), |route| &route.info)))
}

/// Checks that the engine of this lock can keep a reservation for `span`. Returns the TTL to renew it with.
fn check_span(client: &Client, name: &Name, span: Duration) -> Result<Duration> {
    let (shortest, longest) = limits(client, name)?;
    if span.is_zero() || span > longest {
        let [span, longest] = [span, longest].map(format_duration);
        let why = format!("cannot reserve a lock for {span}; use more than 0s, and at most {longest}");
        return Err(Error::new(ErrorKind::InvalidInput, "reserve", why).with("lock", name));
    }
    // Engines count in milliseconds.
    Ok(Duration::from_millis(span.max(shortest).as_nanos().div_ceil(1_000_000) as u64))
}

/// The shortest and the longest reservation of this lock. Fails if its engine has none.
fn limits(client: &Client, name: &Name) -> Result<(Duration, Duration)> {
    let route = client.route(name)?;
    let info = route.as_ref().map_or(client.info(), |route| &route.info);
    if info.at_least {
        return Ok((info.ttl_min, info.reservation_max));
    }
    let why = format!(
        "the engine `{}` has no reservations, because it cannot keep a lock without a live client; use `sqlite`, `postgres`, \
         `mysql`, `redis`, `dynamodb`, `s3` or `kubernetes`",
        info.engine
    );
    Err(Error::new(ErrorKind::Unsupported, "reserve", why).with("lock", name))
}
