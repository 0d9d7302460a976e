//! The service's metrics, in a recorder of their own. Metrics that the library also has use the same names, labels and buckets as
//! there. [`series`] holds the handles for each group of locks.

mod series;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hashbrown::HashMap;
use leasehold::metrics::BUCKETS;
use leasehold::metrics::facade::{Counter, Label, counter, describe_counter, gauge, with_local_recorder};
use leasehold::metrics::raw::{Groups, RequestSeries, describe};
use leasehold::{Engine, Error, ErrorKind, Name, Pattern, Result};
use leasehold_core::kit::forward::Limiter;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusRecorder};

use crate::config::Config;
use leasehold_core::sync::Unpoisoned;
use series::GroupSeries;

const HTTP_REQUESTS: &str = "leasehold_service_requests_total";
const PRINCIPAL_REQUESTS: &str = "leasehold_service_principal_requests_total";

/// The recorder buffers each histogram sample until the metrics are rendered or its upkeep runs. To bound that memory, the upkeep
/// runs after every this many samples.
const SAMPLES_PER_UPKEEP: usize = 4096;

pub(crate) struct Metrics {
    pub(crate) recorder: PrometheusRecorder,
    engine: Arc<dyn Engine>,
    groups: Groups,
    /// The series of each *lane* (a set of lock names that depend on the same servers), by the lane's index. A service without
    /// routes has one lane.
    lanes: Vec<Lane>,
    http_requests: Mutex<HashMap<RequestLabels, Vec<Counter>>>,
    samples: AtomicUsize,
}

/// The principal, route and status of a request.
type RequestLabels = (Option<Arc<str>>, String, u16);

/// The series of one lane. They share one value of the label `engine`.
struct Lane {
    /// The series of each metric group, by the group's index.
    groups: Vec<GroupSeries>,
    requests: RequestSeries,
}

impl Metrics {
    pub(crate) fn new(engine: &Arc<dyn Engine>, config: &Config) -> Result<Self> {
        let groups = Groups::parse(config.metric_groups.iter().map(Pattern::as_str))?;
        let recorder = recorder()?;
        let lane = |engine: &str| Lane {
            groups: groups.labels().map(|group| GroupSeries::new(engine, group)).collect(),
            requests: RequestSeries::new(engine),
        };
        let lanes = with_local_recorder(&recorder, || {
            describe();
            describe_counter!(HTTP_REQUESTS, "HTTP requests that this replica has answered.");
            describe_counter!(
                PRINCIPAL_REQUESTS,
                "HTTP requests of each principal that this replica has answered."
            );
            match engine.router() {
                Some(router) => router.lanes().iter().map(|routed| lane(&routed.name)).collect(),
                None => vec![lane(engine.info().engine)],
            }
        });
        Ok(Self {
            recorder,
            engine: Arc::clone(engine),
            groups,
            lanes,
            http_requests: Mutex::default(),
            samples: AtomicUsize::new(0),
        })
    }

    /// Records the end of an acquisition. `outcome` is `acquired`, `busy`, `timed_out`, `withdrawn` or `failed`.
    pub(crate) fn wait_ended(&self, name: &Name, outcome: &'static str, waited: Duration) {
        self.sample(|| {
            self.series(name)?.wait(outcome)?.record(waited);
            Some(())
        });
    }

    /// Records that a hold known to this replica was released, or was found to be lost.
    pub(crate) fn hold_ended(&self, name: &Name, held: Duration, released: bool) {
        self.sample(|| self.series(name).map(|series| series.hold_ended(held, released)));
    }

    /// Records that a claim was rejected because the limit on requests in flight delayed its `join` for too long.
    pub(crate) fn overloaded(&self, name: &Name) {
        if let Some(series) = self.series(name) {
            series.overloaded.increment(1);
        }
    }

    pub(crate) fn renewal(&self, name: &Name, ok: bool) {
        if let Some(series) = self.series(name) {
            series.renewal(ok);
        }
    }

    /// Records a completed request to the engine. `first` is the lock name of the request's first claim.
    pub(crate) fn engine_request(
        &self,
        first: &Name,
        verb: &'static str,
        took: Duration,
        error: Option<ErrorKind>,
        limiter: &Limiter,
    ) {
        self.sample(|| {
            let requests = &self.lanes.get(self.lane(first)?)?.requests;
            requests.record(verb, took, error);
            requests.set_limits(limiter.limits()?);
            Some(())
        });
    }

    /// Counts an answered HTTP request. `route` must be one of the router's paths and never a path that a caller chose, because
    /// each value creates new series.
    pub(crate) fn http_request(&self, principal: Option<Arc<str>>, route: &str, status: u16) {
        let register = |(principal, route, status): &RequestLabels| {
            let labels = vec![Label::new("route", route.clone()), Label::new("status", status.to_string())];
            let of_principal = principal.iter().map(|name| {
                let labels = [&[Label::new("principal", name.to_string())], &labels[..]].concat();
                counter!(PRINCIPAL_REQUESTS, labels)
            });
            of_principal.chain([counter!(HTTP_REQUESTS, labels.clone())]).collect()
        };
        let mut known = self.http_requests.lock().unpoisoned();
        let counters = known
            .entry((principal, route.into(), status))
            .or_insert_with_key(|labels| with_local_recorder(&self.recorder, || register(labels)));
        counters.iter().for_each(|counter| counter.increment(1));
    }

    /// Runs `record`, which records one histogram sample. While it runs, `self.recorder` is the thread's current recorder, so
    /// that a histogram's first sample registers the histogram with `self.recorder`.
    fn sample(&self, record: impl FnOnce() -> Option<()>) {
        with_local_recorder(&self.recorder, record);
        if self.samples.fetch_add(1, Ordering::Relaxed).is_multiple_of(SAMPLES_PER_UPKEEP) {
            self.recorder.handle().run_upkeep();
        }
    }

    /// The index of the name's lane; `None` if the name matches no route.
    fn lane(&self, name: &Name) -> Option<usize> {
        self.engine.router().map_or(Some(0), |router| Some(router.route(name).ok()?.lane))
    }

    fn series(&self, name: &Name) -> Option<&GroupSeries> {
        self.lanes.get(self.lane(name)?)?.groups.get(self.groups.index(name.as_str()))
    }

    /// Sets a gauge for every engine and metric group to the sum of the counts of its locks. The locks that leasehold takes for
    /// its own purposes are left out.
    pub(crate) fn record_sums(&self, metric: &'static str, counts: &mut dyn Iterator<Item = (&Name, usize)>) {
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

fn recorder() -> Result<PrometheusRecorder> {
    let builder = BUCKETS.into_iter().try_fold(PrometheusBuilder::new(), |builder, (name, bounds)| {
        builder.set_buckets_for_metric(Matcher::Full(name.into()), bounds)
    });
    let failed =
        |error| Error::new(ErrorKind::Unexpected, "serve", format!("cannot set up the metrics: {error}"));
    Ok(builder.map_err(failed)?.build_recorder())
}
