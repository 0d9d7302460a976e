//! The reply to `INFO`.

use redis::{RedisError, RedisResult, Value};

use crate::error;

/// What a server reports about itself.
#[derive(Debug)]
pub(crate) struct Facts(pub(crate) String);

/// The server's reason for an error, or else the library's.
pub(crate) fn why(error: &RedisError) -> String {
    error::reason(error).unwrap_or_else(|| error.to_string())
}

impl Facts {
    /// From the reply to `INFO`; or why there are none.
    pub(crate) fn from(answer: RedisResult<Value>) -> Result<Self, String> {
        let text = answer.and_then(|answer| Ok(redis::from_redis_value(answer.extract_error()?)?));
        text.map(Self).map_err(|error| why(&error))
    }

    /// Empty if it is not reported.
    pub(crate) fn get(&self, key: &str) -> &str {
        let fact = self.0.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(':'));
        fact.map(str::trim).unwrap_or_default()
    }

    /// `None` if it is not reported.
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
