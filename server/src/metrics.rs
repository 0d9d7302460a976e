//! The service's metrics.

use std::time::Duration;

use leasehold::{Engine, ErrorKind, Name, Result};

use crate::config::Config;

pub(crate) struct Metrics;

impl Metrics {
    pub(crate) fn new(_engine: &dyn Engine, _config: &Config) -> Result<Self> {
        Ok(Self)
    }

    /// An acquisition has ended: `acquired`, `busy`, `timed_out`, `withdrawn` or `failed`.
    pub(crate) fn wait_ended(&self, _name: &Name, _outcome: &'static str, _waited: Duration) {}

    /// A hold that this replica knew has been released, or found lost.
    pub(crate) fn hold_ended(&self, _name: &Name, _held: Duration, _released: bool) {}

    pub(crate) fn renewal(&self, _name: &Name, _ok: bool) {}

    /// A request to the engine has ended. `first` is the name of its first claim.
    pub(crate) fn engine_request(
        &self,
        _first: &Name,
        _verb: &'static str,
        _took: Duration,
        _error: Option<ErrorKind>,
    ) {
    }
}
