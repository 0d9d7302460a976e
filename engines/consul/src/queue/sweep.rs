//! Finds the claims that a snapshot restore has brought back.
//!
//! A restored key belongs to a session that the client still renews, so it never expires. Consul cannot list the keys of a session,
//! and reading all keys with each sweep would cost too much. Instead, a sweep that follows releases writes the session's checkpoint
//! key and then rereads the keys released since the last checkpoint. That covers a snapshot taken after the checkpoint. An older
//! snapshot takes the checkpoint key back with it, and only then are all keys under the prefix read.

use std::collections::BTreeSet;

use hashbrown::HashSet;
use leasehold_core::kit::ordered::Owned;
use leasehold_core::{ErrorKind, Result};

use super::claims::Suspect;
use crate::schema::record::Record;
use crate::store::Inner;
use crate::wire::Op;
use crate::wire::view::key;

/// The most keys that are remembered between two sweeps. Beyond that, the next sweep reads all keys.
const KEYS_MAX: usize = 100_000;

/// What the next sweep of a session has to recheck.
#[derive(Debug, Default)]
pub(crate) struct Released {
    /// The keys of the claims that have ended since the last checkpoint.
    keys: HashSet<String>,
    /// The index at which the checkpoint key was last written, or 0.
    checkpoint: u64,
    /// All keys under the prefix have to be read.
    scan: bool,
}

impl Released {
    fn add(&mut self, keys: impl IntoIterator<Item = String>) {
        self.keys.extend(keys);
        if self.keys.len() > KEYS_MAX {
            (self.keys, self.scan) = (HashSet::new(), true);
        }
    }

    /// Leaves only the checkpoint.
    fn take(&mut self) -> Self {
        std::mem::replace(self, Self { checkpoint: self.checkpoint, ..Self::default() })
    }

    fn put_back(&mut self, taken: Self) {
        self.checkpoint = taken.checkpoint;
        self.scan |= taken.scan;
        self.add(taken.keys);
    }
}

impl Inner {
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
