//! Publishes a campaign's role, together with any outage that prevents updates to it. Also logs the campaign's outages and
//! its end.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::watch;

use super::Leader;
use super::role::{Role, Status};
use crate::client::Client;
use crate::clock::Moment;
use crate::error::{Error, ErrorKind, Result};
use crate::name::Name;
use crate::sync::Unpoisoned;
use crate::util::outage::OutageLog;

/// An engine that keeps failing and recovering causes at most this many warnings in each period.
const WARNINGS_MAX: u32 = 12;
const WARNINGS_PERIOD: Duration = Duration::from_secs(60);

/// The constructor of a role other than the leader's: `Role::Follower` or `Role::Candidate`.
pub(super) type NonLeaderRole = fn(Option<Leader>) -> Role;

/// The errors that a campaign is retrying. There are two, because a server may answer reads while it refuses claims.
#[derive(Default)]
pub(super) struct Failures {
    /// Cleared when the engine accepts a claim.
    pub(super) claim: Option<Error>,
    /// Cleared when a read of the leader succeeds.
    pub(super) read: Option<Error>,
}

pub(super) struct Publisher {
    status: watch::Sender<Result<Status>>,
    failures: Mutex<Failures>,
    client: Client,
    name: Name,
    log: Mutex<Log>,
}

#[derive(Default)]
struct Log {
    outages: OutageLog,
    period_end: Moment,
    warnings: u32,
}

impl Publisher {
    pub(super) fn new(status: watch::Sender<Result<Status>>, client: Client, name: Name) -> Self {
        Self { status, failures: Mutex::default(), client, name, log: Mutex::default() }
    }

    /// The failures that the next role is published with.
    pub(super) fn failures(&self) -> MutexGuard<'_, Failures> {
        self.failures.lock().unpoisoned()
    }

    /// Publishes `role` with the leader that was seen last.
    pub(super) fn publish_known(&self, role: NonLeaderRole) {
        let leader = self.status.borrow().as_ref().ok().and_then(|status| status.role.leader());
        self.publish(role(leader));
    }

    pub(super) fn publish(&self, role: Role) {
        let failures = self.failures();
        let next = Status { role, outage: failures.claim.as_ref().or(failures.read.as_ref()).cloned() };
        drop(failures);
        if let Some(warning) = self.warning(next.outage.as_ref()) {
            self.client.shared().log_campaign(&warning, true);
        }
        self.status.send_if_modified(|status| {
            let is_same = status.as_ref().is_ok_and(|status| status.is_same(&next));
            *status = Ok(next);
            !is_same
        });
    }

    /// The warning to log if an outage has begun, changed or ended. A change that exceeds the rate limit is reported after a
    /// later poll, if it still applies then.
    fn warning(&self, outage: Option<&Error>) -> Option<String> {
        let (mut log, now) = (self.log.lock().unpoisoned(), self.client.clock().now());
        if now >= log.period_end {
            (log.period_end, log.warnings) = (now + WARNINGS_PERIOD, 0);
        }
        if log.warnings == WARNINGS_MAX || outage.is_some_and(|error| error.kind() == ErrorKind::Closed) {
            return None;
        }
        let change = log.outages.update(outage)?;
        log.warnings += 1;
        Some(format!("the campaign for `{}`: {change}", self.name))
    }

    /// Publishes the error that has ended the campaign.
    pub(super) fn fail(&self, error: Error) {
        let message = format!("the campaign for `{}` has ended: {}", self.name, error.report());
        self.client.shared().log_campaign(&message, error.kind() != ErrorKind::Closed);
        drop(self.status.send_replace(Err(error)));
    }

    /// Logs the end of a campaign that has not failed.
    pub(super) fn end(&self) {
        if self.status.borrow().is_ok() {
            self.client.shared().log_campaign(&format!("the campaign for `{}` has ended", self.name), false);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::clock::manual::ManualClock;
    use crate::{Env, Memory};

    #[test]
    fn each_cause_is_logged_once_and_a_flapping_engine_is_not_logged_without_limit() {
        let clock = Arc::new(ManualClock::default());
        let env = Env { clock: clock.clone(), ..Env::system() };
        let (client, _driver) = Client::builder(Memory::new(env.clone())).env(env).build().unwrap();
        let status = watch::Sender::new(Ok(Status { role: Role::Candidate(None), outage: None }));
        let publisher = Publisher::new(status, client, Name::new("e").unwrap());
        let warning = |text: &str| {
            let error = (!text.is_empty()).then(|| Error::new(ErrorKind::Unavailable, "lock", text));
            publisher.warning(error.as_ref()).map(|line| line.replace("the campaign for `e`: ", ""))
        };
        let lines: Vec<_> = ["", "silent for 1s", "silent for 2s", "refused", "silent for 3s", "", ""]
            .into_iter()
            .filter_map(warning)
            .collect();
        assert_eq!(
            lines,
            ["silent for 1s; retrying", "still failing: refused", "the engine is reachable again"]
        );
        assert_eq!(["refused", ""].into_iter().cycle().take(100).filter_map(warning).count(), 9);
        clock.advance(WARNINGS_PERIOD);
        assert_eq!(warning("").as_deref(), Some("the engine is reachable again"));
    }
}
