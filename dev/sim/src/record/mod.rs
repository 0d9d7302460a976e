//! Worlds in which each client has its own [`RecordEngine`], and all share one table in memory.
//!
//! The tasks, the faults of the network and of the nodes, and the checks of guards, tokens and the fence are those of the
//! [`world`]. Expiry is measured by the clients' clocks here, so they are within the drift bound of each other.

mod network;
mod store;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use leasehold_core::kit::Work;
use leasehold_core::kit::record::memory::{MemoryStore, Table};
use leasehold_core::kit::record::{self, Options, RecordEngine};
use leasehold_core::{Engine, Env};
use tokio::sync::mpsc;

use crate::dice::{Dice, SimRng};
use crate::executor::NodeId;
use crate::world::plan::Plan;
use crate::world::{self, Report, World};
use network::Link;
pub use store::Defect;
use store::SimStore;

/// Runs a seed.
pub fn run(seed: u64, defect: Option<Defect>, keep_trace: bool) -> Report {
    let mut plan = Plan::draw_record(seed);
    let mut info = record::info("record");
    (info.ttl_min, info.batch_max, info.window) = (plan.info.ttl_min, plan.info.batch_max, plan.info.window);
    plan.info = info;
    let dice = &mut Dice::new(seed, 9);
    let mut records = Records {
        table: Table::default(),
        defect,
        options: Options::new(dice.span(plan.unit / 50, plan.unit / 5), plan.unit),
        attempts_max: dice.between(1, 3) as u32,
        can_enter: dice.per_mille(500),
        returns_current: dice.per_mille(500),
    };
    if dice.per_mille(500) {
        records.options.write_spacing = plan.unit / 10;
    }
    world::run_world(&World::new(plan, seed, None, Some(records), keep_trace))
}

/// The table of a world, and how its clients use it.
pub(crate) struct Records {
    table: Table,
    defect: Option<Defect>,
    options: Options,
    attempts_max: u32,
    can_enter: bool,
    returns_current: bool,
}

impl Records {
    /// Opens an engine for a node's process. The future runs its writes, and ends once the engine is dropped and they are done.
    pub(crate) fn open(&self, world: &World, node: NodeId, life: u32) -> (Arc<dyn Engine>, Work<()>) {
        let dice = |part: u64| Dice::new(world.seed, part + node as u64 * 1000 + u64::from(life));
        let Self { attempts_max, can_enter, returns_current, .. } = *self;
        let network = Link::new(&world.executor, &world.plan.faults, dice(600_000));
        let inner =
            MemoryStore { table: self.table.clone(), network, attempts_max, can_enter, returns_current };
        let store = SimStore {
            inner,
            defect: self.defect,
            node,
            executor: world.executor.clone(),
            log: world.log.clone(),
        };
        let env =
            Env { clock: Arc::new(world.clocks[node].clone()), rng: Arc::new(SimRng::new(dice(700_000))) };
        let (sender, mut receiver) = mpsc::unbounded_channel();
        // After a crash there is no receiver, so the guards that the crash drops release nothing.
        let spawn = move |work| drop(sender.send(work));
        let engine = RecordEngine::with_spawner(store, world.plan.info.clone(), self.options, env, spawn);
        let writes = stream::poll_fn(move |cx| receiver.poll_recv(cx)).for_each_concurrent(None, |work| work);
        (Arc::new(engine), Box::pin(writes))
    }

    /// How much longer than in other worlds it may take until all tasks are served. A client starts to count a dead claim's TTL
    /// when it first reads the lock, and each task may have left an at-least hold that starts only then.
    pub(crate) fn delay(plan: &Plan) -> Duration {
        plan.unit * (plan.resources.len() + plan.tasks.iter().sum::<usize>()) as u32
    }
}
