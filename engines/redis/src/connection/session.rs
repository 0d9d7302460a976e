//! A session: one open connection, its state, and the methods that send requests over it.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use leasehold_core::Moment;
use redis::aio::ConnectionLike;
use redis::cluster_routing::{RoutingInfo, SingleNodeRoutingInfo};
use redis::{Cmd, RedisError, RedisResult, ServerErrorKind, Value, cmd};
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};

use crate::connection::batch_queue::{Batchable, ScriptBatcher};
use crate::connection::cluster::{ClusterConnection, Registration};
use crate::connection::dial::{Connection, Location};
use crate::schema::encoding::{MARK, MARK_AT};
use crate::schema::script::{Script, Scripts};
use crate::schema::slot_set::SlotSet;
use crate::wire::origin::Ran;
use crate::wire::sentinel::Master;
use crate::{error, wire};

/// What the server's refusals have shown about the keys that a script may use. It outlives each session.
#[derive(Debug)]
pub(crate) struct KeyRules {
    /// A script may use the keys of only one lock, as on a sharded server.
    one_lock: AtomicBool,
    /// A script must declare each key that it uses.
    declare_all: AtomicBool,
}

/// One connection. A reconnect creates a new session.
pub(crate) struct Session {
    pub(crate) transport: Transport,
    pub(crate) runtime: Handle,
    /// Where the server listens; `None` in a cluster.
    pub(crate) location: Option<Location>,
    /// The master that this session is connected to, if Sentinels named it.
    pub(crate) master: Option<Master>,
    /// Until when that master counts as [confirmed](crate::connection::confirm).
    pub(crate) confirmed_until: watch::Sender<Moment>,
    /// Whether the server refused the subscription to the inbox because it was out of memory.
    pub(crate) unsubscribed: bool,
    /// Whether a newer session has replaced this one. Replies on a replaced session are not trusted.
    replaced: watch::Sender<bool>,
    /// Whether a cluster node has failed to answer. redis-rs would keep using that node.
    unresponsive: AtomicBool,
    /// The hash slots whose token counters this connection has raised to the server's clock. A new connection must do
    /// that again, because it may lead to a server with older counters.
    raised: SlotSet,
    pub(crate) batcher: ScriptBatcher,
    pub(crate) key_rules: Arc<KeyRules>,
    /// Notified when the connection fails or, in a cluster, when the connection to any node fails.
    pub(crate) broken: Arc<Notify>,
    registration: Option<Registration>,
}

/// The parts of a newly opened connection, from which a [`Session`] is built.
pub(crate) struct SessionParts {
    pub(crate) transport: Transport,
    pub(crate) location: Option<Location>,
    pub(crate) master: Option<Master>,
    /// Whether the server refused the subscription to the inbox because it was out of memory.
    pub(crate) unsubscribed: bool,
    /// In a cluster, the registration that lets redis-rs connect to nodes. It must live as long as the connection.
    pub(crate) registration: Option<Registration>,
}

/// The connection to one server or to a cluster.
#[derive(Clone)]
pub(crate) enum Transport {
    Single(Connection),
    Cluster(ClusterConnection),
}

impl KeyRules {
    /// The rules that are known before the first request. In a cluster, one script cannot use keys of several slots.
    pub(crate) fn new(cluster: bool) -> Self {
        Self { one_lock: cluster.into(), declare_all: false.into() }
    }

    /// Whether one script may take the requests for several locks.
    pub(crate) fn allow_batches(&self) -> bool {
        !self.one_lock.load(Ordering::Relaxed)
    }

    /// Adds the keys that this server wants declared to a script call.
    fn apply<'a>(&self, cmd: &'a Cmd) -> Cow<'a, Cmd> {
        let declared = self.declare_all.load(Ordering::Relaxed).then(|| wire::with_all_keys(cmd));
        declared.flatten().map_or(Cow::Borrowed(cmd), Cow::Owned)
    }
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session").finish_non_exhaustive()
    }
}

impl Transport {
    async fn send(&mut self, cmd: &Cmd) -> RedisResult<Value> {
        match self {
            Self::Single(connection) => connection.send_packed_command(cmd).await,
            Self::Cluster(connection) => connection.req_packed_command(cmd).await,
        }
    }
}

impl Session {
    pub(crate) fn new(
        parts: SessionParts,
        runtime: Handle,
        broken: Arc<Notify>,
        replaced: watch::Sender<bool>,
        key_rules: Arc<KeyRules>,
    ) -> Self {
        let SessionParts { transport, location, master, unsubscribed, registration } = parts;
        let (unresponsive, raised) = (AtomicBool::new(false), SlotSet::default());
        Self {
            transport,
            runtime,
            location,
            master,
            confirmed_until: watch::Sender::new(Moment::BOOT),
            unsubscribed,
            replaced,
            unresponsive,
            raised,
            batcher: ScriptBatcher::default(),
            key_rules,
            broken,
            registration,
        }
    }

    /// Ends the session: requests in flight fail, and its push messages are ignored.
    pub(crate) fn replace(&self) {
        self.replaced.send_replace(true);
    }

    /// Whether a cluster node has failed to answer since the last call.
    pub(crate) fn take_unresponsive(&self) -> bool {
        self.unresponsive.swap(false, Ordering::Relaxed)
    }

    /// Whether this connection has raised the slot's counter to the clock. Always false in a cluster, where
    /// the slot may have moved since.
    pub(crate) fn has_raised(&self, slot: usize) -> bool {
        matches!(self.transport, Transport::Single(_)) && self.raised.contains(slot)
    }

    /// Records that this connection has raised the slot's counter to the server's clock. The server does that when it
    /// issues a token.
    pub(crate) fn set_raised(&self, slot: usize) {
        self.raised.set(slot, true);
    }

    /// A counter that increases whenever redis-rs may resend a request whose outcome is unknown, which it does only in
    /// a cluster. If the counter is the same before and after a request, that request ran at most once.
    pub(crate) fn possible_resends(&self) -> u64 {
        self.registration.as_ref().map_or(0, |registration| registration.failures.load(Ordering::SeqCst))
    }

    /// In a cluster, the host at which the nodes that announce none are reached.
    pub(crate) fn seed_host(&self) -> &str {
        self.registration.as_ref().map_or("", |registration| &registration.seed_host)
    }

    /// Sends a command.
    pub(crate) async fn send(&self, cmd: &Cmd) -> RedisResult<Value> {
        let mut transport = self.transport.clone();
        // Rare paths are boxed, here and elsewhere, to keep the future of each request small.
        let answer = match self.master {
            None => transport.send(cmd).await,
            Some(_) => Box::pin(self.unless_replaced(transport.send(cmd))).await,
        };
        answer.and_then(into_result).inspect_err(|error| self.note_error(error))
    }

    /// Sends a command to this node of a cluster, or else to the server.
    pub(crate) async fn send_to(&self, cmd: &Cmd, node: Option<&(String, u16)>) -> RedisResult<Value> {
        let Some((host, port)) = node else { return self.send(cmd).await };
        self.route(cmd, SingleNodeRoutingInfo::ByAddress { host: host.clone(), port: *port }).await
    }

    /// Sends a command to one master of a cluster, or else to the server.
    pub(crate) async fn send_to_any_master(&self, cmd: &Cmd) -> RedisResult<Value> {
        self.route(cmd, SingleNodeRoutingInfo::RandomPrimary).await
    }

    async fn route(&self, cmd: &Cmd, route: SingleNodeRoutingInfo) -> RedisResult<Value> {
        let Transport::Cluster(connection) = &self.transport else { return self.send(cmd).await };
        let answer = connection.clone().route_command(cmd.clone(), RoutingInfo::SingleNode(route)).await;
        answer.and_then(Value::extract_error).inspect_err(|error| self.note_error(error))
    }

    /// Whether the string at `key` is an uncontended claim. Reads only the marker, because the key may belong to
    /// another program and be large.
    pub(crate) async fn is_uncontended(&self, key: &[u8]) -> RedisResult<bool> {
        let mut part = cmd("GETRANGE");
        part.arg(key).arg(MARK_AT).arg(MARK_AT + MARK.len() - 1);
        match self.send(&part).await {
            Ok(part) => Ok(redis::from_redis_value::<Vec<u8>>(part)? == MARK),
            // The key's type has changed since the scan.
            Err(error) if error::has_code(&error, "WRONGTYPE") => Ok(false),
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
        let fatal = match self.transport {
            Transport::Single(_) => is_fatal(error),
            // redis-rs was given only one seed, so a new session may reach nodes that this one cannot. A master that is cut
            // off from its cluster never redirects to its successor.
            Transport::Cluster(_) => {
                matches!(error.kind(), redis::ErrorKind::Io | redis::ErrorKind::ClusterConnectionNotFound)
                    || error::has_code(error, "CLUSTERDOWN")
            }
        };
        if fatal {
            self.set_broken();
        }
    }

    /// Asks the connection's task for a new connection.
    pub(crate) fn set_broken(&self) {
        self.unresponsive.store(true, Ordering::Relaxed);
        self.broken.notify_one();
    }

    /// Calls [`note_error`](Self::note_error) for each error inside the reply to a batch, where each element is about
    /// one claim.
    fn note_errors_within(&self, answer: &Value) {
        let Value::Array(parts) = answer else { return };
        for part in parts {
            if let Value::ServerError(error) = part {
                self.note_error(&error.clone().into());
            }
        }
    }

    /// Like [`run_at`](Self::run_at), but returns only the script's answer.
    pub(crate) async fn run(&self, script: &Script, cmd: &Cmd) -> RedisResult<Value> {
        Ok(self.run_at(script, cmd).await?.value)
    }

    /// Runs a script by its hash, and repeats the request if it can be [corrected](Self::corrected).
    pub(crate) async fn run_at(&self, script: &Script, cmd: &Cmd) -> RedisResult<Ran> {
        let mut cmd = self.key_rules.apply(cmd);
        loop {
            let answer = self.send(&cmd).await.and_then(Ran::parse);
            if let Ok(ran) = &answer {
                self.note_errors_within(&ran.value);
            }
            let value = answer.as_ref().map(|ran| &ran.value);
            let Some(corrected) = self.corrected(script, &cmd, value) else { return answer };
            cmd = Cow::Owned(corrected);
        }
    }

    /// The request to send next if the server does not have the script, or has refused the keys of a single lock. Each
    /// of these corrections is made at most once. A refusal also ends batching, but the caller must repeat a batch.
    fn corrected(&self, script: &Script, cmd: &Cmd, answer: Result<&Value, &RedisError>) -> Option<Cmd> {
        let is_refused =
            |part: &Value| matches!(part, Value::ServerError(it) if error::refuses_keys(&it.clone().into()));
        match answer {
            Err(error) if is_unknown_script(error) => return wire::with_source(cmd, script),
            Err(error) if error::refuses_keys(error) => {}
            Ok(Value::Array(parts)) if parts.iter().any(is_refused) => {}
            _ => return None,
        }
        self.key_rules.one_lock.store(true, Ordering::Relaxed);
        let declared = wire::with_all_keys(cmd)?;
        // A cluster refuses undeclared keys while a slot moves, and its fast path must keep naming only one key.
        self.key_rules.declare_all.store(matches!(self.transport, Transport::Single(_)), Ordering::Relaxed);
        Some(declared)
    }

    /// Sends a request without batching.
    pub(crate) async fn run_one<T: Batchable>(
        &self,
        scripts: &'static Scripts,
        request: &T,
    ) -> RedisResult<Ran> {
        let (script, cmd) = T::request(scripts, std::slice::from_ref(request));
        self.run_at(script, &cmd).await
    }
}

/// Turns an error reply into `Err`. An error inside an array stays there, because it concerns only one claim.
fn into_result(answer: Value) -> RedisResult<Value> {
    match answer {
        Value::ServerError(error) => Err(error.into()),
        answer => Ok(answer),
    }
}

fn is_unknown_script(error: &RedisError) -> bool {
    error.kind() == redis::ErrorKind::Server(ServerErrorKind::NoScript)
}

/// Whether this error makes the connection unusable: it is lost or unresponsive, or its server is no longer the master
/// or is loading its data.
fn is_fatal(error: &RedisError) -> bool {
    matches!(error.kind(), redis::ErrorKind::Io | redis::ErrorKind::Parse)
        || ["READONLY", "MASTERDOWN", "LOADING"].iter().any(|code| error::has_code(error, code))
}
