//! The engines and the client processes of one run.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};

use futures_util::future::join_all;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Client, Env};
use leasehold_tiers::{Config, RouteMove};
use tokio::sync::{Notify, oneshot};

use super::network::{Process, Store};
use super::{Migration, Mistake, detours, load};
use crate::check::Verdict;
use crate::clock::SimClock;
use crate::dice::{Dice, SimRng};
use crate::executor::{Executor, NodeId};
use crate::network::server::{Make, Server};
use crate::trace::{CallId, Ear, Event, Log};
use crate::world::plan::Plan;
use crate::world::watch::Watch;

pub(super) struct Fleet {
    pub(super) seed: u64,
    pub(super) plan: Plan,
    pub(super) mistake: Option<Mistake>,
    pub(super) steps: Vec<Config>,
    pub(super) locks: Vec<String>,
    pub(super) executor: Executor,
    pub(super) stores: Vec<Store>,
    pub(super) watch: Watch,
    pub(super) log: Log,
    pub(super) verdict: Verdict,
    clocks: Arc<[SimClock]>,
    state: Mutex<State>,
}

pub(super) struct State {
    pub(super) nodes: Vec<Node>,
    /// The node and the lock of each grant since the operator last cleared this.
    pub(super) served: BTreeSet<(NodeId, usize)>,
    pub(super) calls: CallId,
    pub(super) dice: Dice,
    pub(super) finished: bool,
}

#[derive(Default)]
pub(super) struct Node {
    /// The step that its next process starts with.
    pub(super) step: usize,
    /// The number of its running process, or else of its next one.
    pub(super) life: u32,
    /// The signal for its running process to shut down.
    terminate: Option<Arc<Notify>>,
}

impl Fleet {
    pub(super) fn new(
        seed: u64,
        plan: Plan,
        migration: Migration,
        mistake: Option<Mistake>,
        keep_trace: bool,
    ) -> Arc<Self> {
        let (log, verdict) = (Log::new(keep_trace), Verdict::default());
        let executor = Executor::new(plan.tasks.len() + 1, Dice::new(seed, 2));
        let clocks: Arc<[SimClock]> =
            plan.clocks.iter().map(|course| SimClock::new(executor.clone(), course.clone())).collect();
        let mut dice = Dice::new(seed, 4);
        let stores = (0..).zip(migration.first_tokens(&mut dice)).map(|(nth, first_token)| {
            // A server's tokens start at its wall clock.
            let mut course = plan.engine_clocks[0].clone();
            course.true_wall(first_token);
            let clock = SimClock::new(executor.clone(), course);
            let (make, dice) = (Make { nth, ..Make::default() }, Dice::new(seed, 50 + nth));
            let server = Server::new(&executor, &clock, plan.faults.clone(), make, &log, &verdict, dice);
            Store { server, setting: Mutex::default() }
        });
        let stores = stores.collect();
        let nodes = plan.tasks.iter().map(|_| Node::default()).collect();
        Arc::new(Self {
            watch: Watch::new(&executor, Arc::clone(&clocks), &verdict, &plan),
            state: Mutex::new(State { nodes, served: BTreeSet::new(), calls: 0, dice, finished: false }),
            steps: match mistake {
                None => detours::add(migration.steps(), &mut Dice::new(seed, 9)),
                Some(_) => migration.steps(),
            },
            locks: migration.locks(),
            seed,
            plan,
            mistake,
            executor,
            stores,
            log,
            verdict,
            clocks,
        })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }

    pub(super) fn trace(&self, event: &Event) {
        self.log.add(self.executor.now(), event);
    }

    /// Starts a node's process, unless it runs.
    pub(super) fn start(self: &Arc<Self>, node: NodeId) {
        let (step, life) = match &self.state().nodes[node] {
            Node { terminate: None, step, life } => (*step, *life),
            Node { .. } => return,
        };
        self.trace(&Event::Does(node, "starts"));
        let dice = |part| Dice::new(self.seed, 1000 + (node as u64 * 1000 + u64::from(life)) * 100 + part);
        let env = Env { clock: Arc::new(self.clocks[node].clone()), rng: Arc::new(SimRng::new(dice(99))) };
        let process = Arc::new(Process { fleet: Arc::clone(self), node, life });
        let engine = leasehold_tiers::open(self.steps[step].clone(), process, env.clone());
        let (client, driver) = Client::builder_dyn(engine.expect("the configuration is valid"))
            .env(env)
            .owner(&format!("n{node}"))
            .observer(Arc::new(Ear { node, executor: self.executor.clone(), log: self.log.clone() }))
            .build()
            .expect("no guarantee is required");
        self.executor.spawn(node, driver.run());
        let task = |nth| load::run(Arc::clone(self), client.clone(), node, dice(nth as u64));
        let tasks = join_all((0..self.plan.tasks[node]).map(task));
        let (terminate, fleet) = (Arc::new(Notify::new()), Arc::clone(self));
        self.state().nodes[node].terminate = Some(Arc::clone(&terminate));
        self.executor.spawn(node, async move {
            tokio::select! {
                biased;
                () = terminate.notified() => fleet.trace(&Event::Does(node, "shuts down")),
                _ = tasks => {}
            }
            // What it cannot release expires.
            drop(client.shutdown(fleet.plan.unit).await);
        });
    }

    /// Starts the cut-over of a step in a node's process, so that it shares that process's faults. The receiver gets its result.
    pub(super) fn cut_over(
        self: &Arc<Self>,
        node: NodeId,
        step: usize,
        seed: u64,
    ) -> oneshot::Receiver<bool> {
        let rng = Arc::new(SimRng::new(Dice::new(seed, 0)));
        let env = Env { clock: Arc::new(self.clocks[node].clone()), rng };
        let process =
            Arc::new(Process { fleet: Arc::clone(self), node, life: self.state().nodes[node].life });
        let moves = RouteMove::all(&self.steps[step], process, env).expect("the configuration is valid");
        let (report, result) = oneshot::channel();
        if self.state().nodes[node].terminate.is_some() {
            self.trace(&Event::Does(node, "cuts over"));
            self.executor.spawn(node, async move { _ = report.send(moves[0].cut_over().await.is_ok()) });
        }
        result
    }

    /// Has a node's process cancel its tasks and shut its client down.
    pub(super) fn shut_down(&self, node: NodeId) {
        if let Some(terminate) = &self.state().nodes[node].terminate {
            terminate.notify_one();
        }
    }

    /// Kills a node's process, if it runs.
    pub(super) fn stop(&self, node: NodeId) {
        let mut state = self.state();
        if state.nodes[node].terminate.take().is_some() {
            state.nodes[node].life += 1;
            drop(state);
            self.trace(&Event::Does(node, "is killed"));
            self.executor.kill(node);
        }
    }

    pub(super) fn stop_all(&self) {
        (0..self.plan.tasks.len()).for_each(|node| self.stop(node));
    }
}
