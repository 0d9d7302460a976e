//! Logs each outage of an engine once with its cause and once when it ends, and reports a failed reconnection as an outage.

use std::sync::Mutex;
use std::time::Duration;

use leasehold::{ClockKind, Error, ErrorKind, Moment, Name, Page, Query, Result};
use leasehold_core::kit::outage::may_pass;
use log::Level;

use crate::service::{Service, lock};

/// The shortest time between the starts of two logged outages, so that an engine that fails some requests cannot flood the log.
const SPACING: Duration = Duration::from_secs(5);

/// A kind of request to the engine.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verb {
    Join,
    Refresh,
    Leave,
    Read,
    /// A read of many locks, which may need more permissions than locking does.
    Scan,
}

impl Verb {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Join => "join",
            Self::Refresh => "refresh",
            Self::Leave => "leave",
            Self::Read | Self::Scan => "inspect",
        }
    }

    fn is_read(self) -> bool {
        matches!(self, Self::Read | Self::Scan)
    }
}

/// The health of one lane's engine.
#[derive(Default)]
pub(crate) struct Health(Mutex<State>);

#[derive(Default)]
struct State {
    /// During an outage: whether a read has failed. A server may answer reads while it refuses claims.
    outage: Option<bool>,
    began: Option<Moment>,
    /// When the latest outage began or ended. Requests that were sent earlier prove nothing.
    changed: Option<Moment>,
}

impl Service {
    /// Reads locks from the engine.
    pub(crate) async fn inspect(&self, query: Query) -> Result<Page> {
        let (sent, name) = (self.env.now(), query.first());
        let verb = if name.is_some() { Verb::Read } else { Verb::Scan };
        let page = self.in_time("inspect", self.engine.inspect(query)).await.and_then(|page| page);
        page.inspect(|_| self.record_answer(name.as_ref(), verb, sent))
            .map_err(|error| self.record_failure(name.as_ref(), verb, sent, error))
    }

    /// Records that the engine has answered a request that was sent at `sent`.
    pub(crate) fn record_answer(&self, name: Option<&Name>, verb: Verb, sent: Moment) {
        let Some((health, target)) = self.health_of(name) else { return };
        let mut state = lock(&health.0);
        let Some(reads_failed) = state.outage else { return };
        // An engine with sessions can renew a claim without asking its server, and its reads need a working cluster.
        let has_sessions = target.info().clock == ClockKind::Session;
        let is_proof = match verb {
            Verb::Join => true,
            Verb::Refresh => !has_sessions,
            Verb::Leave => false,
            Verb::Read | Verb::Scan => reads_failed || has_sessions,
        };
        if is_proof && Some(sent) >= state.changed {
            (state.outage, state.changed) = (None, Some(self.env.now()));
            let route = target.route.map(|route| format!(" of the route `{}`", route.pattern));
            self.log(Level::Info, &format!("the engine{} is reachable again", route.unwrap_or_default()));
        }
    }

    /// Records that a request has failed, and returns the error for its client.
    pub(crate) fn record_failure(
        &self,
        name: Option<&Name>,
        verb: Verb,
        sent: Moment,
        error: Error,
    ) -> Error {
        let Some((health, target)) = self.health_of(name) else { return error };
        let has_worked = target.route.as_ref().is_none_or(|route| route.connected);
        let is_reconnection = has_worked && matches!(error.operation(), "connect" | "log in");
        let error = if is_reconnection && !error.is_transient() && may_pass(&error, target.info()) {
            Error::new(ErrorKind::Unavailable, error.operation(), error.to_string())
                .with_outcome(error.outcome())
        } else {
            error
        };
        let is_outage = match error.kind() {
            ErrorKind::Unavailable => true,
            ErrorKind::Denied | ErrorKind::Corrupt | ErrorKind::Unexpected => verb != Verb::Scan,
            _ => false,
        };
        let (mut state, now) = (lock(&health.0), self.env.now());
        if let Some(reads_failed) = &mut state.outage {
            *reads_failed |= is_outage && verb.is_read();
        } else if is_outage
            && Some(sent) >= state.changed
            && state.began.is_none_or(|began| now.since(began) >= SPACING)
        {
            *state = State { outage: Some(verb.is_read()), began: Some(now), changed: Some(now) };
            self.log(Level::Warn, &format!("the engine has failed: {error}; retrying with each request"));
        }
        error
    }
}
