//! Bookkeeping for an operation that is sent several times.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use crate::{Env, Error, Outcome};

/// Tracks the outcomes of the attempts of one operation. An attempt may be dropped in flight, so it is counted when it
/// starts.
#[derive(Debug, Default)]
pub struct Attempts {
    /// How many attempts were started and have no known outcome.
    unsettled: AtomicU32,
    /// How many attempts the server has answered with a transient error.
    refused: AtomicU32,
    refused_max: Option<u32>,
    is_stopped: AtomicBool,
}

impl Attempts {
    /// Attempts that are [used up](Self::are_used_up) after this many transient errors from the server.
    pub fn refused_at_most(times: u32) -> Self {
        Self { refused_max: Some(times), ..Self::default() }
    }

    /// Notes that an attempt is about to be sent.
    pub fn start(&self) {
        self.unsettled.fetch_add(1, Relaxed);
    }

    /// Notes that the outcome of a started attempt is known.
    pub fn settle(&self) {
        self.unsettled.fetch_sub(1, Relaxed);
    }

    /// Notes that the server has answered with a transient error.
    pub fn count_refusal(&self) {
        self.refused.fetch_add(1, Relaxed);
    }

    /// Notes a failure that a retry would only repeat.
    pub fn stop(&self) {
        self.is_stopped.store(true, Relaxed);
    }

    /// Whether the caller should get the last error instead of another attempt.
    pub fn are_used_up(&self) -> bool {
        self.is_stopped.load(Relaxed) || self.refused_max.is_some_and(|max| self.refused.load(Relaxed) >= max)
    }

    /// Whether the outcome of every attempt is known.
    #[doc(hidden)]
    pub fn are_settled(&self) -> bool {
        self.unsettled.load(Relaxed) == 0
    }

    /// Sets the error's outcome to unknown if any attempt is unsettled, because that attempt may have been applied even
    /// though another one was rejected.
    pub fn with_outcome(&self, error: Error) -> Error {
        if self.are_settled() { error } else { error.with_outcome(Outcome::Unknown) }
    }
}

/// A random delay of at most `max`, so that clients that failed together do not retry together.
pub fn jitter(env: &Env, max: Duration) -> Duration {
    max.mul_f64(f64::from(env.rng.next() as u16) / f64::from(u16::MAX))
}
