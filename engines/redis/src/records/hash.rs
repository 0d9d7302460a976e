//! Reads and swaps the fields of the hashes that store settings and job records.

use leasehold_core::{Error, ErrorKind, Result};
use redis::{RedisError, Value, cmd};

use crate::connection::replicas::{Patience, Written};
use crate::schema::slots;
use crate::state::Inner;
use crate::wire::origin::Ran;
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
        let script = &self.scripts().setting;
        let mut request = cmd("EVALSHA");
        request.arg(&script.sha).arg(1).arg(hash.key).arg(field);
        for value in change.into_iter().flatten() {
            request.arg(value.unwrap_or_default());
        }
        let session = self.connection.confirmed_session().await?;
        let ran = session.run_at(script, &request).await;
        let Ran { value, origin } = ran.map_err(|cause| self.hash_failed(operation, hash, cause))?;
        // A read waits too, so that it returns no value that a failover could lose. But a setting is never deleted, so the
        // replicas cannot have one that the master lacks.
        if hash != SETTINGS || change.is_some() || value != Value::Nil {
            let (slots, origin) = (&[slots::of(hash.key.as_bytes())], origin.as_ref());
            let patience = if hash == JOBS { Patience::Short(None) } else { Patience::Long };
            let written = Written { operation, what: hash.what, slots, origin, patience };
            self.replicate(&session, written).await?;
        }
        match value {
            Value::Nil => Ok(None),
            Value::Int(1) => Ok(change.and_then(|[expected, _]| expected.map(str::to_owned))),
            Value::BulkString(value) => {
                String::from_utf8(value).map(Some).map_err(|_| self.corrupt(operation, hash))
            }
            other => Err(wire::unexpected(operation, &other)),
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
