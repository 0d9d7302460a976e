//! Queries that read many keys: the names of locks, and the claims that a session owns.

use std::collections::{BTreeMap, BTreeSet};

use hashbrown::HashMap;
use leasehold_core::kit::ordered::Owned;
use leasehold_core::{Name, Result, Token};

use crate::error;
use crate::queue::claims::Suspect;
use crate::schema::keys::Keys;
use crate::schema::record::Record;
use crate::store::Inner;
use crate::wire::view::key;
use crate::wire::{Entry, LOCK_FLAGS, OPS_MAX, Op, TxnFailure};

impl Inner {
    /// Reads these keys, and returns those that exist.
    pub(crate) async fn entries(
        &self,
        operation: &'static str,
        keys: Vec<String>,
    ) -> Result<HashMap<String, Entry>> {
        let mut found = HashMap::new();
        for keys in keys.chunks(OPS_MAX) {
            let mut ops: Vec<Op> = keys.iter().map(|key| Op::get(key)).collect();
            while !ops.is_empty() {
                match self.api.transact(operation, &ops).await {
                    Ok(entries) => {
                        found.extend(entries.into_iter().map(|entry| (entry.key.clone(), entry)));
                        // A missing key fails the transaction, so a key without a result was filtered.
                        if let Some(hidden) = ops.iter().find(|op| !found.contains_key(op.key())) {
                            return Err(self.api.unreadable(operation, hidden.key()));
                        }
                        break;
                    }
                    Err(undone) => {
                        if let Some(error) = undone.error(operation) {
                            return Err(error);
                        }
                        let TxnFailure::Refused(missing) = undone else { continue };
                        let mut nth = 0..;
                        ops.retain(|_| {
                            let at = nth.next();
                            !missing.iter().any(|(step, _)| Some(*step) == at)
                        });
                        if missing.is_empty() {
                            return Err(error::keeps_changing(operation));
                        }
                    }
                }
            }
        }
        Ok(found)
    }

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

    /// The keys of all names with this prefix, or an error if the token may not see them all.
    pub(crate) async fn all_keys(&self, keys: &Keys, prefix: &str) -> Result<Vec<String>> {
        let beginning = keys.beginning(prefix);
        // A token with access to `a/` may list `a/`, though the slash is escaped before an empty segment.
        let scopes = match prefix.ends_with('/') && !prefix.trim_end_matches('/').is_empty() {
            true => vec![format!("{beginning}/"), format!("{beginning}%2F")],
            false => vec![beginning],
        };
        self.api.require_read("look", &scopes[0], None).await?;
        self.api.require_no_exception("look", &scopes[0]).await?;
        let mut all = Vec::new();
        for scope in &scopes {
            match self.api.keys("look", scope).await? {
                (_, true) => return Err(self.api.unreadable("look", scope)),
                (keys, false) => all.extend(keys),
            }
        }
        Ok(all)
    }

    /// The names of the locks in use, in byte order.
    pub(crate) async fn names(&self, prefix: &str, after: Option<&Name>, limit: usize) -> Result<Vec<Name>> {
        let keys = self.all_keys(&self.keys, prefix).await?;
        // True if the lock has a queue key, and so is in use. Otherwise its lock key must be read.
        let mut candidates: BTreeMap<Name, bool> = BTreeMap::new();
        for found in keys {
            let Some(name) = self.keys.name(&found) else { continue };
            if name.as_str().starts_with(prefix) && after.is_none_or(|after| name > *after) {
                *candidates.entry(name.clone()).or_default() |= found.starts_with(&self.keys.queue(&name));
            }
        }
        let mut names = Vec::new();
        let mut candidates = candidates.into_iter().peekable();
        while names.len() < limit && candidates.peek().is_some() {
            let some: Vec<_> = candidates.by_ref().take(OPS_MAX).collect();
            let unsure =
                some.iter().filter(|(_, sure)| !sure).map(|(name, _)| self.keys.lock(name)).collect();
            let locks = self.entries("look", unsure).await?;
            let held = |name: &Name| {
                locks.get(&self.keys.lock(name)).is_some_and(|l| l.session.is_some() && l.flags == LOCK_FLAGS)
            };
            names.extend(some.into_iter().filter(|(name, sure)| *sure || held(name)).map(|(name, _)| name));
        }
        names.truncate(limit);
        Ok(names)
    }
}
