//! A slow server and its clients on simulated time, with correct clocks.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::client::Builder;
use leasehold_core::{Client, Env};

use super::server::{Cost, SlowServer};
use crate::clock::{Course, SimClock};
use crate::dice::{Dice, SimRng};
use crate::executor::{Executor, Step, nanos};

/// A `min_in_flight` at which a client holds no request back.
#[cfg(test)]
pub(super) const NO_BUDGET: usize = 1 << 16;

#[derive(Debug)]
pub(super) struct Stage {
    pub(super) executor: Executor,
    pub(super) server: SlowServer,
    env: Env,
}

impl Stage {
    pub(super) fn new(seed: u64, cost: Cost, window: usize) -> Self {
        let executor = Executor::new(1, Dice::new(seed, 2));
        let clock = SimClock::new(executor.clone(), Course::new(Duration::ZERO, 0, 0));
        let env = Env { clock: Arc::new(clock), rng: Arc::new(SimRng::new(Dice::new(seed, 3))) };
        Self { server: SlowServer::new(&executor, cost, window), executor, env }
    }

    pub(super) fn client(&self) -> Client {
        self.start(Client::builder(self.server.clone()))
    }

    pub(super) fn start(&self, builder: Builder) -> Client {
        let (client, driver) = builder.env(self.env.clone()).build().expect("no guarantee is required");
        self.spawn(driver.run());
        client
    }

    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.executor.spawn(0, task);
    }

    pub(super) fn run_for(&self, span: Duration) {
        let end = self.executor.now() + nanos(span);
        while self.executor.step(end) != Step::Idle {}
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        // Tasks and timers refer to the executor that owns them.
        self.executor.clear();
    }
}
