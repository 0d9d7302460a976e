//! The steps of a job around a Python function, in the order of `Job::run`, and the job's history.

use std::ops::ControlFlow;
use std::time::{Duration, SystemTime};

use leasehold::clock::BootClock;
use leasehold::job::{Begin, Calendar, End, PERIOD_MAX, PERIOD_MIN, Run, Started};
use leasehold::{Client, Clock, Guard, Job, Name, Result};
use pyo3::exceptions::{PySystemExit, PyValueError};
use pyo3::prelude::*;
use pyo3::types::PyTuple;

use crate::connection::Connection;
use crate::errors::{duration, raise};
use crate::events::{self, INFO, WARNING};
use crate::hold::{Held, Undelivered};
use crate::request::Acquired;

/// What makes two calls the same occurrence.
#[derive(Clone)]
pub(crate) struct Schedule {
    calendar: Option<Calendar>,
    period: Option<Duration>,
    key: Option<String>,
    at_most_once: bool,
    attempts: Option<u32>,
    /// Taken before the client connects, so that a slow connection does not change the occurrence.
    called: SystemTime,
}

/// Refuses a period that the first call would refuse, when the function is defined.
#[pyfunction]
pub(crate) fn check_period(seconds: f64) -> PyResult<()> {
    if (PERIOD_MIN.as_secs_f64()..=PERIOD_MAX.as_secs_f64()).contains(&seconds) {
        return Ok(());
    }
    let (min, max) = (PERIOD_MIN.as_secs(), PERIOD_MAX.as_secs() / (24 * 3600));
    Err(PyValueError::new_err(format!(
        "once_per is {min} s to {max} days, not {seconds} s; for a longer period, use once_for"
    )))
}

/// The same for a cron expression and its zone.
#[pyfunction]
pub(crate) fn check_schedule(py: Python<'_>, expression: &str, zone: Option<&str>) -> PyResult<()> {
    Calendar::new(expression, zone).map(drop).map_err(|error| raise(py, &error))
}

impl Schedule {
    /// Reads the parameters of `Schedule.kind` in `_decorator.py`.
    pub(crate) fn parse(parameters: &Bound<'_, PyTuple>) -> PyResult<Self> {
        let called = SystemTime::UNIX_EPOCH + Duration::from_micros(BootClock.wall_micros());
        let (cron, zone, period, key, at_most_once, attempts): (Option<String>, Option<String>, _, _, _, _) =
            parameters.extract()?;
        let calendar = cron.map(|cron| Calendar::new(&cron, zone.as_deref())).transpose();
        let calendar = calendar.map_err(|error| raise(parameters.py(), &error))?;
        Ok(Self { calendar, period: duration(period)?, key, at_most_once, attempts, called })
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
        if self.at_most_once { job.at_most_once() } else { job }
    }

    /// Awaits `lock` and records the start, unless the occurrence is settled.
    pub(crate) async fn begin(
        &self,
        connection: &Connection,
        (client, name): (&Client, &Name),
        lock: impl Future<Output = Result<Option<Guard>>>,
    ) -> Result<Acquired> {
        let job = self.apply(client.job(name.as_str())?);
        let attempt = job.attempt()?.called_at(self.called);
        let skip = |run: Run| {
            let end = run.end().map_or("no end recorded".to_owned(), |end| end.to_string());
            events::log(
                INFO,
                format!("skipped the job `{name}`: {} has started this occurrence ({end})", run.owner()),
            );
            Acquired::Settled
        };
        let guard = match attempt.unless_settled(lock).await? {
            ControlFlow::Break(run) => return Ok(skip(run)),
            ControlFlow::Continue(guard) => guard?,
        };
        let Some(guard) = guard else {
            return Ok(attempt.taken_by().await?.map_or(Acquired::Busy, skip));
        };
        let lease = guard.clone();
        let mut held = Undelivered::new(Held::Guards(vec![guard], None));
        if let Ok(Some(warning)) = job.warning().await {
            connection.warn_once(&warning);
        }
        match attempt.begin(&lease).await? {
            Begin::Started(started) => {
                started.warnings().iter().for_each(|warning| events::log(WARNING, warning.as_str()));
                held.set_run(started);
                Ok(Acquired::Held(held))
            }
            Begin::Skipped(run) => Ok(skip(run)),
        }
    }
}

/// The scheduled time of the run under this hold, in seconds since 1970.
pub(crate) fn scheduled(held: &Held) -> Option<u64> {
    let Held::Guards(_, Some(started)) = held else { return None };
    Some(started.scheduled()?.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_secs())
}

/// How a function ended that has raised `exception`, or none. `sys.exit(0)` is a success.
pub(crate) fn end_of(exception: Option<&Bound<'_, PyAny>>) -> End {
    let is_success = exception.is_none_or(|exception| {
        exception.is_instance_of::<PySystemExit>()
            && exception
                .getattr("code")
                .is_ok_and(|code| matches!(code.extract::<Option<i64>>(), Ok(None | Some(0))))
    });
    if is_success { End::Succeeded } else { End::Failed }
}

/// Records the end of a run. The function's result stands even if that fails.
pub(crate) async fn finish(started: Started, guard: &Guard, end: End) {
    if let Err(error) = started.finish(if guard.is_valid() { end } else { End::LockLost }).await {
        events::log(
            WARNING,
            format!("the end of the job `{}` is not recorded, so it may run again: {error}", guard.name()),
        );
    }
}

/// The fields of Python's `Run`, with the start in seconds since 1970.
type RunRow = (String, u64, f64, Option<f64>, Option<String>, bool, Option<String>);

pub(crate) async fn history(client: Client, name: String) -> Result<Vec<RunRow>> {
    let row = |run: &Run| {
        (
            run.owner().to_owned(),
            run.token().get(),
            run.started().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64(),
            run.duration().map(|duration| duration.as_secs_f64()),
            run.end().map(|end| end.to_string()),
            run.is_success(),
            run.key().map(str::to_owned),
        )
    };
    Ok(client.job(&name)?.history().await?.runs().iter().map(row).collect())
}
