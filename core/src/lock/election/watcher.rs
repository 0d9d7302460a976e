//! Finds out who leads: by polling, and sooner when the [companion lock](super::companion) reports the end of a term.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream;

use super::companion::Companion;
use super::role::{Role, Roles, Status};
use super::{Election, Leader};
use crate::clock::Moment;
use crate::error::Result;
use crate::token::Token;
use crate::util::Work;
use crate::util::backoff::Backoff;

/// The longest time between two polls. Polling never stops, because an evicted leader may still hold the companion lock.
const POLL: Duration = Duration::from_secs(1);
/// The same while there is no leader, on an engine that pushes: no lock can report the start of a term.
const POLL_VACANT: Duration = Duration::from_millis(200);
/// The polls after a change. They find the successor, and cover the time until the watcher waits for the companion lock.
const AFTER_CHANGE: Backoff = Backoff::new(Duration::from_millis(5), POLL);

/// The result of a poll.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Seen {
    Leader(Token),
    Vacant,
    Error,
}

/// Polls one election at the right times.
pub(super) struct Watcher {
    election: Election,
    /// The latest poll, and when it ended.
    last: Option<(Seen, Moment)>,
    backoff: Backoff,
    /// The pending wait for the companion lock.
    notification: Option<Work<Result<()>>>,
}

impl Watcher {
    pub(super) fn new(election: Election) -> Self {
        Self { election, last: None, backoff: AFTER_CHANGE, notification: None }
    }

    /// Waits until the next poll is due, and returns its result.
    pub(super) async fn poll(&mut self) -> Result<Option<Leader>> {
        if let Some((seen, at)) = self.last {
            self.wait(seen, at).await;
        }
        let leader = self.election.leader().await;
        let seen = match &leader {
            Ok(Some(leader)) => Seen::Leader(leader.token),
            Ok(None) => Seen::Vacant,
            Err(_) => Seen::Error,
        };
        let before = self.last.replace((seen, self.election.mutex.client.clock().now()));
        if before.is_none_or(|(before, _)| before != seen) {
            self.backoff.reset();
            // The caller may take its time over a change, and must not block the companion lock meanwhile.
            self.notification = None;
        }
        leader
    }

    async fn wait(&mut self, seen: Seen, since: Moment) {
        let clock = Arc::clone(self.election.mutex.client.clock());
        let delay = match (seen, Companion::of(&self.election)) {
            (Seen::Error, _) | (_, None) => POLL,
            (Seen::Vacant, Some(_)) => self.backoff.next_delay().min(POLL_VACANT),
            (Seen::Leader(_), Some(companion)) => {
                if self.notification.is_none() && companion.has_writer().await {
                    self.notification = Some(Box::pin(companion.released()));
                }
                self.backoff.next_delay()
            }
        };
        let mut until = since + delay;
        if let Some(notification) = &mut self.notification
            && let Some(released) = clock.in_time(until, notification).await
        {
            self.notification = None;
            if released.is_ok() {
                self.backoff.reset();
                until = clock.now() + self.backoff.next_delay();
            }
        }
        clock.sleep_until(until).await;
    }

    /// The roles of a process that only watches.
    pub(super) fn into_roles(self) -> Roles {
        Roles::new(stream::unfold(Some((self, None)), |state| async {
            let (mut watcher, last): (Self, Option<Status>) = state?;
            let next = watcher.changed(last).await;
            let state = next.as_ref().ok().map(|status| (watcher, Some(status.clone())));
            Some((next, state))
        }))
    }

    async fn changed(&mut self, last: Option<Status>) -> Result<Status> {
        loop {
            let (leader, outage) = match self.poll().await {
                Ok(leader) => (leader, None),
                Err(error) if error.is_transient() => {
                    (last.as_ref().and_then(|last| last.role.leader()), Some(error))
                }
                Err(error) => return Err(error),
            };
            let status = Status { role: Role::Follower(leader), outage };
            if !last.as_ref().is_some_and(|last| last.is_same(&status)) {
                return Ok(status);
            }
        }
    }
}
