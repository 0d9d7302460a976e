//! The workloads of the case `crowd`. Each returns acquisitions per second, and fails if any caller is not served.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::poll_immediate;
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{StreamExt, TryStreamExt};
use leasehold_bench::measure::per_second;
use leasehold_core::{Client, Clock, Error, ErrorKind, Guard, Query, Result};
use tokio::sync::{Barrier, OnceCell};
use tokio::task::JoinSet;

/// How many other locks are held beside a crowd.
const OTHER_LOCKS: usize = 100;
/// How many releases are in flight. A release times out after a TTL, and a slow engine takes longer than that for 100,000.
const RELEASES_MAX: usize = 1000;

/// One run of a workload.
pub(super) struct Run<'a> {
    pub(super) clients: &'a [Client],
    /// The start of the names of this run's locks.
    pub(super) prefix: String,
    /// The number of tasks over all clients, or of held locks.
    pub(super) size: usize,
    /// The shortest time to measure.
    pub(super) span: Duration,
    /// How long the first holder keeps the crowd waiting.
    pub(super) first_hold: Duration,
}

impl Run<'_> {
    /// Tasks take turns at one mutex until the time is over, and each at least once.
    pub(super) async fn waiters(&self) -> Result<f64> {
        let clock = self.clients[0].clock();
        let others = self.lock_distinct(OTHER_LOCKS).await?;
        let first = self.clients[0].mutex(&self.prefix)?.lock().await?;
        let (inside, end) = (Arc::new(AtomicBool::new(false)), Arc::new(OnceCell::new()));
        let mut tasks = JoinSet::new();
        for client in self.clients.iter().cycle().take(self.size) {
            let (mutex, clock, span) = (client.mutex(&self.prefix)?, Arc::clone(clock), self.span);
            let (inside, end) = (Arc::clone(&inside), Arc::clone(&end));
            tasks.spawn(async move {
                let mut turns = 0;
                loop {
                    let guard = mutex.lock().await?;
                    hold_turn(&*clock, Duration::ZERO, &inside).await?;
                    guard.release().await?;
                    turns += 1;
                    if clock.now() >= *end.get_or_init(async || clock.now() + span).await {
                        return Ok(turns);
                    }
                }
            });
        }
        let (turns, time) = self.serve(first, tasks).await?;
        release(others).await?;
        Ok(per_second(turns, time))
    }

    /// Readers queue behind a writer, and each releases at once. This is repeated until the time is over.
    pub(super) async fn readers(&self) -> Result<f64> {
        let others = self.lock_distinct(OTHER_LOCKS).await?;
        let lock = self.clients[0].rwlock(&self.prefix)?;
        let (mut served, mut time) = (0, Duration::ZERO);
        let began = self.clients[0].clock().now();
        while served == 0 || self.clients[0].clock().now().since(began) < self.span {
            let writer = lock.write().await?;
            let asked = Arc::new(Barrier::new(self.size + 1));
            let mut tasks = JoinSet::new();
            for _ in 0..self.size {
                let (lock, asked) = (lock.clone(), Arc::clone(&asked));
                tasks.spawn(async move {
                    let (guard, _) = tokio::join!(lock.read(), asked.wait());
                    guard?.release().await.map(|()| 1)
                });
            }
            asked.wait().await;
            let (readers, took) = self.serve(writer, tasks).await?;
            (served, time) = (served + readers, time + took);
        }
        release(others).await?;
        Ok(per_second(served, time))
    }

    /// One client asks for distinct locks, all at once. All must still be held when it has the last.
    pub(super) async fn held(&self) -> Result<f64> {
        let clock = self.clients[0].clock();
        let began = clock.now();
        let guards = self.lock_distinct(self.size).await?;
        let rate = per_second(guards.len() as u64, clock.now().since(began));
        clock.sleep_until(clock.now() + self.first_hold).await;
        release(guards).await?;
        Ok(rate)
    }

    /// Releases the first holder when waiters are queued, and returns the tasks' acquisitions and the time that they took.
    async fn serve(&self, first: Guard, mut tasks: JoinSet<Result<u64>>) -> Result<(u64, Duration)> {
        let client = &self.clients[0];
        let queued = client.info().window.min(self.size / self.clients.len());
        while client
            .inspect(Query::exactly(first.name()))
            .await?
            .queues
            .iter()
            .all(|queue| queue.claims.len() <= queued)
        {
            if let Some(Some(Ok(Err(error)))) = poll_immediate(tasks.join_next()).await {
                return Err(error);
            }
        }
        client.clock().sleep_until(client.clock().now() + self.first_hold).await;
        let began = client.clock().now();
        first.release().await?;
        let mut turns = 0;
        while let Some(task) = tasks.join_next().await {
            turns += task.map_err(|e| {
                Error::new(ErrorKind::Unexpected, "bench", "a task panicked").with_source(e)
            })??;
        }
        Ok((turns, client.clock().now().since(began)))
    }

    async fn lock_distinct(&self, count: usize) -> Result<Vec<Guard>> {
        let lock = async |at| self.clients[0].mutex(&format!("{}/{at}", self.prefix))?.lock().await;
        (0..count).map(lock).collect::<FuturesUnordered<_>>().try_collect().await
    }
}

/// Stays in the critical section for `hold`, and fails if another task is in it.
pub(crate) async fn hold_turn(clock: &dyn Clock, hold: Duration, inside: &AtomicBool) -> Result<()> {
    if inside.swap(true, Ordering::AcqRel) {
        return Err(Error::new(ErrorKind::Unexpected, "bench", "two tasks held the lock at once"));
    }
    if !hold.is_zero() {
        clock.sleep_until(clock.now() + hold).await;
    }
    inside.store(false, Ordering::Release);
    Ok(())
}

/// Fails if a lock has been lost.
async fn release(guards: Vec<Guard>) -> Result<()> {
    stream::iter(guards).map(Guard::release).buffer_unordered(RELEASES_MAX).try_collect().await
}
