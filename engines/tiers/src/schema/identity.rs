//! An engine's identity: a random number in its move record. Unlike the engine's name, it is the same for all clients.

use std::fmt;

use leasehold_core::Env;
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Identity(pub(crate) String);

impl Identity {
    pub(crate) fn random(env: &Env) -> Self {
        Self(format!("{:016x}", env.rng.next() as u64))
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.escape_debug().fmt(f)
    }
}
