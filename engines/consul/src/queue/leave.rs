//! Removes claims (releases, withdrawals and evictions), and revokes them.
//!
//! The transaction that removes the owner of the lock key also passes that key to another claim. Removing any other
//! claim only deletes its queue key, so such removals never conflict with each other. The removal's transaction also
//! reads the queue, and a second transaction admits the waiters for which the removal has made room.

use std::sync::Arc;

use leasehold_core::engine::Left;
use leasehold_core::kit::Work;
use leasehold_core::kit::detach::detach_on_drop;
use leasehold_core::kit::ordered::{Key, Queue};
use leasehold_core::{Claim, ErrorKind, Name, Result};

use super::claims::Stored;
use super::notify::subscriptions::Event;
use super::plan::{Chosen, Plan, Successor};
use super::state::{Inner, TRIES};
use crate::error;
use crate::schema::record::Record;
use crate::wire::view::{self, Leaving, Lock, QueueKey, View, fitting, key, parse_key};
use crate::wire::{LOCK_FLAGS, Op, OpError, TxnFailure};

/// The result of one attempt to remove a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Attempt {
    Removed,
    /// A key has changed, so nothing was written.
    Conflict,
    /// Nothing was sent, because the cached state is not enough and the queue must be read first.
    Skipped,
}

impl Inner {
    /// Starts an [`exit`](Self::exit) that continues if its caller is dropped.
    pub(crate) fn start_exit(self: &Arc<Self>, name: &Name, key: &Key) -> Work<Result<Left>> {
        let (inner, name, key) = (Arc::clone(self), name.clone(), Arc::clone(key));
        Box::pin(detach_on_drop(&self.runtime, async move { inner.exit(&name, &key).await }))
    }

    /// Removes a claim of any client. It succeeds if the claim does not exist.
    pub(crate) async fn exit(&self, name: &Name, key: &Key) -> Result<Left> {
        let Some((session, claim)) = parse_key(key) else { return Ok(Left::Done) };
        let leaving = Leaving { session, claim };
        let stored = self.claims.stored(session, claim);
        let is_owner = matches!(stored, Stored::Owner(_) | Stored::AdmittedOwner(_));
        let attempt = match stored {
            Stored::Queued(queue_key) => Box::pin(self.remove_cached(name, leaving, queue_key)).await?,
            Stored::Owner(view) if view.queue_keys.is_empty() => {
                self.release_cached(name, leaving, &view).await?
            }
            // Waiters have been withdrawing, so the cached successor has probably gone too. Go straight to pausing and
            // reading the queue.
            _ if is_owner && self.withdrawals.has(name) => Attempt::Conflict,
            Stored::Owner(view) => self.release_cached(name, leaving, &view).await?,
            Stored::AdmittedOwner(successors) => {
                Box::pin(self.hand_over_to_successor(name, leaving, &successors)).await?
            }
            Stored::Unknown => Attempt::Skipped,
        };
        let left = match attempt {
            Attempt::Removed => Left::Done,
            _ => {
                Box::pin(self.read_and_remove(name, leaving, is_owner && attempt == Attempt::Conflict))
                    .await?
            }
        };
        self.finish(leaving);
        Ok(left)
    }

    /// Removes a waiter of this client and returns `None`. If the waiter has been admitted or does not exist, returns
    /// the queue instead.
    pub(crate) async fn withdraw(&self, session: &str, claim: &Claim) -> Result<Option<Queue>> {
        self.withdrawals.set(&claim.name, true);
        let own = key(session, claim.id);
        // The caller's timeout is about to expire, so report an admission as soon as it is known. Abandoning a removal
        // in flight is safe, because the admission changed the waiter's key, which makes that removal fail.
        let admission = async {
            loop {
                let stamp = self.waiters.stamp();
                if let Some(admitted) = self.claims.admitted(session, claim.id) {
                    return view::admitted_queue(Arc::clone(&own), &admitted);
                }
                self.waiters.subscribe(&claim.name, Event::Admitted(Arc::clone(&own)), stamp).await;
            }
        };
        tokio::select! {
            biased;
            queue = admission => Ok(Some(queue)),
            result = self.remove_if_blocked(session, claim) => result,
        }
    }

    async fn remove_if_blocked(&self, session: &str, claim: &Claim) -> Result<Option<Queue>> {
        let (name, leaving) = (&claim.name, Leaving { session, claim: claim.id });
        if let Stored::Queued(queue_key) = self.claims.stored(session, claim.id)
            && !queue_key.record.held
            && self.remove_cached(name, leaving, queue_key).await? == Attempt::Removed
        {
            self.finish(leaving);
            return Ok(None);
        }
        for _ in 0..TRIES {
            let stamp = self.waiters.stamp();
            let view = self.read_view("lock", name).await?;
            let positions = view.positions();
            let Some(at) = positions.iter().position(|position| leaving.is(position)) else {
                return Ok(Some(view.queue(stamp, false)));
            };
            if at < fitting(&positions).len() && view.foreign().is_none() {
                let queue =
                    self.admit(name, &mut view.clone(), stamp, &Chosen::Only([claim.id].into())).await?;
                // A first contender without an id is another program or the lock-delay. The waiter is then still
                // blocked, and is removed below.
                if queue.contenders.first().is_none_or(|first| first.id.is_some()) {
                    return Ok(Some(queue));
                }
            }
            if self.remove(name, leaving, &view).await? == Attempt::Removed {
                self.finish(leaving);
                return Ok(None);
            }
        }
        Err(error::too_many_conflicts("lock"))
    }

    pub(crate) async fn revoke(&self, name: &Name, key: &Key) -> Result<()> {
        for _ in 0..TRIES {
            let view = self.read_view("unlock", name).await?;
            let Some(position) = view.positions().into_iter().find(|position| position.key() == *key) else {
                return Ok(());
            };
            if position.record.revoked {
                return Ok(());
            }
            let record = Record { revoked: true, token: position.token, ..position.record.clone() };
            let value = record.write();
            let op = match (position.queue_key, &view.lock) {
                (Some(queue_key), _) => Op::replace(&queue_key.key, queue_key.index, 0, &value),
                (None, Some(lock)) => Op::replace(&self.keys.lock(name), lock.index, LOCK_FLAGS, &value),
                (None, None) => unreachable!("a claim without a queue key owns the lock key"),
            };
            let plan = Plan { ops: vec![op], ..Plan::default() };
            match self.apply("unlock", name, plan, Some(position.session)).await {
                Ok(_) => return Ok(()),
                Err(failure) => failure.error("unlock").map_or(Ok(()), Err)?,
            }
        }
        Err(error::too_many_conflicts("unlock"))
    }

    /// Forgets a claim that has been removed.
    fn finish(&self, Leaving { session, claim }: Leaving<'_>) {
        if let Some(ended) = self.claims.sent(session, claim) {
            self.note_release(session, &ended);
        }
        self.claims.end(session, claim, self.env.now());
    }

    /// Releases the lock key based on the view that this client has cached, without reading the queue.
    async fn release_cached(&self, name: &Name, leaving: Leaving<'_>, view: &View) -> Result<Attempt> {
        // Only an exclusive owner may rely on a cached view. An admission next to a shared owner does not always
        // change the lock key, so the index check could miss that claim.
        match view.owner().is_some_and(|owner| owner.record.is_exclusive()) {
            true => self.remove(name, leaving, view).await,
            false => Ok(Attempt::Skipped),
        }
    }

    /// Deletes a claim's queue key without reading it first. This succeeds only if the key is unchanged since this
    /// client cached it, and the lock key exists.
    async fn remove_cached(&self, name: &Name, leaving: Leaving<'_>, queue_key: QueueKey) -> Result<Attempt> {
        let is_mutex = queue_key.record.capacity == 1;
        if !queue_key.record.held {
            self.withdrawals.set(name, true);
        }
        let view = View { lock: Some(Lock::default()), queue_keys: vec![queue_key], ..View::default() };
        if !is_mutex {
            return self.remove(name, leaving, &view).await;
        }
        // A waiter that leaves a held mutex makes room for no other waiter, so the queue is read only if the lock key
        // turns out to have no owner.
        let mut plan = self.planner(name, &view).remove(leaving);
        plan.reads.retain(|op| !op.is_tree());
        let results = match self.apply("release", name, plan, None).await {
            Ok(results) => results,
            Err(failure) => return conflict(&failure),
        };
        if self.parse("release", name, &results, None).is_ok_and(|after| after.owner().is_none())
            && let Ok(after) = self.read_view("release", name).await
        {
            self.admit_after(name, leaving, after, Chosen::All).await;
        }
        Ok(Attempt::Removed)
    }

    /// Hands the lock to the first of the claim's known successors. It reads only the two keys that change, instead of
    /// the whole queue.
    ///
    /// If that waiter's queue key still has the same create index, the waiter is still next in the queue, because later
    /// claims join behind it.
    async fn hand_over_to_successor(
        &self,
        name: &Name,
        leaving: Leaving<'_>,
        successors: &[Successor],
    ) -> Result<Attempt> {
        let Some(((next, created), rest)) = successors.split_first() else { return Ok(Attempt::Skipped) };
        let ops = vec![Op::get(&self.keys.lock(name)), Op::get(&(self.keys.queue(name) + next))];
        let entries = match self.batches.read("release", name, ops).await {
            Ok(entries) => entries,
            Err(failure) => return conflict(&failure),
        };
        let Ok(view) = self.parse("release", name, &entries, None) else { return Ok(Attempt::Skipped) };
        let plan = self.planner(name, &view).remove(leaving);
        if plan.next_view.is_none() || view.queue_keys.iter().any(|queue_key| queue_key.created != *created) {
            return Ok(Attempt::Conflict);
        }
        // This view has only two keys, so it must not be cached as a view of the whole queue.
        let plan = Plan { next_view: None, successors: rest.to_vec(), ..plan };
        let result = self.apply("release", name, plan, None).await;
        result.map_or_else(|failure| conflict(&failure), |_| Ok(Attempt::Removed))
    }

    /// Reads the queue and removes the claim, and retries after each conflict. With `pause`, the first read also
    /// acquires the pause key, which delays other removals.
    async fn read_and_remove(&self, name: &Name, leaving: Leaving<'_>, mut pause: bool) -> Result<Left> {
        for _ in 0..TRIES {
            let paused = if pause {
                self.withdrawals.set(name, false);
                self.pause_and_read(name, leaving.session).await.transpose()
            } else {
                None
            };
            let view = match paused {
                Some(view) => view,
                None => self.read_view("release", name).await,
            };
            let view = match view {
                // Another program has overwritten the lock key with a value that is not a Consul lock.
                Err(error) if error.kind() == ErrorKind::Refused => {
                    return self.clear_overwritten(name, leaving).await.map(|()| Left::Done);
                }
                view => view?,
            };
            if !view.claims().any(|position| leaving.is(&position)) {
                // If another program overwrote only the lock key's value, the session still holds the key and must
                // release it.
                if view.foreign().is_some_and(|(session, _)| **session == *leaving.session) {
                    return self.clear_overwritten(name, leaving).await.map(|()| Left::Done);
                }
                self.finish_unconfirmed(name, leaving, view).await;
                return Ok(Left::Missing);
            }
            if self.remove(name, leaving, &view).await? == Attempt::Removed {
                return Ok(Left::Done);
            }
            pause = view.is_owned_by(leaving);
        }
        Err(error::too_many_conflicts("release"))
    }

    /// Removes a claim of this view, and admits the waiters for which that makes room.
    async fn remove(&self, name: &Name, leaving: Leaving<'_>, view: &View) -> Result<Attempt> {
        let planner = self.planner(name, view);
        let evicted = (!self.claims.has(leaving.session)).then_some(leaving.session);
        let plan = planner.remove(leaving);
        let mut is_handoff = plan.next_view.is_some();
        let mut result = self.apply("release", name, plan, evicted).await;
        if result.as_ref().is_err_and(|failure| failure.is(&OpError::Delayed)) {
            // A lock-delay prevents the handoff, so only free the lock key. The first waiter acquires the key when the
            // delay is over.
            is_handoff = false;
            result = self.apply("release", name, planner.free(leaving), evicted).await;
        }
        let results = match result {
            Ok(results) => results,
            Err(failure) => return conflict(&failure),
        };
        if !is_handoff
            && let Ok(after) = self.parse("release", name, &results, None)
            && (!after.queue_keys.is_empty() || after.paused_by.is_some())
        {
            self.busy.set(name, true);
            let removed: Vec<_> = view.claims().filter(|position| leaving.is(position)).collect();
            let chosen = planner.unblocked_by(&removed, &after);
            Box::pin(self.admit_after(name, leaving, after, chosen)).await;
        }
        Ok(Attempt::Removed)
    }

    /// Handles a release whose claim is no longer in the view. An earlier request whose reply was lost may have removed
    /// the claim, so this takes the steps that would have followed: it wakes local holders and admits waiters.
    async fn finish_unconfirmed(&self, name: &Name, left: Leaving<'_>, view: View) {
        for holder in view.claims().filter(|claim| claim.token.is_some() && self.claims.has(claim.session)) {
            self.waiters.notify(name, Event::Admitted(holder.key()));
        }
        self.admit_after(name, left, view, Chosen::All).await;
    }

    /// Cleans up after another program has overwritten the lock key. Deletes the claim's keys and releases its
    /// session's hold on the lock key, but keeps the value that the other program wrote.
    async fn clear_overwritten(&self, name: &Name, leaving: Leaving<'_>) -> Result<()> {
        let Leaving { session, claim } = leaving;
        let was_held = self.claims.was_held(session, claim);
        let failed = |failure: TxnFailure| failure.any_error("release");
        let (lock, queue) = (self.keys.lock(name), self.keys.queue(name));
        let entries =
            self.api.transact("release", &[Op::get(&lock), Op::tree(&queue)]).await.map_err(failed)?;
        let mut ops = Vec::new();
        for entry in entries.iter().filter(|entry| entry.session.as_deref() == Some(session)) {
            match Record::read(&entry.text()) {
                Some(record) if record.claim == claim => {
                    ops.extend(Op::remove(&entry.key, entry.modify_index))
                }
                None if was_held && entry.key == lock => ops.extend(Op::unlock_unchanged(entry, session)),
                None if entry.key == self.keys.pause(name) => ops.push(Op::discard(&entry.key)),
                _ => {}
            }
        }
        if ops.is_empty() {
            return Ok(());
        }
        self.batches.transact("release", name, ops).await.map(drop).map_err(failed)
    }
}

/// A transaction that lost a race is a conflict; any other failure is an error.
fn conflict(failure: &TxnFailure) -> Result<Attempt> {
    failure.error("release").map_or(Ok(Attempt::Conflict), Err)
}
