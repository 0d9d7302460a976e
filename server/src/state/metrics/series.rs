//! The recorder's handles for one metric group on one engine. They are kept so that recording an event needs no lookup.

use std::time::Duration;

use leasehold::metrics::facade::{Counter, Histogram, Label, counter, histogram};
use leasehold::metrics::raw::{HOLD, LOST, OVERLOADED, RENEWALS, WAIT};

const WAIT_OUTCOMES: [&str; 5] = ["acquired", "busy", "timed_out", "withdrawn", "failed"];

/// The series of one metric group. `new` registers all of them with the thread's current recorder up front, because Prometheus's
/// `rate` misses an event that creates its series.
pub(super) struct GroupSeries {
    pub(super) labels: Vec<Label>,
    renewed: Counter,
    renewal_failed: Counter,
    lost: Counter,
    pub(super) overloaded: Counter,
    /// One histogram of waiting times for each outcome, in the order of [`WAIT_OUTCOMES`].
    waits: [Histogram; WAIT_OUTCOMES.len()],
    released_holds: Histogram,
    lost_holds: Histogram,
}

impl GroupSeries {
    pub(super) fn new(engine: &str, group: &str) -> Self {
        let labels = vec![Label::new("engine", engine.to_owned()), Label::new("group", group.to_owned())];
        Self {
            renewed: counter!(RENEWALS, with_outcome(&labels, "ok")),
            renewal_failed: counter!(RENEWALS, with_outcome(&labels, "failed")),
            overloaded: counter!(OVERLOADED, labels.clone()),
            lost: counter!(LOST, labels.clone()),
            waits: WAIT_OUTCOMES.map(|outcome| histogram!(WAIT, with_outcome(&labels, outcome))),
            released_holds: histogram!(HOLD, with_outcome(&labels, "released")),
            lost_holds: histogram!(HOLD, with_outcome(&labels, "lost")),
            labels,
        }
    }

    pub(super) fn wait(&self, outcome: &str) -> Option<&Histogram> {
        self.waits.get(WAIT_OUTCOMES.iter().position(|known| *known == outcome)?)
    }

    pub(super) fn hold_ended(&self, held: Duration, released: bool) {
        if released {
            self.released_holds.record(held);
        } else {
            self.lost_holds.record(held);
            self.lost.increment(1);
        }
    }

    pub(super) fn renewal(&self, ok: bool) {
        if ok { &self.renewed } else { &self.renewal_failed }.increment(1);
    }
}

fn with_outcome(labels: &[Label], outcome: &'static str) -> Vec<Label> {
    labels.iter().cloned().chain([Label::new("outcome", outcome)]).collect()
}
