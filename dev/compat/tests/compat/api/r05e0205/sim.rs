//! What 05e0205 added to `leasehold-sim`.

use std::fmt::Debug;

use leasehold_core::Result;
use leasehold_sim::check::Violation;
use leasehold_sim::crowd::{Report, Trouble};
use leasehold_sim::moves::{Migration, Mistake};
use leasehold_sim::world::Report as WorldReport;
use leasehold_tiers::Config;

use super::AutoTraits;

// leasehold_sim::crowd

functions!(leasehold_sim::crowd {
    fn run(seed: u64, window: usize) -> Result<Report, Violation>;
});

fields!(Report { clients: usize, tasks: usize, trouble: Trouble, before: f64, during: f64, after: f64 });
implements!(Report: Clone + PartialEq + Debug + AutoTraits);

variants!(Trouble { Stall, Flood, Timeouts });
implements!(Trouble: Clone + Copy + PartialEq + Eq + Debug + AutoTraits);

// leasehold_sim::moves

functions!(leasehold_sim::moves {
    fn run(seed: u64, mistake: Option<Mistake>, keep_trace: bool) -> WorldReport;
});

variants!(Migration { ToLowerTokens, ToHigherTokens, AddShard, RemoveShard, ThereAndBack });
implements!(Migration: Clone + Copy + PartialEq + Eq + Debug + AutoTraits);
methods!(Migration {
    fn of(seed: u64) -> Migration;
    fn steps(self) -> Vec<Config>;
    fn locks(self) -> Vec<String>;
});

variants!(Mistake { SkipBoth, SkipBothUndetected, LoseOffset });
implements!(Mistake: Clone + Copy + PartialEq + Eq + Debug + AutoTraits);
