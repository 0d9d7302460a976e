//! Finds the claims that a snapshot restore has brought back.
//!
//! A restored key belongs to a session that the client still renews, so it never expires. Consul cannot list the keys of a session,
//! and reading all keys with each sweep would cost too much. Instead, a sweep that follows releases writes the session's checkpoint
//! key and then rereads the keys released since the last checkpoint. That covers a snapshot taken after the checkpoint. An older
//! snapshot takes the checkpoint key back with it, and only then are all keys under the prefix read.

use std::collections::BTreeSet;

use hashbrown::{HashMap, HashSet};
use leasehold_core::kit::ordered::Owned;
use leasehold_core::{ErrorKind, Result, Token};

use super::claims::{Released, Suspect};
use super::state::Inner;
use crate::schema::record::Record;
use crate::wire::view::key;
use crate::wire::{Entry, Op};

impl Inner {
    /// The stored claims of a session. It reads only the keys of claims that this client has sent, because no other client joins
    /// with this session. Ended claims are included if a snapshot restore has brought them back.
    pub(crate) async fn owned(&self, session: &str) -> Result<Vec<Owned>> {
        let suspects = self.claims.suspects(session);
        let mut keys: BTreeSet<String> = BTreeSet::new();
        for suspect in &suspects {
            keys.insert(self.keys.lock(&suspect.name));
            keys.extend(suspect.slot.map(|slot| self.keys.queue_key(&suspect.name, session, slot)));
            // A late request may have created a second key. Read the `put_back` key too, because it may be the older one.
            keys.extend(suspect.doubt.map(|_| self.keys.put_back(&suspect.name, session, suspect.claim)));
        }
        let asked = self.env.now();
        let mut entries = self.entries("look", keys.into_iter().collect()).await?;
        // A claim that took the lock key ahead of the queue may have been moved to its `put_back` key by another client.
        let missing = suspects.iter().filter(|suspect| self.found(&entries, session, suspect).is_empty());
        let put_back = missing.map(|suspect| self.keys.put_back(&suspect.name, session, suspect.claim));
        let put_back = put_back.collect();
        entries.extend(self.entries("look", put_back).await?);
        let mut owned = self.restored(session).await?;
        for suspect in suspects {
            let found = self.found(&entries, session, &suspect);
            let Some(since) = found.iter().map(|(since, _)| *since).min() else {
                if suspect.doubt.is_some_and(|until| until <= asked) {
                    self.claims.end(session, suspect.claim, asked);
                }
                continue;
            };
            let (key, id) = (key(session, suspect.claim), suspect.claim);
            // Only a request with an unknown outcome can have recreated the claim, so only then is the index reported.
            let token = suspect.doubt.and(Token::new(since));
            let revoked = found.iter().any(|(_, record)| record.revoked);
            owned.push(Owned { name: suspect.name, key, id, token, revoked });
        }
        Ok(owned)
    }

    /// The copies of a claim among these entries, each with an index: the token for the lock key, and the creation index for a
    /// queue key. An index above the granted token shows that the copy was created after the claim's admission.
    fn found(
        &self,
        entries: &HashMap<String, Entry>,
        session: &str,
        suspect: &Suspect,
    ) -> Vec<(u64, Record)> {
        let Suspect { name, claim, slot, .. } = suspect;
        let at = |key: String, since: fn(&Record, &Entry) -> u64| {
            let entry = entries.get(&key).filter(|entry| entry.session.as_deref() == Some(session))?;
            let record = Record::read(&entry.text()).filter(|record| record.claim == *claim)?;
            Some((since(&record, entry), record))
        };
        let in_line: fn(&Record, &Entry) -> u64 = |_, entry| entry.create_index;
        let records = [
            at(self.keys.lock(name), |record, entry| record.token.unwrap_or(entry.modify_index)),
            slot.and_then(|slot| at(self.keys.queue_key(name, session, slot), in_line)),
            at(self.keys.put_back(name, session, *claim), in_line),
        ];
        records.into_iter().flatten().collect()
    }

    /// Remembers every key that a claim may have had.
    pub(crate) fn note_release(&self, session: &str, ended: &Suspect) {
        let Suspect { name, claim, slot, early, .. } = ended;
        let queue_key = slot.map(|slot| self.keys.queue_key(name, session, slot));
        let put_back = early.then(|| self.keys.put_back(name, session, *claim));
        let keys = [self.keys.lock(name)].into_iter().chain(queue_key).chain(put_back);
        self.claims.released(session, |released| released.add(keys));
    }

    /// The claims of a session that have ended and are stored again.
    pub(crate) async fn restored(&self, session: &str) -> Result<Vec<Owned>> {
        let Some(mut due) = self.claims.released(session, Released::take) else { return Ok(Vec::new()) };
        let found = self.recheck(session, &mut due).await;
        self.claims.released(session, |released| released.put_back(due));
        match found {
            // A token that may not write the checkpoint key still gets the rest of the sweep.
            Err(error) if error.kind() == ErrorKind::Denied => Ok(Vec::new()),
            found => found,
        }
    }

    /// Leaves in `due` what has to be checked again.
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
        // The value must differ each time, or Consul keeps the old index.
        let ops = [unchanged, Op::lock(&checkpoint, session, 0, &index.to_string())];
        let written = self.api.transact("look", &ops).await.map_err(|undone| undone.any_error("look"))?;
        due.checkpoint = written.iter().map(|entry| entry.modify_index).max().unwrap_or(index);

        let keys = match due.scan {
            // A listing may be filtered, but never lacks a key that this token has written.
            true => self.api.keys("look", &self.keys.beginning("")).await?.0,
            false => due.keys.iter().cloned().collect(),
        };
        let (mut queue_keys, mut lock_keys) = (Vec::new(), BTreeSet::new());
        for key in keys {
            let Some(name) = self.keys.name(&key) else { continue };
            let lock = self.keys.lock(&name);
            queue_keys.extend((key != lock).then_some(key));
            lock_keys.insert(lock);
        }
        // In this order, because another client's release may move a claim from its queue key to the lock key.
        let mut entries = self.entries("look", queue_keys).await?;
        entries.extend(self.entries("look", lock_keys.into_iter().collect()).await?);
        (due.keys, due.scan) = (HashSet::new(), false);
        let mut restored = Vec::new();
        for entry in entries.into_values().filter(|entry| entry.session.as_deref() == Some(session)) {
            if let (Some(name), Some(Record { claim, .. })) =
                (self.keys.name(&entry.key), Record::read(&entry.text()))
                && self.claims.suspect(session, claim).is_none()
            {
                // It is checked again until it has been removed.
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
