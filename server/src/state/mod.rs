//! The tables that a replica keeps in memory.

pub(crate) mod claim_id;
pub(crate) mod claims;
pub(crate) mod history;
pub(crate) mod jobs;
pub(crate) mod load;
pub(crate) mod metrics;
pub(crate) mod snapshot;
pub(crate) mod turns;
pub(crate) mod waiters;
