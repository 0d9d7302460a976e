//! Metrics for leasehold's distributed locks, through the metrics facade.
