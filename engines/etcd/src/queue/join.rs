//! Adds a contender to a queue, and reads a queue for a try.

use leasehold_core::kit::ordered::store::{Key, LATE_MAX, Queue};
use leasehold_core::{Claim, Error, ErrorKind, Name, Outcome, Result};

use super::batch::{Done, Item};
use super::claims::LONG_QUEUE;
use super::state::{Inner, SessionState, is_exclusive};
use crate::error;
use crate::schema::keys::contender_id;
use crate::schema::record::Record;
use crate::wire::messages::{KeyValue, RangeRequest, revision};
use crate::wire::{self, view};

/// How many keys of a queue a claim reads, where 0 means all. An exclusive claim needs only one end of a long queue.
fn keys_to_read(claim: &Claim) -> i64 {
    if is_exclusive(claim) { LONG_QUEUE as i64 } else { 0 }
}

impl Inner {
    /// Reads the queue without joining it, for a caller that will not wait. The read is linearizable, but adds nothing
    /// to the Raft log, unlike a transaction with a write in either branch.
    pub(crate) async fn peek(&self, claim: &Claim) -> Result<Queue> {
        let head = RangeRequest {
            limit: keys_to_read(claim),
            ..wire::queue(self.connection.keys.queue(&claim.name))
        };
        let answer = self.connection.call("lock", head).await?;
        self.queue(&claim.name, &answer.kvs, self.connection.observe_revision(revision(answer.header)))
    }

    /// Creates the claim's key and reads the queue in one transaction, so the result accounts for every contender
    /// ahead. With `only_if_empty`, a queue that has keys is returned unchanged.
    pub(crate) async fn enter(&self, lease: i64, claim: &Claim, only_if_empty: bool) -> Result<Queue> {
        let Some(SessionState { ttl, .. }) = self.sessions().get(&lease).copied() else {
            return Err(error::lease_ended("lock", lease));
        };
        let keys = &self.connection.keys;
        let lock = keys.lock(&claim.name);
        // Register the key before sending the join, because this client's other claims may see the key in the queue
        // before the reply arrives.
        let key = self.claims.register(&keys.claims(&claim.name, lease), claim.id);
        let reused_by = Some(claim.id).filter(|id| !key.ends_with(&id.to_string()));
        let value = Record::of(claim, reused_by, ttl, self.connection.env.clock.wall_micros()).write();
        let txn = match only_if_empty {
            true => wire::enter_if_empty(&key, value, lease, keys.queue(&claim.name)),
            false => wire::enter(&key, value, lease, keys.queue(&claim.name), keys_to_read(claim)),
        };
        let item = Item::Enter { lock: lock.as_str().into(), key: Key::clone(&key), txn };
        let failed =
            |not_applied| self.claims.record_failure(&key, not_applied, self.connection.env.now() + LATE_MAX);
        let size = item.size();
        let done = self.enters.submit(item, size).await.inspect_err(|error| match error.kind() {
            ErrorKind::Lost => self.forget(lease),
            _ => failed(error.outcome() == Outcome::NotApplied),
        })?;
        // The join may have fetched only the tail of the queue. If a key there has a different capacity from this
        // claim, read the whole queue, because its head determines the lock's capacity.
        let same_capacity =
            |kv: &KeyValue| Record::read(&kv.value).is_none_or(|it| it.capacity == claim.capacity);
        let (unread, (kvs, at)) = match done {
            Done::Entered(unread, kvs, at) if unread == 0 || kvs.iter().all(same_capacity) => {
                (unread, (kvs, at))
            }
            Done::Entered(..) | Done::AlreadyExists => (
                0,
                Box::pin(self.queue_containing(&claim.name, &key)).await.inspect_err(|_| failed(false))?,
            ),
            Done::Left(..) => return Err(error::unexpected_reply("lock", "no queue after a join")),
        };
        self.connection.observe_revision(at);
        if only_if_empty && kvs.iter().all(|kv| kv.key != key.as_bytes()) {
            failed(true);
            return self.queue(&claim.name, &kvs, at);
        }
        let contenders = match view::contenders(&claim.name, &lock, &kvs) {
            Ok(contenders) => contenders,
            Err(error) => {
                // A key under the lock's prefix is not a lock entry, so fail the join and delete this claim's own key.
                // If the deletion fails, the periodic sweep for orphaned keys repeats it.
                failed(false);
                let _ = Box::pin(self.exit(&claim.name, &contender_id(&key, reused_by))).await;
                return Err(error);
            }
        };
        let own = contenders.iter().position(|contender| contender.id == Some(claim.id));
        let own = own.ok_or_else(|| {
            failed(false);
            error::unexpected_reply("lock", "the queue lacks the claim that just joined")
        })?;
        self.claims.record_created(&key, claim.id, kvs[own].create_revision);
        self.claims.observe(unread, &kvs);
        Ok(Queue { contenders: view::unread(unread).into_iter().chain(contenders).collect(), stamp: at })
    }

    /// Reads the whole queue and its revision after a join. Fails with an unknown outcome if `key` is not in it.
    async fn queue_containing(&self, name: &Name, key: &str) -> Result<(Vec<KeyValue>, u64)> {
        let error = match self.connection.call("lock", wire::queue(self.connection.keys.queue(name))).await {
            Ok(queue) if queue.kvs.iter().any(|kv| kv.key == key.as_bytes()) => {
                return Ok((queue.kvs, revision(queue.header)));
            }
            Ok(_) => Error::new(
                ErrorKind::Unavailable,
                "lock",
                "the claim's key was just deleted; retry the request",
            ),
            Err(error) => error,
        };
        Err(error.with_outcome(Outcome::Unknown))
    }
}
