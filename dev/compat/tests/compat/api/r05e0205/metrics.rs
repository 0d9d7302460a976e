//! The public API of `leasehold-metrics` at 05e0205.

use std::fmt::Debug;

use leasehold_core::observe::Observer;
use leasehold_core::{ErrorKind, Result};
use leasehold_metrics::facade::Histogram;
use leasehold_metrics::raw::{Groups, HOLD, LOST, RENEWALS, RequestSeries, WAIT};
use leasehold_metrics::{BUCKETS, GROUPS_MAX, Metrics};

use super::AutoTraits;

// leasehold_metrics

constant!(BUCKETS: [(&str, &[f64]); 3]);
constant!(GROUPS_MAX: usize);

implements!(Metrics: Clone + Debug + Default + Observer + Send + Sync + Unpin);
methods!(Metrics {
    fn new() -> Metrics;
    fn with_groups(patterns: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Metrics>;
    fn count_fence_refusals(&self);
});

// leasehold_metrics::raw

constant!(HOLD: &str);
constant!(LOST: &str);
constant!(RENEWALS: &str);
constant!(WAIT: &str);
functions!(leasehold_metrics::raw {
    fn describe();
});

implements!(Groups: Clone + Debug + Default + AutoTraits);
methods!(Groups {
    fn parse(patterns: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Groups>;
    fn index(&self, name: &str) -> usize;
    fn labels(&self) -> impl Iterator<Item = &str>;
});

implements!(RequestSeries: Debug + Send + Sync + Unpin);
methods!(RequestSeries {
    fn new(engine: &str) -> RequestSeries;
    fn get['s](this: &'s RequestSeries, verb: &'static str, error: Option<ErrorKind>) -> Option<&'s Histogram>;
});
