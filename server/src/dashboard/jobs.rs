//! The dashboard's table of jobs, and the runs of one job.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use leasehold::job::{History, MISSED_MAX, Outlook, Run};
use leasehold::remote::wire::millis;
use leasehold::{Name, Result, Token};
use serde::Serialize;

use super::overview::Filter;
use super::paging::{Page, page};
use crate::access::Principal;
use crate::service::Service;
use crate::state::jobs::{Job, JobRecords, Jobs, started};
use crate::state::snapshot::Snapshot;
use crate::tokens::right::Right;

#[derive(Default, Serialize)]
pub(super) struct Section {
    jobs: Table,
    /// The details of the job that the filter names.
    job: Option<Details>,
    /// The error message, if that job could not be read.
    job_error: Option<String>,
}

#[derive(Default, Serialize)]
struct Table {
    /// A page of the jobs that match the filter. Those that are overdue or have failed come first.
    rows: Vec<Row>,
    page: Page,
    /// How many jobs there are, regardless of the filter.
    total: usize,
    /// How many of those are overdue or have failed.
    in_trouble: usize,
    /// The age of the scan that has found the jobs.
    age_ms: u64,
    truncated: bool,
    /// The error message, if the jobs could not be listed.
    error: Option<String>,
}

#[derive(Serialize)]
struct Details {
    #[serde(flatten)]
    row: Row,
    /// The newest comes first.
    runs: Vec<RunRow>,
}

#[derive(Default, Serialize)]
struct Row {
    name: String,
    period_ms: Option<u64>,
    success_age_ms: Option<u64>,
    overdue: bool,
    failed: bool,
    /// Whether the job is running, and is in trouble because of the runs before this one.
    earlier_failed: bool,
    /// How many runs the job's record has, and how many of them have failed or died.
    runs_kept: usize,
    failures: usize,
    schedule: Option<Schedule>,
    /// The job's last run; null if the job's record cannot be read.
    last: Option<RunRow>,
}

#[derive(Serialize)]
struct Schedule {
    expression: String,
    zone: String,
    due_in_ms: u64,
    missed: usize,
    /// Whether `missed` has reached its limit, so that the job may have missed more runs.
    truncated: bool,
}

#[derive(Serialize)]
struct RunRow {
    owner: String,
    token: Token,
    key: Option<String>,
    start_ms: u64,
    scheduled_ms: Option<u64>,
    age_ms: u64,
    duration_ms: Option<u64>,
    result: String,
    failed: bool,
}

pub(super) async fn section(
    service: &Arc<Service>,
    principal: &Principal,
    records: Result<Arc<JobRecords>>,
    locks: &Snapshot,
    filter: &Filter,
) -> Section {
    let records = match records {
        Ok(records) => records,
        Err(error) => {
            let error = Some(error.to_string());
            return Section {
                job_error: error.clone(),
                jobs: Table { error, ..Table::default() },
                job: None,
            };
        }
    };
    let opened = open(service, principal, &records, &filter.job).await;
    let jobs = service.current_jobs(&records, Some(locks)).await;
    let (now, age) = (service.wall_time(), service.env.now().since(jobs.scanned));
    Section {
        jobs: table(&jobs, filter, age, now),
        job_error: opened.as_ref().err().cloned(),
        job: opened.ok().flatten().map(|(name, history)| details(&jobs, &name, &history, now)),
    }
}

/// Reads the runs of the job `name`, unless that is empty. It also updates `records`, so that the job's row agrees with its runs.
async fn open(
    service: &Service,
    principal: &Principal,
    records: &JobRecords,
    name: &str,
) -> Result<Option<(Name, History)>, String> {
    if name.is_empty() {
        return Ok(None);
    }
    let name = service.check_name(principal, Right::Read, name).map_err(|problem| problem.detail)?;
    let history = service.read_job(records, &name).await.map_err(|error| error.to_string())?;
    Ok(Some((name, history)))
}

fn table(jobs: &Jobs, filter: &Filter, age: Duration, now: Duration) -> Table {
    let search = filter.search.to_lowercase();
    let contains = |text: &str| search.is_empty() || text.to_lowercase().contains(&search);
    let (mut listed, fine): (Vec<&Job>, Vec<&Job>) = jobs.iter().partition(|job| job.trouble(now).any());
    let (total, in_trouble) = (listed.len() + fine.len(), listed.len());
    if !filter.trouble {
        listed.extend(fine);
    }
    listed.retain(|job| contains(job.name.as_str()) || job.owners.iter().any(|owner| contains(owner)));
    let (shown, page) = page(&listed, filter.skip);
    let rows = shown.iter().map(|job| row(job, now)).collect();
    Table { rows, page, total, in_trouble, age_ms: millis(age), truncated: jobs.truncated, error: None }
}

fn details(jobs: &Jobs, name: &Name, history: &History, now: Duration) -> Details {
    let Some(job) = jobs.get(name) else {
        return Details { row: Row { name: name.to_string(), ..Row::default() }, runs: Vec::new() };
    };
    // The job's last run can be newer than `history`, because its record may have been read again.
    let last = job.last.iter().map(|run| run_row(run, job.is_running, now));
    let is_earlier = |run: &&Run| {
        job.last.as_ref().is_none_or(|last| run.started() != last.started() || run.token() != last.token())
    };
    let earlier = history.runs().iter().rev().filter(is_earlier).map(|run| run_row(run, false, now));
    Details { row: row(job, now), runs: last.chain(earlier).collect() }
}

fn row(job: &Job, now: Duration) -> Row {
    let trouble = job.trouble(now);
    Row {
        name: job.name.to_string(),
        period_ms: job.period.map(millis),
        success_age_ms: job.succeeded.map(|time| millis(now.saturating_sub(time))),
        // The metric counts a new job as overdue from its first failure. For people it has only failed, as in `leasehold history`.
        overdue: trouble.overdue && !(trouble.failed && job.is_new(now)),
        failed: trouble.failed && !job.is_running,
        earlier_failed: trouble.failed && job.is_running,
        runs_kept: job.runs_kept,
        failures: job.without_success - usize::from(job.is_running),
        schedule: job.outlook.as_ref().map(|outlook| schedule(outlook, now)),
        last: job.last.as_ref().map(|run| run_row(run, job.is_running, now)),
    }
}

fn schedule(outlook: &Outlook, now: Duration) -> Schedule {
    Schedule {
        expression: outlook.expression.clone(),
        zone: outlook.zone.clone(),
        due_in_ms: millis(outlook.next_due.duration_since(UNIX_EPOCH + now).unwrap_or_default()),
        missed: outlook.missed.len(),
        truncated: outlook.missed.len() == MISSED_MAX,
    }
}

fn run_row(run: &Run, is_running: bool, now: Duration) -> RunRow {
    RunRow {
        owner: run.owner().into(),
        token: run.token(),
        key: run.key().map(str::to_owned),
        start_ms: millis(started(run)),
        scheduled_ms: run.scheduled().and_then(|time| time.duration_since(UNIX_EPOCH).ok()).map(millis),
        age_ms: millis(now.saturating_sub(started(run))),
        duration_ms: run.duration().map(millis),
        result: run.result(is_running),
        failed: !run.is_success() && !is_running,
    }
}
