//! Records the metrics of `leasehold-metrics` for this process, so that the host language can export them.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard};

use leasehold::metrics::facade::{
    self, Counter, CounterFn, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Metadata, SharedString,
    Unit,
};
use leasehold::metrics::{BUCKETS, Metrics};
use leasehold_core::sync::Unpoisoned;
use serde_json::{Value, json};

use crate::Result;
use crate::process::PerProcess;

/// Creates the observer for [`Settings::metrics`](crate::Settings::metrics), which labels locks by the name patterns in
/// `groups`. From this call on, the refusals of this process's fences are counted too.
pub fn observer(groups: &[String]) -> Result<Metrics> {
    let metrics = Metrics::with_groups(groups)?;
    // This native library has its own copy of the `metrics` crate, so this fails only if an earlier call has already set the
    // same recorder.
    let _ = facade::set_global_recorder(Recorder);
    metrics.count_fence_refusals();
    Ok(metrics)
}

/// Every series of this process, as the result of the message `metrics`. A forked child starts from nothing.
pub fn snapshot() -> Value {
    describe(|_| true)
}

/// Like `snapshot`, but returns only the series that have changed since the last call of this function.
pub fn changes() -> Value {
    describe(|numbers| {
        let now = (numbers.value.to_bits(), numbers.count);
        numbers.reported.replace(now) != Some(now)
    })
}

fn describe(is_wanted: impl Fn(&mut Numbers) -> bool) -> Value {
    let registry = registry();
    let entry = |(key, series): (&Key, &Arc<Series>)| {
        let numbers = series.numbers.lock().unpoisoned();
        json!({
            "name": key.name(),
            "type": series.kind,
            "help": registry.help.get(key.name()),
            "labels": key.labels().map(|label| (label.key(), label.value())).collect::<BTreeMap<_, _>>(),
            "value": numbers.value,
            "count": numbers.count,
            "buckets": numbers.buckets,
        })
    };
    registry
        .series
        .iter()
        .filter(|(_, series)| is_wanted(&mut series.numbers.lock().unpoisoned()))
        .map(entry)
        .collect()
}

#[derive(Default)]
struct Registry {
    help: HashMap<String, String>,
    series: BTreeMap<Key, Arc<Series>>,
}

fn registry() -> MutexGuard<'static, Registry> {
    static REGISTRY: PerProcess<Mutex<Registry>> = PerProcess::empty();
    REGISTRY.get_or_init(Mutex::default).lock().unpoisoned()
}

struct Series {
    kind: &'static str,
    numbers: Mutex<Numbers>,
}

struct Numbers {
    /// The value of a counter or a gauge. For a histogram, the sum of its samples.
    value: f64,
    count: u64,
    /// Each upper bound, with the number of values up to it.
    buckets: Vec<(f64, u64)>,
    /// The bits of the value, and the count, as [`changes`] has last seen them.
    reported: Option<(u64, u64)>,
}

fn register(key: &Key, kind: &'static str) -> Arc<Series> {
    let create = || {
        let bounds = BUCKETS.iter().filter(|(name, _)| *name == key.name()).flat_map(|(_, bounds)| *bounds);
        let buckets = bounds.map(|bound| (*bound, 0)).collect();
        Arc::new(Series {
            kind,
            numbers: Mutex::new(Numbers { value: 0.0, count: 0, buckets, reported: None }),
        })
    };
    Arc::clone(registry().series.entry(key.clone()).or_insert_with(create))
}

struct Recorder;

impl facade::Recorder for Recorder {
    fn describe_counter(&self, name: KeyName, _: Option<Unit>, help: SharedString) {
        registry().help.insert(name.as_str().to_owned(), help.to_string());
    }

    fn describe_gauge(&self, name: KeyName, unit: Option<Unit>, help: SharedString) {
        self.describe_counter(name, unit, help);
    }

    fn describe_histogram(&self, name: KeyName, unit: Option<Unit>, help: SharedString) {
        self.describe_counter(name, unit, help);
    }

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(register(key, "counter"))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(register(key, "gauge"))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(register(key, "histogram"))
    }
}

impl CounterFn for Series {
    fn increment(&self, value: u64) {
        self.numbers.lock().unpoisoned().value += value as f64;
    }

    fn absolute(&self, value: u64) {
        self.set(value as f64);
    }
}

impl GaugeFn for Series {
    fn increment(&self, value: f64) {
        self.numbers.lock().unpoisoned().value += value;
    }

    fn decrement(&self, value: f64) {
        self.numbers.lock().unpoisoned().value -= value;
    }

    fn set(&self, value: f64) {
        self.numbers.lock().unpoisoned().value = value;
    }
}

impl HistogramFn for Series {
    fn record(&self, value: f64) {
        let mut numbers = self.numbers.lock().unpoisoned();
        numbers.value += value;
        numbers.count += 1;
        numbers.buckets.iter_mut().for_each(|(bound, count)| *count += u64::from(value <= *bound));
    }
}
