//! A route moves to other engines under load, with the real client and the real routing engine.
//!
//! An operator restarts the clients one by one through the [steps](Migration::steps) of a move, while their tasks take mutexes and
//! read-write locks. The network and the clocks have the faults of the seed's [`Plan`]. Clients crash and pause, also during the
//! cut-over, and engines restart. The operator also takes detours, and may cut over on request.
//! Holds must not overlap in true time, tokens must rise, and every step must serve its clients.

mod detours;
mod fleet;
mod load;
mod migration;
mod nemesis;
mod network;
mod operator;

use std::sync::Arc;
use std::time::Duration;

use crate::check::{Rule, Violation, exclusion, tokens};
use crate::dice::Dice;
use crate::executor::{Step, True, nanos};
use crate::world::Report;
use crate::world::plan::Plan;
use fleet::Fleet;
pub use migration::Migration;

/// A run with more steps than this has a task that spins.
const STEPS_MAX: u64 = 5_000_000;

/// A deliberate departure from the procedure.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mistake {
    /// The operator skips the phase `both`. The routing engine must refuse the newcomers.
    SkipBoth,
    /// The same, and clients cannot see each other's routes.
    SkipBothUndetected,
    /// The engines lose their settings after the cut-over.
    LoseOffset,
}

/// Runs a seed.
pub fn run(seed: u64, mistake: Option<Mistake>, keep_trace: bool) -> Report {
    let migration = Migration::of(seed);
    let mut plan = Plan::draw(seed);
    // The faults end during the rollout in some seeds, and after it in others.
    let restarts = (migration.steps().len() * plan.tasks.len()) as u64;
    plan.heal_at = nanos(plan.unit) * Dice::new(seed, 7).between(restarts / 2, restarts * 3);
    plan.faults.until = plan.heal_at;

    let fleet = Fleet::new(seed, plan, migration, mistake, keep_trace);
    let outside = fleet.plan.tasks.len();
    fleet.executor.spawn(outside, nemesis::run(Arc::clone(&fleet)));
    fleet.executor.spawn(outside, operator::run(Arc::clone(&fleet)));
    let outcome = run_to_end(&fleet);
    fleet.stop_all();
    let grants = fleet.watch.grants();
    let report = Report {
        violation: exclusion::check(&grants).and_then(|()| tokens::check(&grants)).and(outcome).err(),
        digest: fleet.log.digest(),
        grants: grants.len(),
        simulated: Duration::from_nanos(fleet.executor.now()),
        lines: fleet.log.take_lines(),
    };
    // Tasks and timers refer to the executor that owns them.
    fleet.executor.clear();
    report
}

fn run_to_end(fleet: &Fleet) -> Result<(), Violation> {
    for _ in 0..STEPS_MAX {
        if let Step::Polled(node) = fleet.executor.step(True::MAX) {
            if node < fleet.plan.tasks.len() {
                fleet.watch.look(node);
            }
            if let Some(violation) = fleet.verdict.get() {
                return Err(violation);
            }
            if fleet.state().finished {
                return Ok(());
            }
        }
    }
    Err(Violation::new(Rule::NoSurprise, format!("the run has not ended after {STEPS_MAX} steps")))
}
