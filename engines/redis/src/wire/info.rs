//! The reply to `INFO`.

use redis::{RedisError, RedisResult, Value};

use crate::error;

/// What a server reports about itself.
#[derive(Debug)]
pub(crate) struct Facts(pub(crate) String);

/// The server's message for an error, or redis-rs's message if the error did not come from the server.
pub(crate) fn why(error: &RedisError) -> String {
    error::reason(error).unwrap_or_else(|| error.to_string())
}

impl Facts {
    /// Parses the reply to `INFO`. The error is a message that says why it could not be read.
    pub(crate) fn from(answer: RedisResult<Value>) -> Result<Self, String> {
        let text = answer.and_then(|answer| Ok(redis::from_redis_value(answer.extract_error()?)?));
        text.map(Self).map_err(|error| why(&error))
    }

    /// The value of a field, or an empty string if the server does not report it.
    pub(crate) fn get(&self, key: &str) -> &str {
        let fact = self.0.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(':'));
        fact.map(str::trim).unwrap_or_default()
    }

    /// The value of a numeric field, or `None` if the server does not report it.
    pub(crate) fn number(&self, key: &str) -> Option<u64> {
        self.get(key).parse().ok()
    }

    /// How many replicas are known to be connected.
    pub(crate) fn replicas(&self) -> u32 {
        self.get("connected_slaves").parse().unwrap_or(0)
    }

    /// Describes a server that is a replica.
    pub(crate) fn replica(&self) -> String {
        let kind = if self.get("slave_read_only") == "0" { "writable" } else { "read-only" };
        format!("a {kind} replica of {}:{}", self.get("master_host"), self.get("master_port"))
    }

    /// The numbers of the databases that have keys.
    pub(crate) fn databases(&self) -> impl Iterator<Item = i64> {
        self.0.lines().filter_map(|line| line.strip_prefix("db")?.split_once(":keys=")?.0.parse().ok())
    }
}
