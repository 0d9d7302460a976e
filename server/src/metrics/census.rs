//! Renders the metrics, with the gauges that are counted for each scrape.

use std::sync::Arc;
use std::time::Duration;

use leasehold::Name;
use leasehold::metrics::facade::{describe_gauge, gauge, with_local_recorder};
use metrics_exporter_prometheus::PrometheusBuilder;

use super::Metrics;
use crate::api::view::is_held;
use crate::listing::Snapshot;
use crate::service::Service;

const HOLDERS: &str = "leasehold_service_holders";
const WAITERS: &str = "leasehold_service_waiters";
const BACKLOG: &str = "leasehold_service_backlog";
const OPEN_REQUESTS: &str = "leasehold_service_open_requests";

/// How old a listing may be for a scrape.
const LISTING_MAX_AGE: Duration = Duration::from_secs(1);

impl Service {
    /// All metrics, in Prometheus's text format. Without a listing, the holders and waiters are left out.
    pub(crate) async fn render_metrics(self: &Arc<Self>) -> String {
        // A task, so that a slow scan still completes, and serves a later scrape.
        let service = Arc::clone(self);
        let scan = tokio::spawn(async move { service.snapshot(LISTING_MAX_AGE).await.ok() });
        let snapshot = self.in_time("inspect", scan).await.ok().and_then(|scan| scan.ok().flatten());
        // A new recorder, so that no value of an earlier scrape remains.
        let gauges = PrometheusBuilder::new().build_recorder();
        with_local_recorder(&gauges, || self.record_gauges(snapshot.as_deref()));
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
        let Some(snapshot) = snapshot else { return };
        for (metric, held) in [(HOLDERS, true), (WAITERS, false)] {
            let mut counts = snapshot.queues.iter().map(|queue| {
                (&queue.name, queue.claims.iter().filter(|claim| is_held(claim) == held).count())
            });
            self.metrics.record_sums(metric, &mut counts);
        }
    }
}

impl Metrics {
    /// Records a gauge for every engine and group, with the sum of its locks' counts. Companions do not count.
    fn record_sums(&self, metric: &'static str, counts: &mut dyn Iterator<Item = (&Name, usize)>) {
        let gauges = self
            .lanes
            .iter()
            .map(|lane| lane.groups.iter().map(|series| gauge!(metric, series.labels.clone())).collect());
        let gauges: Vec<Vec<_>> = gauges.collect();
        for (name, count) in counts.filter(|(name, count)| *count > 0 && !name.is_companion()) {
            if let Some(lane) = self.lane(name).and_then(|lane| gauges.get(lane)) {
                lane[self.groups.index(name.as_str())].increment(count as f64);
            }
        }
    }
}
