//! Records the events of one client on one engine.

use std::collections::HashMap;
use std::sync::Mutex;

use leasehold_core::clock::BootClock;
use leasehold_core::observe::{EngineRequest, Event, Observer, Wait, What};
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Clock, Name};

use crate::groups::Groups;
use crate::series::{GroupSeries, RequestSeries};

/// The most elections that get a `leader` series, whose label is a name.
const ELECTIONS_MAX: usize = 100;

#[derive(Debug)]
pub(crate) struct EngineMetrics {
    groups: Groups,
    /// By the group's index.
    series: Box<[GroupSeries]>,
    requests: RequestSeries,
    /// Whether this client leads, by election.
    elections: Mutex<HashMap<Name, bool>>,
}

impl EngineMetrics {
    /// Registers the series at once, because Prometheus's `rate` misses the event that creates a series. If only one lock is
    /// ever used, the histograms of the other groups are left out.
    pub(crate) fn new(engine: &str, groups: &Groups, only: Option<&str>) -> Self {
        let series: Box<[_]> = groups.labels().map(|group| GroupSeries::new(engine, group)).collect();
        for group in only.map_or(0..series.len(), |name| groups.index(name)..groups.index(name) + 1) {
            series[group].durations();
        }
        Self {
            groups: groups.clone(),
            series,
            requests: RequestSeries::new(engine),
            elections: Mutex::default(),
        }
    }

    fn series(&self, name: &Name) -> &GroupSeries {
        &self.series[self.groups.index(name.as_str())]
    }

    fn record_role(&self, election: &Name, leader: bool) {
        let mut elections = self.elections.lock().unpoisoned();
        if elections.len() < ELECTIONS_MAX || elections.contains_key(election) {
            let led = elections.insert(election.clone(), leader).unwrap_or(false);
            let (leads, changes, began) = self.series(election).election(election.as_str());
            // Add the difference instead of setting the gauge, because another client in this process may campaign too.
            leads.increment(f64::from(leader) - f64::from(led));
            if leader && !led {
                changes.increment(1);
                began.set((BootClock.wall_micros() / 1_000_000) as f64);
            }
        }
    }
}

impl Observer for EngineMetrics {
    fn observe(&self, event: &Event<'_>) {
        let (series, id) = (|| self.series(event.name), event.id.0 as u64);
        match event.what {
            What::Acquired { .. } => {
                let series = series();
                series.holds.increment(1.0);
                series.durations().hold_ages.begin(id);
            }
            What::Released { held } => {
                let series = series();
                series.durations().released.record(held);
                series.holds.decrement(1.0);
                series.durations().hold_ages.end(id);
            }
            What::Lost { held } => {
                let series = series();
                series.durations().lost.record(held);
                series.lost.increment(1);
                series.last_loss.set((BootClock.wall_micros() / 1_000_000) as f64);
                series.holds.decrement(1.0);
                series.durations().hold_ages.end(id);
            }
            What::Extended => series().durations().hold_ages.restart(id),
            What::Renewed { .. } => series().renewed.increment(1),
            What::RenewalFailed { .. } => series().renewal_failed.increment(1),
            What::AtRisk { .. } => series().at_risk.increment(1),
            What::TokenUnread => series().token_unread.increment(1),
            What::Role { leader } => {
                // Leave terms out of the hold ages. A healthy term can last indefinitely, and would hide the other holds of
                // its group.
                series().durations().hold_ages.end(id);
                self.record_role(event.name, leader);
            }
            // Waiting is recorded per call, not per claim.
            _ => {}
        }
    }

    fn wait_queued(&self, name: &Name, number: u64) {
        let series = self.series(name);
        series.waiters.increment(1.0);
        series.durations().wait_ages.begin(number);
    }

    fn wait_ended(&self, wait: &Wait<'_>) {
        let series = self.series(wait.name);
        series.durations().wait(wait.outcome).record(wait.waited);
        if wait.overloaded {
            series.overloaded.increment(1);
        }
        if wait.queued {
            series.waiters.decrement(1.0);
            series.durations().wait_ages.end(wait.number);
        }
    }

    fn request_ended(&self, request: &EngineRequest) {
        self.requests.record(request.verb, request.duration, request.error);
        if let Some(limits) = request.limits {
            self.requests.set_limits(limits);
        }
    }
}
