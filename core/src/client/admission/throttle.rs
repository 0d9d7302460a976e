//! Limits the requests that one client has in flight, over all locks.
//!
//! Without a limit, a burst queues inside the engine until requests time out and are repeated, and renewals wait behind it.
//! Callers send their own requests up to the limit. The driver sends the rest in FIFO order, so a future that is not polled holds
//! up no other caller. Each kind of request has a limit of its own, so renewals never wait here for joins or releases.
//!
//! Joins also pass a [circuit breaker](super::breaker).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use tokio::sync::Semaphore;

use crate::claim::Leave;
use crate::client::Shared;
use crate::client::admission::breaker::Breaker;
use crate::clock::Moment;
use crate::engine::{Batch, EngineInfo, Left, Reply};
use crate::error::{Error, Result};

/// Refreshes get most of an engine that is saturated.
const REFRESH_FACTOR: usize = 4;
/// While the breaker is open, callers send their own joins only up to this many requests in flight.
const PROBES: usize = 4;

#[derive(Debug)]
pub(crate) struct Throttle {
    /// The most claims in the callers' own requests, in the driver's joins, and in its releases.
    limit: usize,
    direct: AtomicUsize,
    pub(crate) joins: Semaphore,
    leaves: Semaphore,
    /// For the refreshes of holders and of waiters, each [`REFRESH_FACTOR`] times the limit.
    pub(crate) holders: Semaphore,
    pub(crate) waiters: Semaphore,
    /// When the engine last answered a request that joins in the outbox were waiting for, in nanoseconds.
    last_answer: AtomicU64,
    pub(crate) breaker: Arc<Breaker>,
}

/// A request that a caller has sent itself, until this is dropped.
pub(crate) struct Direct<'a>(&'a Throttle);

impl Throttle {
    pub(crate) fn new(info: &EngineInfo) -> Self {
        // An engine's batch size reflects what it handles well within a waiter's TTL.
        let limit = info.batch_max.clamp(128, 1024);
        let (joins, leaves) = (Semaphore::new(limit), Semaphore::new(limit));
        let [holders, waiters] = [(); 2].map(|()| Semaphore::new(REFRESH_FACTOR * limit));
        Self {
            limit,
            direct: AtomicUsize::new(0),
            joins,
            leaves,
            holders,
            waiters,
            last_answer: AtomicU64::new(0),
            breaker: Arc::default(),
        }
    }

    /// Whether a caller must leave its release to the driver.
    pub(crate) fn is_full(&self) -> bool {
        self.direct.load(Relaxed) >= self.limit
    }

    /// Whether a caller may send its own join.
    pub(crate) fn admits_join(&self) -> bool {
        self.direct.load(Relaxed) < if self.breaker.is_open() { PROBES } else { self.limit }
    }

    /// Counts a caller's own request while it is in flight.
    pub(crate) fn count<T>(&self, call: &Reply<T>) -> Option<Direct<'_>> {
        (!call.is_ready()).then(|| {
            self.direct.fetch_add(1, Relaxed);
            Direct(self)
        })
    }

    /// Records that the engine makes progress, unless all answers are transient errors.
    pub(crate) fn record_answers<T>(&self, answers: &[Result<T>], now: Moment) {
        if answers.iter().any(|answer| !answer.as_ref().is_err_and(Error::is_transient)) {
            self.last_answer.store(now.as_nanos(), Relaxed);
        }
    }

    pub(crate) fn last_answer(&self) -> Moment {
        Moment::from_nanos(self.last_answer.load(Relaxed))
    }
}

impl Drop for Direct<'_> {
    fn drop(&mut self) {
        self.0.direct.fetch_sub(1, Relaxed);
    }
}

impl Shared {
    /// The most claims in one request of the driver.
    pub(crate) fn batch_size(&self) -> usize {
        self.info.batch_max.min(self.throttle.limit)
    }

    /// Sends a batch of `leave`s from the driver once the throttle allows it. `deadline` then gets the time, and returns until when to
    /// wait for the reply, or `None` if the request is no longer needed. The result is `None` without a reply.
    pub(crate) async fn leave_throttled(
        &self,
        leaves: &[Leave],
        deadline: impl FnOnce(Moment) -> Option<Moment>,
    ) -> Option<Batch<Result<Left>>> {
        let _permits = self.throttle.leaves.acquire_many(leaves.len() as u32).await;
        let sent = self.env.now();
        let answers = self.env.clock.in_time(deadline(sent)?, self.engine.leave_checked(leaves)).await;
        self.report_request("leave", sent, answers.as_ref());
        if let Some(answers) = answers.as_ref().filter(|_| self.throttle.breaker.is_open()) {
            self.throttle.record_answers(answers, self.env.now());
        }
        answers
    }
}
