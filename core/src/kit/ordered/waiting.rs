//! `watch`: a waiter watches only the contenders that block it, and rereads the queue when one of them changes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select;
use futures_util::stream;

use crate::claim::{ClaimId, ClaimRef};
use crate::clock::Moment;
use crate::engine::{Hint, Hints};
use crate::kit::backoff::Backoff;
use crate::kit::ordered::Inner;
use crate::kit::ordered::rule::{Blockers, Position, position};
use crate::kit::ordered::store::{Queue, Store, is_permit};
use crate::kit::ordered::table::{State, Table};

/// The delay before a failed read of a queue is retried.
const READ_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));

/// The hints for a claim. The waiter's own task polls the stream, so dropping it ends the watches.
pub(super) fn hints<S: Store>(inner: Arc<Inner<S>>, claim: ClaimRef) -> Hints {
    Box::pin(stream::unfold(Some((inner, claim)), |waiter| async {
        let (inner, claim) = waiter?;
        let hint = next(&inner, &claim).await?;
        // The claim is now held or has ended, so no further hint follows.
        Some((hint, None))
    }))
}

/// Waits until the claim is held or has ended.
async fn next<S: Store>(inner: &Arc<Inner<S>>, claim: &ClaimRef) -> Option<Hint> {
    let mut backoff = READ_BACKOFF;
    loop {
        let (blockers, stamp, session, own) = {
            let table = inner.table();
            let entry = table.alive(claim.id, inner.env.now())?;
            match &entry.state {
                State::Waiting => {
                    let (blockers, stamp) = entry.blockers.clone()?;
                    (blockers, stamp, entry.session.clone()?, entry.key.clone()?)
                }
                State::Held(token) => return Some(Hint::Held(*token)),
                State::Entering | State::Withdrawing | State::Revoked | State::Left => return None,
            }
        };
        let gone = |key| inner.store.gone(&claim.name, key, &own, stamp);
        match &blockers {
            Blockers::Gone(keys) => match &keys[..] {
                [key] => gone(key).await,
                keys => inner.store.any_gone(&claim.name, keys, &own, stamp).await,
            },
            Blockers::Moved { predecessor, expected } => {
                let moved = inner.store.moved(&claim.name, predecessor, &own, stamp);
                match expected {
                    Some(key) => drop(select(moved, gone(key)).await),
                    None => moved.await,
                }
            }
        }
        match inner.store.line_up_to(&session.id, claim).await {
            Ok(queue) => {
                let now = inner.env.now();
                // Only a refresh extends the deadline, so no TTL is passed.
                if !inner.settle(&mut inner.table(), claim.id, &position(&queue, claim.id), &queue, now, None)
                {
                    inner.schedule_maintenance(now);
                    return Some(Hint::Look);
                }
                backoff.reset();
            }
            Err(_) => {
                inner.env.clock.sleep_until(inner.env.now() + backoff.next_delay()).await;
            }
        }
    }
}

impl<S: Store> Inner<S> {
    /// Calls [`Table::settle`], and announces a permit's grant if another waiter may be watching for it.
    pub(super) fn settle(
        &self,
        table: &mut Table,
        id: ClaimId,
        position: &Position,
        queue: &Queue,
        now: Moment,
        ttl: Option<Duration>,
    ) -> bool {
        if let Position::Held(_) = position
            && let Some(entry) = table.alive(id, now)
            && is_permit(entry.claim.weight, entry.claim.capacity)
            && let (Some(session), Some(key)) = (&entry.session, &entry.key)
        {
            // A claim that is granted on joining announces its grant only if a contender is behind it. A claim that has
            // waited always announces, because its read of the queue may omit the contenders behind it.
            let followed = queue.contenders.last().is_some_and(|last| last.id != Some(id));
            if entry.state == State::Waiting || entry.state == State::Entering && followed {
                self.runtime.spawn(self.store.announce(&session.id, &entry.claim, key));
            }
        }
        table.settle(id, position, queue.stamp, now, ttl)
    }
}
