//! Adds claims to a lock. A *join* waits if the lock is busy, and a *try* does not.
//!
//! Fast path: if the lock was not contended recently, a claim acquires the lock key in one request, provided that the
//! key is free. Otherwise a join adds a queue key, and a try first reads the queue and writes only if there is room.

use std::sync::Arc;

use leasehold_core::kit::ordered::Queue;
use leasehold_core::kit::ordered::store::{LATE_MAX, SessionId};
use leasehold_core::{Claim, ClaimId, ErrorKind, Name, Outcome, Result};

use super::plan::Chosen;
use super::state::{Inner, TRIES};
use crate::connection::access::probe;
use crate::error;
use crate::schema::record::{RECORD_BYTES_MAX, Record, record_too_large};
use crate::wire::view::{Lock, View};
use crate::wire::{Entry, LOCK_FLAGS, Op, OpError, TxnFailure};

/// What a claim does if the lock has no room for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfBusy {
    Wait,
    Refuse,
}

/// The result of one attempt to store a claim.
enum Attempt {
    /// The claim is in this queue.
    Stored(Queue),
    /// The key that the claim tried to create already exists.
    InUse,
    /// The lock-delay is in force.
    Delayed,
    /// The lock key does not exist, so the claim need not queue.
    Free,
}

impl Inner {
    /// Reads the queue for a try. Returns an empty queue if the lock key is missing, or without a read if the lock was
    /// not contended recently.
    pub(crate) async fn peek(&self, name: &Name) -> Result<Queue> {
        // Skip the read only if a session is already open. Acquiring the lock key needs a session, and opening one is a
        // write, which a refused try should avoid.
        if !self.busy.has(name) && self.claims.has_sessions() {
            return Ok(Queue::default());
        }
        let view = self.read_view_if("lock", name, true).await?;
        self.busy.set(name, view.is_some());
        Ok(view.map(|view| view.queue(0, false)).unwrap_or_default())
    }

    /// Stores a claim and returns the queue. If a try is refused, the returned queue does not contain its claim.
    pub(crate) async fn enter(&self, session: &SessionId, claim: &Claim, if_busy: IfBusy) -> Result<Queue> {
        let is_repeat = self.claims.begin(session, claim).ok_or_else(|| error::lost("lock"))?;
        let _permit = self.entering.acquire().await;
        let entered = self.store_claim(session, claim, is_repeat, if_busy).await;
        let now = self.env.now();
        match &entered {
            Ok(queue) if if_busy == IfBusy::Wait || contains(queue, claim.id) => {}
            Ok(_) => self.claims.end(session, claim.id, now),
            Err(error) if error.kind() == ErrorKind::Lost => self.forget(session),
            Err(error) if error.outcome() == Outcome::Unknown => {
                self.claims.mark_in_doubt(session, claim.id, now + LATE_MAX);
            }
            Err(_) if is_repeat => {}
            Err(_) => self.claims.end(session, claim.id, now),
        }
        entered
    }

    async fn store_claim(
        &self,
        session: &SessionId,
        claim: &Claim,
        is_repeat: bool,
        if_busy: IfBusy,
    ) -> Result<Queue> {
        let name = &claim.name;
        if is_repeat && let Some(queue) = Box::pin(self.find(session, name, claim.id)).await? {
            return Ok(queue);
        }
        let record = Record::of(claim, self.env.clock.wall_micros());
        if record.write().len() > RECORD_BYTES_MAX {
            return Err(record_too_large());
        }
        // A shared try has just found room in `peek`, so it need not read the queue again.
        let mut has_room = !is_repeat && !record.is_exclusive();
        let mut is_delayed = false;
        for nth in 0..TRIES {
            if !is_delayed && !self.busy.has(name) {
                match self.take_lock_key(session, name, &record, None).await? {
                    Attempt::Stored(queue) => return Ok(queue),
                    Attempt::Delayed if if_busy == IfBusy::Refuse => return Ok(Queue::default()),
                    Attempt::Delayed => is_delayed = true,
                    Attempt::InUse | Attempt::Free => has_room = false,
                }
                self.busy.set(name, true);
            }
            if if_busy == IfBusy::Refuse
                && !has_room
                && let Some(queue) = Box::pin(self.decide_try(session, name, &record)).await?
            {
                return Ok(queue);
            }
            // After the first attempt, add the queue key whether or not the lock key exists. Otherwise a lock key that
            // is created and deleted faster than these requests run could make every attempt fail.
            match self.add_queue_key(session, name, &record, is_delayed || nth > 0).await? {
                Attempt::Stored(queue) => return Ok(queue),
                Attempt::Free => self.busy.set(name, false),
                Attempt::InUse | Attempt::Delayed => {}
            }
        }
        Err(error::too_many_conflicts("lock"))
    }

    /// Reads the queue and decides a try. Returns `None` if the claim is shared and fits, in which case the caller adds
    /// its queue key. An exclusive try never adds a queue key.
    async fn decide_try(&self, session: &SessionId, name: &Name, record: &Record) -> Result<Option<Queue>> {
        let view = self.read_view("lock", name).await?;
        if !view.has_room_for(record) {
            return Ok(Some(view.queue(0, false)));
        }
        if !record.is_exclusive() {
            return Ok(None);
        }
        Ok(Some(match self.take_lock_key(session, name, record, view.lock.as_ref()).await? {
            Attempt::Stored(queue) => queue,
            Attempt::InUse | Attempt::Delayed | Attempt::Free => Queue::default(),
        }))
    }

    /// Checks whether an earlier request with an unknown outcome has stored the claim. If so, returns the queue.
    async fn find(&self, session: &SessionId, name: &Name, claim: ClaimId) -> Result<Option<Queue>> {
        let stamp = self.waiters.stamp();
        let mut view = self.read_view("lock", name).await?;
        if !view.claims().any(|position| position.record.claim == claim && position.session == session) {
            return Ok(None);
        }
        self.admit(name, &mut view, stamp, &Chosen::All).await.map(Some)
    }

    /// Acquires the lock key for a claim, provided that the key does not exist. If `released` is given, another program
    /// has released the key but left it in place, and the key must instead be unchanged since then.
    async fn take_lock_key(
        &self,
        session: &SessionId,
        name: &Name,
        record: &Record,
        released: Option<&Lock>,
    ) -> Result<Attempt> {
        let (lock, queue) = (self.keys.lock(name), self.keys.queue(name));
        let record = &Record { keep: released.is_some(), ..record.clone() };
        let ops = vec![
            released.map_or_else(|| Op::absent(&lock), |released| Op::unchanged(&lock, released.index)),
            Op::lock(&lock, session, LOCK_FLAGS, &record.write()),
            Op::tree(&queue),
            // This probe fails if the ACL token has no access to the queue, which would otherwise look empty.
            Op::absent(&probe(&queue)),
        ];
        let stamp = self.waiters.stamp();
        let entries = match self.batches.transact("lock", name, ops).await {
            Ok(entries) => entries,
            Err(failure) if failure.is(&OpError::Delayed) => return Ok(Attempt::Delayed),
            Err(failure) => return lost_race(&failure).map(|()| Attempt::InUse),
        };
        let view = self.parse("lock", name, &entries, Some((&lock, record)))?;
        if view.queue_keys.is_empty() {
            let queue = view.queue(stamp, false);
            self.claims.remember_if_owner(&Arc::new(view));
            return Ok(Attempt::Stored(queue));
        }
        // The lock key was free for a moment although other claims were queued. Those claims come first, so admit them,
        // which may move this claim back into the queue.
        self.claims.mark_barged(session, record.claim);
        Ok(Attempt::Stored(self.admit_new(name, view, stamp, &Chosen::All).await))
    }

    /// Adds a queue key for a claim. Unless `always` is set, this succeeds only if the lock key exists.
    async fn add_queue_key(
        &self,
        session: &SessionId,
        name: &Name,
        record: &Record,
        always: bool,
    ) -> Result<Attempt> {
        let slot = self.claims.slot(session, record.claim).ok_or_else(|| error::lost("lock"))?;
        let queue_key = self.keys.queue_key(name, session, slot);
        let mut ops = vec![
            Op::absent(&queue_key),
            Op::lock(&queue_key, session, 0, &record.write()),
            Op::tree(&self.keys.queue(name)),
        ];
        if !always {
            ops.push(Op::get(&self.keys.lock(name)));
        }
        let stamp = self.waiters.stamp();
        let entries = match self.batches.transact("lock", name, ops).await {
            Ok(entries) => entries,
            Err(TxnFailure::Refused(errors)) if errors.contains(&(0, OpError::Conflict)) => {
                // A delayed request has already created this key, either for this claim or for a claim that has ended.
                if let Some(queue) = Box::pin(self.find(session, name, record.claim)).await? {
                    return Ok(Attempt::Stored(queue));
                }
                self.claims.skip_slot(session, record.claim);
                return Ok(Attempt::InUse);
            }
            Err(failure) => return lost_race(&failure).map(|()| Attempt::Free),
        };
        let view = match self.parse("lock", name, &entries, Some((&queue_key, record))) {
            Ok(view) => view,
            Err(error) => return self.undo_join(name, &queue_key, &entries).await.and(Err(error)),
        };
        // Cache the queue key only if a leasehold claim owns the lock key. Behind another program's lock, the waiter's
        // turn may come without any change to its key, so a withdrawal must read the queue.
        if let (Some(_), Some(own)) = (view.owner(), view.queue_keys.iter().find(|own| own.key == queue_key))
        {
            self.claims.remember_queue_key(own);
        }
        Ok(Attempt::Stored(self.admit_new(name, view, stamp, &Chosen::Only([record.claim].into())).await))
    }

    /// Deletes the queue key that a join has just added, after the lock key turned out not to be a Consul lock.
    async fn undo_join(&self, name: &Name, queue_key: &str, entries: &[Entry]) -> Result<()> {
        let own = entries.iter().find(|entry| entry.key == queue_key);
        let ops = own.map(|entry| Op::delete(queue_key, entry.modify_index)).into_iter().collect();
        let result = self.batches.transact("lock", name, ops).await;
        result.map(drop).map_err(|failure| failure.any_error("lock").with_outcome(Outcome::Unknown))
    }

    /// [`admit`](Self::admit) for a claim that has just been stored. Errors are not returned, because the join itself
    /// has succeeded.
    async fn admit_new(&self, name: &Name, mut view: View, stamp: u64, chosen: &Chosen) -> Queue {
        let admitted = Box::pin(self.admit(name, &mut view, stamp, chosen)).await;
        // After an error, report the queue as if a lock-delay were in force, which makes the claim poll again soon.
        admitted.unwrap_or_else(|_| view.queue(stamp, true))
    }
}

fn contains(queue: &Queue, claim: ClaimId) -> bool {
    queue.contenders.iter().any(|contender| contender.id == Some(claim))
}

/// Succeeds if the transaction failed only because another client was faster.
fn lost_race(failure: &TxnFailure) -> Result<()> {
    if failure.is(&OpError::NoSession) {
        return Err(error::lost("lock"));
    }
    failure.error("lock").map_or(Ok(()), Err)
}
