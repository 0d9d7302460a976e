//! The sweep: the periodic check of which claims a session still has in Consul. It also finds ended claims that a
//! snapshot restore has brought back.
//!
//! A restored key belongs to a session that the client still renews, so it never expires. Consul cannot list the keys
//! of a session, and reading all keys in each sweep would cost too much. Instead, a sweep that follows releases writes
//! the session's checkpoint key, and then rereads the keys that were released since the previous checkpoint. That
//! covers any snapshot that was taken after that checkpoint. Restoring an older snapshot also rolls back the checkpoint
//! key, and only then does the sweep read all keys under the prefix.

use std::collections::BTreeSet;

use hashbrown::{HashMap, HashSet};
use leasehold_core::kit::ordered::Owned;
use leasehold_core::{ErrorKind, Result, Token};

use super::claims::{Released, SentClaim};
use super::state::Inner;
use crate::schema::record::Record;
use crate::wire::view::key;
use crate::wire::{Entry, Op};

impl Inner {
    /// Lists a session's claims that are stored in Consul. It reads only the keys of claims that this client has sent,
    /// because no other client joins with this session. Ended claims are included if a snapshot restore has brought
    /// them back.
    pub(crate) async fn owned(&self, session: &str) -> Result<Vec<Owned>> {
        let all_sent = self.claims.all_sent(session);
        let mut keys: BTreeSet<String> = BTreeSet::new();
        for sent in &all_sent {
            keys.insert(self.keys.lock(&sent.name));
            keys.extend(sent.slot.map(|slot| self.keys.queue_key(&sent.name, session, slot)));
            // A delayed request may have created a second key for the claim. Read its requeue key too, because that may
            // be the older of the two.
            keys.extend(sent.in_doubt.map(|_| self.keys.requeue_key(&sent.name, session, sent.claim)));
        }
        let read_at = self.env.now();
        let mut entries = self.entries("look", keys.into_iter().collect()).await?;
        // A claim that acquired the lock key ahead of the queue may have been moved to its requeue key by another
        // client.
        let missing = all_sent.iter().filter(|sent| self.copies(&entries, session, sent).is_empty());
        let requeued = missing.map(|sent| self.keys.requeue_key(&sent.name, session, sent.claim));
        let requeued = requeued.collect();
        entries.extend(self.entries("look", requeued).await?);
        let mut owned = self.restored(session).await?;
        for sent in all_sent {
            let found = self.copies(&entries, session, &sent);
            let Some(since) = found.iter().map(|(since, _)| *since).min() else {
                if sent.in_doubt.is_some_and(|until| until <= read_at) {
                    self.claims.end(session, sent.claim, read_at);
                }
                continue;
            };
            let (key, id) = (key(session, sent.claim), sent.claim);
            // Only a request with an unknown outcome can have recreated the claim. So only in that case is the index
            // reported, for comparison with the granted token.
            let token = sent.in_doubt.and(Token::new(since));
            let revoked = found.iter().any(|(_, record)| record.revoked);
            owned.push(Owned { name: sent.name, key, id, token, revoked });
        }
        Ok(owned)
    }

    /// The copies of a claim among these entries, each with an index: the token for the lock key, and the creation index for a
    /// queue key. An index above the granted token shows that the copy was created after the claim's admission.
    fn copies(
        &self,
        entries: &HashMap<String, Entry>,
        session: &str,
        sent: &SentClaim,
    ) -> Vec<(u64, Record)> {
        let SentClaim { name, claim, slot, .. } = sent;
        let at = |key: String, since: fn(&Record, &Entry) -> u64| {
            let entry = entries.get(&key).filter(|entry| entry.session.as_deref() == Some(session))?;
            let record = Record::read(&entry.text()).filter(|record| record.claim == *claim)?;
            Some((since(&record, entry), record))
        };
        let created: fn(&Record, &Entry) -> u64 = |_, entry| entry.create_index;
        let records = [
            at(self.keys.lock(name), |record, entry| record.token.unwrap_or(entry.modify_index)),
            slot.and_then(|slot| at(self.keys.queue_key(name, session, slot), created)),
            at(self.keys.requeue_key(name, session, *claim), created),
        ];
        records.into_iter().flatten().collect()
    }

    /// Records every key that a released claim may have had, so that the next sweep rechecks them.
    pub(crate) fn note_release(&self, session: &str, ended: &SentClaim) {
        let SentClaim { name, claim, slot, barged, .. } = ended;
        let queue_key = slot.map(|slot| self.keys.queue_key(name, session, slot));
        let requeued = barged.then(|| self.keys.requeue_key(name, session, *claim));
        let keys = [self.keys.lock(name)].into_iter().chain(queue_key).chain(requeued);
        self.claims.released(session, |released| released.add(keys));
    }

    /// Finds the claims of a session that have ended, but that a snapshot restore has brought back.
    pub(crate) async fn restored(&self, session: &str) -> Result<Vec<Owned>> {
        let Some(mut due) = self.claims.released(session, Released::take) else { return Ok(Vec::new()) };
        let found = self.recheck(session, &mut due).await;
        self.claims.released(session, |released| released.merge(due));
        match found {
            // If the token may not write the checkpoint key, skip this check, so that the rest of the sweep still runs.
            Err(error) if error.kind() == ErrorKind::Denied => Ok(Vec::new()),
            found => found,
        }
    }

    /// Rereads the keys in `due`, and returns the restored claims. Afterwards `due` contains what the next sweep has to
    /// check again.
    async fn recheck(&self, session: &str, due: &mut Released) -> Result<Vec<Owned>> {
        let is_idle = |due: &Released| due.keys.is_empty() && !due.scan;
        if is_idle(due) && due.checkpoint == 0 {
            return Ok(Vec::new());
        }
        let checkpoint = self.keys.checkpoint(session);
        let stored = self.entries("look", vec![checkpoint.clone()]).await?;
        let index = stored.get(&checkpoint).map_or(0, |entry| entry.modify_index);
        due.scan |= index < due.checkpoint;
        if is_idle(due) {
            return Ok(Vec::new());
        }
        let unchanged = if index == 0 { Op::absent(&checkpoint) } else { Op::unchanged(&checkpoint, index) };
        // Write a different value each time, because Consul would otherwise leave the key's modify index unchanged.
        let ops = [unchanged, Op::lock(&checkpoint, session, 0, &index.to_string())];
        let written = self.api.transact("look", &ops).await.map_err(|failure| failure.any_error("look"))?;
        due.checkpoint = written.iter().map(|entry| entry.modify_index).max().unwrap_or(index);

        let keys = match due.scan {
            // ACLs may filter this listing, but never hide a key that this token has written.
            true => self.api.keys("look", &self.keys.name_prefix("")).await?.0,
            false => due.keys.iter().cloned().collect(),
        };
        let (mut queue_keys, mut lock_keys) = (Vec::new(), BTreeSet::new());
        for key in keys {
            let Some(name) = self.keys.name(&key) else { continue };
            let lock = self.keys.lock(&name);
            queue_keys.extend((key != lock).then_some(key));
            lock_keys.insert(lock);
        }
        // Read the queue keys before the lock keys. Another client's release may move a claim from its queue key to the
        // lock key, and the opposite order could miss that claim.
        let mut entries = self.entries("look", queue_keys).await?;
        entries.extend(self.entries("look", lock_keys.into_iter().collect()).await?);
        (due.keys, due.scan) = (HashSet::new(), false);
        let mut restored = Vec::new();
        for entry in entries.into_values().filter(|entry| entry.session.as_deref() == Some(session)) {
            if let (Some(name), Some(Record { claim, .. })) =
                (self.keys.name(&entry.key), Record::read(&entry.text()))
                && self.claims.sent(session, claim).is_none()
            {
                // Keep checking this key until the claim has been removed.
                due.keys.insert(entry.key);
                restored.push(Owned {
                    name,
                    key: key(session, claim),
                    id: claim,
                    token: None,
                    revoked: false,
                });
            }
        }
        Ok(restored)
    }
}
