//! x

use std::collections::BTreeMap;

use leasehold_core::Moment;

use crate::config::Address;

/// A master as one Sentinel knows it. Of two that disagree, the one with the later epoch is right.
#[derive(Clone, PartialEq, Eq, Debug, PartialOrd, Ord)]
pub(crate) struct Master {
    /// How often the name has been given to another master since this client connected. That restarts the
    /// epochs.
    pub(crate) reign: u64,
    pub(crate) epoch: u64,
    pub(crate) address: Address,
}

/// One answer of a Sentinel.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) master: Master,
    /// When the request was sent.
    pub(crate) asked: Moment,
    /// How many Sentinels it knows, itself included.
    pub(crate) sentinels: usize,
    /// How many of them it reaches; `None` if this user may not ask.
    pub(crate) usable: Option<usize>,
    /// How many replicas it knows.
    pub(crate) replicas: usize,
}

/// The latest report of each Sentinel of the URL.
pub(crate) type Reports = BTreeMap<Address, Report>;
