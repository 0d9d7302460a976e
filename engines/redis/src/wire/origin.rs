//! What a script reports beside its answer if the master has replicas, or recently had some.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use redis::{RedisResult, Value};

use crate::config::Address;
use crate::wire::info::Facts;

/// The first element of such a reply. The reply to `INFO replication` and the answer follow.
const MARK: &str = "REPLICATED";

/// A point in a master's replication stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Position {
    pub(crate) history: History,
    pub(crate) offset: u64,
}

/// Stands for a replication id. A promoted replica begins a new history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct History(u64);

impl History {
    pub(crate) fn of(id: &str) -> Self {
        let mut hasher = DefaultHasher::new();
        id.hash(&mut hasher);
        Self(hasher.finish())
    }
}

/// The master that has run a script, as it was when the script began.
#[derive(Debug)]
pub(crate) struct Origin {
    pub(crate) facts: Facts,
    pub(crate) position: Position,
    /// Its address, in a cluster.
    pub(crate) node: Option<Address>,
}

/// A script's reply.
#[derive(Clone, Debug)]
pub(crate) struct Ran {
    pub(crate) value: Value,
    pub(crate) origin: Option<Arc<Origin>>,
}

impl Ran {
    pub(crate) fn parse(mut reply: Value) -> RedisResult<Self> {
        let Some(parts) = marked(&mut reply) else { return Ok(Self { value: reply, origin: None }) };
        let mut parts = parts.drain(1..);
        let mut next = || parts.next().unwrap_or(Value::Nil);
        let (facts, value) = (Facts(redis::from_redis_value(next())?), next());
        let node: Option<(String, u16)> = redis::from_redis_value(next())?;
        let offset = facts.number("master_repl_offset").unwrap_or(0);
        let position = Position { history: History::of(facts.get("master_replid")), offset };
        let node = node.map(|(host, port)| Address { host, port });
        Ok(Self { value, origin: Some(Arc::new(Origin { facts, position, node })) })
    }

    pub(crate) fn position(&self) -> Option<Position> {
        self.origin.as_ref().map(|origin| origin.position)
    }
}

/// Adds the cluster node that has sent this reply, which redis-rs does not report.
pub(crate) fn add_node(reply: &mut Value, Address { host, port }: &Address) {
    if let Some(parts) = marked(reply) {
        parts.push(Value::Array(vec![Value::SimpleString(host.clone()), Value::Int((*port).into())]));
    }
}

fn marked(reply: &mut Value) -> Option<&mut Vec<Value>> {
    let Value::Array(parts) = reply else { return None };
    matches!(parts.first(), Some(Value::SimpleString(mark)) if mark == MARK).then_some(parts)
}
