//! Reads and swaps the fields of the hashes that store settings and job records.

use leasehold_core::{Error, ErrorKind, Result};
use redis::{RedisError, Value, cmd};

use crate::state::Inner;
use crate::{error, wire};

/// One of the hashes that never expire.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Hash {
    /// The hash's key. It has the form of a token counter's key, so no client accepts it as a lock's key. Its tag is
    /// not the tag of any slot, so it is no real counter's key either.
    pub(crate) key: &'static str,
    /// What error messages call a field of this hash.
    what: &'static str,
}

/// The settings. Each field's name is the prefix of a lock space.
pub(crate) const SETTINGS: Hash = Hash { key: "leasehold:{set}", what: "setting" };
pub(crate) const JOBS: Hash = Hash { key: "leasehold:{job}", what: "job record" };

impl Inner {
    /// Returns the value that a field had before this call. If `change` is `Some([expected, new])` and the field had
    /// the expected value, it is replaced by the new one. In both, `None` stands for a missing field.
    pub(crate) async fn field(
        &self,
        operation: &'static str,
        hash: Hash,
        field: &str,
        change: Option<[Option<&str>; 2]>,
    ) -> Result<Option<String>> {
        let (config, script) = (self.config(), &self.scripts().setting);
        let mut request = cmd("EVALSHA");
        request.arg(&script.sha).arg(1).arg(hash.key).arg(field).arg(u8::from(config.wait_replicas > 0));
        for value in change.into_iter().flatten() {
            request.arg(value.unwrap_or_default());
        }
        let session = self.connection.confirmed_session().await?;
        match self.run_with_replicas(&session, script, &request).await {
            // A missing setting needs no acknowledgement from the replicas: a setting is never deleted, so they cannot
            // have one either.
            Ok((Value::Nil, _)) if hash == SETTINGS && change.is_none() => Ok(None),
            Ok((_, unacked @ 1..)) => Err(error::too_few_replicas(operation, hash.what, config, unacked)),
            Ok((Value::Nil, _)) => Ok(None),
            Ok((Value::BulkString(value), _)) => {
                String::from_utf8(value).map(Some).map_err(|_| self.corrupt(operation, hash))
            }
            Ok((other, _)) => Err(wire::unexpected(operation, &other)),
            Err(cause) => Err(self.hash_failed(operation, hash, cause)),
        }
    }

    pub(crate) fn hash_failed(&self, operation: &'static str, hash: Hash, cause: RedisError) -> Error {
        if error::has_code(&cause, "WRONGTYPE") {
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
    fn hash_keys_collide_with_no_lock_and_no_counter() {
        for Hash { key, .. } in [SETTINGS, JOBS] {
            let as_lock = LockKey::new("", key);
            assert!(as_lock.is_reserved());
            assert_ne!(as_lock.counter(), key.as_bytes());
        }
    }
}
