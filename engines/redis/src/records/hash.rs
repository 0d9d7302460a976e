//! The setting of a lock space, and the compare-and-set that it shares with job records. Each is a field of a hash.

use leasehold_core::{Error, ErrorKind, Result};
use redis::{RedisError, Value, cmd};

use crate::state::Inner;
use crate::{error, wire};

/// One of the hashes that never expire.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Hash {
    /// Has the form of a counter's key, which no client accepts as a lock's, but not the tag of any slot.
    pub(crate) key: &'static str,
    /// What a field is, for errors.
    what: &'static str,
}

/// A field is named after the prefix.
pub(crate) const SETTINGS: Hash = Hash { key: "leasehold:{set}", what: "setting" };
pub(crate) const JOBS: Hash = Hash { key: "leasehold:{job}", what: "job record" };

impl Inner {
    /// Returns a field's value. `change` has the expected value, and the one that then replaces it.
    pub(crate) async fn field(
        &self,
        operation: &'static str,
        hash: Hash,
        field: &str,
        change: Option<[Option<&str>; 2]>,
    ) -> Result<Option<String>> {
        let (config, script) = (self.config(), &self.scripts.setting);
        let mut request = cmd("EVALSHA");
        request.arg(&script.sha).arg(1).arg(hash.key).arg(field).arg(u8::from(config.wait_replicas > 0));
        for value in change.into_iter().flatten() {
            request.arg(value.unwrap_or_default());
        }
        let session = self.connection.confirmed_session().await?;
        match self.run_held(&session, script, &request).await {
            // A setting is never deleted, so the replicas have none either.
            Ok((Value::Nil, _)) if hash == SETTINGS && change.is_none() => Ok(None),
            Ok((_, short @ 1..)) => Err(error::too_few_replicas(operation, hash.what, config, short)),
            Ok((Value::Nil, _)) => Ok(None),
            Ok((Value::BulkString(value), _)) => {
                String::from_utf8(value).map(Some).map_err(|_| self.corrupt(operation, hash))
            }
            Ok((other, _)) => Err(wire::odd(operation, &other)),
            Err(cause) => Err(self.hash_failed(operation, hash, cause)),
        }
    }

    pub(crate) fn hash_failed(&self, operation: &'static str, hash: Hash, cause: RedisError) -> Error {
        if error::says(&cause, "WRONGTYPE") {
            return self.corrupt(operation, hash);
        }
        error::failed(self.config(), operation, cause)
    }

    fn corrupt(&self, operation: &'static str, hash: Hash) -> Error {
        let message = format!("the key `{}` is not a hash of texts; restore it from a backup", hash.key);
        Error::new(ErrorKind::Corrupt, operation, message).with("server", &self.config().target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::keys::LockKey;

    #[test]
    fn the_keys_are_neither_locks_nor_counters() {
        for Hash { key, .. } in [SETTINGS, JOBS] {
            let as_lock = LockKey::new("", key);
            assert!(as_lock.is_our_own());
            assert_ne!(as_lock.counter(), key.as_bytes());
        }
    }
}
