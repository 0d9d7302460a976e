//! Reads job records from the engine. Principals with the same prefixes share one scan.

use std::sync::Arc;
use std::time::Duration;

use leasehold::job::{self, JobStore, unsupported};
use leasehold::{ErrorKind, ListingHandle, Query, Result};

use super::{ENGINE_TIMEOUT, Service, unanswered};
use crate::access::Principal;
use crate::state::jobs::{Job, Jobs};
use crate::state::snapshot::Cache;
use leasehold_core::kit::listing::await_listing;
use leasehold_core::sync::Unpoisoned;

/// The number of records that a scan requests in one page.
const SCAN_PAGE: usize = 128;
/// A scan stops after this many jobs.
const JOBS_MAX: usize = 10_000;
/// How long the result of a scan is reused.
const SCAN_AGE: Duration = Duration::from_secs(5);
const BILLED_SCAN_AGE: Duration = Duration::from_secs(60);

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
    pub(crate) async fn jobs(self: &Arc<Self>, principal: &Principal) -> Result<Arc<Jobs>> {
        let mut prefixes = principal.prefixes.clone();
        prefixes.sort_unstable();
        prefixes.dedup_by(|later, earlier| later.starts_with(&**earlier));
        let cache = {
            let mut scans = self.job_scans.lock().unpoisoned();
            Arc::clone(scans.entry(prefixes.clone()).or_insert_with(|| Arc::new(Cache::new())))
        };
        let service = Arc::clone(self);
        self.detached(async move {
            let max_age = if service.scans_are_billed() { BILLED_SCAN_AGE } else { SCAN_AGE };
            cache.get(&service.env, max_age, service.scan_jobs(prefixes)).await
        })
        .await
        .inspect_err(|error| self.warn_throttled("jobs", &format!("cannot list the jobs: {error}")))
    }

    async fn scan_jobs(&self, prefixes: Vec<String>) -> Result<Jobs> {
        let (mut jobs, mut truncated) = (Vec::new(), false);
        let Some(store) = self.engine.jobs() else { return Ok(Jobs { jobs, truncated }) };
        for prefix in prefixes {
            let mut query = Query { prefix, after: None, limit: SCAN_PAGE };
            let handle = ListingHandle::new();
            loop {
                if jobs.len() >= JOBS_MAX {
                    return Ok(Jobs { jobs, truncated: true });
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
        Ok(Jobs { jobs, truncated })
    }
}
