//! Lists the names of the locks that are in use.

use std::collections::BTreeMap;

use leasehold_core::{Name, Result};

use crate::queue::state::Inner;
use crate::wire::{LOCK_FLAGS, OPS_MAX};

impl Inner {
    /// The names of the locks in use, in byte order.
    pub(crate) async fn names(&self, prefix: &str, after: Option<&Name>, limit: usize) -> Result<Vec<Name>> {
        let keys = self.all_keys(&self.keys, prefix).await?;
        // The value is true if the lock has a queue key, which proves that it is in use. Otherwise its lock key must be
        // read to find out.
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
            let chunk: Vec<_> = candidates.by_ref().take(OPS_MAX).collect();
            let unsure =
                chunk.iter().filter(|(_, sure)| !sure).map(|(name, _)| self.keys.lock(name)).collect();
            let locks = self.entries("look", unsure).await?;
            let held = |name: &Name| {
                locks.get(&self.keys.lock(name)).is_some_and(|l| l.session.is_some() && l.flags == LOCK_FLAGS)
            };
            names.extend(chunk.into_iter().filter(|(name, sure)| *sure || held(name)).map(|(name, _)| name));
        }
        names.truncate(limit);
        Ok(names)
    }
}
