//! Jobs: work that runs once for each occurrence of a schedule, on whichever host calls first. Each job also keeps a history
//! of its runs.
//!
//! leasehold is not a scheduler. Cron or a timer calls the job on every host, and the job's *record* in the engine
//! tells later callers that it is done. An occurrence is *settled* once it needs no further run.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> leasehold_core::Result<()> {
//! # use leasehold_core::{Client, Env, Memory, job::{Calendar, Ran}};
//! # let locks = Client::new(Memory::new(Env::system()))?;
//! let report = locks.job("report")?.schedule(Calendar::new("0 20 * * 1-5", Some("Europe/Berlin"))?);
//! let work = |_lease| async { Ok::<_, std::io::Error>("sent") };
//! assert!(matches!(report.run(work).await?, Ran::Here { .. }));
//! assert!(matches!(report.run(work).await?, Ran::Elsewhere(_)));
//! # Ok(()) }
//! ```
//!
//! # Fencing
//! A host can die after the work and before its end is recorded. The work then runs again, unless it is
//! [`at_most_once`](Job::at_most_once). Exactly once needs a fence or idempotent work.

mod archive;
mod attempt;
mod calendar;
mod companion;
mod dialect;
mod format;
mod history;
mod local;
mod old;
mod outlook;
mod phase;
mod records;
mod schedule;
mod skip;
mod store;
mod zone;

use std::ops::ControlFlow;
use std::panic::{catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::{Guard, Lease, Mode, acquire, terms, timeout};
use crate::client::{Client, Request, Terms, Timeout};
use crate::engine::{ListingHandle, Query};
use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::listing::warn_if_incomplete;
use crate::name::Name;
use crate::testing::Target;
use crate::warnings;
use records::{Change, Scope, Texts};
use schedule::Schedule;

pub use attempt::{Attempt, Begin, Started};
pub use calendar::{Calendar, EARLY_MAX};
pub use history::{End, History, KEY_BYTES_MAX, KEYS_KEPT, RUNS_KEPT, Run};
#[doc(hidden)]
pub use old::OldJob;
pub use outlook::{MISSED_MAX, Outlook};
pub use schedule::{PERIOD_MAX, PERIOD_MIN};
#[doc(hidden)]
pub use skip::within_run;
#[doc(hidden)]
pub use store::LISTING_KEY;
pub use store::{Call, JobStore, MemoryJobs, RECORD_BYTES_MAX, Records, unsupported};

/// The highest limit of [attempts](Job::attempts).
pub const ATTEMPTS_MAX: u32 = 1000;

/// A mutex whose runs are recorded. Without a [schedule](Self::schedule), a [period](Self::once_per) or a [key](Self::once_for), every
/// call runs.
#[derive(Clone, Debug)]
pub struct Job {
    client: Client,
    name: Name,
    terms: Terms,
    schedule: Schedule,
    at_most_once: bool,
    is_polling: bool,
    attempts: Option<u32>,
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
        /// The error that prevented the run's end from being recorded, if any. The next caller may then run the work again.
        unrecorded: Option<Error>,
    },
    /// The work was skipped, because the given run has settled the occurrence or, if the [timeout](Job::timeout) has
    /// passed, is still working on it.
    Elsewhere(Run),
    /// The [timeout](Job::timeout) has passed, and the lock is held for something other than this occurrence, such as an
    /// earlier run.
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
    /// Why the listing may lack a job that has existed throughout, with the remedy. `None` if it lacks none.
    pub incomplete: Option<&'static str>,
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
            is_polling: false,
            attempts: None,
            timeout: Timeout::Never,
        })
    }

    /// Lists the jobs that match `query`. Even an empty page can have a next one. To read several pages, pass the same
    /// [`ListingHandle`] for each, so that the cost of the listing is linear in the number of jobs.
    ///
    /// # Errors
    /// [`Unsupported`](ErrorKind::Unsupported) if the engine has no job records, or the engine's error.
    ///
    /// # Cancel safety
    /// This method only reads, so it is safe to cancel.
    pub async fn jobs(&self, query: Query, handle: Option<&ListingHandle>) -> Result<Jobs> {
        let page = self.call("job", async { Jobs::list(&*self.job_store()?, &query, handle).await }).await?;
        warn_if_incomplete(page.incomplete, handle);
        Ok(page)
    }

    fn job_store(&self) -> Result<Arc<dyn JobStore>> {
        self.engine().jobs().ok_or_else(|| unsupported(self.info()))
    }
}

impl Job {
    terms!();

    /// Runs the job once for each time of this calendar. It replaces a period or a key.
    ///
    /// A call belongs to the latest scheduled time, or to the next if that is [very near](EARLY_MAX). So a late start or a
    /// manual retry never takes the place of the next run. Runs for earlier times that were missed are not caught up.
    #[must_use]
    pub fn schedule(mut self, calendar: Calendar) -> Self {
        self.schedule = Schedule::Calendar(calendar);
        self
    }

    /// Declares that the job is intentionally called between the times of its [schedule](Self::schedule).
    ///
    /// Without this, a call that is skipped long after its scheduled time [warns](crate::warnings), once for each
    /// occurrence, because its scheduler probably interprets the schedule differently. Long means an hour, or half of the
    /// gap to the next scheduled time if that is less.
    #[must_use]
    pub fn polling(mut self) -> Self {
        self.is_polling = true;
        self
    }

    /// Runs the job once for each occurrence of a schedule with this period, from 1 s to 31 days. It replaces a calendar or a key.
    ///
    /// After a run, the calls of the next half period are skipped, so there is no fixed boundary such as midnight. No
    /// occurrence is doubled or skipped while clock skew and the delay of a call each stay under a quarter of the period.
    /// Callers that come more often than the period get one run for each period on average.
    #[must_use]
    pub fn once_per(mut self, period: Duration) -> Self {
        self.schedule = Schedule::Period(period);
        self
    }

    /// Runs the job once for this key, such as a date or a migration's version. The job remembers each key until it is
    /// [forgotten](Self::forget). This option replaces a calendar or a period.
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

    /// Limits how many times an occurrence is started, from 1 to [`ATTEMPTS_MAX`]. If none of those runs succeeds,
    /// later calls fail with [`Refused`](ErrorKind::Refused).
    #[must_use]
    pub fn attempts(mut self, limit: u32) -> Self {
        self.attempts = Some(limit);
        self
    }

    /// Limits the wait for the lock in [`run`](Self::run). A caller that has stopped waiting cannot take over if another
    /// host's run fails. Behind a claim that looks dead, the wait [can be longer](Self::take_over_dead).
    #[must_use]
    pub fn timeout(mut self, span: Duration) -> Self {
        self.timeout = timeout(span);
        self
    }

    /// Waits for the lock, and runs `work` unless this occurrence is settled. An `Err` from the work is recorded as a
    /// failure. The work is cancelled (dropped) as soon as the lock is lost. `Ok` declares that the work is finished, so
    /// return an `Err` if a shutdown cuts it short. If the call is skipped and its work may be left undone, it
    /// [warns](Attempt::skip_warning).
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
        self.run_scheduled(|lease, _| work(lease)).await
    }

    /// Like [`run`](Self::run), and also gives the work its scheduled time if the job has a [schedule](Self::schedule).
    ///
    /// # Errors
    /// As [`run`](Self::run).
    ///
    /// # Cancel safety
    /// As [`run`](Self::run).
    pub async fn run_scheduled<T, E, Fut>(
        &self,
        work: impl FnOnce(Lease, Option<SystemTime>) -> Fut,
    ) -> Result<Ran<Result<T, E>>>
    where
        Fut: Future<Output = Result<T, E>>,
    {
        let attempt = self.attempt()?;
        let request = Request { name: &self.name, capacity: 1, weight: 1, terms: &self.terms };
        if let Some(test) = Target::one(&self.client, request)
            && !test.admit(self.timeout.is_bounded()).await?
        {
            return Ok(Ran::Busy);
        }
        let lock = acquire(&self.client, request, self.timeout, Guard::new(Mode::Exclusive));
        let guard = match attempt.unless_settled(lock).await? {
            ControlFlow::Break(run) => return Ok(skipped(&attempt, Some(run)).await),
            ControlFlow::Continue(guard) => guard?,
        };
        let Some(guard) = guard else {
            return Ok(skipped(&attempt, attempt.taken_by().await?).await);
        };
        guard.begin_work()?;
        let ran = match attempt.begin(&guard).await? {
            Begin::Skipped(run) => Ok(skipped(&attempt, Some(run)).await),
            Begin::Started(started) => {
                let warnings = started.warnings();
                if let Err(panic) = catch_unwind(|| warnings.iter().for_each(warnings::emit)) {
                    guard.disown();
                    drop(started.withdraw().await);
                    resume_unwind(panic);
                }
                let scheduled = started.scheduled();
                run_started(started, &guard, work(guard.clone(), scheduled)).await
            }
        };
        // If the lease expired only after the work had ended, that is not reported as a loss.
        let must_be_held = matches!(ran, Ok(Ran::Here { .. })) && guard.is_valid();
        match guard.release().await {
            Err(error) if must_be_held && error.kind() == ErrorKind::Lost => {
                Err(after_work(error, matches!(ran, Ok(Ran::Here { output: Ok(_), .. }))))
            }
            // The driver retries a release that fails.
            _ => ran,
        }
    }

    /// Begins a call at the current time, for a caller that takes the lock itself. Nothing is sent.
    ///
    /// # Errors
    /// [`InvalidInput`](ErrorKind::InvalidInput) for a bad period or key, for `at_most_once` together with `attempts`, for
    /// either of them without a calendar, a period or a key, for `polling` without a calendar, and for a name of more than 241
    /// bytes with a calendar or attempts.
    pub fn attempt(&self) -> Result<Attempt> {
        self.schedule.validate()?;
        let needs_companion = self.attempts.is_some() || matches!(self.schedule, Schedule::Calendar(_));
        let problem = match self.attempts {
            Some(limit) if !(1..=ATTEMPTS_MAX).contains(&limit) => {
                "a job has 1 to 1,000 attempts; leave the limit out to allow any number"
            }
            Some(_) if self.at_most_once => "`attempts` and `at_most_once` both limit the starts; keep one",
            _ if (self.at_most_once || self.attempts.is_some()) && !self.is_scheduled() => {
                "a job with limited starts needs a period or a key, or a calendar; add `schedule`, `once_per` or `once_for`"
            }
            _ if self.is_polling && !matches!(self.schedule, Schedule::Calendar(_)) => {
                "`polling` needs a calendar; add `schedule`, or leave it out"
            }
            _ if needs_companion && self.name.companion("job").is_none() => {
                "the name of a job with a schedule or attempts has at most 241 bytes; shorten it"
            }
            _ if companion::is_companion(&self.name) => {
                "names that end in `#leasehold-job` are reserved; choose another"
            }
            _ => return Ok(Attempt::new(self.clone())),
        };
        Err(Error::new(ErrorKind::InvalidInput, "job", problem))
    }

    /// The job's recent runs. It is empty if the job has no record.
    ///
    /// # Errors
    /// As [`Client::jobs`] and [`History::parse`].
    ///
    /// # Cancel safety
    /// This method only reads, so it is safe to cancel.
    pub async fn history(&self) -> Result<History> {
        self.client.call("job", self.read()).await?.parse(&self.name)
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

    /// Removes the job's record, even a damaged one, and all its keys, so that the next call runs. Returns whether there was one.
    ///
    /// # Errors
    /// As [`Client::jobs`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the record may or may not be removed.
    pub async fn forget(&self) -> Result<bool> {
        let (mut existed, mut has_archive) = (false, false);
        self.update(Scope::Both, |texts| {
            existed |= texts.main.is_some();
            has_archive |= texts.parse(&self.name).is_ok_and(|history| history.companion.has_archive());
            Ok(Change::Write(Texts::default(), ()))
        })
        .await?;
        // The keys are void by now, so this only frees their space. A job without an archive may have an earlier job's, but need not
        // have a route for one.
        match Box::pin(self.remove_archive()).await {
            Err(error) if has_archive || error.is_transient() => Err(error.with_outcome(Outcome::Unknown)),
            _ => Ok(existed),
        }
    }

    /// Returns a warning with its remedy if the server can lose this job's record. The job would then run again.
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
}

/// Emits any warning for a skipped call, and returns the call's result. `run` is the run that caused the skip, or `None` if
/// the lock was busy.
async fn skipped<T>(attempt: &Attempt, run: Option<Run>) -> Ran<T> {
    attempt.skip_warning(run.as_ref()).await.iter().for_each(warnings::emit);
    run.map_or(Ran::Busy, Ran::Elsewhere)
}

/// Gives a loss the outcome `Applied` if the work has returned `Ok`.
fn after_work(lost: Error, has_succeeded: bool) -> Error {
    if has_succeeded { lost.with_outcome(Outcome::Applied) } else { lost }
}

/// Awaits the work of a started run while the lease is valid, and records its end.
async fn run_started<T, E>(
    started: Started,
    lease: &Lease,
    work: impl Future<Output = Result<T, E>>,
) -> Result<Ran<Result<T, E>>> {
    let mut work = std::pin::pin!(work);
    let work = std::future::poll_fn(|cx| within_run(lease, || work.as_mut().poll(cx)));
    let output = tokio::select! {
        biased;
        () = lease.lost() => None,
        output = work => Some(output),
    };
    let has_succeeded = matches!(output, Some(Ok(_)));
    let Some(output) = output.filter(|_| lease.is_valid()) else {
        // The loss is the error to report, whether or not it can be recorded.
        drop(started.time_limit(lease.reached_limit()).finish(End::LockLost).await);
        return Err(after_work(lease.lost_error(), has_succeeded));
    };
    let unrecorded = started.finish(if output.is_ok() { End::Succeeded } else { End::Failed }).await.err();
    Ok(Ran::Here { output, unrecorded })
}
