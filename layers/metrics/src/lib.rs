//! Metrics for leasehold's distributed locks, through the [`metrics`] facade.
//!
//! This crate is internal to leasehold, so its Rust interface may change in any release.
//!
//! Install a recorder first, then add [`Metrics`] to the client:
//! ```
//! use leasehold_core::{Client, Env, Memory, Result};
//! use leasehold_metrics::Metrics;
//!
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() -> Result<()> {
//!     let metrics = Metrics::with_groups(["inventory/**", "jobs/*"])?;
//!     let locks = Client::builder(Memory::new(Env::system())).add_observer(metrics).spawn()?;
//!     locks.mutex("inventory/42")?.lock().await?.release().await
//! }
//! ```
//! `docs/reference/metrics.md` in the repository lists the metrics and their labels.

mod ages;
mod engine;
mod fence;
mod groups;
mod names;
mod series;
#[cfg(test)]
mod tests;

use std::sync::{Arc, OnceLock};

use leasehold_core::observe::{Event, Observer};
use leasehold_core::{Error, Result};

use engine::EngineMetrics;
pub use groups::GROUPS_MAX;
use groups::Groups;
/// The version of the `metrics` crate that this one records through.
pub use metrics as facade;
pub use names::BUCKETS;
use series::{GroupSeries, RequestSeries};

/// The parts that the lock service shares with this crate. They are not a stable interface.
#[doc(hidden)]
pub mod raw {
    pub use crate::groups::Groups;
    pub use crate::names::{HOLD, LOST, OVERLOADED, RENEWALS, WAIT, describe};
    pub use crate::series::RequestSeries;
}

/// An observer that records a client's metrics; see [`Builder::add_observer`](leasehold_core::Builder::add_observer).
///
/// It keeps the handles that the recorder returns, so install the recorder before you connect. Clients that have the same
/// engine and groups add to the same series.
#[derive(Clone, Debug, Default)]
pub struct Metrics {
    groups: Groups,
    /// The name of the only lock that the process uses.
    only: Option<Box<str>>,
    /// Records events that name no engine.
    fallback: OnceLock<Arc<EngineMetrics>>,
}

impl Metrics {
    /// Metrics with all locks in the group `other`.
    pub fn new() -> Self {
        Self::default()
    }

    /// Metrics whose `group` label is the first of these [patterns](leasehold_core::Pattern) that matches the lock's name, or else
    /// `other`.
    ///
    /// # Errors
    /// [`InvalidInput`](leasehold_core::ErrorKind::InvalidInput) for an invalid pattern, or more than [`GROUPS_MAX`].
    pub fn with_groups(patterns: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self> {
        Ok(Self { groups: Groups::parse(patterns)?, ..Self::default() })
    }

    /// For a process that uses one lock: leaves out the histograms of the groups that it is not in.
    #[doc(hidden)]
    #[must_use]
    pub fn only_for(self, name: &str) -> Self {
        Self { only: Some(name.into()), ..self }
    }

    /// Exports the series of an election now, so that the alert on a missing leader also fires if the engine is down from the
    /// start. Otherwise they begin with the campaign. `engine` is the value of that label, such as `redis`.
    pub fn register_election(&self, engine: &str, election: &str) {
        names::describe();
        drop(GroupSeries::new(engine, self.groups.label(election)).election(election));
    }

    /// Counts the refusals of this process's fences from now on, each once. Building a client with this observer does that too, so
    /// only a process without a client needs to call it.
    pub fn count_fence_refusals(&self) {
        names::describe();
        fence::count_refusals(&self.groups);
    }

    fn register(&self, engine: &str) -> Arc<EngineMetrics> {
        Arc::new(EngineMetrics::new(engine, &self.groups, self.only.as_deref()))
    }
}

impl Observer for Metrics {
    fn observe(&self, event: &Event<'_>) {
        self.fallback.get_or_init(|| self.register("unknown")).observe(event);
    }

    fn for_engine(&self, engine: &str) -> Option<Arc<dyn Observer>> {
        self.count_fence_refusals();
        Some(self.register(engine))
    }

    fn connecting(&self, engine: &str) {
        self.for_engine(engine);
    }

    fn connect_failed(&self, engine: &str, error: &Error) {
        RequestSeries::new(engine).count_failure(error.kind());
    }
}
