//! Background tasks: removing expired and orphaned contenders, detecting lost ones, and closing idle sessions.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream;
use hashbrown::HashSet;

use crate::claim::ClaimId;
use crate::clock::Moment;
use crate::error::{ErrorKind, Result};
use crate::kit::ordered::Inner;
use crate::kit::ordered::rule::{Position, position};
use crate::kit::ordered::session::Session;
use crate::kit::ordered::store::{Owned, Store};
use crate::kit::ordered::table::{Entry, Removal, State};

/// How many removals run concurrently.
const CONCURRENT_REMOVALS: usize = 64;
/// The timeout of one removal.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);
/// How many times per TTL a session is swept: its contenders in the store are compared with the client's claims.
const SWEEPS_PER_TTL: u32 = 2;
/// The longest interval between sweeps, and the longest time that an idle session is kept. A request that is
/// applied late can leave an orphaned contender, which blocks its lock until the next sweep.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The shortest interval between sweeps.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// A failed sweep is retried after `ttl / RETRY_DIVISOR`.
const RETRY_DIVISOR: u32 = 20;

/// Removes the contenders of expired claims, and retries failed removals, until the engine is dropped.
pub(super) async fn remove_expired<S: Store>(weak: Weak<Inner<S>>) {
    while let Some(inner) = weak.upgrade() {
        inner.maintenance_at.store(Moment::NEVER.as_nanos(), Ordering::Release);
        let overdue = inner.table().overdue(inner.env.now());
        inner.exit_all(overdue).await;
        let next = inner.table().next_due();
        let until =
            Moment::from_nanos(inner.maintenance_at.fetch_min(next.as_nanos(), Ordering::AcqRel)).min(next);
        let (clock, rescheduled) = (Arc::clone(&inner.env.clock), Arc::clone(&inner.rescheduled));
        drop(inner);
        tokio::select! {
            () = rescheduled.notified() => {}
            () = clock.sleep_until(until), if until != Moment::NEVER => {}
        }
    }
}

/// Periodically compares a session's contenders in the store with the client's claims, until the session ends. Closes
/// the session once it is idle.
pub(super) async fn maintain_session<S: Store>(weak: Weak<Inner<S>>, session: Arc<Session>) {
    let mut pause = (session.ttl / SWEEPS_PER_TTL).min(PAUSE_MAX);
    let mut sweep = false;
    loop {
        let Some(inner) = weak.upgrade().filter(|_| !session.is_over()) else { return };
        // Subscribes before the sweep, so that no change after the sweep's read is missed.
        let changed = inner.store.upset(&session.id);
        if sweep {
            let divisor = if inner.sweep(&session).await.is_ok() { SWEEPS_PER_TTL } else { RETRY_DIVISOR };
            pause = (session.ttl / divisor).min(PAUSE_MAX);
        } else if inner.env.now().since(session.idle_since()) >= session.ttl.min(PAUSE_MAX)
            && inner.retire_if_unused(&session)
        {
            inner.purge();
            // If this fails, the session expires.
            drop(inner.store.close(&session.id).await);
            return;
        }
        let (clock, now) = (Arc::clone(&inner.env.clock), inner.env.now());
        drop(inner);
        // Prevents a busy loop if the store keeps reporting changes.
        clock.sleep_until(now + PAUSE_MIN).await;
        let changed = tokio::select! {
            biased;
            () = changed => true,
            () = clock.sleep_until(now + pause) => false,
        };
        let used = |inner: Arc<Inner<S>>| session.idle_since() >= now || inner.table().uses(&session);
        sweep = changed || weak.upgrade().is_some_and(used);
    }
}

impl<S: Store> Inner<S> {
    /// Ends a session that has no claims. The table stays locked from the check until the session has ended. Otherwise
    /// a claim could join in between, and get a lease from a session that is about to be closed.
    pub(super) fn retire_if_unused(&self, session: &Arc<Session>) -> bool {
        let table = self.table();
        let is_unused = !table.uses(session);
        if is_unused {
            self.sessions.forget(session);
        }
        is_unused
    }

    async fn exit_all(&self, removals: Vec<Removal>) {
        // A claim whose removal fails stays in the table, and is retried.
        stream::iter(removals)
            .for_each_concurrent(CONCURRENT_REMOVALS, async |removal| {
                let until = self.env.now() + REMOVAL_TIMEOUT;
                self.env.clock.in_time(until, self.exit(removal)).await;
            })
            .await;
    }

    /// Compares a session's contenders in the store with the table. Ends the claims that were deleted or
    /// revoked, and removes orphaned contenders.
    async fn sweep(&self, session: &Arc<Session>) -> Result<()> {
        let known = self.table().claims_in(session);
        if let Err(error) = self.sessions.beat(session, &self.store, &self.env).await {
            if error.kind() == ErrorKind::Lost {
                self.purge();
            }
            return Err(error);
        }
        let owned = self.store.owned(&session.id).await?;
        let mut changed = false;
        for contender in &owned {
            changed |=
                self.end_if_recreated(contender) || contender.revoked && self.mark_revoked(contender.id);
        }
        let stored: HashSet<ClaimId> = owned.iter().map(|o| o.id).collect();
        // An error is returned only at the end, so that one unreadable queue does not delay the loss notifications of
        // other locks.
        let mut checked = Ok(());
        for id in known.into_iter().filter(|id| !stored.contains(id)) {
            match self.end_if_deleted(session, id).await {
                Ok(deleted) => changed |= deleted,
                Err(error) => checked = Err(error),
            }
        }
        if changed {
            self.alarm.send_replace(());
        }
        self.exit_all(self.orphans(owned)).await;
        checked
    }

    /// Ends a held claim whose contender was deleted and then recreated by a late request, because another
    /// claim may have held the lock in between. Returns whether it ended the claim.
    fn end_if_recreated(&self, contender: &Owned) -> bool {
        self.end_if(contender.id, |entry| {
            matches!(entry.state, State::Held(token) if contender.token.is_some_and(|new| new > token))
        })
    }

    /// Ends a live claim that meets the condition, and schedules the removal of its contender. Returns
    /// whether it ended the claim.
    fn end_if(&self, id: ClaimId, condition: impl FnOnce(&Entry) -> bool) -> bool {
        let (mut table, now) = (self.table(), self.env.now());
        let ends = table.alive(id, now).is_some_and(condition);
        if ends {
            table.settle(id, &Position::Absent, 0, now, None);
            self.schedule_maintenance(now);
        }
        ends
    }

    /// The contenders that are not in the table, because a late request created them after their claims had
    /// ended.
    fn orphans(&self, owned: Vec<Owned>) -> Vec<Removal> {
        let table = self.table();
        let orphans = owned.into_iter().filter(|o| !table.knows(o.id));
        orphans.map(|o| Removal { id: o.id, name: o.name, key: Some(o.key) }).collect()
    }

    /// Ends a claim whose contender was deleted externally, and returns whether it did. The deletion is confirmed by
    /// reading the queue, because the listing from [`Store::owned`] may be older than the claim.
    async fn end_if_deleted(&self, session: &Arc<Session>, id: ClaimId) -> Result<bool> {
        let Some(name) = self.table().alive(id, self.env.now()).map(|e| e.claim.name.clone()) else {
            return Ok(false);
        };
        let queue = self.store.line_of(&session.id, &name).await?;
        Ok(position(&queue, id) == Position::Absent && self.end_if(id, |_| true))
    }
}
