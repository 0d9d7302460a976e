//! The rollout: for each step, every client is restarted with that step's configuration.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::sync::Unpoisoned;
use leasehold_tiers::Phase;

use super::Mistake;
use super::fleet::Fleet;
use super::migration::{cuts_over_to_shards, phase};
use crate::check::{Rule, Violation};
use crate::dice::Dice;
use crate::executor::{NodeId, nanos};
use crate::trace::{Event, Speaker};

/// Without faults, a step must have served its clients after this many TTLs and [`EXPIRY`].
const TTLS: u32 = 100;
/// Time for the routing engine's own claims of killed clients to expire.
const EXPIRY: Duration = Duration::from_secs(120);

pub(super) async fn run(fleet: Arc<Fleet>) {
    let dice = &mut Dice::new(fleet.seed, 8);
    let skips_both = matches!(fleet.mistake, Some(Mistake::SkipBoth | Mistake::SkipBothUndetected));
    for (step, config) in fleet.steps.iter().enumerate() {
        if skips_both && phase(config) == Some(Phase::Both) {
            continue;
        }
        let is_explicit = fleet.mistake.is_none() && phase(config) == Some(Phase::New) && dice.per_mille(500);
        if is_explicit {
            cut_over(&fleet, step - 1, dice).await;
        }
        fleet.trace(&Event::Says(Speaker::World, format!("rolls out step {step}: {:?}", phase(config))));
        let mut nodes: Vec<NodeId> = (0..fleet.plan.tasks.len()).collect();
        while !nodes.is_empty() {
            let node = nodes.swap_remove(dice.below(nodes.len() as u64) as usize);
            restart(&fleet, node, step, dice).await;
        }
        // Some rollouts continue after one grant. Only an implicit cut-over to shards needs more: each must have been used.
        let everywhere = dice.per_mille(500)
            || cuts_over_to_shards(config) && !is_explicit
            || step + 1 == fleet.steps.len();
        await_service(&fleet, step, everywhere).await;
        if fleet.mistake == Some(Mistake::LoseOffset) && phase(config) == Some(Phase::New) {
            fleet.stores.iter().for_each(|store| *store.setting.lock().unpoisoned() = None);
        }
    }
    fleet.state().finished = true;
}

/// Repeats the cut-over until it succeeds, as an operator repeats `leasehold move --cut-over`.
async fn cut_over(fleet: &Arc<Fleet>, step: usize, dice: &mut Dice) {
    let plan = &fleet.plan;
    let deadline = fleet.executor.now().max(plan.heal_at) + nanos(plan.unit * TTLS + EXPIRY);
    while fleet.cut_over(dice.below(plan.tasks.len() as u64) as NodeId, step, dice.below(u64::MAX)).await
        != Ok(true)
    {
        if fleet.executor.now() > deadline {
            let violation = Violation::at(
                fleet.executor.now(),
                Rule::Liveness,
                "the cut-over does not succeed".to_owned(),
            );
            return fleet.verdict.violated(violation);
        }
        fleet.executor.sleep(plan.unit).await;
    }
}

/// Restarts a client, with or without a shutdown.
async fn restart(fleet: &Arc<Fleet>, node: NodeId, step: usize, dice: &mut Dice) {
    let unit = fleet.plan.unit;
    fleet.state().nodes[node].step = step;
    if dice.per_mille(700) {
        fleet.shut_down(node);
        fleet.executor.sleep(unit / 5).await;
    }
    fleet.stop(node);
    fleet.start(node);
    fleet.executor.sleep(dice.span(unit / 20, unit * 2)).await;
}

/// Waits for one grant, or with `everywhere` for a grant on every node and on every lock.
async fn await_service(fleet: &Fleet, step: usize, everywhere: bool) {
    let plan = &fleet.plan;
    let wanted = if everywhere { (plan.tasks.len(), fleet.locks.len()) } else { (1, 1) };
    let deadline = fleet.executor.now().max(plan.heal_at) + nanos(plan.unit * TTLS + EXPIRY);
    fleet.state().served.clear();
    loop {
        fleet.executor.sleep(plan.unit / 4).await;
        let (nodes, locks): (BTreeSet<_>, BTreeSet<_>) = fleet.state().served.iter().copied().unzip();
        if nodes.len() >= wanted.0 && locks.len() >= wanted.1 {
            return;
        }
        if fleet.executor.now() > deadline {
            let what = format!("step {step} has served only the nodes {nodes:?} and the locks {locks:?}");
            return fleet.verdict.violated(Violation::at(fleet.executor.now(), Rule::Liveness, what));
        }
    }
}
