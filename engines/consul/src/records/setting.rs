//! The value of `Engine::setting`, and the compare-and-set that it shares with job records. Each value is stored in a
//! key without a session.

use leasehold_core::engine::Swap;
use leasehold_core::{Error, ErrorKind, Result};

use crate::error;
use crate::queue::state::{Inner, TRIES};
use crate::wire::Op;

impl Inner {
    pub(crate) async fn setting(&self, change: Option<Swap>) -> Result<Option<String>> {
        let key = self.keys.setting();
        let Some(Swap { expected, new }) = change else {
            return Ok(self.read_text("read a setting", &key).await?.map(|(text, _)| text));
        };
        let previous = self.swap_text("store a setting", &key, expected.as_deref(), Some(&new)).await?;
        Ok(if previous == expected { Some(new) } else { previous })
    }

    /// A key's value, and the index of its last change.
    pub(crate) async fn read_text(
        &self,
        operation: &'static str,
        key: &str,
    ) -> Result<Option<(String, u64)>> {
        let entry = self.entries(operation, vec![key.to_owned()]).await?.remove(key);
        let found = entry.map(|entry| (entry.text(), entry.modify_index));
        if found.as_ref().is_some_and(|(text, _)| text.is_empty()) {
            let message = format!("the key `{key}` is empty or not UTF-8; restore it from a backup");
            return Err(Error::new(ErrorKind::Corrupt, operation, message));
        }
        Ok(found)
    }

    /// Replaces the value if it is `expected`, and returns the previous one.
    pub(crate) async fn swap_text(
        &self,
        operation: &'static str,
        key: &str,
        expected: Option<&str>,
        new: Option<&str>,
    ) -> Result<Option<String>> {
        for _ in 0..TRIES {
            let (previous, index) = self.read_text(operation, key).await?.unzip();
            if previous.as_deref() != expected || expected == new {
                return Ok(previous);
            }
            // With the index 0, the key must not exist.
            let ops = match (new, index.unwrap_or(0)) {
                (Some(new), index) => vec![Op::replace(key, index, 0, new)],
                (None, index) => Op::remove(key, index).into(),
            };
            match self.api.transact(operation, &ops).await {
                Ok(_) => return Ok(previous),
                Err(failure) => failure.error(operation).map_or(Ok(()), Err)?,
            }
        }
        Err(error::too_many_conflicts(operation))
    }
}
