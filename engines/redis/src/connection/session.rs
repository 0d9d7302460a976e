//! The requests and the state of one connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leasehold_core::Moment;
use leasehold_core::kit::Work;
use leasehold_core::kit::batcher::Batcher;
use redis::aio::ConnectionLike;
use redis::cluster_routing::{RoutingInfo, SingleNodeRoutingInfo};
use redis::{Cmd, RedisError, RedisResult, ServerErrorKind, Value, cmd};
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};

use crate::connection::batch_queue::{self, Batchable, ScriptBatcher};
use crate::connection::cluster::{ClusterConnection, Registration};
use crate::connection::dial::Connection;
use crate::schema::encoding::{MARK, MARK_AT};
use crate::schema::script::{Script, Scripts};
use crate::schema::slot_set::Bits;
use crate::wire::sentinel::Master;
use crate::{error, wire};

/// How many requests wait for replicas together.
const REPLICATED_MAX: usize = 100;

/// Requests that wait for replicas, over a connection of their own.
pub(crate) type BlockingBatcher = Batcher<Cmd, RedisResult<(Value, u32)>>;

/// One connection. A reconnect creates a new session.
pub(crate) struct Session {
    pub(crate) wire: Wire,
    pub(crate) runtime: Handle,
    /// For requests that wait for replicas.
    pub(crate) replicated: Option<BlockingBatcher>,
    /// The master that it is connected to, if Sentinels named one.
    pub(crate) master: Option<Master>,
    /// Until when that master counts as [confirmed](crate::connection::confirm).
    pub(crate) confirmed_until: watch::Sender<Moment>,
    /// Whether the server was too full to subscribe the inbox.
    pub(crate) unsubscribed: bool,
    /// Whether a newer session has replaced it. Its replies are then not trusted.
    replaced: watch::Sender<bool>,
    /// Whether a cluster node has failed to answer. redis-rs would keep using that node.
    hangs: AtomicBool,
    /// Slots whose counters have been raised to the clock over this connection.
    raised: Bits,
    pub(crate) batcher: ScriptBatcher,
    /// Notified when the connection fails; in a cluster, when that to any node does.
    pub(crate) broken: Arc<Notify>,
    registration: Option<Registration>,
}

/// A new connection.
pub(crate) struct Made {
    pub(crate) wire: Wire,
    /// A second connection to the same server, for `WAIT`, which blocks its connection.
    pub(crate) replicated: Option<BlockingBatcher>,
    pub(crate) master: Option<Master>,
    /// Whether the server was too full to subscribe the inbox.
    pub(crate) unsubscribed: bool,
    /// In a cluster: must live as long as the connection.
    pub(crate) registration: Option<Registration>,
}

/// The connection to one server or to a cluster.
#[derive(Clone)]
pub(crate) enum Wire {
    One(Connection),
    Cluster(ClusterConnection),
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session").finish_non_exhaustive()
    }
}

impl Wire {
    async fn send(&mut self, cmd: &Cmd) -> RedisResult<Value> {
        match self {
            Self::One(connection) => connection.send_packed_command(cmd).await,
            Self::Cluster(connection) => connection.req_packed_command(cmd).await,
        }
    }
}

impl Session {
    pub(crate) fn new(
        made: Made,
        runtime: Handle,
        broken: Arc<Notify>,
        replaced: watch::Sender<bool>,
    ) -> Self {
        let Made { wire, replicated, master, unsubscribed, registration } = made;
        let (hangs, raised) = (AtomicBool::new(false), Bits::default());
        Self {
            wire,
            runtime,
            replicated,
            master,
            confirmed_until: watch::Sender::new(Moment::BOOT),
            unsubscribed,
            replaced,
            hangs,
            raised,
            batcher: ScriptBatcher::default(),
            broken,
            registration,
        }
    }

    /// Ends the session: requests in flight fail, and its push messages are ignored.
    pub(crate) fn replace(&self) {
        self.replaced.send_replace(true);
    }

    /// Whether a node of the cluster has not answered since this was asked last.
    pub(crate) fn take_hangs(&self) -> bool {
        self.hangs.swap(false, Ordering::Relaxed)
    }

    /// Whether this connection has raised the slot's counter to the clock. Always false in a cluster, where
    /// the slot may have moved since.
    pub(crate) fn has_raised(&self, slot: usize) -> bool {
        matches!(self.wire, Wire::One(_)) && self.raised.has(slot)
    }

    /// Records that this connection has raised the slot's counter, which issuing a token does.
    pub(crate) fn set_raised(&self, slot: usize) {
        self.raised.set(slot, true);
    }

    /// A count that rises whenever redis-rs may repeat a request with an unknown outcome, which it does only in a cluster.
    pub(crate) fn possible_resends(&self) -> u64 {
        self.registration.as_ref().map_or(0, |registration| registration.failures.load(Ordering::SeqCst))
    }

    /// Sends a command.
    pub(crate) async fn send(&self, cmd: &Cmd) -> RedisResult<Value> {
        let mut wire = self.wire.clone();
        // Rare paths are boxed, here and elsewhere, to keep the future of each request small.
        let answer = match self.master {
            None => wire.send(cmd).await,
            Some(_) => Box::pin(self.unless_replaced(wire.send(cmd))).await,
        };
        answer
            .and_then(whole)
            .inspect(|answer| self.note_errors_within(answer))
            .inspect_err(|error| self.note_error(error))
    }

    /// Sends a command to this node of a cluster, or else to the server.
    pub(crate) async fn send_to(&self, cmd: &Cmd, node: Option<&(String, u16)>) -> RedisResult<Value> {
        match (&self.wire, node) {
            (Wire::Cluster(connection), Some((host, port))) => {
                let route = SingleNodeRoutingInfo::ByAddress { host: host.clone(), port: *port };
                let answer =
                    connection.clone().route_command(cmd.clone(), RoutingInfo::SingleNode(route)).await;
                answer.and_then(Value::extract_error).inspect_err(|error| self.note_error(error))
            }
            _ => self.send(cmd).await,
        }
    }

    /// Whether what stands at a key is a claim that is alone. Reads no more of it than it must: it may be anybody's.
    pub(crate) async fn is_alone(&self, key: &[u8]) -> RedisResult<bool> {
        let mut part = cmd("GETRANGE");
        part.arg(key).arg(MARK_AT).arg(MARK_AT + MARK.len() - 1);
        match self.send(&part).await {
            Ok(part) => Ok(redis::from_redis_value::<Vec<u8>>(part)? == MARK),
            // It has become something else meanwhile.
            Err(error) if error::says(&error, "WRONGTYPE") => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Awaits a reply, but fails if the Sentinels name another master first. A demoted master that was paused
    /// can still answer as a master for a moment.
    pub(crate) async fn unless_replaced<T>(
        &self,
        answer: impl Future<Output = RedisResult<T>>,
    ) -> RedisResult<T> {
        if self.master.is_none() {
            return answer.await;
        }
        let mut replaced = self.replaced.subscribe();
        tokio::select! {
            biased;
            Ok(_) = replaced.wait_for(|replaced| *replaced) => {
                Err((redis::ErrorKind::Io, "the server is no longer the master").into())
            }
            answer = answer => answer,
        }
    }

    /// Requests a new connection if the error has made this one unusable.
    pub(crate) fn note_error(&self, error: &RedisError) {
        let over = match self.wire {
            Wire::One(_) => is_over(error),
            // The library knows one seed only, so a new connection may reach nodes that it cannot.
            Wire::Cluster(_) => {
                matches!(error.kind(), redis::ErrorKind::Io | redis::ErrorKind::ClusterConnectionNotFound)
            }
        };
        if over {
            self.set_broken();
        }
    }

    /// Asks the connection's task for a new connection.
    pub(crate) fn set_broken(&self) {
        self.hangs.store(true, Ordering::Relaxed);
        self.broken.notify_one();
    }

    /// As [`note_error`](Self::note_error), for errors within an answer, each about one claim of several.
    fn note_errors_within(&self, answer: &Value) {
        let Value::Array(parts) = answer else { return };
        for part in parts {
            if let Value::ServerError(error) = part {
                self.note_error(&error.clone().into());
            }
        }
    }

    /// Runs a script, and gives it to the server first if it does not know it.
    pub(crate) async fn run(&self, script: &Script, cmd: &Cmd) -> RedisResult<Value> {
        match self.send(cmd).await {
            Err(error) if is_unknown_script(&error) => {
                Box::pin(self.send(&wire::with_source(cmd, script))).await
            }
            answer => answer,
        }
    }

    /// Sends a request without batching.
    pub(crate) async fn run_one<T: Batchable>(
        &self,
        scripts: &'static Scripts,
        one: &T,
    ) -> RedisResult<Value> {
        let (script, cmd) = T::request(scripts, std::slice::from_ref(one));
        self.run(script, &cmd).await
    }

    /// Runs a script, and then waits for replicas; says how many have it.
    pub(crate) async fn run_replicated(&self, script: &Script, cmd: &Cmd) -> RedisResult<(Value, u32)> {
        let Some(replicated) = &self.replicated else { return Ok((self.run(script, cmd).await?, 0)) };
        let answer = match self.unless_replaced(replicated.submit(cmd.clone(), 1)).await {
            Err(error) if is_unknown_script(&error) => {
                self.unless_replaced(replicated.submit(wire::with_source(cmd, script), 1)).await
            }
            answer => answer,
        };
        answer
            .inspect(|(answer, _)| self.note_errors_within(answer))
            .inspect_err(|error| self.note_error(error))
    }
}

/// Creates the batcher for requests that wait up to `timeout` for replicas. `WAIT` covers all writes of its
/// connection and blocks it, so requests that arrive meanwhile form the next batch.
pub(crate) fn replica_batcher(
    connection: Connection,
    runtime: Handle,
    replicas: u32,
    timeout: Duration,
) -> BlockingBatcher {
    let mut wait = redis::cmd("WAIT");
    wait.arg(replicas).arg(u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX));
    let home = runtime.clone();
    let run = move |cmds: Vec<Cmd>| -> Work<Vec<RedisResult<(Value, u32)>>> {
        let (mut connection, wait, count) = (connection.clone(), wait.clone(), cmds.len());
        // Not in the task of a caller: the library's timer ends with the runtime in which it began.
        let batch = home.spawn(async move {
            let mut batch = redis::Pipeline::with_capacity(count + 1);
            cmds.into_iter().chain([wait]).for_each(|cmd| {
                batch.add_command(cmd);
            });
            match connection.send_packed_commands(&batch, 0, count + 1).await {
                Ok(mut answers) => {
                    let have = match answers.pop().map(whole) {
                        Some(Ok(Value::Int(have))) => Ok(have.try_into().unwrap_or(0)),
                        Some(Err(error)) if error::says(&error, "NOPERM") => Err(error),
                        _ => Ok(0),
                    };
                    let told = |answer: Value| Ok((whole(answer)?, have.clone()?));
                    answers.into_iter().map(told).collect()
                }
                Err(error) => vec![Err(error); count],
            }
        });
        Box::pin(async move { batch.await.unwrap_or_else(|_| vec![Err(batch_queue::gone()); count]) })
    };
    Batcher::new(REPLICATED_MAX, run, move |rest| drop(runtime.spawn(rest)))
}

/// Turns an error reply into `Err`. An error inside an array stays there, because it concerns only one claim.
fn whole(answer: Value) -> RedisResult<Value> {
    match answer {
        Value::ServerError(error) => Err(error.into()),
        answer => Ok(answer),
    }
}

fn is_unknown_script(error: &RedisError) -> bool {
    error.kind() == redis::ErrorKind::Server(ServerErrorKind::NoScript)
}

/// Whether a connection is of no more use after this error: it is lost, hangs, or leads to a server that is no
/// master any more or is loading.
fn is_over(error: &RedisError) -> bool {
    matches!(error.kind(), redis::ErrorKind::Io | redis::ErrorKind::Parse)
        || ["READONLY", "MASTERDOWN", "LOADING"].iter().any(|code| error::says(error, code))
}
