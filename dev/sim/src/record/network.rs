//! The network between one client and the table.

use std::sync::{Arc, Mutex};

use leasehold_core::kit::record::memory::Network;
use leasehold_core::sync::Unpoisoned;
use tokio::sync::oneshot;

use crate::dice::Dice;
use crate::executor::{Executor, nanos};
use crate::network::faults::Faults;

/// Delays, loses and duplicates requests, and delays and loses replies.
#[derive(Debug)]
pub(super) struct Link {
    executor: Executor,
    faults: Faults,
    dice: Mutex<Dice>,
}

impl Link {
    pub(super) fn new(executor: &Executor, faults: &Faults, dice: Dice) -> Self {
        Self { executor: executor.clone(), faults: faults.clone(), dice: Mutex::new(dice) }
    }
}

impl Network for Link {
    fn send<T: Send + 'static>(
        &self,
        request: impl Fn() -> T + Send + Sync + 'static,
    ) -> impl Future<Output = Option<T>> + Send {
        let Self { executor, faults, .. } = self;
        let (now, dice, request) = (executor.now(), &mut *self.dice.lock().unpoisoned(), Arc::new(request));
        let fate = faults.fate(now, dice);
        if let Some(delay) = fate.duplicate {
            let request = Arc::clone(&request);
            executor.at(faults.arrival(now, delay, dice), move || drop(request()));
        }
        let (sender, receiver) = oneshot::channel();
        if let Some(delay) = fate.request {
            let arrives = faults.arrival(now, delay, dice);
            let returns = fate.reply.map(|delay| faults.arrival(arrives, delay, dice));
            let later = executor.clone();
            executor.at(arrives, move || {
                let reply = request();
                if let Some(returns) = returns {
                    later.at(returns, move || drop(sender.send(reply)));
                }
            });
        }
        let timeout = fate.timeout.map_or(faults.until, |timeout| now + nanos(timeout));
        async move {
            tokio::select! {
                biased;
                Ok(reply) = receiver => Some(reply),
                () = executor.sleep_until(timeout) => None,
            }
        }
    }
}
