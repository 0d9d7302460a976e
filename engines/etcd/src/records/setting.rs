//! The value of `Engine::setting`, and the compare-and-set that it shares with job records. Each value is stored in a
//! key without a lease.

use leasehold_core::engine::Swap;
use leasehold_core::{Error, ErrorKind, Result};

use crate::connection::client::SharedConnection;
use crate::wire::messages::{RangeResponse, Response, ResponseOp};
use crate::{error, wire};

pub(crate) async fn setting(connection: &SharedConnection, change: Option<Swap>) -> Result<Option<String>> {
    let key = connection.keys.setting();
    let Some(Swap { expected, new }) = change else { return read(connection, "read a setting", &key).await };
    let previous = swap(connection, "store a setting", &key, expected.as_deref(), Some(&new)).await?;
    Ok(if previous == expected { Some(new) } else { previous })
}

pub(crate) async fn read(
    connection: &SharedConnection,
    operation: &'static str,
    key: &str,
) -> Result<Option<String>> {
    text(operation, key, connection.call(operation, wire::one(key)).await?)
}

/// Replaces the value if it is `expected`, and returns the previous one.
pub(crate) async fn swap(
    connection: &SharedConnection,
    operation: &'static str,
    key: &str,
    expected: Option<&str>,
    new: Option<&str>,
) -> Result<Option<String>> {
    let mut answer = connection.call(operation, wire::swap(key, expected, new)).await?;
    match answer.responses.pop() {
        _ if answer.succeeded => Ok(expected.map(str::to_owned)),
        Some(ResponseOp { response: Some(Response::Range(current)) }) => text(operation, key, current),
        _ => Err(error::unexpected_reply(operation, "no value after a failed comparison")),
    }
}

fn text(operation: &'static str, key: &str, mut found: RangeResponse) -> Result<Option<String>> {
    found.kvs.pop().map(|kv| String::from_utf8(kv.value)).transpose().map_err(|_| {
        let message = format!("the value of the key `{key}` is not UTF-8; restore it from a backup");
        Error::new(ErrorKind::Corrupt, operation, message)
    })
}
