//! The state of all jobs, for the metrics and the dashboard. Their users share one scan of the engine.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use leasehold::job::{History, JobStore, Run, unsupported};
use leasehold::{ErrorKind, Name, Query, Result};

use crate::service::Service;

/// The most records that are read at once.
pub(crate) const PAGE: usize = 32;
/// The most jobs in a scan.
const JOBS_MAX: usize = 2000;
/// How long one scan serves.
const SCAN_AGE: Duration = Duration::from_secs(5);
const BILLED_SCAN_AGE: Duration = Duration::from_secs(60);

/// All jobs, in the order of their names.
#[derive(Default)]
pub(crate) struct Jobs {
    pub(crate) jobs: Vec<Job>,
    /// Whether the later names are missing.
    pub(crate) truncated: bool,
}

pub(crate) struct Job {
    pub(crate) name: Name,
    /// `None` if the record cannot be read.
    pub(crate) last: Option<Run>,
    pub(crate) period: Option<Duration>,
    /// When the last successful run ended, since 1970.
    pub(crate) succeeded: Option<Duration>,
    is_first_run: bool,
}

impl Job {
    fn new(name: Name, history: &History) -> Self {
        Self {
            name,
            last: history.runs().last().cloned(),
            period: history.last_scheduled().and_then(Run::period),
            succeeded: history
                .last_success()
                .map(|run| started(run).saturating_add(run.duration().unwrap_or_default())),
            is_first_run: history.runs().len() == 1,
        }
    }

    /// Whether a job with a period has had no success for one and a half periods. A first run gets that long to end. A job whose
    /// record cannot be read does not run at all.
    pub(crate) fn is_overdue(&self, now: Duration) -> bool {
        let Some(last) = &self.last else { return true };
        let first_start = (self.is_first_run && last.end().is_none()).then(|| started(last));
        let since = self.succeeded.or(first_start).unwrap_or_default();
        self.period.is_some_and(|period| now.saturating_sub(since) > period.saturating_mul(3) / 2)
    }
}

/// When a run started, since 1970.
pub(crate) fn started(run: &Run) -> Duration {
    run.started().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

impl Service {
    pub(crate) fn job_store(&self) -> Result<Arc<dyn JobStore>> {
        self.engine.jobs().ok_or_else(|| unsupported(self.engine.info()))
    }

    pub(crate) async fn job_request<T>(&self, request: impl Future<Output = Result<T>>) -> Result<T> {
        self.in_time("job", request).await?
    }

    /// The time since 1970.
    pub(crate) fn wall_time(&self) -> Duration {
        Duration::from_micros(self.env.clock.wall_micros())
    }

    /// The latest scan. An engine without job records has no jobs.
    pub(crate) async fn jobs(self: &Arc<Self>) -> Result<Arc<Jobs>> {
        let service = Arc::clone(self);
        self.detached(async move {
            let max_age = if service.scans_are_billed() { BILLED_SCAN_AGE } else { SCAN_AGE };
            service.jobs.get(&service.env, max_age, service.scan_jobs()).await
        })
        .await
        .inspect_err(|error| self.warn_throttled("jobs", &format!("cannot list the jobs: {error}")))
    }

    async fn scan_jobs(&self) -> Result<Jobs> {
        let (mut jobs, mut after) = (Vec::new(), None);
        loop {
            let query = Query { prefix: String::new(), after, limit: PAGE };
            let page = match self.job_request(async { self.job_store()?.list(&query).await }).await {
                Err(error) if error.kind() == ErrorKind::Unsupported => return Ok(Jobs::default()),
                page => page?,
            };
            for (name, record) in page.records {
                let history = History::parse(&name, &record).unwrap_or_default();
                jobs.push(Job::new(name, &history));
            }
            after = page.next;
            if after.is_none() || jobs.len() >= JOBS_MAX {
                return Ok(Jobs { jobs, truncated: after.is_some() });
            }
        }
    }
}
