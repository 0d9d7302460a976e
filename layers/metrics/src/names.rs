//! The names, descriptions and buckets of the metrics.

use metrics::{Unit, describe_counter, describe_gauge, describe_histogram};

/// The histogram of waits.
pub const WAIT: &str = "leasehold_wait_duration_seconds";
/// The histogram of holds.
pub const HOLD: &str = "leasehold_hold_duration_seconds";
pub(crate) const REQUEST: &str = "leasehold_engine_request_duration_seconds";
pub(crate) const HOLDS: &str = "leasehold_holds";
pub(crate) const WAITERS: &str = "leasehold_waiters";
pub(crate) const OLDEST_HOLD: &str = "leasehold_oldest_hold_age_seconds";
pub(crate) const OLDEST_WAIT: &str = "leasehold_oldest_wait_age_seconds";
pub(crate) const LAST_TERM: &str = "leasehold_election_last_term_timestamp_seconds";
pub(crate) const IN_FLIGHT_LIMIT: &str = "leasehold_in_flight_limit";
pub(crate) const LEADER: &str = "leasehold_leader";
pub(crate) const LEADER_CHANGES: &str = "leasehold_election_leader_changes_total";
pub(crate) const ENGINE_FAILURES: &str = "leasehold_engine_failures_total";
pub(crate) const LAST_LOSS: &str = "leasehold_last_loss_timestamp_seconds";
/// The counter of renewals.
pub const RENEWALS: &str = "leasehold_renewals_total";
/// The counter of calls that failed because they were held back from an overloaded engine.
pub const OVERLOADED: &str = "leasehold_overloaded_total";
pub(crate) const AT_RISK: &str = "leasehold_at_risk_total";
/// The counter of lost holds.
pub const LOST: &str = "leasehold_lost_total";
pub(crate) const TOKEN_UNREAD: &str = "leasehold_token_unread_total";
pub(crate) const FENCE_REJECTED: &str = "leasehold_fence_rejected_total";

/// The name of each histogram with its bucket bounds, in seconds. The facade cannot set buckets, so pass these to the exporter: the
/// alert rules and the dashboard need them.
pub const BUCKETS: [(&str, &[f64]); 3] = [
    (WAIT, &[0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0]),
    (HOLD, &[0.01, 0.05, 0.1, 0.5, 1.0, 5.0, 10.0, 30.0, 60.0, 300.0, 900.0, 3600.0]),
    (REQUEST, &[0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0]),
];

/// Describes the metrics to the current recorder.
pub fn describe() {
    describe_histogram!(WAIT, Unit::Seconds, "Time from a call for a lock to its outcome.");
    describe_histogram!(HOLD, Unit::Seconds, "Time from acquiring a lock to its release or loss.");
    describe_histogram!(REQUEST, Unit::Seconds, "Time from sending a request to the engine to its reply.");
    describe_gauge!(HOLDS, "Locks that this process holds.");
    describe_gauge!(WAITERS, "Callers in this process that are queued for a lock.");
    describe_gauge!(
        IN_FLIGHT_LIMIT,
        "The most acquisitions that may be in flight, for free or for taken locks."
    );
    describe_gauge!(
        OLDEST_HOLD,
        "Age of this process's oldest hold since its start or last extension, without leaders."
    );
    describe_gauge!(OLDEST_WAIT, "Age of this process's oldest wait, or 0.");
    describe_gauge!(LAST_TERM, "When this process last began to lead, or 0.");
    describe_gauge!(LEADER, "1 while this process leads the election, else 0.");
    describe_gauge!(LAST_LOSS, "When this process last lost a lock, or 0.");
    describe_counter!(LEADER_CHANGES, "Terms that this process has begun as the leader.");
    describe_counter!(ENGINE_FAILURES, "Connection attempts and requests that the engine failed or denied.");
    describe_counter!(RENEWALS, "Attempts to renew a lease.");
    describe_counter!(AT_RISK, "Times that half of a lease passed without a renewal.");
    describe_counter!(OVERLOADED, "Calls that failed because they were held back from an overloaded engine.");
    describe_counter!(LOST, "Locks that ended before their release.");
    describe_counter!(TOKEN_UNREAD, "Fenced locks that were released although their token was never read.");
    describe_counter!(FENCE_REJECTED, "Stale tokens that a fence refused.");
}
