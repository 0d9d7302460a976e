//! The setting of a lock space: one key without a session under the prefix.

use leasehold_core::engine::Swap;
use leasehold_core::{Error, ErrorKind, Result};

use crate::error;
use crate::store::{Inner, TRIES};
use crate::wire::Op;

impl Inner {
    pub(crate) async fn setting(&self, change: Option<Swap>) -> Result<Option<String>> {
        let operation = if change.is_some() { "store a setting" } else { "read a setting" };
        let key = self.keys.setting();
        for _ in 0..TRIES {
            let entry = self.entries(operation, vec![key.clone()]).await?.remove(&key);
            let (current, index) = entry.map(|entry| (entry.text(), entry.modify_index)).unzip();
            if current.as_deref() == Some("") {
                let message = format!("the key `{key}` is empty or not UTF-8; restore it from a backup");
                return Err(Error::new(ErrorKind::Corrupt, operation, message));
            }
            let Some(Swap { new, .. }) = change.as_ref().filter(|change| change.expected == current) else {
                return Ok(current);
            };
            // With the index 0, the key must not exist.
            match self.api.transact(operation, &[Op::replace(&key, index.unwrap_or(0), 0, new)]).await {
                Ok(_) => return Ok(Some(new.clone())),
                Err(failure) => failure.error(operation).map_or(Ok(()), Err)?,
            }
        }
        Err(error::restless(operation))
    }
}
