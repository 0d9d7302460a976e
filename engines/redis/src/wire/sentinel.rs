//! What the Sentinels report about the master.

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_core::Moment;

use crate::config::Address;

/// A master as one Sentinel knows it. If two Sentinels disagree, the greater value is right: generations are compared
/// first, and then epochs.
#[derive(Clone, PartialEq, Eq, Debug, PartialOrd, Ord)]
pub(crate) struct Master {
    /// How many times an operator has registered another server under the master's name since this client connected.
    /// Epochs start over when that happens, so they are comparable only within one generation.
    pub(crate) generation: u64,
    /// The Sentinels' `config-epoch`, which increases with each failover.
    pub(crate) epoch: u64,
    pub(crate) address: Address,
}

/// One answer of a Sentinel.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) master: Master,
    /// When the request was sent.
    pub(crate) asked: Moment,
    /// How many Sentinels this Sentinel knows, including itself.
    pub(crate) sentinels: usize,
    /// How many of those it can reach. `None` if the user may not run `SENTINEL CKQUORUM`.
    pub(crate) usable: Option<usize>,
    /// How many replicas of the master this Sentinel knows.
    pub(crate) replicas: usize,
    /// Their addresses, and for how long each has not been following the master. `None` unless the Sentinel was asked for
    /// them, and the user may run `SENTINEL REPLICAS`.
    pub(crate) listed: Option<Vec<(String, Duration)>>,
    /// The time since this Sentinel last heard from the master.
    pub(crate) silence: Duration,
    /// After how much silence it considers the master down.
    pub(crate) down_after: Duration,
    /// Whether this Sentinel is about to replace that master.
    pub(crate) is_failing_over: bool,
    /// Whether the connection to this Sentinel is still open.
    pub(crate) is_connected: bool,
}

#[cfg(test)]
impl Report {
    /// The report of one of three Sentinels.
    pub(crate) fn example(master: Master) -> Self {
        Self {
            master,
            asked: Moment::BOOT,
            sentinels: 3,
            usable: None,
            replicas: 0,
            listed: None,
            silence: Duration::ZERO,
            down_after: Duration::from_secs(5),
            is_failing_over: false,
            is_connected: true,
        }
    }
}

/// The latest report of each Sentinel of the URL.
pub(crate) type Reports = BTreeMap<Address, Report>;
