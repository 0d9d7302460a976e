//! Publishes a campaign's role, with the outage that keeps it from being up to date.

use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::watch;

use super::Leader;
use super::role::{Role, Status};
use crate::error::{Error, Result};

/// The constructor of a role that does not lead.
pub(super) type Watching = fn(Option<Leader>) -> Role;

/// The errors that a campaign is retrying. There are two, because a server may answer reads while it refuses claims.
#[derive(Default)]
pub(super) struct Failures {
    /// Cleared when the engine accepts a claim.
    pub(super) claim: Option<Error>,
    /// Cleared when the engine shows the leader.
    pub(super) read: Option<Error>,
}

pub(super) struct Publisher {
    status: watch::Sender<Result<Status>>,
    failures: Mutex<Failures>,
}

impl Publisher {
    pub(super) fn new(status: watch::Sender<Result<Status>>) -> Self {
        Self { status, failures: Mutex::default() }
    }

    /// The failures that the next role is published with.
    pub(super) fn failures(&self) -> MutexGuard<'_, Failures> {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Publishes `role` with the leader that was seen last.
    pub(super) fn publish_known(&self, role: Watching) {
        let leader = self.status.borrow().as_ref().ok().and_then(|status| status.role.leader());
        self.publish(role(leader));
    }

    pub(super) fn publish(&self, role: Role) {
        let failures = self.failures();
        let next = Status { role, outage: failures.claim.as_ref().or(failures.read.as_ref()).cloned() };
        drop(failures);
        self.status.send_if_modified(|status| {
            let is_same = status.as_ref().is_ok_and(|status| status.is_same(&next));
            *status = Ok(next);
            !is_same
        });
    }

    /// Publishes the error that has ended the campaign.
    pub(super) fn fail(&self, error: Error) {
        drop(self.status.send_replace(Err(error)));
    }
}
