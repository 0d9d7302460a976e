//! What all connections of one engine share.

use std::sync::Arc;

use leasehold_core::{Env, Error, TOKEN_END};

use crate::connection::paths::Paths;
use crate::error;

/// The configuration shared by all connections of an engine.
#[derive(Debug)]
pub(crate) struct Context {
    pub paths: Arc<Paths>,
    pub env: Env,
    /// The [boot id](super::boot::id) of the clock that this engine reads.
    pub boot: String,
    /// Whether the file is in [service mode](crate::Config::for_service).
    pub service: bool,
}

impl Context {
    pub(super) fn fail(&self, cause: rusqlite::Error) -> Error {
        error::sqlite("open", &self.paths.path, cause)
    }

    /// The lower bound for new tokens: the wall clock in microseconds, so that tokens keep rising even if the file is
    /// lost. The bound is capped, so that a clock far in the future cannot exhaust the token range.
    pub(crate) fn token_floor(&self) -> u64 {
        self.env.clock.wall_micros().min(TOKEN_END / 2)
    }
}
