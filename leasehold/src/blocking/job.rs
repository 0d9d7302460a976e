//! Scheduled jobs for code without async.

use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, SystemTime};

use leasehold_core as core;
use leasehold_core::job::{Calendar, History, Jobs, Ran, within_run};
use leasehold_core::{Lease, Result};
use tokio::sync::oneshot;

use super::{Background, Client, terms};

/// A mutex whose runs are recorded, and can be limited to one for each scheduled time, period or key; see [`leasehold::Job`](core::Job).
#[derive(Clone, Debug)]
pub struct Job {
    lock: core::Job,
    runtime: Arc<Background>,
}

impl Client {
    /// A job; see [`leasehold::Client::job`](core::Client::job).
    ///
    /// # Errors
    /// The same as for the async API.
    pub fn job(&self, name: &str) -> Result<Job> {
        Ok(Job { lock: self.client.job(name)?, runtime: Arc::clone(&self.runtime) })
    }

    /// Lists the jobs that match `query`.
    ///
    /// # Errors
    /// The same as for the async API.
    pub fn jobs(&self, query: core::Query, handle: Option<&core::ListingHandle>) -> Result<Jobs> {
        self.runtime.block_on(self.client.jobs(query, handle))
    }
}

impl Job {
    terms!();

    /// Runs the job once for each time of this calendar; see [`leasehold::Job::schedule`](core::Job::schedule).
    #[must_use]
    pub fn schedule(self, calendar: Calendar) -> Self {
        Self { lock: self.lock.schedule(calendar), ..self }
    }

    /// Declares that calls come between the scheduled times on purpose; see [`leasehold::Job::polling`](core::Job::polling).
    #[must_use]
    pub fn polling(self) -> Self {
        Self { lock: self.lock.polling(), ..self }
    }

    /// Runs the job once for each occurrence of a schedule; see [`leasehold::Job::once_per`](core::Job::once_per).
    #[must_use]
    pub fn once_per(self, period: Duration) -> Self {
        Self { lock: self.lock.once_per(period), ..self }
    }

    /// Runs the job once for this key; see [`leasehold::Job::once_for`](core::Job::once_for).
    #[must_use]
    pub fn once_for(self, key: &str) -> Self {
        Self { lock: self.lock.once_for(key), ..self }
    }

    /// Never starts an occurrence twice. By default, the next caller retries a run that failed or has no recorded end.
    #[must_use]
    pub fn at_most_once(self) -> Self {
        Self { lock: self.lock.at_most_once(), ..self }
    }

    /// Limits how many times an occurrence is started; see [`leasehold::Job::attempts`](core::Job::attempts).
    #[must_use]
    pub fn attempts(self, limit: u32) -> Self {
        Self { lock: self.lock.attempts(limit), ..self }
    }

    /// Limits the wait for the lock in [`run`](Self::run).
    #[must_use]
    pub fn timeout(self, span: Duration) -> Self {
        Self { lock: self.lock.timeout(span), ..self }
    }

    /// Waits for the lock, and runs `work` unless this occurrence is settled. An `Err` from the work is recorded as a failure, and
    /// a panic leaves the run without an end. A thread cannot be cancelled, so `work` should check [`Lease::is_valid`] between its
    /// steps. `Ok` declares that the work is finished, so return an `Err` if a shutdown cuts it short.
    ///
    /// # Errors
    /// As [`leasehold::Job::run`](core::Job::run).
    pub fn run<T, E>(&self, work: impl FnOnce(&Lease) -> Result<T, E>) -> Result<Ran<Result<T, E>>> {
        self.run_scheduled(|lease, _| work(lease))
    }

    /// Like [`run`](Self::run), and also gives the work its scheduled time if the job has a [schedule](Self::schedule).
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub fn run_scheduled<T, E>(
        &self,
        work: impl FnOnce(&Lease, Option<SystemTime>) -> Result<T, E>,
    ) -> Result<Ran<Result<T, E>>> {
        // The async run is suspended while `work` runs outside the runtime, where it may make blocking calls.
        let ((send_lease, mut lease), (send_output, output)) = (oneshot::channel(), oneshot::channel());
        let mut run = pin!(self.lock.run_scheduled(|lease, scheduled| async move {
            drop(send_lease.send((lease, scheduled)));
            output.await.expect("the output is sent before the run is resumed")
        }));
        let started = self.runtime.block_on(std::future::poll_fn(|cx| match run.as_mut().poll(cx) {
            Poll::Ready(ran) => Poll::Ready(Err(ran)),
            Poll::Pending => lease.try_recv().map_or(Poll::Pending, |lease| Poll::Ready(Ok(lease))),
        }));
        match started {
            Ok((lease, scheduled)) => drop(send_output.send(within_run(&lease, || work(&lease, scheduled)))),
            Err(ran) => return ran,
        }
        self.runtime.block_on(run)
    }

    /// The job's recent runs. It is empty if the job has no record.
    ///
    /// # Errors
    /// The same as for the async API.
    pub fn history(&self) -> Result<History> {
        self.runtime.block_on(self.lock.history())
    }

    /// Removes the job's record, so that the next call runs. Returns whether there was one.
    ///
    /// # Errors
    /// The same as for the async API.
    pub fn forget(&self) -> Result<bool> {
        self.runtime.block_on(self.lock.forget())
    }

    /// A warning with its remedy, if the server can lose this job's record.
    ///
    /// # Errors
    /// The same as for the async API.
    pub fn warning(&self) -> Result<Option<String>> {
        self.runtime.block_on(self.lock.warning())
    }
}
