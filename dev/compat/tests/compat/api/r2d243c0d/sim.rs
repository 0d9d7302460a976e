//! What 2d243c0d added to `leasehold-sim`.

use std::fmt::Debug;

use leasehold_sim::record::Defect;
use leasehold_sim::world::Report;

use super::AutoTraits;

// leasehold_sim::record

functions!(leasehold_sim::record {
    fn run(seed: u64, defect: Option<Defect>, keep_trace: bool) -> Report;
});

variants!(Defect { NoCondition, ConflictIsSuccess, EarlyTakeover, NoBeat });
implements!(Defect: Clone + Copy + PartialEq + Eq + Debug + AutoTraits);
