//! A key of Redis, by each of the commands, and one of a cluster, written by processes.

use std::time::Duration;

use leasehold_core::Mode;
use leasehold_fence::Error;
use leasehold_fence::redis::{Entered, Script, enter};
use leasehold_testkit::redis::{Cluster, Redis};
use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::cluster_async::ClusterConnection;
use redis::{AsyncCommands, FromRedisValue, RedisError};

use crate::order::{Order, Reply, Value, refused, sequencer};
use crate::{Answer, Check, Failure, Open, Storage, Target, runtime};

/// Where the value is, and its field where it is in a hash.
const KEY: &str = "value:{x}";
const FIELD: &str = "value";
/// What is under it, and comes to light when it is deleted.
const BELOW: &str = "below:{x}";

/// Gives what is on top.
const LOOK: &str = "return redis.call('GET', KEYS[1]) or redis.call('GET', KEYS[2])";
const WRITE: &str = "return redis.call('SET', KEYS[1], ARGV[1])";

pub(crate) struct Stored<C> {
    connection: C,
    by: By,
    check: Check,
}

/// What a write is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum By {
    Set,
    Hset,
    /// What is to be written is laid under the value by who enters, and the write uncovers it.
    Del,
    Script,
}

/// The same commands, with the fence and without.
enum Access<C> {
    Fenced(Entered<C>),
    Bare(C),
}

pub(crate) fn target() -> Result<Target, Failure> {
    start("redis", "Redis", 20_000)
}

pub(crate) fn hset() -> Result<Target, Failure> {
    start("redis-hset", "Redis, HSET", 3_000)
}

pub(crate) fn del() -> Result<Target, Failure> {
    start("redis-del", "Redis, DEL", 3_000)
}

pub(crate) fn script() -> Result<Target, Failure> {
    start("redis-script", "Redis, a script", 3_000)
}

fn start(kind: &'static str, name: &'static str, writes: u64) -> Result<Target, Failure> {
    let server = Redis::start()?;
    let open = Open::Processes(kind, server.url());
    Ok(Target { name, writes, open, engine: None, readers: true, _keeps: Box::new(server) })
}

pub(crate) fn cluster() -> Result<Target, Failure> {
    let cluster = Cluster::start()?;
    let nodes: Vec<String> = cluster.nodes().iter().map(Redis::url).collect();
    let open = Open::Processes("redis-cluster", nodes.join(","));
    Ok(Target {
        name: "Redis Cluster",
        writes: 3_000,
        open,
        engine: None,
        readers: true,
        _keeps: Box::new(cluster),
    })
}

impl Stored<MultiplexedConnection> {
    pub(crate) async fn open(place: &str, by: By, check: Check) -> Result<Self, Failure> {
        // A server that shares a busy machine with the stress test may take its time.
        let patient = redis::AsyncConnectionConfig::new().set_response_timeout(Some(Duration::from_secs(60)));
        let client = redis::Client::open(place)?;
        let connection = client.get_multiplexed_async_connection_with_config(&patient).await?;
        Ok(Self { connection, by, check })
    }
}

impl Stored<ClusterConnection> {
    pub(crate) async fn open_cluster(place: &str, check: Check) -> Result<Self, Failure> {
        let client = redis::cluster::ClusterClient::new(place.split(',').collect::<Vec<_>>())?;
        Ok(Self { connection: client.get_async_connection().await?, by: By::Set, check })
    }
}

impl<C: ConnectionLike + Clone + Send + Sync> Storage for Stored<C> {
    fn obey(&mut self, order: Order) -> Answer<'_> {
        Box::pin(async move { self.attempt(&order).await.or_else(refused) })
    }
}

impl<C: ConnectionLike + Clone + Send + Sync> Stored<C> {
    async fn attempt(&self, order: &Order) -> Result<Reply, Error<RedisError>> {
        let (who, to_write) = order.under(self.check);
        let mut access = match who {
            Some(who) => Access::Fenced(enter(who, self.connection.clone(), KEY).await?),
            None => Access::Bare(self.connection.clone()),
        };
        let Some(value) = to_write else {
            let found = access.read(self.by).await?;
            if let (By::Del, Order::Enter(who)) = (self.by, order)
                && who.mode() == Mode::Exclusive
            {
                access.set(KEY, found).await?;
                access.set(BELOW, found.next(who)).await?;
            }
            return Ok(Reply::Value(found));
        };
        match self.by {
            By::Set => access.set(KEY, value).await?,
            By::Hset => access.hset(value).await?,
            By::Del => access.del().await?,
            By::Script => access.script(WRITE, &[KEY], &value.to_string()).await?,
        }
        Ok(Reply::Done)
    }
}

impl<C: ConnectionLike + Send + Sync> Access<C> {
    async fn read(&mut self, by: By) -> Result<Value, Error<RedisError>> {
        let text: Option<String> = match (by, &mut *self) {
            (By::Set, Self::Fenced(entered)) => entered.get(KEY).await?,
            (By::Set, Self::Bare(connection)) => connection.get(KEY).await.map_err(Error::Storage)?,
            (By::Hset, Self::Fenced(entered)) => entered.command("HGET", KEY, FIELD).await?,
            (By::Hset, Self::Bare(connection)) => {
                connection.hget(KEY, FIELD).await.map_err(Error::Storage)?
            }
            (By::Del | By::Script, access) => access.script(LOOK, &[KEY, BELOW], "").await?,
        };
        Ok(text.unwrap_or_default().parse().expect("nothing else is written there"))
    }

    async fn set(&mut self, key: &str, value: Value) -> Result<(), Error<RedisError>> {
        match self {
            Self::Fenced(entered) => entered.set(key, value.to_string()).await,
            Self::Bare(connection) => connection.set(key, value.to_string()).await.map_err(Error::Storage),
        }
    }

    async fn hset(&mut self, value: Value) -> Result<(), Error<RedisError>> {
        match self {
            Self::Fenced(entered) => entered.hset(KEY, FIELD, value.to_string()).await,
            Self::Bare(connection) => {
                connection.hset(KEY, FIELD, value.to_string()).await.map_err(Error::Storage)
            }
        }
    }

    async fn del(&mut self) -> Result<(), Error<RedisError>> {
        match self {
            Self::Fenced(entered) => entered.del(KEY).await.map(drop),
            Self::Bare(connection) => connection.del(KEY).await.map_err(Error::Storage),
        }
    }

    async fn script<T: FromRedisValue>(
        &mut self,
        code: &str,
        keys: &[&str],
        argument: &str,
    ) -> Result<T, Error<RedisError>> {
        match self {
            Self::Fenced(entered) => entered.script(&Script::new(code), keys, argument).await,
            Self::Bare(connection) => {
                let script = redis::Script::new(code);
                let mut call = script.prepare_invoke();
                for key in keys {
                    call.key(key);
                }
                call.arg(argument).invoke_async(connection).await.map_err(Error::Storage)
            }
        }
    }
}

/// All commands, before and after a later holder has come.
pub(crate) fn commands() -> Result<(), Failure> {
    let server = Redis::start()?;
    runtime()?.block_on(async {
        let connection = redis::Client::open(server.url())?.get_multiplexed_async_connection().await?;
        let mut old = enter(sequencer(1, Mode::Exclusive), connection.clone(), "a{x}").await?;
        old.set("a{x}", "1").await?;
        old.hset("h{x}", "field", 2).await?;
        assert_eq!(old.command::<i64>("HGET", "h{x}", "field").await?, 2);
        assert!(old.del("h{x}").await? && !old.del("h{x}").await?);
        old.command::<()>("SET", "a{x}", ("1", "PX", 60_000)).await?;
        let add = Script::new("return redis.call('INCRBY', KEYS[1], ARGV[1]) + #KEYS + #ARGV");
        assert_eq!(old.script::<i64>(&add, &["a{x}"], 5).await?, 8);
        // Its own error is no refusal.
        let wrong = old.command::<()>("HGET", "a{x}", "field").await.unwrap_err();
        assert!(wrong.stale().is_none() && wrong.to_string().contains("WRONGTYPE"), "{wrong}");

        let mut new = enter(sequencer(9_007_199_254_740_990, Mode::Exclusive), connection, "a{x}").await?;
        is_refused(old.set("a{x}", "late").await);
        is_refused(old.hset("h{x}", "field", "late").await);
        is_refused(old.del("a{x}").await);
        is_refused(old.get::<String>("a{x}").await);
        is_refused(old.script::<i64>(&add, &["a{x}"], 5).await);
        assert_eq!(new.get::<i64>("a{x}").await?, 6);
        // Lua rounds what is answered, and not what is kept.
        new.set("a{x}", 9_007_199_254_740_992_u64).await?;
        assert_eq!(new.command::<u64>("INCRBY", "a{x}", 1).await?, 9_007_199_254_740_992);
        assert_eq!(new.get::<u64>("a{x}").await?, 9_007_199_254_740_993);
        elsewhere(&mut new).await;
        Ok(())
    })
}

fn is_refused<T: std::fmt::Debug>(answer: Result<T, Error<RedisError>>) {
    assert_eq!(answer.unwrap_err().stale().unwrap().seen, 9_007_199_254_740_990);
}

/// A key of another slot is refused before anything is sent.
async fn elsewhere(entered: &mut Entered<MultiplexedConnection>) {
    let error = entered.set("b{y}", "1").await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "the key `b{y}` does not have the hash tag `x` that was given to `enter`; enter again with this key"
    );
}
