//! Spans and logs for leasehold's distributed locks, through tracing.
