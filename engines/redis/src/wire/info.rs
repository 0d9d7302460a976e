//! The reply to `INFO`.

use std::time::Duration;

use leasehold_core::url::format_address;
use redis::{RedisError, RedisResult, Value};

use crate::error;

/// What a server reports about itself.
#[derive(Debug)]
pub(crate) struct Facts(pub(crate) String);

/// A replica, as its master knows it.
#[derive(Clone, Debug)]
pub(crate) struct Replica {
    /// Its address, and whether it is not connected.
    pub(crate) name: String,
    /// How much of the replication stream it has acknowledged. `None` if it is not connected, or is loading.
    pub(crate) offset: Option<u64>,
    /// The time since it last answered.
    pub(crate) lag: Duration,
    /// Whether it is receiving a full copy of the data.
    pub(crate) is_loading: bool,
}

impl Replica {
    /// A replica that is not connected to its master.
    pub(crate) fn absent(address: &str, lag: Duration) -> Self {
        Self { name: format!("{address} (not connected)"), offset: None, lag, is_loading: false }
    }

    fn parse(line: &str) -> Option<Self> {
        let (nth, fields) = line.strip_prefix("slave")?.split_once(':')?;
        nth.parse::<u32>().ok()?;
        let get = |key: &str| fields.split(',').find_map(|field| field.strip_prefix(key));
        let port = get("port=")?.parse().ok().filter(|port| *port != 0)?;
        let is_loading = get("state=")? != "online";
        let offset = Some(get("offset=")?.parse().ok()?).filter(|_| !is_loading);
        let lag = Duration::from_secs(get("lag=")?.parse().ok()?);
        Some(Self { name: format_address(get("ip=")?, port), offset, lag, is_loading })
    }
}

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

    /// The connected replicas that have announced a port. The others, such as backup tools, cannot become the master.
    pub(crate) fn promotable(&self) -> Vec<Replica> {
        self.0.lines().filter_map(Replica::parse).collect()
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
