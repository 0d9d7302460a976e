//! A job's history as JSON and as a table.

use std::time::{Duration, SystemTime};

use leasehold::job::{End, History, MISSED_MAX, Outlook, Run};
use leasehold::{Name, Token};

use super::{now, timestamp};
use crate::exit::Failure;
use crate::output::{data, span, table};

#[derive(Debug, serde::Serialize)]
pub(super) struct JobReport {
    pub(super) name: Name,
    /// The newest comes first.
    pub(super) runs: Vec<RunReport>,
    pub(super) last_success: Option<RunReport>,
    /// `None` without `--max-age`.
    pub(super) overdue: Option<bool>,
    /// `None` without `--schedule`.
    schedule: Option<ScheduleReport>,
}

#[derive(Debug, serde::Serialize)]
struct ScheduleReport {
    expression: String,
    timezone: String,
    next_due: String,
    /// The newest comes first.
    missed: Vec<String>,
    overdue: bool,
}

impl ScheduleReport {
    fn new(outlook: Outlook, is_running: bool) -> Self {
        Self {
            overdue: outlook.is_overdue(is_running),
            expression: outlook.expression,
            timezone: outlook.zone,
            next_due: timestamp(outlook.next_due),
            missed: outlook.missed.into_iter().map(timestamp).collect(),
        }
    }

    fn cells(&self, name: &Name) -> [String; 6] {
        let missed = match &self.missed[..] {
            [] => "none".to_owned(),
            few @ ([_] | [_, _]) => few.join(", "),
            all if all.len() == MISSED_MAX => format!("{} and at least {} earlier", all[0], all.len() - 1),
            all => format!("{} and {} earlier", all[0], all.len() - 1),
        };
        let overdue = if self.overdue { "yes" } else { "no" };
        [name.as_str(), &self.expression, &self.timezone, &self.next_due, overdue, &missed].map(str::to_owned)
    }
}

#[derive(Debug, serde::Serialize)]
pub(super) struct RunReport {
    owner: String,
    pub(super) started: String,
    start_ms: u128,
    scheduled: Option<String>,
    duration_ms: Option<u128>,
    token: Token,
    key: Option<String>,
    period_ms: Option<u128>,
    outcome: Outcome,
    exit_code: Option<i32>,
    signal: Option<i32>,
    stopped: bool,
    exception: Option<String>,
    time_limit_ms: Option<u128>,
    /// The cells of the table's columns DURATION and RESULT.
    #[serde(skip)]
    cells: [String; 2],
}

#[derive(Clone, Copy, Debug, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
enum Outcome {
    Succeeded,
    Failed,
    LockLost,
    Running,
    NoEnd,
}

impl JobReport {
    /// `is_running` says whether the job's last run is still running.
    pub(super) fn new(name: Name, history: &History, is_running: bool, max_age: Option<Duration>) -> Self {
        let (newest_first, success) = (history.runs().iter().rev().enumerate(), history.last_success());
        Self {
            name,
            runs: newest_first.map(|(age, run)| RunReport::new(run, is_running && age == 0)).collect(),
            last_success: success.map(|run| RunReport::new(run, false)),
            overdue: max_age.map(|max_age| success.is_none_or(|run| age(run) > max_age)),
            schedule: history.outlook(now()).map(|outlook| ScheduleReport::new(outlook, is_running)),
        }
    }
}

/// The absolute difference between the run's end and now, so that a success that a wrong clock has dated far in the future
/// does not count as recent.
fn age(run: &Run) -> Duration {
    let ended = run.started() + run.duration().unwrap_or_default();
    now().duration_since(ended).unwrap_or_else(|ahead| ahead.duration())
}

impl RunReport {
    fn new(run: &Run, is_running: bool) -> Self {
        let outcome = match run.end() {
            Some(end) if end.is_success() => Outcome::Succeeded,
            Some(End::LockLost) => Outcome::LockLost,
            Some(_) => Outcome::Failed,
            None if is_running => Outcome::Running,
            None => Outcome::NoEnd,
        };
        Self {
            owner: run.owner().to_owned(),
            started: timestamp(run.started()),
            start_ms: run.started().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis(),
            scheduled: run.scheduled().map(timestamp),
            duration_ms: run.duration().map(|duration| duration.as_millis()),
            token: run.token(),
            key: run.key().map(str::to_owned),
            period_ms: run.period().map(|period| period.as_millis()),
            outcome,
            exit_code: if let Some(End::Exit(code)) = run.end() { Some(code) } else { None },
            signal: if let Some(End::Signal(signal)) = run.end() { Some(signal) } else { None },
            stopped: run.end() == Some(End::Stopped),
            exception: run.exception().map(str::to_owned),
            time_limit_ms: run.time_limit().map(|limit| limit.as_millis()),
            cells: [run.duration().map(span).unwrap_or_default(), run.result(is_running)],
        }
    }
}

pub(super) fn print_table(jobs: &[JobReport]) -> Result<(), Failure> {
    let rows = jobs.iter().flat_map(|job| {
        job.runs.iter().map(|run| {
            let ([duration, result], key) = (run.cells.clone(), run.key.clone().unwrap_or_default());
            [
                job.name.to_string(),
                run.owner.clone(),
                run.started.clone(),
                duration,
                run.token.to_string(),
                key,
                run.scheduled.clone().unwrap_or_default(),
                result,
            ]
        })
    });
    table(["NAME", "HOST", "STARTED", "DURATION", "TOKEN", "KEY", "SCHEDULED", "RESULT"], &[3, 4], rows)?;
    let schedules: Vec<_> =
        jobs.iter().filter_map(|job| Some(job.schedule.as_ref()?.cells(&job.name))).collect();
    if schedules.is_empty() {
        return Ok(());
    }
    data("")?;
    table(["NAME", "SCHEDULE", "ZONE", "NEXT DUE", "OVERDUE", "MISSED"], &[], schedules)
}
