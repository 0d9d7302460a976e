//! Removes and revokes contenders.
//!
//! Every deletion is conditional on the key's create revision. A delayed or repeated release therefore cannot delete
//! the key of a later claim, which would admit a second holder.

use leasehold_core::engine::Left;
use leasehold_core::kit::ordered::store::{Key, Queue};
use leasehold_core::{Claim, ClaimId, ErrorKind, Name, Result};

use super::batch::{Done, Item};
use super::state::{Inner, is_exclusive};
use crate::error;
use crate::schema::keys::split_id;
use crate::schema::record::Record;
use crate::wire::messages::{KeyValue, RangeRequest, revision};
use crate::wire::{self, view};

impl Inner {
    /// Deletes a waiter's key if the waiter is still blocked, and returns `None`. Otherwise returns the queue. The
    /// request is not batched, so it delays no release.
    pub(crate) async fn withdraw(
        &self,
        claim: &Claim,
        contender: &Key,
        blockers: &[Key],
    ) -> Result<Option<Queue>> {
        let (key, span) = (split_id(contender).0, self.connection.keys.queue(&claim.name));
        let created = self.claims.status(key, claim.id).map(|(created, _)| created);
        let (created, txn) = match created {
            Some(created) if is_exclusive(claim) => (created, wire::exit_unless_first(key, created, span)),
            Some(created) if !blockers.is_empty() => {
                let ahead = RangeRequest { max_create_revision: created, ..wire::queue(span) };
                (
                    created,
                    wire::exit_behind(
                        key,
                        created,
                        blockers.iter().map(|blocker| split_id(blocker).0),
                        ahead,
                    ),
                )
            }
            _ => return self.read_queue(&claim.name, created).await.map(Some),
        };
        let answer = match self.connection.call("release", txn).await {
            // The comparisons exceed a lowered `--max-txn-ops`, so delete the key without checking its blockers.
            Err(error) if error::is_too_long(&error) => {
                return self.exit(&claim.name, contender).await.map(|_| None);
            }
            answer => answer?,
        };
        let at = self.connection.observe_revision(revision(answer.header));
        if let Some(queue) = wire::last_read(answer) {
            return self.queue(&claim.name, &queue.kvs, at).map(Some);
        }
        self.claims.record_removed(key, claim.id, Some(created), None);
        Ok(None)
    }

    pub(crate) async fn exit(&self, name: &Name, contender: &Key) -> Result<Left> {
        // The keys of foreign clients, such as `etcdctl lock`, are never deleted.
        let Some((key, lease, claim)) = self.parse_contender(contender) else { return Ok(Left::Done) };
        let Some((created, awaited)) = self.claims.status(key, claim) else {
            return self.evict(name, contender, (key, lease, claim)).await;
        };
        let keys = &self.connection.keys;
        let marker: Option<Key> =
            (!awaited && self.claims.take_head(key, claim)).then(|| keys.marker(lease).into());
        let txn = match &marker {
            Some(marker) => wire::exit_head(key, created, marker, lease),
            None => wire::exit(key, created, awaited.then(|| wire::first(keys.queue(name)))),
        };
        let item = Item::Exit { key: key.into(), marker, txn };
        let size = item.size();
        let Done::Left(left, first, at) = self.exits.submit(item, size).await? else {
            return Err(error::unexpected_reply("release", "a queue after a release"));
        };
        self.connection.observe_revision(at);
        let local_head = first.filter(|kv| self.sessions().contains_key(&kv.lease));
        self.claims.record_removed(key, claim, Some(created), local_head.map(|kv| (kv, at)));
        Ok(left)
    }

    /// Deletes a contender whose create revision this client does not know, by reading its key first. If the contender
    /// belongs to another client, that client is notified.
    async fn evict(&self, name: &Name, contender: &Key, parsed: (&str, i64, ClaimId)) -> Result<Left> {
        let (key, lease, claim) = parsed;
        let found = self.find(name, contender, key).await?;
        if let Some(kv) = &found {
            let evict = match self.sessions().contains_key(&lease) {
                true => wire::exit(key, kv.create_revision, None),
                false => wire::evict(
                    key,
                    kv.create_revision,
                    &self.connection.keys.notification(lease, claim),
                    lease,
                ),
            };
            match self.connection.call("unlock", evict).await {
                Err(error) if error.kind() != ErrorKind::Lost => return Err(error),
                // Success, a failed comparison and an ended lease all mean that the contender is gone.
                _ => {}
            }
        }
        self.claims.record_removed(key, claim, None, None);
        Ok(Left::missing_if(found.is_none()))
    }

    /// Reads `key`, and returns it if it still belongs to `contender`.
    async fn find(&self, name: &Name, contender: &Key, key: &str) -> Result<Option<KeyValue>> {
        let found = self.connection.call("unlock", wire::one(key)).await?.kvs;
        // A key that another program has overwritten is no longer a contender, and is left alone.
        let decoded = view::contenders(name, &self.connection.keys.lock(name), &found).unwrap_or_default();
        Ok(found.into_iter().zip(decoded).find(|(_, decoded)| decoded.key == *contender).map(|(kv, _)| kv))
    }

    /// Marks a contender as revoked, and notifies its client. The key stays in the queue, so the next waiter is not
    /// admitted while the holder may still consider its lease valid.
    pub(crate) async fn revoke(&self, name: &Name, contender: &Key) -> Result<()> {
        // Foreign clients, such as `etcdctl lock`, do not support revocation.
        let Some((key, lease, claim)) = self.parse_contender(contender) else { return Ok(()) };
        while let Some(kv) = self.find(name, contender, key).await? {
            let Some(mut record) = Record::read(&kv.value) else {
                return Err(error::unexpected_reply("unlock", "a contender without a claim record"));
            };
            record.revoked = true;
            let notification = self.connection.keys.notification(lease, claim);
            let change = wire::change(key, kv.mod_revision, record.write(), &notification, lease);
            match self.connection.call("unlock", change).await {
                Ok(answer) if answer.succeeded => return Ok(()),
                // The key was modified or deleted since the read, so read it again.
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::Lost => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
