//! Pauses and crashes of clients, and restarts of engines, until the faults end.

use std::sync::Arc;

use super::fleet::Fleet;
use crate::dice::Dice;
use crate::executor::{NodeId, True, nanos};
use crate::trace::Event;

/// Injects the faults of the seed's plan at random times.
pub(super) async fn run(fleet: Arc<Fleet>) {
    let (harm, unit) = (&fleet.plan.harm, fleet.plan.unit);
    let total = harm.pause + harm.crash + harm.restart;
    let dice = &mut Dice::new(fleet.seed, 3);
    loop {
        fleet.executor.sleep(dice.span(harm.every, harm.every * 4)).await;
        if total == 0 || fleet.executor.now() >= fleet.plan.heal_at {
            return;
        }
        let node = dice.below(fleet.plan.tasks.len() as u64) as NodeId;
        let until = fleet.executor.now() + nanos(dice.span(unit / 20, unit * 2));
        match dice.below(total) {
            pick if pick < harm.pause => pause(&fleet, node, until),
            pick if pick < harm.pause + harm.crash => crash(&fleet, node, until),
            _ => restart(&fleet, dice.below(fleet.stores.len() as u64) as usize, until),
        }
    }
}

/// May pause or crash a client that is changing a setting. A fault at a random time would rarely hit the cut-over.
pub(super) fn disturb_cut_over(fleet: &Arc<Fleet>, node: NodeId) {
    let (plan, now) = (&fleet.plan, fleet.executor.now());
    let dice = &mut fleet.state().dice;
    if plan.is_calm() || now >= plan.heal_at || dice.per_mille(600) {
        return;
    }
    let at = now + dice.below(nanos(plan.faults.delay.1 * 3));
    let until = at + nanos(dice.span(plan.unit / 20, plan.unit * 20));
    let (fault, fleet) = (*dice.pick(&[pause, crash]), Arc::clone(fleet));
    fleet.executor.clone().at(at, move || fault(&fleet, node, until));
}

fn pause(fleet: &Arc<Fleet>, node: NodeId, until: True) {
    fleet.trace(&Event::Nemesis("pause", node));
    fleet.executor.pause(node);
    end_fault(fleet, until, move |fleet| {
        fleet.trace(&Event::Nemesis("resume", node));
        fleet.executor.resume(node);
    });
}

fn crash(fleet: &Arc<Fleet>, node: NodeId, until: True) {
    fleet.stop(node);
    end_fault(fleet, until, move |fleet| fleet.start(node));
}

fn restart(fleet: &Arc<Fleet>, store: usize, until: True) {
    fleet.trace(&Event::Nemesis("stop engine", store));
    fleet.stores[store].server.stop();
    end_fault(fleet, until, move |fleet| {
        fleet.trace(&Event::Nemesis("start engine", store));
        fleet.stores[store].server.start();
    });
}

fn end_fault(fleet: &Arc<Fleet>, at: True, end: impl FnOnce(&Arc<Fleet>) + Send + 'static) {
    let later = Arc::clone(fleet);
    fleet.executor.at(at.min(fleet.plan.heal_at), move || end(&later));
}
