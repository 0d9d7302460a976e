//! The processes of one election, and the checks of their terms.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_core::client::rules::Rules;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Campaign, Client, Election, Env, Role, Term, Token};

use crate::check::{Rule, Verdict, Violation};
use crate::clock::SimClock;
use crate::dice::{Dice, SimRng};
use crate::executor::{Executor, NodeId, Step, nanos};
use crate::mutation::Mutation;
use crate::network::engine::SimEngine;
use crate::network::server::{Make, Server};
use crate::trace::Log;
use crate::world::plan::Plan;

/// A run with more steps than this has a busy loop.
const STEPS_MAX: u64 = 1_000_000;

enum Process {
    Down,
    Candidate(Arc<Campaign>),
    /// The latest role of its stream.
    Follower(Arc<Mutex<Role>>),
}

pub(super) struct Stage {
    pub(super) plan: Plan,
    pub(super) executor: Executor,
    pub(super) server: Server,
    /// Every term so far, in the order in which they began.
    pub(super) terms: Vec<(NodeId, Term)>,
    processes: Vec<Process>,
    seed: u64,
    mutation: Option<Mutation>,
    starts: u32,
    steps: u64,
}

impl Stage {
    /// The plan's engine and one node for each of its clocks, without processes. The election's TTL is the plan's unit.
    pub(super) fn new(plan: Plan, seed: u64, mutation: Option<Mutation>) -> Self {
        let executor = Executor::new(plan.clocks.len(), Dice::new(seed, 2));
        let clock = SimClock::new(executor.clone(), plan.engine_clocks[0].clone());
        let (make, faults) = (Make { mutation, ..Make::default() }, plan.faults.clone());
        let (log, verdict) = (Log::new(false), Verdict::default());
        let server = Server::new(&executor, &clock, faults, make, &log, &verdict, Dice::new(seed, 4));
        let processes = plan.clocks.iter().map(|_| Process::Down).collect();
        Self { plan, executor, server, terms: Vec::new(), processes, seed, mutation, starts: 0, steps: 0 }
    }

    /// Starts a client on a node.
    pub(super) fn client(&mut self, node: NodeId) -> Client {
        self.starts += 1;
        let engine = SimEngine::new(self.plan.info.clone(), self.server.clone(), node, self.starts);
        let clock = SimClock::new(self.executor.clone(), self.plan.clocks[node].clone());
        let rng = SimRng::new(Dice::new(self.seed, 100 + u64::from(self.starts)));
        let (client, driver) = Client::builder(engine)
            .env(Env { clock: Arc::new(clock), rng: Arc::new(rng) })
            .rules(self.mutation.map_or_else(Rules::default, Mutation::rules))
            .owner(&format!("n{node}"))
            .ttl(self.plan.unit)
            .build()
            .unwrap();
        // The driver is the node's first task, so after a crash no destructor can send a release.
        self.executor.spawn(node, driver.run());
        client
    }

    fn election(&mut self, node: NodeId) -> Election {
        self.client(node).election("e").unwrap()
    }

    /// Starts a campaign whose stream is never polled.
    pub(super) fn start_candidate(&mut self, node: NodeId) {
        let (campaign, task) = self.election(node).build_campaign(&format!("address {node}")).unwrap();
        self.executor.spawn(node, task);
        self.processes[node] = Process::Candidate(Arc::new(campaign));
    }

    pub(super) fn start_follower(&mut self, node: NodeId) {
        let (mut roles, latest) = (self.election(node).follow(), Arc::new(Mutex::new(Role::Follower(None))));
        self.processes[node] = Process::Follower(Arc::clone(&latest));
        self.executor.spawn(node, async move {
            while let Some(role) = roles.next().await {
                *latest.lock().unpoisoned() = role.unwrap();
            }
        });
    }

    pub(super) fn crash(&mut self, node: NodeId) {
        self.executor.kill(node);
        self.processes[node] = Process::Down;
    }

    pub(super) fn resign(&self, node: NodeId) {
        if let Process::Candidate(campaign) = &self.processes[node] {
            let campaign = Arc::clone(campaign);
            self.executor.spawn(node, async move { drop(campaign.resign().await) });
        }
    }

    pub(super) fn stand(&self, node: NodeId) {
        if let Process::Candidate(campaign) = &self.processes[node] {
            campaign.stand();
        }
    }

    /// The role of a node's process; `None` if it is down.
    pub(super) fn role(&self, node: NodeId) -> Option<Role> {
        match &self.processes[node] {
            Process::Down => None,
            Process::Candidate(campaign) => Some(campaign.role()),
            Process::Follower(latest) => Some(latest.lock().unpoisoned().clone()),
        }
    }

    /// The term that a node considers current.
    pub(super) fn known_term(&self, node: NodeId) -> Option<Token> {
        self.role(node)?.term()
    }

    /// The node that leads now, and its term.
    pub(super) fn leader(&self) -> Option<(NodeId, Token)> {
        self.terms.last().filter(|(_, term)| term.is_current()).map(|(node, term)| (*node, term.token()))
    }

    /// Runs until `done`, for at most `span`. Returns whether it was done.
    pub(super) fn run_until(
        &mut self,
        span: Duration,
        done: impl Fn(&Self) -> bool,
    ) -> Result<bool, Violation> {
        let end = self.executor.now() + nanos(span);
        while !done(self) {
            self.steps += 1;
            if self.steps > STEPS_MAX {
                return Err(Violation::new(Rule::NoSurprise, "a task is in a busy loop"));
            }
            match self.executor.step(end) {
                Step::Polled(node) => self.check_new_term(node)?,
                Step::Event => {}
                Step::Idle => return Ok(done(self)),
            }
        }
        Ok(true)
    }

    pub(super) fn run_for(&mut self, span: Duration) -> Result<(), Violation> {
        self.run_until(span, |_| false).map(drop)
    }

    /// An overlap can begin only when a term does. The check covers whole leases, including the grace period after a leader has
    /// stepped down. Each lease reads its node's clock at this true time, even if the node is paused.
    fn check_new_term(&mut self, node: NodeId) -> Result<(), Violation> {
        let Some(Role::Leader(term)) = self.role(node) else { return Ok(()) };
        if self.terms.iter().any(|(_, earlier)| earlier.id() == term.id()) {
            return Ok(());
        }
        for (other, earlier) in &self.terms {
            let rule = match earlier.is_valid() {
                true => Rule::Exclusion,
                false if earlier.token() >= term.token() => Rule::TokenOrder,
                false => continue,
            };
            let what = format!("n{node} leads with {:?} after n{other} with {:?}", *term, **earlier);
            return Err(Violation::at(self.executor.now(), rule, what));
        }
        self.terms.push((node, term));
        Ok(())
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        // Tasks and timers refer to the executor that owns them.
        self.executor.clear();
    }
}
