//! The recorder's handles for one group on one engine, so that an event looks nothing up.

use std::sync::OnceLock;
use std::time::Duration;

use leasehold::metrics::facade::{Counter, Histogram, Label, counter, histogram};
use leasehold::metrics::raw::{HOLD, LOST, RENEWALS, WAIT};

const WAIT_OUTCOMES: [&str; 5] = ["acquired", "busy", "timed_out", "withdrawn", "failed"];

/// It registers with the thread's current recorder.
pub(super) struct GroupSeries {
    pub(super) labels: Vec<Label>,
    renewed: Counter,
    renewal_failed: Counter,
    lost: Counter,
    durations: OnceLock<Durations>,
}

struct Durations {
    /// In the order of [`WAIT_OUTCOMES`].
    waits: [Histogram; WAIT_OUTCOMES.len()],
    released: Histogram,
    lost: Histogram,
}

impl GroupSeries {
    pub(super) fn new(engine: &str, group: &str) -> Self {
        let labels = vec![Label::new("engine", engine.to_owned()), Label::new("group", group.to_owned())];
        Self {
            renewed: counter!(RENEWALS, with_outcome(&labels, "ok")),
            renewal_failed: counter!(RENEWALS, with_outcome(&labels, "failed")),
            lost: counter!(LOST, labels.clone()),
            durations: OnceLock::new(),
            labels,
        }
    }

    pub(super) fn wait(&self, outcome: &str) -> Option<&Histogram> {
        self.durations().waits.get(WAIT_OUTCOMES.iter().position(|known| *known == outcome)?)
    }

    pub(super) fn hold_ended(&self, held: Duration, released: bool) {
        if released {
            self.durations().released.record(held);
        } else {
            self.durations().lost.record(held);
            self.lost.increment(1);
        }
    }

    pub(super) fn renewal(&self, ok: bool) {
        if ok { &self.renewed } else { &self.renewal_failed }.increment(1);
    }

    /// Registers all histograms at the group's first use, because a rate misses the event that creates a series.
    fn durations(&self) -> &Durations {
        self.durations.get_or_init(|| {
            let register =
                |name: &'static str, outcome| histogram!(name, with_outcome(&self.labels, outcome));
            Durations {
                waits: WAIT_OUTCOMES.map(|outcome| register(WAIT, outcome)),
                released: register(HOLD, "released"),
                lost: register(HOLD, "lost"),
            }
        })
    }
}

fn with_outcome(labels: &[Label], outcome: &'static str) -> Vec<Label> {
    labels.iter().cloned().chain([Label::new("outcome", outcome)]).collect()
}
