//! Redis and Valkey: one script checks the token and accesses the data. The marks are in the same hash slot as the data.
//!
//! ```no_run
//! # async fn example(guard: &leasehold_core::Guard) -> Result<(), Box<dyn std::error::Error>> {
//! let connection = redis::Client::open("redis://localhost")?.get_multiplexed_async_connection().await?;
//! let mut stock = leasehold_fence::redis::enter(guard, connection, "stock:{42}").await?; // raises
//! let left: u64 = stock.get("stock:{42}").await?;
//! stock.set("stock:{42}", left - 1).await?;
//! # Ok(()) }
//! ```
//! The marks are a string at `leasehold:fence:{TAG}:LOCK`, where `TAG` is the hash tag of the key given to [`enter`].
//! In a Cluster they are therefore always in that key's slot. If a lock covers keys with several tags, enter once for
//! each tag. The ancestors of a node in a hierarchy have their marks under the same tag.
//!
//! The fence refuses to run on a replica, even a writable one. If the server has reached its memory limit, a new holder cannot
//! enter, because entering writes the mark; a holder that has entered can still read and delete. Under an `allkeys` eviction
//! policy, once the server has evicted any key, entering fails for a lock that has no mark. Use `noeviction` or a `volatile`
//! policy: marks have no expiry.
//!
//! # Cost
//! Each command becomes a script that also runs `GET` and `INFO replication` on the server, with no extra round trip.
//! Entering writes the mark.
//!
//! # What the fence cannot detect
//! * Commands that are sent without the fence.
//! * An earlier holder that enters after the server has lost the mark, in a fail-over to a replica that lags or a restart
//!   without an append-only file. A holder that had entered and finds its own mark missing gets an error.
//! * That the server is a replica or has evicted keys, if the user may not run `INFO`. That command is in the ACL category
//!   `@dangerous`.
//! * The last digits of an integer reply above 2^53, such as that of INCRBY, because Lua rounds it. The stored value is
//!   exact; read it with GET or HGET, which return text.
//! * A command that the client retries after a lost reply. SET, HSET and DEL are safe to repeat, but INCR would count
//!   twice.

#[doc(hidden)]
pub mod calls;
mod split;

use std::sync::LazyLock;

use redis::aio::ConnectionLike;
use redis::{FromRedisValue, RedisError, ScriptInvocation, ToRedisArgs};

use self::calls::Holder;
use crate::{Error, Sequencer};

const NOTHING: &[&str] = &[];

static ENTER: LazyLock<redis::Script> = LazyLock::new(|| redis::Script::new(&calls::enter_source()));
static COMMAND: LazyLock<redis::Script> = LazyLock::new(|| redis::Script::new(&calls::command_source()));

/// A handle for fenced access to the keys with one hash tag.
#[derive(Debug)]
pub struct Entered<C> {
    connection: C,
    holder: Holder,
}

/// Your own script, which runs only if the token is not stale. It sees its `KEYS` and `ARGV` as usual.
#[derive(Debug)]
pub struct Script {
    script: redis::Script,
}

impl Script {
    /// Wraps Lua source. Like every script, it must access only the keys that it is given.
    pub fn new(code: &str) -> Self {
        Self { script: redis::Script::new(&calls::script_source(code)) }
    }
}

/// Raises the mark in the slot of `key`, and returns a handle for fenced reads and writes.
///
/// # Errors
/// [`Error::Stale`] if a later holder has entered. [`Error::Invalid`] if the key has no hash tag and cannot be used as one,
/// because it is empty or contains `}`.
///
/// # Cancel safety
/// If the future is dropped, the mark may or may not be raised. That affects only earlier holders.
pub async fn enter<C: ConnectionLike>(
    who: impl Into<Sequencer>,
    connection: C,
    key: impl AsRef<[u8]>,
) -> Result<Entered<C>, Error<RedisError>> {
    let holder = Holder::new(who.into(), key.as_ref()).map_err(Error::Invalid)?;
    let mut entered = Entered { connection, holder };
    let mut call = ENTER.prepare_invoke();
    entered.present(&mut call);
    entered.invoke::<()>(&call).await?;
    Ok(entered)
}

impl<C: ConnectionLike> Entered<C> {
    /// Runs `GET`.
    ///
    /// # Errors
    /// As [`command`](Self::command).
    ///
    /// # Cancel safety
    /// This method only reads, so it is safe to cancel.
    pub async fn get<T: FromRedisValue>(&mut self, key: impl AsRef<[u8]>) -> Result<T, Error<RedisError>> {
        self.command("GET", key, NOTHING).await
    }

    /// Runs `SET`.
    ///
    /// # Errors
    /// As [`command`](Self::command).
    ///
    /// # Cancel safety
    /// As [`command`](Self::command).
    pub async fn set(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl ToRedisArgs,
    ) -> Result<(), Error<RedisError>> {
        self.command("SET", key, value).await
    }

    /// Runs `HSET` for one field.
    ///
    /// # Errors
    /// As [`command`](Self::command).
    ///
    /// # Cancel safety
    /// As [`command`](Self::command).
    pub async fn hset(
        &mut self,
        key: impl AsRef<[u8]>,
        field: impl ToRedisArgs,
        value: impl ToRedisArgs,
    ) -> Result<(), Error<RedisError>> {
        self.command("HSET", key, (field, value)).await
    }

    /// Runs `DEL`. Returns whether the key existed.
    ///
    /// # Errors
    /// As [`command`](Self::command).
    ///
    /// # Cancel safety
    /// As [`command`](Self::command).
    pub async fn del(&mut self, key: impl AsRef<[u8]>) -> Result<bool, Error<RedisError>> {
        self.command("DEL", key, NOTHING).await
    }

    /// Runs any command whose first argument is its only key, such as `("SET", key, (value, "PX", 1000))`. An integer
    /// reply above 2^53 is [rounded](self).
    ///
    /// Lua limits a call to 7,950 arguments after the key. These commands take any number, because the script runs them in
    /// batches, still atomically: `LPUSH`, `RPUSH`, `LPUSHX`, `RPUSHX`, `SADD`, `SREM`, `SMISMEMBER`, `HSET`, `HMSET`, `HDEL`,
    /// `HMGET`, `ZADD`, `ZREM`, `ZMSCORE` and `PFADD`.
    ///
    /// # Errors
    /// [`Error::Stale`] if a later holder has entered. [`Error::Invalid`] if the key's hash tag differs from the one
    /// given to [`enter`], or there are too many arguments. Otherwise the error of the server or the connection, after
    /// which the outcome may be unknown.
    ///
    /// # Cancel safety
    /// If the future is dropped, the operation may or may not take effect.
    pub async fn command<T: FromRedisValue>(
        &mut self,
        command: &str,
        key: impl AsRef<[u8]>,
        arguments: impl ToRedisArgs,
    ) -> Result<T, Error<RedisError>> {
        self.holder.check_key(key.as_ref()).map_err(Error::Invalid)?;
        let mut call = COMMAND.prepare_invoke();
        self.present(&mut call);
        call.key(key.as_ref());
        call.arg(calls::command_arguments(command, arguments.to_redis_args()).map_err(Error::Invalid)?);
        self.invoke(&call).await
    }

    /// Runs your own script.
    ///
    /// # Errors
    /// As [`command`](Self::command).
    ///
    /// # Cancel safety
    /// If the future is dropped, the operation may or may not take effect.
    pub async fn script<T: FromRedisValue>(
        &mut self,
        script: &Script,
        keys: &[impl AsRef<[u8]>],
        arguments: impl ToRedisArgs,
    ) -> Result<T, Error<RedisError>> {
        let mut call = script.script.prepare_invoke();
        self.present(&mut call);
        for key in keys {
            self.holder.check_key(key.as_ref()).map_err(Error::Invalid)?;
            call.key(key.as_ref());
        }
        call.arg(arguments);
        self.invoke(&call).await
    }

    /// Returns the connection.
    pub fn into_inner(self) -> C {
        self.connection
    }

    /// Adds the keys of the marks and the tokens, which every script takes first.
    fn present(&self, call: &mut ScriptInvocation<'_>) {
        for key in self.holder.marks() {
            call.key(&key[..]);
        }
        call.arg(self.holder.tokens());
    }

    async fn invoke<T: FromRedisValue>(
        &mut self,
        call: &ScriptInvocation<'_>,
    ) -> Result<T, Error<RedisError>> {
        call.invoke_async(&mut self.connection).await.map_err(|error| {
            match error
                .code()
                .zip(error.detail())
                .and_then(|(code, detail)| self.holder.refusal(code, detail))
            {
                Some(stale) => stale.into(),
                None => Error::Storage(error),
            }
        })
    }
}
