//! The setting of a lock space: one key without a lease under the prefix.

use leasehold_core::engine::Swap;
use leasehold_core::{Error, ErrorKind, Result};

use crate::connection::SharedConnection;
use crate::messages::{Response, ResponseOp};
use crate::{error, wire};

pub(crate) async fn setting(connection: &SharedConnection, change: Option<Swap>) -> Result<Option<String>> {
    let operation = if change.is_some() { "store a setting" } else { "read a setting" };
    let key = connection.keys.setting();
    let mut current = match change {
        None => connection.ask(operation, wire::one(&key)).await?,
        Some(change) => {
            let mut answer = connection.ask(operation, wire::swap(&key, &change)).await?;
            match answer.responses.pop() {
                _ if answer.succeeded => return Ok(Some(change.new)),
                Some(ResponseOp { response: Some(Response::Range(current)) }) => current,
                _ => return Err(error::odd(operation, "no value after a failed comparison")),
            }
        }
    };
    current.kvs.pop().map(|kv| String::from_utf8(kv.value)).transpose().map_err(|_| {
        let message = format!("the value of the key `{key}` is not UTF-8; restore it from a backup");
        Error::new(ErrorKind::Corrupt, operation, message)
    })
}
