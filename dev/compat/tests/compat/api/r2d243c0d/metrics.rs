//! What 2d243c0d added to `leasehold-metrics`.

use std::time::Duration;

use leasehold_core::ErrorKind;
use leasehold_metrics::Metrics;
use leasehold_metrics::raw::RequestSeries;

// leasehold_metrics

methods!(Metrics {
    fn only_for(self, name: &str) -> Metrics;
    fn register_election(&self, engine: &str, election: &str);
});

// leasehold_metrics::raw

methods!(RequestSeries {
    fn record(&self, verb: &'static str, duration: Duration, error: Option<ErrorKind>);
});
