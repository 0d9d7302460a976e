//! A weighted semaphore of which each principal can take only a share. Its permits are called *turns*.

use std::sync::{Arc, Mutex};

use hashbrown::HashMap;
use leasehold::Outcome;
use leasehold::remote::wire::{Code, Problem};
use leasehold_core::sync::Unpoisoned;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// How many principals can use their whole share at once.
const SHARES: usize = 4;

/// Limits one kind of work. A principal first waits for its own share and only then for the total, so its excess requests never
/// queue ahead of another principal's.
pub(crate) struct Turns {
    share: usize,
    total: Arc<Semaphore>,
    by_principal: Mutex<HashMap<Arc<str>, Arc<Semaphore>>>,
}

/// A permit from [`Turns`]. It counts against the limit until it is dropped.
pub(crate) struct Turn {
    _permits: [OwnedSemaphorePermit; 2],
}

impl Turns {
    pub(super) fn new(share: usize) -> Self {
        let share = share.min(Semaphore::MAX_PERMITS / SHARES);
        Self { share, total: Arc::new(Semaphore::new(share * SHARES)), by_principal: Mutex::default() }
    }

    /// Waits until `weight` is free, in FIFO order. The weight must not exceed a share.
    pub(crate) async fn take(&self, principal: &Arc<str>, weight: u32) -> Turn {
        let new = || Arc::new(Semaphore::new(self.share));
        let own = Arc::clone(
            self.by_principal.lock().unpoisoned().entry(Arc::clone(principal)).or_insert_with(new),
        );
        let take = async |from: Arc<Semaphore>| from.acquire_many_owned(weight).await.expect("never closed");
        Turn { _permits: [take(own).await, take(Arc::clone(&self.total)).await] }
    }
}

impl Turn {
    /// Runs the work in its own task, which keeps the turn until the work ends, even if the request is dropped. An engine may
    /// continue a read whose future was dropped, so a client could otherwise start any number of reads by disconnecting.
    pub(crate) async fn run<T: Send + 'static>(
        self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<(T, Self), Problem> {
        tokio::spawn(async move { (work.await, self) }).await.map_err(|_| {
            Problem::new(Code::Internal, "the request has failed; see the service's log")
                .with_outcome(Outcome::Unknown)
        })
    }
}
