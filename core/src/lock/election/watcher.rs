//! Tracks the leader by polling. It polls sooner when the [companion lock](Companion::of) signals the end of a term.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream;

use super::companion::Companion;
use super::holder::Holder;
use super::role::{Role, Roles, Status};
use super::{Election, Leader};
use crate::clock::Moment;
use crate::error::{Error, ErrorKind, Result};
use crate::token::Token;
use crate::url::format_duration;
use crate::util::Work;
use crate::util::backoff::Backoff;

/// The longest time between two polls. Polling never stops, because an evicted leader may still hold the companion lock.
const POLL: Duration = Duration::from_secs(1);
/// The longest time between two polls while there is no leader, on an engine that pushes notifications. The interval is short
/// because no lock can signal the start of a term.
const POLL_VACANT: Duration = Duration::from_millis(200);
/// The time between two polls on an engine that does not show the leader to other clients. A campaign polls there only to
/// notice outages, and the read is costly.
const POLL_HIDDEN: Duration = Duration::from_secs(5);
/// The delays between the polls that follow a change. These polls find the next leader, and cover the time until the watcher
/// is waiting for the companion lock.
const AFTER_CHANGE: Backoff = Backoff::new(Duration::from_millis(5), POLL);
/// A poll that is unanswered after half of the leader's remaining lease counts as an outage. That timeout is clamped to
/// `TIMEOUT_MIN..=TIMEOUT_MAX`.
const TIMEOUT_MIN: Duration = Duration::from_millis(500);
const TIMEOUT_MAX: Duration = Duration::from_secs(2);
/// After a slow answer, the next poll's timeout is twice that answer's duration, up to this limit. A slow engine then causes
/// one outage, instead of one for each poll.
const TIMEOUT_SLOW_MAX: Duration = Duration::from_secs(10);
/// How long a candidate that has been granted the lock gets to begin its term before a vacancy is reported.
const HANDOFF: Duration = Duration::from_secs(1);

/// The result of a poll.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Seen {
    Leader(Token),
    Standby,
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
    timeout: Duration,
    /// A read that has timed out, and when it began. The read keeps running, so that the watcher still learns the leader from a
    /// slow engine.
    overdue: Option<(Work<Result<Holder>>, Moment)>,
    /// Whether a poll has ever succeeded.
    has_worked: bool,
}

impl Watcher {
    pub(super) fn new(election: Election) -> Self {
        Self {
            election,
            last: None,
            backoff: AFTER_CHANGE,
            notification: None,
            timeout: TIMEOUT_MAX,
            overdue: None,
            has_worked: false,
        }
    }

    /// Waits until the next poll is due, and returns its result.
    pub(super) async fn poll(&mut self) -> Result<Option<Leader>> {
        let mut handoff_end = None;
        loop {
            let holder = self.read().await;
            let now = self.election.mutex.client.clock().now();
            let seen = match &holder {
                Ok(Holder::Leader(leader, _)) => Seen::Leader(leader.token),
                Ok(Holder::Standby) => Seen::Standby,
                Ok(Holder::None) => Seen::Vacant,
                Err(_) => Seen::Error,
            };
            self.has_worked |= holder.is_ok();
            if self.last.replace((seen, now)).is_none_or(|(before, _)| before != seen) {
                self.backoff.reset();
                // Stop waiting for the companion lock. The caller may be slow to handle the change, and an unpolled wait
                // would block that lock meanwhile.
                self.notification = None;
                handoff_end = (seen == Seen::Standby).then(|| now + HANDOFF);
            }
            if handoff_end.is_none_or(|end| now >= end) {
                return holder.map(Holder::leader);
            }
        }
    }

    /// Whether the latest poll has timed out while its read is still running. The next poll returns that read's result.
    pub(super) fn is_overdue(&self) -> bool {
        self.overdue.is_some()
    }

    async fn read(&mut self) -> Result<Holder> {
        let clock = Arc::clone(self.election.mutex.client.clock());
        let (holder, began) = if let Some((read, began)) = self.overdue.take() {
            (read.await, began)
        } else {
            if let Some((seen, at)) = self.last {
                self.wait(seen, at).await;
            }
            let known = if let Some((Seen::Leader(token), _)) = self.last { Some(token) } else { None };
            let began = clock.now();
            let mut read: Work<_> = Box::pin(self.election.clone().holder(known));
            let Some(holder) = clock.in_time(began + self.timeout, &mut read).await else {
                self.overdue = Some((read, began));
                return Err(timed_out(self.timeout));
            };
            (holder, began)
        };
        let timeout = match &holder {
            Ok(Holder::Leader(_, left)) if !left.is_zero() => (*left / 2).clamp(TIMEOUT_MIN, TIMEOUT_MAX),
            _ => TIMEOUT_MAX,
        };
        self.timeout = timeout.max((clock.now().since(began) * 2).min(TIMEOUT_SLOW_MAX));
        holder
    }

    async fn wait(&mut self, seen: Seen, since: Moment) {
        let clock = Arc::clone(self.election.mutex.client.clock());
        let delay = match (seen, Companion::of(&self.election)) {
            (Seen::Standby, _) | (Seen::Vacant, Some(_)) => self.backoff.next_delay().min(POLL_VACANT),
            (Seen::Vacant, None) if self.election.hides_leader() => POLL_HIDDEN,
            (Seen::Error, _) | (_, None) => POLL,
            (Seen::Leader(_), Some(companion)) => {
                if self.notification.is_none()
                    && clock.in_time(since + POLL, companion.has_writer()).await == Some(true)
                {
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
        self.election.require_visible_leader()?;
        loop {
            let (leader, outage) = match self.poll().await {
                Ok(leader) => (leader, None),
                Err(error) if self.election.is_outage(&error, self.has_worked) => {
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

fn timed_out(timeout: Duration) -> Error {
    let timeout = format_duration(Duration::from_millis(timeout.as_millis() as u64));
    Error::new(
        ErrorKind::Unavailable,
        "look for the leader",
        format!("the engine did not answer within {timeout}"),
    )
}
