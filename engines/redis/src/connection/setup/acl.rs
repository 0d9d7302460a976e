//! Finds out which of the commands that the scripts need are denied to the user.

use redis::{RedisResult, cmd};

use crate::connection::session::{Session, Transport};
use crate::schema::keys::LockKey;

/// The commands that the scripts need, each with a valid number of arguments.
#[rustfmt::skip]
const COMMANDS: [(&str, u8); 19] = [
    ("time", 0), ("exists", 1), ("get", 1), ("mget", 1), ("set", 2), ("mset", 2), ("del", 1), ("pttl", 1), ("pexpire", 2),
    ("incr", 1), ("incrby", 2), ("decr", 1), ("decrby", 2),
    ("hget", 2), ("hmget", 2), ("hgetall", 1), ("hexists", 2), ("hset", 3), ("hdel", 2),
];

/// All commands that the scripts run over this session, each with a valid number of arguments.
fn commands(session: &Session) -> Vec<(&'static str, u8)> {
    let publish = if matches!(session.transport, Transport::Single(_)) { "publish" } else { "spublish" };
    [&COMMANDS[..], &[(publish, 2)]].concat()
}

/// Asks the server which of the scripts' commands this user may not run. Fails before Redis 7.
pub(crate) async fn probe(session: &Session, lock_key: &LockKey) -> RedisResult<Vec<String>> {
    let mut probe = cmd("EVAL");
    probe
        .arg(include_str!("../../schema/lua/missing_commands.lua"))
        .arg(1)
        .arg(&lock_key.counter()[..])
        .arg(commands(session));
    Ok(redis::from_redis_value(session.send(&probe).await?)?)
}

/// The commands that the user lacks, formatted as ACL rules. Lists all of the scripts' commands if the server cannot
/// tell which are missing.
pub(crate) async fn missing_commands(session: &Session, lock_key: &LockKey) -> String {
    let missing = probe(session, lock_key).await.ok().filter(|names| !names.is_empty());
    let names =
        missing.unwrap_or_else(|| commands(session).iter().map(|(name, _)| (*name).to_owned()).collect());
    format!("`+{}`", names.join(" +"))
}
