//! Reservations. A reservation is a held claim with a mark in its payload, which has been renewed once for its whole duration, and
//! which no client keeps track of. Any process finds it by its token in the lock's listing. ADR 82 gives the reasons.
//!
//! `making` acquires and confirms one, `by_token` extends and ends it, and `work` holds a guard under it.

mod by_token;
mod making;
mod work;

use std::time::Duration;

use super::within::busy;
use super::{Guard, Mutex, Pool, Semaphore};
use crate::client::{Client, Request};
use crate::error::{Error, ErrorKind, Result};
use crate::name::Name;
use crate::token::Token;
use crate::url::format_duration;

use by_token::Reservation;
pub use making::UndeliveredReservation;
use making::{Making, reserve};
pub(super) use work::stop_work;
pub use work::{find_worker, work_companion};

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
            Reservation::new(&self.client, &self.name, token)?.extend(span).await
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
        ///
        /// # Cancel safety
        /// After an error, or if the future is dropped, the lock may still be taken. Call this again.
        pub async fn end_reservation(&self, token: Token) -> Result<bool> {
            Reservation::new(&self.client, &self.name, token)?.end().await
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
            Reservation::new(&self.client, &self.name, token)?.work(&self.terms, wait).await
        }
    };
}

impl Mutex {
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
        Ok(self.reserve_undelivered(span, Duration::ZERO).await?.map(UndeliveredReservation::deliver))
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
        Ok(self.reserve_undelivered(span, wait).await?.ok_or_else(|| busy(&self.name, wait))?.deliver())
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
    /// Reserves one permit for `span`, as [`Mutex::reserve`] does with a mutex; `None` if no permit is free.
    ///
    /// # Errors
    /// As [`Mutex::reserve`] and [`try_acquire`](Self::try_acquire).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the reservation.
    pub async fn reserve(&self, span: Duration) -> Result<Option<Token>> {
        Ok(self.reserve_undelivered(1, span, Duration::ZERO).await?.map(UndeliveredReservation::deliver))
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
        Ok(reserved.ok_or_else(|| busy(&self.name, wait))?.deliver())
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
    /// Reserves a free member for `span`, as [`Mutex::reserve`] does with a mutex. Returns the member and its token, or `None` if all
    /// members are busy. Extend or end the reservation through the mutex `POOL/MEMBER`.
    ///
    /// # Errors
    /// As [`Mutex::reserve`] and [`try_lock`](Self::try_lock).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the reservation.
    pub async fn reserve(&self, span: Duration) -> Result<Option<(String, Token)>> {
        Ok(self.reserve_undelivered(span, Duration::ZERO).await?.map(UndeliveredReservation::deliver_member))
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
        Ok(reserved.ok_or_else(|| busy(self.name(), wait))?.deliver_member())
    }

    /// See [`Mutex::reserve_undelivered`]. Not part of the stable API.
    #[doc(hidden)]
    pub async fn reserve_undelivered(
        &self,
        span: Duration,
        wait: Duration,
    ) -> Result<Option<UndeliveredReservation>> {
        let making = Making::new(&self.client, &self.members, &self.terms, span)?;
        let mut pool = self.clone();
        pool.terms = making.terms.clone();
        let Some(guard) = pool.acquire(super::timeout(wait)).await? else { return Ok(None) };
        let member = guard.member().to_owned();
        making.confirm(guard.into_guard(), Some(member)).await.map(Some)
    }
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
