//! Jobs: work that runs once for each occurrence of a schedule, on whichever host calls first, and its history.
//!
//! leasehold is no scheduler. Cron or a timer calls the job on every host, and the job's *record* in the engine tells the later
//! callers that it is done.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> leasehold_core::Result<()> {
//! # use std::time::Duration;
//! # use leasehold_core::{Client, Env, Memory, job::Ran};
//! # let locks = Client::new(Memory::new(Env::system()))?;
//! let report = locks.job("report")?.once_per(Duration::from_secs(24 * 3600));
//! let work = |_lease| async { Ok::<_, std::io::Error>("sent") };
//! assert!(matches!(report.run(work).await?, Ran::Here { .. }));
//! assert!(matches!(report.run(work).await?, Ran::Elsewhere(_)));
//! # Ok(()) }
//! ```
//!
//! # Fencing
//! A host can die after the work and before its end is recorded. The work then runs again, unless it is
//! [`at_most_once`](Job::at_most_once). Exactly once needs a fence or idempotent work.

mod attempt;
mod history;
mod schedule;
mod store;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use super::{Guard, Lease, Mode, acquire, terms, timeout};
use crate::client::{Client, Request, Terms, Timeout};
use crate::engine::Query;
use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::name::Name;
use crate::util::backoff::Backoff;
use schedule::Schedule;

pub use attempt::{Attempt, Begin, Started};
pub use history::{End, History, KEY_BYTES_MAX, KEYS_KEPT, RUNS_KEPT, Run};
pub use schedule::{PERIOD_MAX, PERIOD_MIN};
pub use store::{Call, JobStore, MemoryJobs, RECORD_BYTES_MAX, Records, unsupported};

/// How long a change of a record is retried.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(10);

/// A mutex whose runs are recorded. Without [`once_per`](Self::once_per) or [`once_for`](Self::once_for), every call runs.
#[derive(Clone, Debug)]
pub struct Job {
    client: Client,
    name: Name,
    terms: Terms,
    schedule: Schedule,
    at_most_once: bool,
    timeout: Timeout,
}

/// The result of [`Job::run`].
#[derive(Debug)]
#[must_use = "the work may have failed"]
pub enum Ran<T> {
    /// The work ran in this call.
    Here {
        /// What it returned.
        output: T,
        /// Why its end is not recorded, if it is not. The next caller may then run it again.
        unrecorded: Option<Error>,
    },
    /// This run has settled the occurrence or, if the [timeout](Job::timeout) has passed, is working on it.
    Elsewhere(Run),
    /// The [timeout](Job::timeout) has passed, and the lock is not held for this occurrence.
    Busy,
}

/// A page of jobs, in the order of their names.
#[derive(Debug)]
#[non_exhaustive]
pub struct Jobs {
    /// Each job's history, or why its record cannot be read.
    pub jobs: Vec<(Name, Result<History>)>,
    /// Where the next page starts; `None` if this was the last.
    pub next: Option<Name>,
}

/// What [`Job::update`] does with a record, and its result.
enum Change<T> {
    Keep(T),
    /// `None` removes the record.
    Write(Option<String>, T),
}

impl Client {
    /// Returns a handle to the job with this name. It shares its lock with the mutex of that name. Nothing is sent yet.
    ///
    /// # Errors
    /// [`InvalidInput`](ErrorKind::InvalidInput) for a bad name; see [`Name::new`].
    pub fn job(&self, name: &str) -> Result<Job> {
        Ok(Job {
            client: self.clone(),
            name: Name::new(name)?,
            terms: Terms { takes_over: true, ..Terms::default() },
            schedule: Schedule::Always,
            at_most_once: false,
            timeout: Timeout::Never,
        })
    }

    /// Lists the jobs that match `query`.
    ///
    /// # Errors
    /// [`Unsupported`](ErrorKind::Unsupported) if the engine has no job records, or the engine's error.
    ///
    /// # Cancel safety
    /// This method only reads, so it is safe to cancel.
    pub async fn jobs(&self, query: Query) -> Result<Jobs> {
        let Records { records, next } =
            self.call("job", async { self.job_store()?.list(&query).await }).await?;
        let jobs = records.into_iter().map(|(name, record)| (name.clone(), History::parse(&name, &record)));
        Ok(Jobs { jobs: jobs.collect(), next })
    }

    fn job_store(&self) -> Result<Arc<dyn JobStore>> {
        self.engine().jobs().ok_or_else(|| unsupported(self.info()))
    }
}

impl Job {
    terms!();

    /// Runs the job once for each occurrence of a schedule with this period, from 1 s to 31 days. It replaces a key.
    ///
    /// A run settles the calls of the next half period, so no boundary such as midnight exists. No occurrence is doubled or
    /// skipped while clock skew and the delay of a call each stay under a quarter of the period. Callers that come more often than
    /// the period get one run for each period on average.
    #[must_use]
    pub fn once_per(mut self, period: Duration) -> Self {
        self.schedule = Schedule::Period(period);
        self
    }

    /// Runs the job once for this key, such as a date or a migration's version, among the last [`KEYS_KEPT`] keys. It replaces a
    /// period.
    #[must_use]
    pub fn once_for(mut self, key: &str) -> Self {
        self.schedule = Schedule::Key(key.to_owned());
        self
    }

    /// Never starts an occurrence twice. By default, the next caller retries a run that failed or has no recorded end.
    #[must_use]
    pub fn at_most_once(mut self) -> Self {
        self.at_most_once = true;
        self
    }

    /// Limits the wait for the lock in [`run`](Self::run). A caller that has stopped waiting cannot take over a run that fails.
    /// Behind a claim that looks dead, the wait [can be longer](Self::take_over_dead).
    #[must_use]
    pub fn timeout(mut self, span: Duration) -> Self {
        self.timeout = timeout(span);
        self
    }

    /// Waits for the lock, and runs `work` unless this occurrence is settled. An `Err` from the work is recorded as a failure. The
    /// work is cancelled (dropped) as soon as the lock is lost.
    ///
    /// # Errors
    /// As [`attempt`](Self::attempt), [`Mutex::lock`](super::Mutex::lock) and [`Attempt::begin`]; the work has not started then.
    /// [`Lost`](ErrorKind::Lost) if the lock was lost before the work finished.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the work and releases the lock in the background. The run then has no recorded end.
    pub async fn run<T, E, Fut>(&self, work: impl FnOnce(Lease) -> Fut) -> Result<Ran<Result<T, E>>>
    where
        Fut: Future<Output = Result<T, E>>,
    {
        let attempt = self.attempt()?;
        let request = Request { name: &self.name, capacity: 1, weight: 1, terms: &self.terms };
        let lock = acquire(&self.client, request, self.timeout, Guard::new(Mode::Exclusive));
        let guard = match attempt.unless_settled(lock).await? {
            ControlFlow::Break(run) => return Ok(Ran::Elsewhere(run)),
            ControlFlow::Continue(guard) => guard?,
        };
        let Some(guard) = guard else {
            return Ok(attempt.taken_by().await?.map_or(Ran::Busy, Ran::Elsewhere));
        };
        let ran = match attempt.begin(&guard).await? {
            Begin::Skipped(run) => Ok(Ran::Elsewhere(run)),
            Begin::Started(started) => run_started(started, &guard, work(guard.clone())).await,
        };
        // The driver retries a release that fails.
        drop(guard.release().await);
        ran
    }

    /// Begins a call at the current time, for a caller that takes the lock itself. Nothing is sent.
    ///
    /// # Errors
    /// [`InvalidInput`](ErrorKind::InvalidInput) for a bad period or key, and for `at_most_once` without either.
    pub fn attempt(&self) -> Result<Attempt> {
        self.schedule.validate()?;
        if self.at_most_once && !self.is_scheduled() {
            let message =
                "a job that runs at most once needs a period or a key; add `once_per` or `once_for`";
            return Err(Error::new(ErrorKind::InvalidInput, "job", message));
        }
        Ok(Attempt::new(self.clone()))
    }

    /// The job's recent runs. It is empty if the job has no record.
    ///
    /// # Errors
    /// As [`Client::jobs`] and [`History::parse`].
    ///
    /// # Cancel safety
    /// This method only reads, so it is safe to cancel.
    pub async fn history(&self) -> Result<History> {
        let record =
            self.client.call("job", async { self.client.job_store()?.read(&self.name).await }).await?;
        self.parse(record.as_deref())
    }

    /// Whether this run has no end, and its token still [holds](Run::holds) the job's lock.
    ///
    /// # Errors
    /// As [`Client::inspect`].
    ///
    /// # Cancel safety
    /// This method only reads, so it is safe to cancel.
    pub async fn is_running(&self, run: &Run) -> Result<bool> {
        if run.end().is_some() {
            return Ok(false);
        }
        let queue = self.client.inspect(Query::exactly(&self.name)).await?.queue(&self.name);
        Ok(queue.is_some_and(|queue| run.holds(&queue)))
    }

    /// Removes the job's record, even a damaged one, so that the next call runs. Returns whether there was one.
    ///
    /// # Errors
    /// As [`Client::jobs`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the record may or may not be removed.
    pub async fn forget(&self) -> Result<bool> {
        let mut existed = false;
        self.update(|record| {
            existed |= record.is_some();
            Ok(if record.is_some() { Change::Write(None, true) } else { Change::Keep(existed) })
        })
        .await
    }

    /// A warning with its remedy, if the server can lose this job's record. The job would then run again.
    ///
    /// # Errors
    /// As [`Client::jobs`].
    ///
    /// # Cancel safety
    /// This method only reads, so it is safe to cancel.
    pub async fn warning(&self) -> Result<Option<String>> {
        self.client.call("job", async { self.client.job_store()?.warning(&self.name).await }).await
    }

    fn is_scheduled(&self) -> bool {
        !matches!(self.schedule, Schedule::Always)
    }

    fn now_ms(&self) -> u64 {
        self.client.clock().wall_micros() / 1000
    }

    fn parse(&self, record: Option<&str>) -> Result<History> {
        record.map_or_else(|| Ok(History::default()), |record| History::parse(&self.name, record))
    }

    /// Reads the record and applies `decide` to it by compare-and-set. After a conflict or a transient error it starts again, so
    /// `decide` must recognize its own earlier write.
    async fn update<T>(&self, mut decide: impl FnMut(Option<&str>) -> Result<Change<T>>) -> Result<T> {
        let (store, clock) = (self.client.job_store()?, self.client.clock());
        let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
        let (mut cause, mut has_written) = (None, false);
        let attempts = self.client.call("job", async {
            loop {
                let attempt = async {
                    let record = store.read(&self.name).await?;
                    match decide(record.as_deref())? {
                        Change::Keep(result) => Ok(Some(result)),
                        Change::Write(new, result) => {
                            let was_in_doubt = std::mem::replace(&mut has_written, true);
                            let swapped = store.swap(&self.name, record.as_deref(), new.as_deref()).await;
                            if swapped.as_ref().is_err_and(|error| error.outcome() == Outcome::NotApplied) {
                                has_written = was_in_doubt;
                            }
                            Ok::<_, Error>(swapped?.then_some(result))
                        }
                    }
                };
                match attempt.await {
                    Ok(Some(result)) => return Ok(result),
                    Ok(None) => {}
                    Err(error) if error.is_transient() => cause = Some(error),
                    Err(error) => return Err(error),
                }
                clock.sleep_until(clock.now() + backoff.next_delay()).await;
            }
        });
        let result = clock.in_time(clock.now() + UPDATE_TIMEOUT, attempts).await.unwrap_or_else(|| {
            let message = "the engine did not change the job's record in time";
            Err(cause.unwrap_or_else(|| {
                Error::new(ErrorKind::Unavailable, "job", message).with("job", &self.name)
            }))
        });
        result.map_err(|error| {
            error.with_outcome(if has_written { Outcome::Unknown } else { Outcome::NotApplied })
        })
    }
}

/// Awaits the work of a started run while the lease is valid, and records its end.
async fn run_started<T, E>(
    started: Started,
    lease: &Lease,
    work: impl Future<Output = Result<T, E>>,
) -> Result<Ran<Result<T, E>>> {
    let output = tokio::select! {
        biased;
        () = lease.lost() => None,
        output = work => Some(output).filter(|_| lease.is_valid()),
    };
    let Some(output) = output else {
        // The loss is the error to report, whether or not it can be recorded.
        drop(started.finish(End::LockLost).await);
        return Err(lease.lost_error());
    };
    let unrecorded = started.finish(if output.is_ok() { End::Succeeded } else { End::Failed }).await.err();
    Ok(Ran::Here { output, unrecorded })
}
