//! Renders the metrics, including the gauges that are computed anew for each scrape.

use std::sync::Arc;
use std::time::Duration;

use leasehold::QueueView;
use leasehold::metrics::facade::{describe_gauge, gauge, with_local_recorder};
use metrics_exporter_prometheus::PrometheusBuilder;

use super::Service;
use crate::access::Principal;
use crate::state::jobs::Jobs;
use crate::state::snapshot::Snapshot;

const HOLDERS: &str = "leasehold_service_holders";
const WAITERS: &str = "leasehold_service_waiters";
const BACKLOG: &str = "leasehold_service_backlog";
const OPEN_REQUESTS: &str = "leasehold_service_open_requests";
const JOB_LAST_SUCCESS: &str = "leasehold_service_job_last_success_timestamp_seconds";
const JOB_PERIOD: &str = "leasehold_service_job_period_seconds";
const JOB_OVERDUE: &str = "leasehold_service_job_overdue";
const JOB_FAILED: &str = "leasehold_service_job_failed";
const JOBS_INCOMPLETE: &str = "leasehold_service_jobs_incomplete";

/// Only this many jobs get series in a scrape. Jobs that are overdue or have failed get them even beyond this limit.
const JOB_SERIES_MAX: usize = 2000;

/// A scrape reuses the cached listing of all locks if it is younger than this.
const LISTING_MAX_AGE: Duration = Duration::from_secs(1);

impl Service {
    /// All metrics, in Prometheus's text format. Omits the gauges whose scan has failed, and the jobs that the principal may not
    /// read.
    pub(crate) async fn render_metrics(self: &Arc<Self>, principal: &Principal) -> String {
        let service = Arc::clone(self);
        let locks = self.detached(async move { service.snapshot(LISTING_MAX_AGE).await });
        let (snapshot, records) = tokio::join!(locks, self.job_records(principal));
        let snapshot = snapshot.as_deref().ok();
        let jobs = match records {
            Ok(records) => Some(self.current_jobs(&records, snapshot).await),
            Err(_) => None,
        };
        // The gauges get a new recorder, so that no value from an earlier scrape remains.
        let gauges = PrometheusBuilder::new().build_recorder();
        with_local_recorder(&gauges, || {
            self.record_gauges(snapshot);
            record_jobs(jobs.as_ref(), self.wall_time());
        });
        self.metrics.recorder.handle().render() + &gauges.handle().render()
    }

    fn record_gauges(&self, snapshot: Option<&Snapshot>) {
        describe_gauge!(HOLDERS, "Holders in the engine. Every replica reports the same ones.");
        describe_gauge!(WAITERS, "Waiters in the engine's queues. Every replica reports the same ones.");
        describe_gauge!(BACKLOG, "Waiters in this replica that have not joined the engine's queue yet.");
        describe_gauge!(OPEN_REQUESTS, "Open requests in this replica, other than renewals and releases.");
        gauge!(OPEN_REQUESTS).set(self.load.open() as f64);
        let backlogs = self.waiters.backlogs();
        self.metrics.record_sums(BACKLOG, &mut backlogs.iter().map(|(name, count)| (name, *count)));
        let Some(Snapshot { queues, census, .. }) = snapshot else { return };
        let holders = |queue: &QueueView| queue.claims.iter().filter(|claim| claim.is_held()).count();
        self.metrics.record_sums(HOLDERS, &mut queues.iter().map(|queue| (&queue.name, holders(queue))));
        let pools = census.pools(|_| true);
        let of_pools = pools.iter().map(|pool| (&pool.member, pool.waiters.len()));
        let of_locks = queues.iter().map(|queue| (&queue.name, census.waiters(queue).count()));
        self.metrics.record_sums(WAITERS, &mut of_locks.chain(of_pools));
    }
}

fn record_jobs(jobs: Option<&Jobs>, now: Duration) {
    describe_gauge!(JOB_LAST_SUCCESS, "When the job's last successful run ended; 0 if none has.");
    describe_gauge!(JOB_PERIOD, "The period of the job's schedule.");
    describe_gauge!(
        JOB_OVERDUE,
        "1 if the job is behind its schedule, has not succeeded for one and a half periods, or its record cannot be read."
    );
    describe_gauge!(JOB_FAILED, "1 if the job's last run has failed, or has died without an end.");
    describe_gauge!(JOBS_INCOMPLETE, "1 if the jobs cannot be listed, or are more than the service checks.");
    gauge!(JOBS_INCOMPLETE).set(u8::from(jobs.is_none_or(|jobs| jobs.truncated)));
    for (nth, job) in jobs.into_iter().flat_map(Jobs::iter).enumerate() {
        let trouble = job.trouble(now);
        if nth >= JOB_SERIES_MAX && !trouble.any() {
            continue;
        }
        // Doubles each backslash, because the exporter treats a backslash before a quote or another backslash as already escaped.
        let labels = [("name", job.name.as_str().replace('\\', r"\\"))];
        gauge!(JOB_LAST_SUCCESS, &labels).set(job.succeeded.unwrap_or_default());
        gauge!(JOB_OVERDUE, &labels).set(u8::from(trouble.overdue));
        gauge!(JOB_FAILED, &labels).set(u8::from(trouble.failed));
        if let Some(period) = job.period {
            gauge!(JOB_PERIOD, &labels).set(period);
        }
    }
}
