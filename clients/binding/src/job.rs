//! Runs the steps of a job before and after the application's function, in the same order as the core's `Job::run`.

use std::ops::ControlFlow;
use std::time::{Duration, SystemTime};

use leasehold::clock::BootClock;
use leasehold::job::{ATTEMPTS_MAX, Begin, Calendar, End, PERIOD_MAX, PERIOD_MIN, Run, Started};
use leasehold::{Client, Clock, Guard, Job};
use serde::{Deserialize, Serialize};

use crate::spec::{count, duration};
use crate::{Acquired, Connection, Failure, Log, Result, Undelivered};

/// The options that decide whether two calls belong to the same occurrence, for which the job should run only once. If none is
/// set, every call runs and is recorded.
#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct JobSpec {
    /// A cron expression.
    pub schedule: Option<String>,
    /// Its time zone; by default this host's.
    pub timezone: Option<String>,
    /// The user gave no zone, and `timezone` is the default of the language's runtime.
    pub timezone_is_default: bool,
    /// Runs the job once in each period of this many milliseconds.
    pub once_per_ms: Option<f64>,
    /// Runs the job once for this key, such as a date.
    pub once_for: Option<String>,
    /// Never starts an occurrence twice.
    pub at_most_once: bool,
    /// Starts an occurrence at most this often.
    pub attempts: Option<i64>,
    /// Declares that the application calls the job between its scheduled times on purpose, so that a call that is skipped long
    /// after its scheduled time does not warn.
    pub polling: bool,
    /// Work that returns normally counts as finished, even if it was asked to stop.
    pub finishes_on_stop: bool,
    /// The language returns no status for a skip, so a job with a key is refused after a failed at-most-once run, and waits for one
    /// that is in progress.
    pub needs_success: bool,
}

/// Why a call skipped its occurrence: the state of the earlier run.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Skip {
    /// A run has succeeded.
    Done,
    /// A run still holds the lock. Its process may be working or may have died, so a caller that must not drop its task should
    /// try again later.
    Unfinished,
    /// An earlier run of this occurrence has failed. That run or this call is at-most-once, so no second run may start.
    Failed,
    /// An earlier run of this occurrence has recorded no end and no longer holds the lock. That run or this call is
    /// at-most-once, so no second run may start.
    Died,
}

pub(crate) struct Schedule {
    calendar: Option<Calendar>,
    period: Option<Duration>,
    key: Option<String>,
    at_most_once: bool,
    attempts: Option<u32>,
    polling: bool,
    needs_success: bool,
    /// The time of the call. It is read before the client connects, so that a slow connection does not change the
    /// occurrence.
    called: SystemTime,
}

impl Schedule {
    pub(crate) fn new(spec: &JobSpec) -> Result<Self> {
        let called = SystemTime::UNIX_EPOCH + Duration::from_micros(BootClock.wall_micros());
        let JobSpec {
            schedule,
            timezone,
            once_per_ms,
            once_for: key,
            at_most_once,
            attempts,
            polling,
            needs_success,
            ..
        } = spec.clone();
        let calendar = schedule.map(|cron| Calendar::new(&cron, timezone.as_deref())).transpose()?;
        let calendar =
            if spec.timezone_is_default { calendar.map(Calendar::with_assumed_zone) } else { calendar };
        let period = duration("a job's period", once_per_ms)?;
        let attempts =
            attempts.map(|limit| count("the number of attempts", limit, ATTEMPTS_MAX)).transpose()?;
        let problem = match u8::from(calendar.is_some())
            + u8::from(period.is_some())
            + u8::from(key.is_some())
        {
            2.. => "a schedule, a period and a key each say when to skip a call; use one of them",
            0 if at_most_once || attempts.is_some() => {
                "a job with limited starts needs to know what an occurrence is; add a schedule, a period or a key"
            }
            _ if at_most_once && attempts.is_some() => {
                "attempts and at-most-once both limit the starts; use one of them"
            }
            _ if timezone.is_some() && calendar.is_none() => {
                "a time zone needs a schedule; add one, or leave the zone out"
            }
            _ if polling && calendar.is_none() => {
                "polling needs a schedule; add one, or leave that option out"
            }
            _ if period.is_some_and(|period| !(PERIOD_MIN..=PERIOD_MAX).contains(&period)) => {
                "a job's period is 1 s to 31 days; for a longer one, use a key"
            }
            _ => {
                return Ok(Self {
                    calendar,
                    period,
                    key,
                    at_most_once,
                    attempts,
                    polling,
                    needs_success,
                    called,
                });
            }
        };
        Err(Failure::invalid(problem))
    }

    fn apply(&self, mut job: Job) -> Job {
        if let Some(calendar) = &self.calendar {
            job = job.schedule(calendar.clone());
        }
        if let Some(limit) = self.attempts {
            job = job.attempts(limit);
        }
        if let Some(period) = self.period {
            job = job.once_per(period);
        }
        if let Some(key) = &self.key {
            job = job.once_for(key);
        }
        if self.polling {
            job = job.polling();
        }
        if self.at_most_once { job.at_most_once() } else { job }
    }

    /// Awaits `lock` and records the start, unless another run has already started the occurrence. `skips` says that the caller
    /// skips its work if the lock is busy, instead of treating that as an error.
    pub(crate) async fn begin(
        &self,
        connection: &Connection,
        (client, name): (&Client, &str),
        skips: bool,
        lock: impl Future<Output = Result<Option<Guard>>>,
        keep: impl FnOnce(Guard) -> Undelivered,
    ) -> Result<Acquired> {
        let job = self.apply(client.job(name)?);
        let attempt = job.attempt()?.called_at(self.called);
        let attempt = if self.needs_success { attempt.needing_success() } else { attempt };
        let warn = |warning: Option<String>| warning.into_iter().for_each(|text| connection.log.warn(text));
        let (run, is_final) = match attempt.unless_settled(lock).await? {
            ControlFlow::Break(run) => (run, true),
            ControlFlow::Continue(Err(failure)) => return Err(failure),
            ControlFlow::Continue(Ok(None)) => match attempt.taken_by().await? {
                Some(run) => (run, self.at_most_once),
                None => {
                    if skips {
                        warn(attempt.skip_warning(None).await);
                    }
                    return Ok(Acquired::Busy);
                }
            },
            ControlFlow::Continue(Ok(Some(guard))) => {
                let (lease, held, attempt) = (guard.clone(), keep(guard), attempt.clone());
                let is_limited = self.at_most_once || self.attempts.is_some();
                let begin = async move {
                    Ok::<_, Failure>(match attempt.begin(&lease).await? {
                        Begin::Started(started) => {
                            Ok((started.warnings().to_vec(), held.with_run(started, is_limited)))
                        }
                        Begin::Skipped(run) => Err(run),
                    })
                };
                // If starts are limited, the write outlives a cancelled call, so that dropping its result can take the start back. Any
                // other job frees its lock at once instead, so that a call that follows is not skipped.
                let begin = async {
                    if !is_limited {
                        return begin.await;
                    }
                    connection.process.spawn_cleanup(begin).await.map_err(|_| Failure::panicked())?
                };
                let (warning, begin) = tokio::join!(job.warning(), begin);
                if let (None, Ok(Some(warning))) = (&connection.test_engine, warning) {
                    connection.warn_once(&warning);
                }
                match begin? {
                    Ok((warnings, held)) => {
                        warnings.iter().for_each(|warning| connection.log.warn(warning));
                        return Ok(Acquired::Held(held));
                    }
                    Err(run) => (run, true),
                }
            }
        };
        warn(attempt.skip_warning(Some(&run)).await);
        let (owner, end) =
            (run.owner(), run.end().map_or("no end recorded".to_owned(), |end| end.to_string()));
        connection.log.info(format!("skipped the job `{name}`: {owner} has started this occurrence ({end})"));
        Ok(skipped(&job, run, is_final).await)
    }
}

/// Builds the result of a call that is skipped because of the earlier `run`. `is_final` says that no other run of the
/// occurrence may follow.
async fn skipped(job: &Job, mut run: Run, is_final: bool) -> Acquired {
    let mut has_died = false;
    // The record is read again, because the run may have ended just before it left the lock.
    if is_final
        && run.end().is_none()
        && matches!(job.is_running(&run).await, Ok(false))
        && let Ok(history) = job.history().await
    {
        run = history.runs().iter().rfind(|later| later.token() == run.token()).cloned().unwrap_or(run);
        has_died = run.end().is_none();
    }
    let skip = match run.end() {
        Some(end) if end.is_success() => Skip::Done,
        Some(_) if is_final => Skip::Failed,
        _ if has_died => Skip::Died,
        _ => Skip::Unfinished,
    };
    Acquired::Skipped(skip, Box::new((&run).into()))
}

/// Records the end of a run. If that fails, it only logs a warning, so the caller still gets the result of the job's function.
pub(crate) async fn finish(started: Started, guard: &leasehold::Lease, end: End, log: &Log) {
    if end == End::Stopped {
        log.warn(format!("the job `{}` was stopped, so this run counts as a failed attempt", guard.name()));
    }
    let started = started.time_limit(guard.reached_limit());
    if let Err(error) = started.finish(if guard.is_valid() { end } else { End::LockLost }).await {
        log.warn(format!(
            "the end of the job `{}` is not recorded, so it may run again: {error}",
            guard.name()
        ));
    }
}
