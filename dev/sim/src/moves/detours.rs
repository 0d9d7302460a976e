//! What operators do besides the plain steps: they roll a move back and retry it, and they rename engines.

use leasehold_tiers::{Config, Phase, Placement};

use super::migration::phase;
use crate::dice::Dice;

/// The steps of a move with the detours of one seed.
pub(super) fn add(steps: Vec<Config>, dice: &mut Dice) -> Vec<Config> {
    let is_sharded =
        steps.iter().any(|step| matches!(&step.routes[0].placement, Placement::Global(all) if all.len() > 1));
    // The names of shards are part of the hash.
    let renames = !is_sharded && dice.per_mille(500);
    let mut all: Vec<Config> = Vec::new();
    for step in steps {
        if phase(&step) == Some(Phase::Both) && dice.per_mille(300) {
            let back = all.last().cloned();
            all.push(step.clone());
            all.extend(back);
        }
        all.push(step);
    }
    if renames {
        all.iter_mut()
            .for_each(|step| rename(step, *dice.pick(&[["old", "new"], ["new", "old"], ["x", "y"]])));
    }
    all
}

/// Gives the route's engine the first of these names, and the target of its move the second.
fn rename(step: &mut Config, names: [&str; 2]) {
    let (urls, route) = (std::mem::take(&mut step.engines), &mut step.routes[0]);
    let placements = [Some(&mut route.placement), route.moving.as_mut().map(|moving| &mut moving.to)];
    for (placement, name) in placements.into_iter().flatten().zip(names) {
        if let Placement::Global(engines) = placement {
            step.engines.insert(name.to_owned(), urls[&engines[0]].clone());
            engines[0] = name.to_owned();
        }
    }
}
