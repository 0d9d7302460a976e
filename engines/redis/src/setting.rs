//! The setting of a lock space: a field of one hash per database, named after the prefix.

use leasehold_core::engine::Swap;
use leasehold_core::{Error, ErrorKind, Result};
use redis::{Value, cmd};

use crate::engine::Inner;
use crate::{connection, error};

/// Has the form of a counter's key, which no client accepts as a lock's, but `set` is not the tag of any slot.
pub(crate) const KEY: &str = "leasehold:{set}";

impl Inner {
    pub(crate) async fn setting(&self, change: Option<Swap>) -> Result<Option<String>> {
        let operation = if change.is_some() { "store a setting" } else { "read a setting" };
        let (config, script) = (self.config(), &self.scripts.setting);
        let mut request = cmd("EVALSHA");
        request.arg(&script.sha).arg(1).arg(KEY).arg(&config.prefix).arg(u8::from(config.wait_replicas > 0));
        if let Some(Swap { expected, new }) = change {
            request.arg(new).arg(expected);
        }
        let corrupt = || {
            let message = format!("the key `{KEY}` is not a hash of texts; restore it from a backup");
            Error::new(ErrorKind::Corrupt, operation, message).with("server", &config.target)
        };
        let session = self.connection.confirmed_session().await?;
        match self.run_held(&session, script, &request).await {
            Ok((Value::Nil, _)) => Ok(None),
            Ok((Value::BulkString(value), 0)) => String::from_utf8(value).map(Some).map_err(|_| corrupt()),
            Ok((Value::BulkString(_), short)) => {
                Err(error::too_few_replicas(operation, "setting", config, short))
            }
            Ok((other, _)) => Err(crate::wire::odd(operation, &other)),
            Err(cause) if error::says(&cause, "WRONGTYPE") => Err(corrupt()),
            Err(cause) => Err(connection::failed(config, operation, cause)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::LockKey;

    #[test]
    fn the_key_is_neither_a_lock_nor_a_counter() {
        let as_lock = LockKey::new("", KEY);
        assert!(as_lock.is_our_own());
        assert_ne!(as_lock.counter(), KEY.as_bytes());
    }
}
