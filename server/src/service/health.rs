//! What the service remembers about an engine's outages.

use std::sync::Mutex;
use std::time::Duration;

use leasehold::{Error, Moment};

const CAUSE_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The health of one lane's engine.
#[derive(Default)]
pub(super) struct Health(pub(super) Mutex<State>);

#[derive(Default)]
pub(super) struct State {
    /// During an outage: whether a read has failed. A server may answer reads while it refuses claims.
    pub(super) outage: Option<bool>,
    pub(super) logged: Option<Cause>,
    pub(super) began: Option<Moment>,
    /// When the latest outage began or ended. Requests that were sent earlier prove nothing.
    pub(super) changed: Option<Moment>,
}

/// The cause that was logged last. It can change during an outage, as when a server comes back with another password.
pub(super) struct Cause {
    pub(super) text: String,
    pub(super) at: Moment,
    /// The time until another cause may be logged. It doubles, because some errors differ for each request.
    pub(super) pause: Duration,
}

impl Cause {
    /// Whether the error is to be logged as a new cause.
    pub(super) fn update(&mut self, error: &Error, now: Moment) -> bool {
        let is_new = now.since(self.at) >= self.pause && error.to_string() != self.text;
        if is_new {
            *self = Self { text: error.to_string(), at: now, pause: (self.pause * 2).min(CAUSE_PAUSE_MAX) };
        }
        is_new
    }
}
