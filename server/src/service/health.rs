//! What the service remembers about an engine's outages.

use std::sync::Mutex;
use std::time::Duration;

use leasehold::{Error, Moment};

const CAUSE_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The outage state of one *lane*, a set of lock names that depend on the same servers.
#[derive(Default)]
pub(super) struct Health(pub(super) Mutex<State>);

#[derive(Default)]
pub(super) struct State {
    /// `Some` during an outage, and `Some(true)` if a read has failed in it. This is tracked because a server may answer reads
    /// while it rejects claims, so a successful read does not always show that the outage is over.
    pub(super) outage: Option<bool>,
    pub(super) logged: Option<Cause>,
    /// When the latest outage began.
    pub(super) began: Option<Moment>,
    /// When the latest outage began or ended. The result of a request that was sent before this time says nothing about the
    /// engine's current state, and neither starts nor ends an outage.
    pub(super) changed: Option<Moment>,
}

/// The error that was logged last as the cause of an outage. The cause can change during an outage, as when a server comes back
/// with another password.
pub(super) struct Cause {
    pub(super) text: String,
    pub(super) at: Moment,
    /// The time until another cause may be logged. It doubles each time, because some error messages differ for each request and
    /// would flood the log.
    pub(super) pause: Duration,
}

impl Cause {
    /// Adopts the error as the new cause if its text differs and the pause is over. Returns whether the caller should log it.
    pub(super) fn update(&mut self, error: &Error, now: Moment) -> bool {
        let is_new = now.since(self.at) >= self.pause && error.to_string() != self.text;
        if is_new {
            *self = Self { text: error.to_string(), at: now, pause: (self.pause * 2).min(CAUSE_PAUSE_MAX) };
        }
        is_new
    }
}
