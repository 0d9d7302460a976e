//! The mutex: a lock with a capacity of 1, so that it has one holder at a time.

use std::time::Duration;

use super::within::{busy, within};
use super::{Guard, Lease, Mode, acquire, granted, run_under, terms, timeout};
use crate::client::{Client, Request, Terms, Timeout};
use crate::error::Result;
use crate::name::Name;

/// A lock with one holder at a time. It is not reentrant. Waiters are served in FIFO order, except that clients with more
/// waiters than their [window](crate::EngineInfo::window) take turns.
///
/// A mutex, the writer of a [`RwLock`](super::RwLock) and `leasehold run` on the same name wait for each other. On
/// ZooKeeper, a mutex cannot wait for the other two, nor they for it: the later one fails with
/// [`Refused`](crate::ErrorKind::Refused).
#[derive(Clone, Debug)]
pub struct Mutex {
    pub(super) client: Client,
    pub(super) name: Name,
    pub(super) terms: Terms,
}

impl Client {
    /// Returns a handle to the mutex with this name. Nothing is sent until you lock it.
    ///
    /// # Errors
    /// [`InvalidInput`](crate::ErrorKind::InvalidInput) for a bad name; see [`Name::new`].
    pub fn mutex(&self, name: &str) -> Result<Mutex> {
        Ok(Mutex { client: self.clone(), name: Name::new(name)?, terms: Terms::default() })
    }
}

impl Mutex {
    terms!();
    within!(lock_within: run_within, run_detached(lease: Lease));

    /// The lock's name.
    pub fn name(&self) -> &Name {
        &self.name
    }

    /// Waits in the queue until the lock is acquired.
    ///
    /// # Errors
    /// * [`InvalidInput`](crate::ErrorKind::InvalidInput) or [`Unsupported`](crate::ErrorKind::Unsupported) for a bad
    ///   option, before anything is sent.
    /// * [`Refused`](crate::ErrorKind::Refused) if the name is in use as an incompatible kind of lock.
    /// * [`QueueFull`](crate::ErrorKind::QueueFull) if the lock has too many waiters.
    /// * [`Closed`](crate::ErrorKind::Closed) if the client has been shut down.
    /// * The engine's error. A transient error is first retried for one TTL.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the claim, which loses its position in the queue.
    pub async fn lock(&self) -> Result<Guard> {
        acquire(&self.client, self.request(), Timeout::Never, Guard::new(Mode::Exclusive)).await.map(granted)
    }

    /// Acquires the lock without waiting in the queue. Fails as [`Busy`](crate::ErrorKind::Busy) if it has a holder or a waiter;
    /// [`if_free`](crate::IfFree::if_free) turns that into `None`.
    ///
    /// If this client is still ending an earlier claim on this lock, such as a dropped guard's, waits up to 5 s for that first.
    ///
    /// # Errors
    /// As [`lock`](Self::lock), but a transient error is retried for only about 5 s, or one TTL if that is shorter.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the claim.
    pub async fn try_lock(&self) -> Result<Guard> {
        self.lock_within(Duration::ZERO).await
    }

    /// Waits in the queue for at most `span`. Fails as `Busy` if the lock is still busy. With a zero `span` this is
    /// [`try_lock`](Self::try_lock).
    ///
    /// # Errors
    /// As [`lock`](Self::lock), but the engine must answer within `span`. If it does not, the error is
    /// [`Unavailable`](crate::ErrorKind::Unavailable) with an unknown outcome, because the lock is not known to be
    /// busy.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the claim, which loses its position in the queue.
    pub async fn lock_within(&self, span: Duration) -> Result<Guard> {
        acquire(&self.client, self.request(), timeout(span), Guard::new(Mode::Exclusive))
            .await?
            .ok_or_else(|| busy(self.name(), span))
    }

    /// Acquires the lock, runs `work` and releases the lock. The work is cancelled (dropped) as soon as the lock is
    /// lost.
    ///
    /// # Errors
    /// As [`lock`](Self::lock), and [`Lost`](crate::ErrorKind::Lost) if the lock was lost before the work finished. The
    /// work was then cancelled, or it finished too late and its result is discarded.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the work and releases the lock in the background.
    pub async fn run<T, Fut>(&self, work: impl FnOnce(Lease) -> Fut) -> Result<T>
    where
        Fut: Future<Output = T>,
    {
        run_under(self.lock().await?, work).await
    }

    fn request(&self) -> Request<'_> {
        Request { name: &self.name, capacity: 1, weight: 1, terms: &self.terms }
    }
}
