//! The lock that notifies followers of the end of a term.
//!
//! Engines notify only waiters, and a follower in the election's own queue would delay the next leader if it died there. So the
//! leader also holds a second lock as its writer, and followers wait for that one as readers. Leadership never depends on it.

use std::convert::Infallible;
use std::time::Duration;

use super::Election;
use crate::claim::CAPACITY_MAX;
use crate::client::Request;
use crate::engine::{Query, Wakeups};
use crate::error::Result;
use crate::lock::{Guard, Mode, acquire_now};
use crate::name::Name;
use crate::util::backoff::Backoff;

/// The delay before a leader asks for the lock again.
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));

/// An election's companion lock.
pub(super) struct Companion {
    election: Election,
    name: Name,
}

impl Companion {
    /// `None` if the engine cannot notify followers, or the election's name leaves no room for the suffix.
    pub(super) fn of(election: &Election) -> Option<Self> {
        let pushes =
            election.with_info(|info| info.wakeups == Wakeups::Push && info.shared && !info.own_queues);
        let name = election.mutex.name.companion("leader").filter(|_| matches!(pushes, Ok(true)))?;
        Some(Self { election: election.clone(), name })
    }

    /// Holds the lock for a leader until the future is dropped.
    pub(super) async fn hold(self) -> Infallible {
        let (clock, mut retry) = (self.election.mutex.client.clock(), RETRY);
        loop {
            // After an error, followers poll.
            if let Ok(guard) = self.acquire(Mode::Exclusive, CAPACITY_MAX).await {
                guard.lost().await;
            }
            clock.sleep_until(clock.now() + retry.next_delay()).await;
        }
    }

    /// Whether a leader holds the lock or waits for it. Otherwise a reader would get it at once.
    pub(super) async fn has_writer(&self) -> bool {
        let page = self.election.mutex.client.inspect(Query::exactly(&self.name)).await;
        let queue = page.ok().and_then(|page| page.queue(&self.name));
        queue.is_some_and(|queue| queue.claims.iter().any(|claim| claim.weight == CAPACITY_MAX))
    }

    /// Resolves when the leaders that are in the queue now have left it.
    pub(super) async fn released(self) -> Result<()> {
        self.acquire(Mode::Shared, 1).await.map(drop)
    }

    async fn acquire(&self, mode: Mode, weight: u32) -> Result<Guard> {
        // This lock protects no data, so it is exempt from a route's mandatory fencing.
        let terms = self.election.clone().fenced().terms;
        let request = Request { name: &self.name, capacity: CAPACITY_MAX, weight, terms: &terms };
        let guard = acquire_now(&self.election.mutex.client, request, Guard::new(mode)).await?;
        // Reading the token prevents a `TokenUnread` event.
        let _ = guard.token();
        Ok(guard)
    }
}
