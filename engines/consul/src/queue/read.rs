//! Reads the keys of a lock, single keys, and key listings. A result that ACLs have filtered is an error.

use std::collections::BTreeSet;

use hashbrown::HashMap;
use leasehold_core::kit::ordered::Key;
use leasehold_core::{Name, Result};

use super::state::Inner;
use crate::connection::access::probe;
use crate::error;
use crate::schema::keys::Keys;
use crate::schema::record::Record;
use crate::wire::view::{self, View};
use crate::wire::{Entry, OPS_MAX, Op, TxnFailure};

impl Inner {
    /// Reads a lock's keys.
    pub(crate) async fn read_view(&self, operation: &'static str, name: &Name) -> Result<View> {
        for exists in [true, false] {
            if let Some(view) = self.read_view_if(operation, name, exists).await? {
                return Ok(view);
            }
        }
        // Both reads failed: the lock key was created between them, or the token lacks the `write` permission that
        // `Op::absent` needs. Fall back to a prefix read of the lock key, which may return many keys, but works whether
        // the key exists or not.
        let (lock, queue) = (self.keys.lock(name), self.keys.queue(name));
        let entries = self.api.transact(operation, &[Op::tree(&lock), Op::tree(&queue)]).await;
        let entries = entries.map_err(|failure| failure.any_error(operation))?;
        self.api.require_read(operation, &queue, Some(&lock)).await?;
        self.parse(operation, name, &entries, None)
    }

    /// Reads a lock's keys, assuming that `exists` says correctly whether the lock key exists. The caller has to guess,
    /// because a transaction fails if it reads a missing key. Returns `None` if the guess was wrong, or if the token
    /// lacks `write` permission.
    pub(crate) async fn read_view_if(
        &self,
        operation: &'static str,
        name: &Name,
        exists: bool,
    ) -> Result<Option<View>> {
        let (lock, queue) = (self.keys.lock(name), self.keys.queue(name));
        let expected = if exists { Op::get(&lock) } else { Op::absent(&lock) };
        let ops = vec![Op::tree(&queue), expected, Op::absent(&probe(&queue))];
        match self.batches.read(operation, name, ops).await {
            Ok(entries) if exists && !entries.iter().any(|entry| entry.key == lock) => {
                Err(self.api.unreadable(operation, &lock))
            }
            Ok(entries) => self.parse(operation, name, &entries, None).map(Some),
            Err(TxnFailure::Refused(_)) => Ok(None),
            Err(TxnFailure::Failed(error)) => Err(error),
        }
    }

    pub(crate) fn parse(
        &self,
        operation: &'static str,
        name: &Name,
        entries: &[Entry],
        written: Option<(&str, &Record)>,
    ) -> Result<View> {
        View::parse(&self.keys, name, entries, written)
            .map_err(|view::NotALock| error::not_a_lock(operation, &self.keys.lock(name)))
    }

    /// Whether these contenders all have queue keys. It reads only the keys of their sessions.
    pub(crate) async fn contains(&self, name: &Name, keys: &[Key]) -> Result<bool> {
        let sessions: BTreeSet<&str> = keys.iter().filter_map(|key| Some(view::parse_key(key)?.0)).collect();
        let prefix = self.keys.queue(name);
        let ops = sessions.into_iter().map(|session| Op::tree(&format!("{prefix}{session}-"))).collect();
        let entries = match self.batches.read("lock", name, ops).await {
            Ok(entries) => entries,
            Err(TxnFailure::Refused(_)) => return Ok(false),
            Err(TxnFailure::Failed(error)) => return Err(error),
        };
        let found = self.parse("lock", name, &entries, None)?;
        let found: Vec<Key> = found.positions().iter().map(view::Position::key).collect();
        Ok(keys.iter().all(|key| found.contains(key)))
    }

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
                        // A missing key would have failed the transaction, so a key without a result was hidden by
                        // ACLs.
                        if let Some(hidden) = ops.iter().find(|op| !found.contains_key(op.key())) {
                            return Err(self.api.unreadable(operation, hidden.key()));
                        }
                        break;
                    }
                    Err(failure) => {
                        if let Some(error) = failure.error(operation) {
                            return Err(error);
                        }
                        let TxnFailure::Refused(missing) = failure else { continue };
                        let mut nth = 0..;
                        ops.retain(|_| {
                            let at = nth.next();
                            !missing.iter().any(|(step, _)| Some(*step) == at)
                        });
                        if missing.is_empty() {
                            return Err(error::too_many_conflicts(operation));
                        }
                    }
                }
            }
        }
        Ok(found)
    }

    /// Lists the keys of all names with this prefix. Fails if the token may not see all of them.
    pub(crate) async fn all_keys(&self, keys: &Keys, prefix: &str) -> Result<Vec<String>> {
        let name_prefix = keys.name_prefix(prefix);
        // A name such as `a//b` begins with `a/`, but its key begins with `a%2F`. List the two key prefixes separately,
        // so that a token with access to only `a/` may still list `a/`.
        let scopes = match prefix.ends_with('/') && !prefix.trim_end_matches('/').is_empty() {
            true => vec![format!("{name_prefix}/"), format!("{name_prefix}%2F")],
            false => vec![name_prefix],
        };
        self.api.require_read("look", &scopes[0], None).await?;
        self.api.require_no_narrower_rule("look", &scopes[0]).await?;
        let mut all = Vec::new();
        for scope in &scopes {
            match self.api.keys("look", scope).await? {
                (_, true) => return Err(self.api.unreadable("look", scope)),
                (keys, false) => all.extend(keys),
            }
        }
        Ok(all)
    }
}
