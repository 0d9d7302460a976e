//! The semaphore: the lock's capacity is its number of permits, and a claim's weight is the number that it requests.

use std::time::Duration;

use super::within::{busy, within};
use super::{Lease, Permit, acquire, granted, run_under, terms, timeout};
use crate::client::{Client, Request, Terms, Timeout};
use crate::error::Result;
use crate::name::Name;

/// A lock with a fixed number of permits. Requests are served in FIFO order, so small requests do not starve a large
/// one.
#[derive(Clone, Debug)]
pub struct Semaphore {
    pub(super) client: Client,
    pub(super) name: Name,
    permits: u32,
    pub(super) terms: Terms,
}

impl Client {
    /// Returns a handle to the semaphore with this name. All users of the name must give the same number of permits.
    ///
    /// # Errors
    /// [`InvalidInput`](crate::ErrorKind::InvalidInput) for a bad name; see [`Name::new`]. The number of permits is
    /// checked when you acquire.
    pub fn semaphore(&self, name: &str, permits: u32) -> Result<Semaphore> {
        Ok(Semaphore { client: self.clone(), name: Name::new(name)?, permits, terms: Terms::default() })
    }
}

impl Semaphore {
    terms!();
    within!(acquire_within: run_within, run_detached(lease: Lease));

    /// The lock's name.
    pub fn name(&self) -> &Name {
        &self.name
    }

    /// Waits in the queue for one permit.
    ///
    /// # Errors
    /// As [`acquire_many`](Self::acquire_many).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the claim, which loses its position in the queue.
    pub async fn acquire(&self) -> Result<Permit> {
        self.acquire_many(1).await
    }

    /// Acquires one permit without waiting in the queue. Fails as `Busy` if that is not possible.
    ///
    /// # Errors
    /// As [`acquire_many`](Self::acquire_many).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the claim.
    pub async fn try_acquire(&self) -> Result<Permit> {
        self.acquire_within(Duration::ZERO).await
    }

    /// Waits at most `span` for one permit. Fails as `Busy` on timeout.
    ///
    /// # Errors
    /// As [`acquire_many_within`](Self::acquire_many_within).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the claim, which loses its position in the queue.
    pub async fn acquire_within(&self, span: Duration) -> Result<Permit> {
        self.acquire_many_within(1, span).await
    }

    /// Waits in the queue for several permits, which are granted together.
    ///
    /// # Errors
    /// As [`Mutex::lock`](super::Mutex::lock). Also [`InvalidInput`](crate::ErrorKind::InvalidInput) for zero permits
    /// or more than the semaphore has, and [`Refused`](crate::ErrorKind::Refused) if the name is in use with another
    /// number of permits.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the claim, which loses its position in the queue.
    pub async fn acquire_many(&self, permits: u32) -> Result<Permit> {
        acquire(&self.client, self.request(permits), Timeout::Never, Permit::new).await.map(granted)
    }

    /// Acquires several permits without waiting in the queue. Fails as `Busy` if that is not possible.
    ///
    /// # Errors
    /// As [`acquire_many`](Self::acquire_many).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the claim.
    pub async fn try_acquire_many(&self, permits: u32) -> Result<Permit> {
        self.acquire_many_within(permits, Duration::ZERO).await
    }

    /// Waits at most `span` for several permits. Fails as `Busy` on timeout.
    ///
    /// # Errors
    /// As [`acquire_many`](Self::acquire_many), and as [`Mutex::lock_within`](super::Mutex::lock_within) if the engine
    /// does not answer.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the claim, which loses its position in the queue.
    pub async fn acquire_many_within(&self, permits: u32, span: Duration) -> Result<Permit> {
        acquire(&self.client, self.request(permits), timeout(span), Permit::new)
            .await?
            .ok_or_else(|| busy(self.name(), span))
    }

    /// Acquires one permit, runs `work` and releases the permit. The work is cancelled if the permit is lost.
    ///
    /// # Errors
    /// As [`Mutex::run`](super::Mutex::run).
    ///
    /// # Cancel safety
    /// Dropping the future cancels the work and releases the permit in the background.
    pub async fn run<T, Fut>(&self, work: impl FnOnce(Lease) -> Fut) -> Result<T>
    where
        Fut: Future<Output = T>,
    {
        run_under(self.acquire().await?, work).await
    }

    pub(super) fn request(&self, weight: u32) -> Request<'_> {
        Request { name: &self.name, capacity: self.permits, weight, terms: &self.terms }
    }
}
