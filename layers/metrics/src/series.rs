//! The recorder's handles, which are registered once so that recording an event needs no lookup.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use leasehold_core::ErrorKind;
use leasehold_core::observe::WaitOutcome;
use metrics::{Counter, Gauge, Histogram, Label, counter, gauge, histogram};

use crate::ages::Ages;
use crate::names;

/// The series of one group on one engine.
#[derive(Debug)]
pub(crate) struct GroupSeries {
    labels: Vec<Label>,
    pub(crate) holds: Gauge,
    pub(crate) waiters: Gauge,
    pub(crate) renewed: Counter,
    pub(crate) renewal_failed: Counter,
    pub(crate) at_risk: Counter,
    pub(crate) overloaded: Counter,
    pub(crate) lost: Counter,
    pub(crate) last_loss: Gauge,
    pub(crate) token_unread: Counter,
    durations: OnceLock<Durations>,
}

/// A group's histograms and ages.
#[derive(Debug)]
pub(crate) struct Durations {
    acquired: Histogram,
    busy: Histogram,
    timed_out: Histogram,
    withdrawn: Histogram,
    failed: Histogram,
    pub(crate) released: Histogram,
    pub(crate) lost: Histogram,
    pub(crate) hold_ages: Arc<Ages>,
    pub(crate) wait_ages: Arc<Ages>,
}

impl GroupSeries {
    pub(crate) fn new(engine: &str, group: &str) -> Self {
        let labels = vec![Label::new("engine", engine.to_owned()), Label::new("group", group.to_owned())];
        let renewals =
            |outcome| zero(counter!(names::RENEWALS, with(&labels, Label::new("outcome", outcome))));
        Self {
            holds: zero_gauge(gauge!(names::HOLDS, labels.clone())),
            waiters: zero_gauge(gauge!(names::WAITERS, labels.clone())),
            last_loss: zero_gauge(gauge!(names::LAST_LOSS, labels.clone())),
            renewed: renewals("ok"),
            renewal_failed: renewals("failed"),
            overloaded: zero(counter!(names::OVERLOADED, labels.clone())),
            at_risk: zero(counter!(names::AT_RISK, labels.clone())),
            lost: zero(counter!(names::LOST, labels.clone())),
            token_unread: zero(counter!(names::TOKEN_UNREAD, labels.clone())),
            durations: OnceLock::new(),
            labels,
        }
    }

    /// The first call registers the histograms, which are over a hundred series.
    pub(crate) fn durations(&self) -> &Durations {
        self.durations.get_or_init(|| {
            let register = |name: &'static str, outcome: &'static str| {
                histogram!(name, with(&self.labels, Label::new("outcome", outcome)))
            };
            Durations {
                acquired: register(names::WAIT, "acquired"),
                busy: register(names::WAIT, "busy"),
                timed_out: register(names::WAIT, "timed_out"),
                withdrawn: register(names::WAIT, "withdrawn"),
                failed: register(names::WAIT, "failed"),
                released: register(names::HOLD, "released"),
                lost: register(names::HOLD, "lost"),
                hold_ages: Ages::register(names::OLDEST_HOLD, &self.labels),
                wait_ages: Ages::register(names::OLDEST_WAIT, &self.labels),
            }
        })
    }

    /// Registers the series of an election: whether this process leads, the terms that it has begun, and when the last began.
    pub(crate) fn election(&self, name: &str) -> (Gauge, Counter, Gauge) {
        let labels = with(&self.labels, Label::new("name", name.to_owned()));
        let [leads, began] =
            [names::LEADER, names::LAST_TERM].map(|name| zero_gauge(gauge!(name, labels.clone())));
        (leads, zero(counter!(names::LEADER_CHANGES, labels)), began)
    }
}

impl Durations {
    pub(crate) fn wait(&self, outcome: WaitOutcome<'_>) -> &Histogram {
        match outcome {
            WaitOutcome::Acquired(_) => &self.acquired,
            WaitOutcome::Busy => &self.busy,
            WaitOutcome::TimedOut => &self.timed_out,
            WaitOutcome::Withdrawn => &self.withdrawn,
            _ => &self.failed,
        }
    }
}

const VERBS: [&str; 3] = ["join", "refresh", "leave"];

/// The values of `error_type`. The last is for all other kinds.
const ERROR_TYPES: [(Option<ErrorKind>, &str); 5] = [
    (None, "none"),
    (Some(ErrorKind::Unavailable), "unavailable"),
    (Some(ErrorKind::Denied), "denied"),
    (Some(ErrorKind::Corrupt), "corrupt"),
    (Some(ErrorKind::Unexpected), "other"),
];

/// The series of one engine's requests. Each histogram is registered at its first use.
#[derive(Debug)]
pub struct RequestSeries {
    engine: Label,
    failures: Counter,
    limits: OnceLock<[Gauge; 2]>,
    histograms: [[OnceLock<Histogram>; ERROR_TYPES.len()]; VERBS.len()],
}

impl RequestSeries {
    /// The series that have this `engine` label.
    pub fn new(engine: &str) -> Self {
        let engine = Label::new("engine", engine.to_owned());
        let failures = zero(counter!(names::ENGINE_FAILURES, vec![engine.clone()]));
        Self { engine, failures, limits: OnceLock::new(), histograms: Default::default() }
    }

    /// Records a request that has ended.
    pub fn record(&self, verb: &'static str, duration: Duration, error: Option<ErrorKind>) {
        if let Some(histogram) = self.get(verb, error) {
            histogram.record(duration);
        }
        if let Some(error) = error {
            self.count_failure(error);
        }
    }

    /// Sets the limits on joins in flight, for locks that may be free and for taken ones.
    #[doc(hidden)]
    pub fn set_limits(&self, limits: [usize; 2]) {
        let register =
            |locks| gauge!(names::IN_FLIGHT_LIMIT, vec![self.engine.clone(), Label::new("locks", locks)]);
        for (gauge, limit) in self.limits.get_or_init(|| ["free", "taken"].map(register)).iter().zip(limits) {
            gauge.set(limit as f64);
        }
    }

    /// Counts an error, unless it concerns only one lock or the caller's input.
    pub(crate) fn count_failure(&self, error: ErrorKind) {
        if matches!(
            error,
            ErrorKind::Unavailable | ErrorKind::Denied | ErrorKind::Corrupt | ErrorKind::Unexpected
        ) {
            self.failures.increment(1);
        }
    }

    /// The histogram of a verb and its error; `None` for an unknown verb.
    pub fn get(&self, verb: &'static str, error: Option<ErrorKind>) -> Option<&Histogram> {
        let row = VERBS.iter().position(|known| *known == verb)?;
        let column = ERROR_TYPES.iter().position(|(kind, _)| *kind == error).unwrap_or(ERROR_TYPES.len() - 1);
        Some(self.histograms[row][column].get_or_init(|| {
            let error_type = Label::new("error_type", ERROR_TYPES[column].1);
            histogram!(names::REQUEST, vec![self.engine.clone(), Label::new("verb", verb), error_type])
        }))
    }
}

fn with(labels: &[Label], last: Label) -> Vec<Label> {
    labels.iter().cloned().chain([last]).collect()
}

/// Some recorders export a counter only after its first update, and a rate misses the event that creates a series.
fn zero(counter: Counter) -> Counter {
    counter.increment(0);
    counter
}

/// The same for a gauge. It keeps the value that another client has set.
fn zero_gauge(gauge: Gauge) -> Gauge {
    gauge.increment(0.0);
    gauge
}
