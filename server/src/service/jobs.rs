//! Reads job records from the engine. Principals with the same prefixes share one scan.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use leasehold::job::{self, History, JobStore, unsupported};
use leasehold::{ErrorKind, ListingHandle, Name, Query, Result};

use super::{ENGINE_TIMEOUT, Service, unanswered};
use crate::access::Principal;
use crate::state::jobs::{Job, JobRecords, Jobs};
use crate::state::snapshot::Snapshot;
use leasehold_core::kit::listing::await_listing;
use leasehold_core::sync::Unpoisoned;

/// The number of records that a scan requests in one page.
const SCAN_PAGE: usize = 128;
/// A scan stops after this many jobs.
const JOBS_MAX: usize = 10_000;
/// How long the result of a scan is reused.
const SCAN_AGE: Duration = Duration::from_secs(5);
const BILLED_SCAN_AGE: Duration = Duration::from_secs(60);
/// How many runs are checked concurrently, and how long a request waits for the checks.
const CHECKS_IN_FLIGHT: usize = 4;
const CHECKS_WAIT: Duration = Duration::from_secs(1);

impl Service {
    pub(crate) fn job_store(&self) -> Result<Arc<dyn JobStore>> {
        self.engine.jobs().ok_or_else(|| unsupported(self.engine.info()))
    }

    pub(crate) async fn job_request<T>(&self, request: impl Future<Output = Result<T>>) -> Result<T> {
        self.in_time("job", request).await?
    }

    /// Awaits a page of job records. Reading all their names takes many round trips, so it may last as long as the engine answers.
    pub(crate) async fn job_listing<T>(&self, page: impl Future<Output = Result<T>>) -> Result<T> {
        let page = await_listing(&*self.engine, &*self.env.clock, ENGINE_TIMEOUT, page).await;
        page.unwrap_or_else(|| Err(unanswered("job")))
    }

    /// The current time since the Unix epoch.
    pub(crate) fn wall_time(&self) -> Duration {
        Duration::from_micros(self.env.clock.wall_micros())
    }

    /// The jobs under the principal's prefixes, from a cached scan. The list is empty if the engine cannot store job records.
    pub(crate) async fn job_records(self: &Arc<Self>, principal: &Principal) -> Result<Arc<JobRecords>> {
        let mut prefixes = principal.prefixes.clone();
        prefixes.sort_unstable();
        prefixes.dedup_by(|later, earlier| later.starts_with(&**earlier));
        let records = {
            let mut scans = self.job_scans.lock().unpoisoned();
            Arc::clone(
                scans.entry(prefixes.clone()).or_insert_with(|| Arc::new(JobRecords::new(self.env.now()))),
            )
        };
        let service = Arc::clone(self);
        self.detached(async move {
            let max_age = if service.scans_are_billed() { BILLED_SCAN_AGE } else { SCAN_AGE };
            let scan = async {
                let began = service.env.now();
                service
                    .scan_jobs(prefixes)
                    .await
                    .map(|(jobs, truncated)| records.replace(jobs, began, truncated))
            };
            records.scans.get(&service.env, max_age, scan).await?;
            Ok(records)
        })
        .await
        .inspect_err(|error| self.warn_throttled("jobs", &format!("cannot list the jobs: {error}")))
    }

    /// The jobs, after checking each run that seems to have ended or died, given these `locks`. A run that cannot be checked in
    /// time keeps its state.
    pub(crate) async fn current_jobs(
        self: &Arc<Self>,
        records: &Arc<JobRecords>,
        locks: Option<&Snapshot>,
    ) -> Jobs {
        let checks = async {
            let turn = Arc::clone(&records.checking).lock_owned().await;
            let jobs = locks.map(|locks| records.in_doubt(locks)).filter(|jobs| !jobs.is_empty())?;
            let (service, records) = (Arc::clone(self), Arc::clone(records));
            let task = tokio::spawn(async move {
                let (service, records, _turn) = (&*service, &*records, turn);
                let check = |job: Arc<Job>| async move {
                    let checked = service.env.now();
                    let mut job = service.check_run(&job).await.unwrap_or_else(|_| Job::clone(&job));
                    job.checked = checked;
                    records.update(job);
                };
                stream::iter(jobs).for_each_concurrent(CHECKS_IN_FLIGHT, check).await;
            });
            task.await.ok()
        };
        self.env.clock.in_time(self.env.now() + CHECKS_WAIT, checks).await;
        records.jobs()
    }

    /// Decides whether a job's last run is running. A run records its end before it releases the lock, so it has died only if its
    /// record still has no end after the lock was seen without it.
    async fn check_run(&self, job: &Job) -> Result<Job> {
        let queue = self.inspect(Query::exactly(&job.name)).await?.queue(&job.name);
        if job.last.as_ref().zip(queue).is_some_and(|(run, queue)| run.holds(&queue)) {
            let mut running = job.clone();
            running.is_running = true;
            return Ok(running);
        }
        let mut now = Job::new(job.name.clone(), &self.job_history(&job.name).await?, self.wall_time());
        now.is_running &= now.last != job.last;
        Ok(now)
    }

    /// Reads one job, and updates it in `records`.
    pub(crate) async fn read_job(&self, records: &JobRecords, name: &Name) -> Result<History> {
        let history = self.job_history(name).await?;
        records.update(Job::new(name.clone(), &history, self.wall_time()));
        Ok(history)
    }

    async fn job_history(&self, name: &Name) -> Result<History> {
        let store = self.job_store()?;
        self.job_request(History::read(&*store, name)).await
    }

    /// Returns the jobs, and whether some may be missing.
    async fn scan_jobs(&self, prefixes: Vec<String>) -> Result<(Vec<Job>, bool)> {
        let (mut jobs, mut truncated) = (Vec::new(), false);
        let Some(store) = self.engine.jobs() else { return Ok((jobs, truncated)) };
        for prefix in prefixes {
            let mut query = Query { prefix, after: None, limit: SCAN_PAGE };
            let handle = ListingHandle::new();
            loop {
                if jobs.len() >= JOBS_MAX {
                    return Ok((jobs, true));
                }
                let page = match self.job_listing(job::Jobs::list(&*store, &query, Some(&handle))).await {
                    Err(error) if error.kind() == ErrorKind::Unsupported => break,
                    page => page?,
                };
                truncated |= page.incomplete.is_some();
                for (name, history) in page.jobs {
                    jobs.push(Job::new(name, &history.unwrap_or_default(), self.wall_time()));
                    // Yields now and then, because evaluating many job calendars in a row would delay renewals.
                    tokio::task::coop::consume_budget().await;
                }
                let Some(next) = page.next else { break };
                query.after = Some(next);
            }
        }
        Ok((jobs, truncated))
    }
}
