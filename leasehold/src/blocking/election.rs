//! Leader election for code without async.

use std::sync::Arc;

use leasehold_core as core;
use leasehold_core::Result;

use super::{Background, Client, Mutex};

/// A leader election; see [`leasehold::Election`](core::Election).
#[derive(Clone, Debug)]
pub struct Election {
    election: core::Election,
    runtime: Arc<Background>,
}

impl Client {
    /// An election; see [`leasehold::Client::election`](core::Client::election).
    ///
    /// # Errors
    /// The same as for the async API.
    pub fn election(&self, name: &str) -> Result<Election> {
        Ok(Election { election: self.client.election(name)?, runtime: Arc::clone(&self.runtime) })
    }
}

impl Election {
    /// Returns the mutex of a candidate with this address. The candidate leads while it holds the mutex.
    #[must_use = "a candidate leads once it locks this"]
    pub fn candidate(&self, address: &str) -> Mutex {
        Mutex { lock: self.election.candidate(address), runtime: Arc::clone(&self.runtime) }
    }

    /// Returns the current leader, if there is one.
    ///
    /// # Errors
    /// As [`leasehold::Election::leader`](core::Election::leader).
    pub fn leader(&self) -> Result<Option<core::Leader>> {
        self.runtime.block_on(self.election.leader())
    }

    /// Blocks until there is a leader whose token is not `after`. With `None`, any leader will do.
    ///
    /// # Errors
    /// As [`leasehold::Election::next_leader`](core::Election::next_leader).
    pub fn next_leader(&self, after: Option<core::Token>) -> Result<core::Leader> {
        self.runtime.block_on(self.election.next_leader(after))
    }
}
