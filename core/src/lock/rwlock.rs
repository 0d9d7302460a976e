//! The reader/writer lock: a reader's claim has weight 1, and a writer's takes the whole capacity.

use std::sync::Arc;
use std::time::Duration;

use super::cache::Cache;
use super::within::{busy, within};
use super::{Guard, Lease, Mode, acquire, granted, run_under, terms, timeout};
use crate::claim::CAPACITY_MAX;
use crate::client::{Client, Request, Terms, Timeout};
use crate::error::Result;
use crate::name::Name;

/// A lock for many readers or one writer. Readers that arrive after a waiting writer queue behind it, so writers do not
/// starve.
///
/// A writer, a [`Mutex`](super::Mutex) and `leasehold run` on the same name wait for each other. On ZooKeeper, a mutex
/// cannot wait for the other two, nor they for it: the later one fails with [`Refused`](crate::ErrorKind::Refused). A reader
/// is refused on every engine if it finds the name in use as a mutex.
#[derive(Clone, Debug)]
pub struct RwLock {
    client: Client,
    name: Name,
    terms: Terms,
    cache: Option<Arc<Cache>>,
}

impl Client {
    /// Returns a handle to the reader/writer lock with this name. Nothing is sent until you lock it.
    ///
    /// # Errors
    /// [`InvalidInput`](crate::ErrorKind::InvalidInput) for a bad name; see [`Name::new`].
    pub fn rwlock(&self, name: &str) -> Result<RwLock> {
        Ok(RwLock { client: self.clone(), name: Name::new(name)?, terms: Terms::default(), cache: None })
    }
}

impl RwLock {
    terms!();
    within!(read_within: run_read_within, run_read_detached(lease: Lease));
    within!(write_within: run_write_within, run_write_detached(lease: Lease));

    /// The lock's name.
    pub fn name(&self) -> &Name {
        &self.name
    }

    /// Lets readers share one claim for up to `bound` after it was granted. A read that finds the claim does no I/O. In
    /// exchange, the first writer behind these readers waits at most `bound` plus the longest read. A claim is released when
    /// its bound has passed and its last reader is done.
    ///
    /// Clones of the returned handle share the cache; every call of `cached` creates a new one. A writer that uses the same
    /// cache evicts the claim, and waits only for the reads in progress.
    ///
    /// The readers of a claim have the same token and [`Lease`], with the options of the handle that acquired it. A read with
    /// [`at_least`](Self::at_least) or [`at_most`](Self::at_most) is refused.
    ///
    /// ```
    /// # async fn example(locks: leasehold_core::Client) -> leasehold_core::Result<()> {
    /// let prices = locks.rwlock("prices")?.cached(std::time::Duration::from_millis(100));
    /// for _ in 0..1000 {
    ///     let _guard = prices.read().await?;
    /// }
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn cached(mut self, bound: Duration) -> Self {
        self.cache = Some(Cache::new(bound));
        self
    }

    /// Waits in the queue for shared access.
    ///
    /// # Errors
    /// As [`Mutex::lock`](super::Mutex::lock).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the claim, which loses its position in the queue.
    pub async fn read(&self) -> Result<Guard> {
        self.acquire(Mode::Shared, Timeout::Never).await.map(granted)
    }

    /// Acquires shared access without waiting in the queue. Fails as `Busy` if the lock is busy.
    ///
    /// # Errors
    /// As [`Mutex::lock`](super::Mutex::lock).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the claim.
    pub async fn try_read(&self) -> Result<Guard> {
        self.read_within(Duration::ZERO).await
    }

    /// Waits in the queue for at most `span`. Fails as `Busy` if the lock is still busy.
    ///
    /// # Errors
    /// As [`Mutex::lock_within`](super::Mutex::lock_within).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the claim, which loses its position in the queue.
    pub async fn read_within(&self, span: Duration) -> Result<Guard> {
        self.acquire(Mode::Shared, timeout(span)).await?.ok_or_else(|| busy(self.name(), span))
    }

    /// Acquires shared access, runs `work` and releases the lock. The work is cancelled if the lock is lost.
    ///
    /// # Errors
    /// As [`Mutex::run`](super::Mutex::run).
    ///
    /// # Cancel safety
    /// Dropping the future cancels the work and releases the lock in the background.
    pub async fn run_read<T, Fut>(&self, work: impl FnOnce(Lease) -> Fut) -> Result<T>
    where
        Fut: Future<Output = T>,
    {
        run_under(self.read().await?, work).await
    }

    /// Waits in the queue for exclusive access.
    ///
    /// # Errors
    /// As [`Mutex::lock`](super::Mutex::lock).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the claim, which loses its position in the queue.
    pub async fn write(&self) -> Result<Guard> {
        self.acquire(Mode::Exclusive, Timeout::Never).await.map(granted)
    }

    /// Acquires exclusive access without waiting in the queue. Fails as `Busy` if the lock is busy.
    ///
    /// # Errors
    /// As [`Mutex::lock`](super::Mutex::lock).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the claim.
    pub async fn try_write(&self) -> Result<Guard> {
        self.write_within(Duration::ZERO).await
    }

    /// Waits in the queue for at most `span`. Fails as `Busy` if the lock is still busy.
    ///
    /// # Errors
    /// As [`Mutex::lock_within`](super::Mutex::lock_within).
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the claim, which loses its position in the queue.
    pub async fn write_within(&self, span: Duration) -> Result<Guard> {
        self.acquire(Mode::Exclusive, timeout(span)).await?.ok_or_else(|| busy(self.name(), span))
    }

    /// Acquires exclusive access, runs `work` and releases the lock. The work is cancelled if the lock is lost.
    ///
    /// # Errors
    /// As [`Mutex::run`](super::Mutex::run).
    ///
    /// # Cancel safety
    /// Dropping the future cancels the work and releases the lock in the background.
    pub async fn run_write<T, Fut>(&self, work: impl FnOnce(Lease) -> Fut) -> Result<T>
    where
        Fut: Future<Output = T>,
    {
        run_under(self.write().await?, work).await
    }

    async fn acquire(&self, mode: Mode, timeout: Timeout) -> Result<Option<Guard>> {
        let (client, request) = (&self.client, request(&self.name, mode, &self.terms));
        // A forked child bypasses the cache, because it must not touch the cache's mutex. The client then refuses its
        // request.
        match (self.cache.as_ref().filter(|_| !client.shared().is_forked()), mode) {
            (None, _) => acquire(client, request, timeout, Guard::new(mode)).await,
            (Some(cache), Mode::Shared) => cache.read(client, request, timeout).await,
            (Some(cache), Mode::Exclusive) => cache.write(client, request, timeout).await,
        }
    }
}

/// The request of a reader or a writer.
pub(super) fn request<'a>(name: &'a Name, mode: Mode, terms: &'a Terms) -> Request<'a> {
    let weight = match mode {
        Mode::Exclusive => CAPACITY_MAX,
        Mode::Shared => 1,
    };
    Request { name, capacity: CAPACITY_MAX, weight, terms }
}
