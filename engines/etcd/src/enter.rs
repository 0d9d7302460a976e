//! Adds a contender to a queue, and reads a queue for a try.

use leasehold_core::kit::ordered::store::{Key, LATE_MAX, Queue};
use leasehold_core::{Claim, Error, ErrorKind, Name, Outcome, Result};

use crate::batch::{Done, Item};
use crate::claims::LONG_QUEUE;
use crate::error;
use crate::keys::called;
use crate::messages::{KeyValue, RangeRequest, revision};
use crate::store::{Inner, Known};
use crate::wire::{self, Record};

/// Whether the claim takes the whole lock, so that any other key blocks it.
pub(crate) fn is_exclusive(claim: &Claim) -> bool {
    claim.weight == claim.capacity
}

/// How many keys of a queue a claim reads, where 0 means all. An exclusive claim needs only one end of a long queue.
fn keys_to_read(claim: &Claim) -> i64 {
    if is_exclusive(claim) { LONG_QUEUE as i64 } else { 0 }
}

impl Inner {
    /// A linearizable read. Unlike a transaction with a write in either branch, it adds nothing to the Raft log.
    pub(crate) async fn peek(&self, claim: &Claim) -> Result<Queue> {
        let head =
            RangeRequest { limit: keys_to_read(claim), ..wire::line(self.connection.keys.line(&claim.name)) };
        let answer = self.connection.ask("lock", head).await?;
        self.queue(&claim.name, &answer.kvs, self.connection.see(revision(answer.header)))
    }

    /// Adds the claim's key. With `only_if_empty`, it adds none to a queue that has keys, and returns that queue.
    pub(crate) async fn enter(&self, lease: i64, claim: &Claim, only_if_empty: bool) -> Result<Queue> {
        let Some(Known { ttl, .. }) = self.sessions().get(&lease).copied() else {
            return Err(error::lease_ended("lock", lease));
        };
        let keys = &self.connection.keys;
        let lock = keys.lock(&claim.name);
        // Registered first, because other claims may see the key before the answer arrives.
        let key = self.claims.begin(&keys.claims(&claim.name, lease), claim.id);
        let heir = Some(claim.id).filter(|id| !key.ends_with(&id.to_string()));
        let value = Record::of(claim, heir, ttl, self.connection.env.clock.wall_micros()).write();
        let txn = match only_if_empty {
            true => wire::enter_if_empty(&key, value, lease, keys.line(&claim.name)),
            false => wire::enter(&key, value, lease, keys.line(&claim.name), keys_to_read(claim)),
        };
        let item = Item::Enter { lock: lock.as_str().into(), key: Key::clone(&key), txn };
        let failed = |nothing| self.claims.failed(&key, nothing, self.connection.env.now() + LATE_MAX);
        let size = item.size();
        let done = self.enters.submit(item, size).await.inspect_err(|error| match error.kind() {
            ErrorKind::Lost => self.forget(lease),
            _ => failed(error.outcome() == Outcome::NotApplied),
        })?;
        // Only the head can tell which of two capacities is refused.
        let agrees = |kv: &KeyValue| Record::read(&kv.value).is_none_or(|it| it.capacity == claim.capacity);
        let (unread, (kvs, at)) = match done {
            Done::Entered(unread, kvs, at) if unread == 0 || kvs.iter().all(agrees) => (unread, (kvs, at)),
            Done::Entered(..) | Done::Stood => {
                (0, Box::pin(self.line_with(&claim.name, &key)).await.inspect_err(|_| failed(false))?)
            }
            Done::Left(..) => return Err(error::odd("lock", "no queue after a join")),
        };
        self.connection.see(at);
        if only_if_empty && kvs.iter().all(|kv| kv.key != key.as_bytes()) {
            failed(true);
            return self.queue(&claim.name, &kvs, at);
        }
        let contenders = match wire::contenders(&claim.name, &lock, &kvs) {
            Ok(contenders) => contenders,
            Err(odd) => {
                // The prefix has a key that is not a lock entry. If this removal fails, a sweep repeats it.
                failed(false);
                let _ = Box::pin(self.exit(&claim.name, &called(&key, heir))).await;
                return Err(odd);
            }
        };
        let own = contenders.iter().position(|contender| contender.id == Some(claim.id));
        let own = own.ok_or_else(|| {
            failed(false);
            error::odd("lock", "the queue lacks the claim that just joined")
        })?;
        self.claims.came(&key, kvs[own].create_revision);
        self.claims.observe(unread, &kvs);
        Ok(Queue { contenders: wire::unread(unread).into_iter().chain(contenders).collect(), stamp: at })
    }

    /// The whole queue of a key that has been put, and its revision.
    async fn line_with(&self, name: &Name, key: &str) -> Result<(Vec<KeyValue>, u64)> {
        let error = match self.connection.ask("lock", wire::line(self.connection.keys.line(name))).await {
            Ok(line) if line.kvs.iter().any(|kv| kv.key == key.as_bytes()) => {
                return Ok((line.kvs, revision(line.header)));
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
