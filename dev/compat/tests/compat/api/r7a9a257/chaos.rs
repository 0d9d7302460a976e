//! The public API of `leasehold-chaos` at 7a9a257.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use leasehold_chaos::{Chaos, Plan};
use leasehold_core::{Engine, Env};

use super::AutoTraits;

// leasehold_chaos

implements!(Chaos: Engine + Debug + Send + Sync + Unpin);
methods!(Chaos {
    fn new(inner: Arc<dyn Engine>, env: Env, plan: Plan) -> Chaos;
});

fields!(Plan {
    seed: u64,
    delayed: u16,
    delay_max: Duration,
    request_lost: u16,
    reply_lost: u16,
    doubled: u16,
    doubled_late: u16,
    double_max: Duration,
    hint_lost: u16,
    hint_doubled: u16
});
implements!(Plan: Clone + Copy + Debug + PartialEq + Eq + AutoTraits);
methods!(Plan {
    const fn seeded(seed: u64) -> Plan;
    const fn calm(seed: u64) -> Plan;
});
