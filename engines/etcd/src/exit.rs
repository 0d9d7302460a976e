//! Removes and revokes contenders.

use leasehold_core::engine::Left;
use leasehold_core::kit::ordered::store::{Key, Queue};
use leasehold_core::{Claim, ClaimId, ErrorKind, Name, Result};

use crate::batch::{Done, Item};
use crate::enter::is_exclusive;
use crate::error;
use crate::keys::key_of;
use crate::messages::{KeyValue, RangeRequest, revision};
use crate::store::Inner;
use crate::wire::{self, Record};

impl Inner {
    /// Deletes a waiter's key if it is still blocked, and otherwise returns the queue. It is not batched, so it delays no release.
    pub(crate) async fn withdraw(
        &self,
        claim: &Claim,
        contender: &Key,
        blockers: &[Key],
    ) -> Result<Option<Queue>> {
        let (key, span) = (key_of(contender).0, self.connection.keys.line(&claim.name));
        let made = self.claims.standing(key, claim.id).map(|(made, _)| made);
        let (made, txn) = match made {
            Some(made) if is_exclusive(claim) => (made, wire::exit_unless_first(key, made, span)),
            Some(made) if !blockers.is_empty() => {
                let ahead = RangeRequest { max_create_revision: made, ..wire::line(span) };
                (made, wire::exit_behind(key, made, blockers.iter().map(|blocker| key_of(blocker).0), ahead))
            }
            _ => return self.line(&claim.name, made).await.map(Some),
        };
        let answer = match self.connection.ask("release", txn).await {
            // The server's `--max-txn-ops` is below its default.
            Err(error) if error::is_too_long(&error) => {
                return self.exit(&claim.name, contender).await.map(|_| None);
            }
            answer => answer?,
        };
        let at = self.connection.see(revision(answer.header));
        if let Some(queue) = wire::last_read(answer) {
            return self.queue(&claim.name, &queue.kvs, at).map(Some);
        }
        self.claims.ended(key, claim.id, Some(made), None);
        Ok(None)
    }

    pub(crate) async fn exit(&self, name: &Name, contender: &Key) -> Result<Left> {
        // Another program's has no claim that could be ended.
        let Some((key, lease, claim)) = self.who(contender) else { return Ok(Left::Done) };
        let Some((made, awaited)) = self.claims.standing(key, claim) else {
            return self.evict(name, contender, (key, lease, claim)).await;
        };
        let keys = &self.connection.keys;
        let marker: Option<Key> =
            (!awaited && self.claims.take_head(key, claim)).then(|| keys.marker(lease).into());
        let txn = match &marker {
            Some(marker) => wire::exit_head(key, made, marker, lease),
            None => wire::exit(key, made, awaited.then(|| wire::first(keys.line(name)))),
        };
        let item = Item::Exit { key: key.into(), marker, txn };
        let size = item.size();
        let Done::Left(left, first, at) = self.exits.submit(item, size).await? else {
            return Err(error::odd("release", "a queue after a release"));
        };
        self.connection.see(at);
        let ours = first.filter(|kv| self.sessions().contains_key(&kv.lease));
        self.claims.ended(key, claim, Some(made), ours.map(|kv| (kv, at)));
        Ok(left)
    }

    /// Ends a contender of another client, which is told; or one of ours that has come late.
    async fn evict(&self, name: &Name, contender: &Key, who: (&str, i64, ClaimId)) -> Result<Left> {
        let (key, lease, claim) = who;
        let found = self.find(name, contender, key).await?;
        if let Some(kv) = &found {
            let evict = match self.sessions().contains_key(&lease) {
                true => wire::exit(key, kv.create_revision, None),
                false => {
                    wire::evict(key, kv.create_revision, &self.connection.keys.bell(lease, claim), lease)
                }
            };
            match self.connection.ask("unlock", evict).await {
                Err(error) if error.kind() != ErrorKind::Lost => return Err(error),
                // What was to be told has ended with its session, or has been.
                _ => {}
            }
        }
        self.claims.ended(key, claim, None, None);
        Ok(Left::missing_if(found.is_none()))
    }

    /// What is at the key of a contender, if it still is the one.
    async fn find(&self, name: &Name, contender: &Key, key: &str) -> Result<Option<KeyValue>> {
        let found = self.connection.ask("unlock", wire::one(key)).await?.kvs;
        // What is no contender any more is theirs who have written over it.
        let there = wire::contenders(name, &self.connection.keys.lock(name), &found).unwrap_or_default();
        Ok(found.into_iter().zip(there).find(|(_, there)| there.key == *contender).map(|(kv, _)| kv))
    }

    pub(crate) async fn revoke(&self, name: &Name, contender: &Key) -> Result<()> {
        // Another program's has no claim that could be revoked.
        let Some((key, lease, claim)) = self.who(contender) else { return Ok(()) };
        while let Some(kv) = self.find(name, contender, key).await? {
            let Some(mut note) = Record::read(&kv.value) else {
                return Err(error::odd("unlock", "a contender without a claim record"));
            };
            note.revoked = true;
            let bell = self.connection.keys.bell(lease, claim);
            let change = wire::change(key, kv.mod_revision, note.write(), &bell, lease);
            match self.connection.ask("unlock", change).await {
                Ok(answer) if answer.succeeded => return Ok(()),
                // It has been changed or has ended meanwhile.
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::Lost => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
