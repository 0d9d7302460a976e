//! The few decisions on which the client's safety rests, as function pointers.
//!
//! They are replaceable so that the simulator can break each one on purpose, and show that it detects the fault.
//! Applications must not change them.

use std::time::Duration;

use crate::clock::{Moment, nanos};

/// The allowance for drift between a client's clock and the engine's, in thousandths of the TTL.
pub const DRIFT_PER_MILLE: u64 = 2;
/// A fixed allowance for reading and rounding clocks, in addition to [`DRIFT_PER_MILLE`].
pub const DRIFT_REST: Duration = Duration::from_millis(2);

/// The margin for clock drift that a holder subtracts from this TTL.
pub fn drift(ttl: Duration) -> Duration {
    Duration::from_nanos(drift_nanos(nanos(ttl)))
}

const fn drift_nanos(ttl: u64) -> u64 {
    ttl / 1000 * DRIFT_PER_MILLE + nanos(DRIFT_REST)
}

/// The client's safety decisions. Only `Rules::default()` is correct; the simulator substitutes faulty ones.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    /// The deadline of a claim, given when the request was sent and when its answer came.
    pub deadline: fn(sent: Moment, received: Moment, ttl: Duration) -> Moment,
    /// Whether a guard may be handed out, or a renewal counted, at `now`.
    pub in_time: fn(now: Moment, deadline: Moment) -> bool,
    /// The deadline of a hold that starts as soon as the engine notifies the waiter of its grant (a `Held` hint), without a
    /// further round trip. `None` if the client must ask the engine first.
    pub hint_starts: fn(now: Moment, deadline: Moment, granted: Duration) -> Option<Moment>,
    /// The delay until a waiter's next poll, given the waiter's renewal interval `pace`, and `look_again`, the time after which
    /// the engine says that a claim ahead of it can expire.
    pub look: fn(look_again: Duration, pace: Duration) -> Duration,
    /// Whether a claim is withdrawn when its caller abandons it.
    pub leaves: fn() -> bool,
}

impl Default for Rules {
    fn default() -> Self {
        Self {
            // Count from when the request was sent. The engine counts from when it received the request, which is later. The
            // answer's arrival time is no safe start, because the answer may have been delayed.
            deadline: |sent, _received, ttl| {
                let ttl = nanos(ttl);
                sent.plus(ttl.saturating_sub(drift_nanos(ttl)))
            },
            in_time: |now, deadline| now < deadline,
            // The notification of a grant does not extend the lease, so the deadline is still that of the last answer. The hold
            // starts only if at least half of the granted TTL is left.
            hint_starts: |now, deadline, granted| {
                (now < deadline && deadline.nanos_since(now).saturating_mul(2) >= nanos(granted))
                    .then_some(deadline)
            },
            look: |look_again, pace| look_again.max(Duration::from_millis(1)).min(pace),
            leaves: || true,
        }
    }
}
