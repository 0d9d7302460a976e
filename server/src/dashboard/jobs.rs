//! The dashboard's table of jobs.

use std::sync::Arc;
use std::time::Duration;

use leasehold::job::Run;
use leasehold::remote::wire::millis;
use leasehold::{Name, Result};
use serde::Serialize;

use crate::jobs::{Job, Jobs, started};
use crate::listing::Snapshot;

/// The most rows.
const ROWS_MAX: usize = 100;

#[derive(Default, Serialize)]
pub(super) struct Table {
    /// The overdue jobs, and then the others.
    rows: Vec<Row>,
    total: usize,
    truncated: bool,
    /// Why the jobs are unknown.
    error: Option<String>,
}

#[derive(Serialize)]
struct Row {
    name: String,
    period_ms: Option<u64>,
    success_age_ms: Option<u64>,
    overdue: bool,
    /// Null if the record cannot be read.
    last: Option<LastRun>,
}

#[derive(Serialize)]
struct LastRun {
    owner: String,
    age_ms: u64,
    duration_ms: Option<u64>,
    result: String,
    failed: bool,
}

/// `now` is the time since 1970.
pub(super) fn table(
    jobs: Result<Arc<Jobs>>,
    locks: &Snapshot,
    wanted: &dyn Fn(&Name) -> bool,
    now: Duration,
) -> Table {
    let jobs = match jobs {
        Ok(jobs) => jobs,
        Err(error) => return Table { error: Some(error.to_string()), ..Table::default() },
    };
    let mut listed: Vec<&Job> = jobs.jobs.iter().filter(|job| wanted(&job.name)).collect();
    listed.sort_by_key(|job| !job.is_overdue(now));
    let row = |job: &&Job| Row {
        name: job.name.to_string(),
        period_ms: job.period.map(millis),
        success_age_ms: job.succeeded.map(|time| millis(now.saturating_sub(time))),
        overdue: job.is_overdue(now),
        last: job.last.as_ref().map(|run| last_run(run, is_held(locks, &job.name, run), now)),
    };
    let rows = listed.iter().take(ROWS_MAX).map(row).collect();
    Table { rows, total: listed.len(), truncated: jobs.truncated, error: None }
}

fn is_held(locks: &Snapshot, name: &Name, run: &Run) -> bool {
    let position = locks.queues.binary_search_by(|queue| queue.name.cmp(name));
    position.is_ok_and(|at| run.holds(&locks.queues[at]))
}

fn last_run(run: &Run, is_held: bool, now: Duration) -> LastRun {
    let without_end = if is_held { "running" } else { "no end recorded" };
    LastRun {
        owner: run.owner().into(),
        age_ms: millis(now.saturating_sub(started(run))),
        duration_ms: run.duration().map(millis),
        result: run.end().map_or_else(|| without_end.into(), |end| end.to_string()),
        failed: run.end().is_some_and(|end| !end.is_success()),
    }
}
