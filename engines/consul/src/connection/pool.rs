//! The address that requests go to, its idle connections, and failover to the next address.
//!
//! A request opens a connection only if none is idle, so there are never more connections than concurrent requests.
//!
//! All clients on a host share Consul's limit on connections. A client therefore keeps only one idle connection, and
//! never runs a blocking query on that one. Every other connection is a *spare*, which the client can do without, so it
//! can renew its sessions even when the limit is reached.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;

use hyper::StatusCode;
use leasehold_core::kit::dns;
use leasehold_core::kit::failover::{first_ready, resolve};
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Clock, Env, Error, ErrorKind, Moment, Result};
use tokio::sync::{oneshot, watch};

use super::transport::{Connection, Connector, Kind, Request};
use crate::config::Config;
use crate::config::address::Address;
use crate::error::{self, NoReply, Reply};

/// A connection that was idle for longer is not reused, because a firewall may have dropped it silently.
const IDLE_MAX: Duration = Duration::from_secs(90);
/// Idle connections beyond this many are closed after [`SURPLUS_IDLE_MAX`], because other clients of this host may need them.
const IDLE_KEPT: usize = 1;
const SURPLUS_IDLE_MAX: Duration = Duration::from_millis(250);
/// If the server refuses a spare connection, how long the request waits for one of the client's existing connections
/// before it tries to connect again.
const SHARE_WAIT: Duration = Duration::from_millis(100);
/// How long to wait for the test request on a spare connection. Consul refuses a connection immediately, so a slow
/// reply does not count as a refusal.
const VERIFY_WAIT: Duration = Duration::from_millis(250);
/// How many failed addresses are remembered.
const FAILED_MAX: usize = 32;

/// One IP address of one of the URL's servers.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    server: Address,
    address: SocketAddr,
    /// Whether the URL or DNS gave another address.
    pub(crate) has_alternative: bool,
}

pub(crate) struct Pool {
    connector: Connector,
    servers: Vec<Address>,
    timeout: Duration,
    env: Env,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    current: Option<Arc<Endpoint>>,
    /// Connections to `current` with the time of their last use, the oldest first.
    idle: VecDeque<(Moment, Usable)>,
    /// Counts the [`Usable`] connections to `current`: each of them holds a clone of this `Arc`.
    usable: Arc<()>,
    /// The requests that wait for an existing connection because the server refused them a spare one, oldest first.
    sharing: VecDeque<oneshot::Sender<Usable>>,
    /// Whether a task is waiting to close surplus connections.
    is_pruning: bool,
    /// The endpoints that have failed, the latest last.
    failed: VecDeque<Arc<Endpoint>>,
    /// The selection of an endpoint that is in progress. It runs in its own task, so that a stalled caller does not
    /// delay renewals.
    selecting: Option<watch::Receiver<Option<Result<Arc<Endpoint>>>>>,
}

/// A connection that the server has accepted and that is not running a blocking query. The `Arc` counts it in
/// `State::usable` until it is dropped.
type Usable = (Connection, Arc<()>);

impl Pool {
    pub(crate) fn new(config: &Config, env: Env) -> Result<Arc<Self>> {
        let (connector, servers) = (Connector::new(config, env.clone())?, config.servers.clone());
        Ok(Arc::new(Self { connector, servers, timeout: config.timeout, env, state: Mutex::default() }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }

    /// The current endpoint; selects one if there is none.
    pub(crate) async fn endpoint(self: &Arc<Self>) -> Result<Arc<Endpoint>> {
        let mut selection = {
            let mut state = self.state();
            if let Some(current) = &state.current {
                return Ok(Arc::clone(current));
            }
            // Discard a selection whose task is gone, which happens if that task's runtime has shut down.
            state.selecting.take_if(|selection| selection.has_changed().is_err());
            let start = || {
                let (pool, (sender, selection)) = (Arc::clone(self), watch::channel(None));
                tokio::spawn(async move { sender.send_replace(Some(pool.select().await)) });
                selection
            };
            state.selecting.get_or_insert_with(start).clone()
        };
        let selected = selection.wait_for(Option::is_some).await.ok().and_then(|selected| selected.clone());
        selected.unwrap_or_else(|| Err(error::shutting_down("connect")))
    }

    /// Marks an endpoint as failed. The next request then selects an endpoint again, and tries this one last.
    pub(crate) fn fail(&self, endpoint: &Arc<Endpoint>) {
        let mut state = self.state();
        if state.current.take_if(|current| Arc::ptr_eq(current, endpoint)).is_some() {
            state.idle.clear();
            state.sharing.clear();
            state.usable = Arc::default();
            state.failed.retain(|failed| failed != endpoint);
            if state.failed.len() == FAILED_MAX {
                state.failed.pop_front();
            }
            state.failed.push_back(Arc::clone(endpoint));
        }
    }

    /// Closes the idle connections, so that the next request opens a new one.
    pub(crate) fn close_idle(&self) {
        self.state().idle.clear();
    }

    /// Sends a request on an idle connection, or else on a new one, and waits for the answer until `until`. `None` if it is a blocking
    /// query and the server has refused a connection for it.
    pub(crate) async fn send(
        self: &Arc<Self>,
        endpoint: &Arc<Endpoint>,
        kind: Kind,
        request: &Request<'_>,
        until: Moment,
    ) -> Option<Result<Reply, NoReply>> {
        let mut shared = None;
        loop {
            let (usable, is_spare) = self.check_out(endpoint, kind, shared.take());
            let (idle, counted) = usable.unzip();
            let (is_reused, counted) = (idle.is_some(), counted.filter(|_| kind != Kind::Blocking));
            let exchange = async {
                let mut connection = match idle {
                    Some(connection) => connection,
                    None => Box::pin(self.open(endpoint, is_spare && kind == Kind::Write)).await?,
                };
                let sending = self.connector.send(&mut connection, &endpoint.server, request);
                let answer = self.env.clock.in_time(until, sending).await.ok_or(NoReply::TimedOut)??;
                Ok((answer, connection))
            };
            let result = exchange.await;
            let is_refused = is_spare
                && match result.as_ref().map(|(answer, _)| answer) {
                    Err(NoReply::NotReached(_)) => true,
                    outcome => kind != Kind::Write && is_over_limit(outcome),
                };
            match result {
                _ if is_refused && kind == Kind::Blocking => return None,
                _ if is_refused && self.env.now() < until => shared = Box::pin(self.share()).await,
                // The server had closed the idle connection.
                Err(NoReply::NotReached(_)) if is_reused => {}
                Err(failure) => return Some(Err(failure)),
                Ok((answer, connection)) => {
                    self.check_in(endpoint, connection, counted);
                    return Some(Ok(answer));
                }
            }
        }
    }

    /// Takes an existing connection for a request, if one is available. If not, the flag says whether a new connection
    /// would be a spare.
    fn check_out(
        &self,
        endpoint: &Arc<Endpoint>,
        kind: Kind,
        shared: Option<Usable>,
    ) -> (Option<Usable>, bool) {
        let mut state = self.state();
        state.close_expired(self.env.now());
        let usable = if state.is_current(endpoint) { state.usable() } else { 0 };
        let may_reuse = usable > usize::from(kind == Kind::Blocking);
        let reused =
            shared.or_else(|| may_reuse.then(|| state.idle.pop_back()).flatten().map(|(_, idle)| idle));
        let is_spare = reused.is_none() && usable > 0;
        (reused, is_spare)
    }

    /// Opens a connection. With `verify`, it first sends a read to test that the server accepts the connection, because
    /// a write on a connection that the server closes has an unknown outcome.
    async fn open(&self, endpoint: &Endpoint, verify: bool) -> Result<Connection, NoReply> {
        let clock = &self.env.clock;
        let connect = async || {
            let connecting = self.connector.connect(&endpoint.server, endpoint.address);
            let connected = clock.in_time(clock.now() + self.timeout, connecting).await;
            connected.ok_or_else(|| NoReply::NotSent(error::timed_out(self.timeout)))?
        };
        let mut connection = connect().await?;
        if !verify {
            return Ok(connection);
        }
        let request = Request::get("status/leader");
        let test = self.connector.send(&mut connection, &endpoint.server, &request);
        match clock.in_time(clock.now() + VERIFY_WAIT, test).await {
            Some(outcome) if is_over_limit(outcome.as_ref()) => {
                Err(NoReply::NotReached("the server has refused another connection".into()))
            }
            Some(outcome) => outcome.map(|_| connection),
            None => connect().await,
        }
    }

    /// Waits briefly for a request in flight to return its connection. `None` if no connection is returned in time, or
    /// if one is already idle.
    async fn share(&self) -> Option<Usable> {
        let (sender, mut receiver) = oneshot::channel();
        {
            let mut state = self.state();
            if state.usable() == 0 || !state.idle.is_empty() {
                return None;
            }
            state.sharing.retain(|sender| !sender.is_closed());
            state.sharing.push_back(sender);
        }
        let received = self.env.clock.in_time(self.env.now() + SHARE_WAIT, &mut receiver).await;
        receiver.close();
        received.map_or_else(|| receiver.try_recv().ok(), Result::ok)
    }

    /// Returns a connection to the pool: passes it to a waiting request, or else keeps it as idle.
    fn check_in(
        self: &Arc<Self>,
        endpoint: &Arc<Endpoint>,
        connection: Connection,
        counted: Option<Arc<()>>,
    ) {
        let mut state = self.state();
        if !state.is_current(endpoint) {
            return;
        }
        let mut usable = (connection, counted.unwrap_or_else(|| Arc::clone(&state.usable)));
        while let Some(sender) = state.sharing.pop_front() {
            let Err(unwanted) = sender.send(usable) else { return };
            usable = unwanted;
        }
        state.idle.push_back((self.env.now(), usable));
        if state.idle.len() > IDLE_KEPT && !std::mem::replace(&mut state.is_pruning, true) {
            tokio::spawn(Self::prune_surplus(Arc::downgrade(self), Arc::clone(&self.env.clock)));
        }
    }

    /// Closes surplus idle connections periodically, until none are left.
    async fn prune_surplus(pool: Weak<Self>, clock: Arc<dyn Clock>) {
        loop {
            clock.sleep_until(clock.now() + SURPLUS_IDLE_MAX).await;
            let Some(pool) = pool.upgrade() else { return };
            let mut state = pool.state();
            state.prune(clock.now());
            state.is_pruning = state.idle.len() > IDLE_KEPT;
            if !state.is_pruning {
                return;
            }
        }
    }

    /// Selects the first address that knows a leader. If none does, selects an address that at least responds, because
    /// a server keeps requests pending until an election is over.
    async fn select(&self) -> Result<Arc<Endpoint>> {
        let (until, leaderless) = (self.env.now() + self.timeout, OnceLock::new());
        let mut servers: Vec<&Address> = self.servers.iter().collect();
        servers.sort_by_cached_key(|server| self.last_failure(|failed| failed.server == **server));
        let found =
            first_ready(&self.env, until, servers, |server| self.try_server(server, until, &leaderless));
        let found = found.await.unwrap_or_else(|| Err(error::timed_out(self.timeout)));
        let found =
            found.map_err(|error| self.servers.iter().fold(error, |error, at| dns::explain(error, &at.host)));
        let mut state = self.state();
        let selected = found.map(|(endpoint, connection)| {
            let usable = (connection, Arc::clone(&state.usable));
            state.idle.push_back((self.env.now(), usable));
            endpoint
        });
        let selected = selected.or_else(|error| leaderless.into_inner().ok_or(error)).map(Arc::new);
        (state.current, state.selecting) = (selected.clone().ok(), None);
        selected
    }

    /// The sort key for addresses: those that have not failed come first, then the others by the time of their last
    /// failure.
    fn last_failure(&self, matches: impl Fn(&Endpoint) -> bool) -> Option<usize> {
        self.state().failed.iter().rposition(|failed| matches(failed))
    }

    async fn try_server(
        &self,
        server: &Address,
        until: Moment,
        leaderless: &OnceLock<Endpoint>,
    ) -> Result<(Endpoint, Connection)> {
        let resolved = resolve(&server.host, server.port).await.map_err(|cause| {
            let message = format!("cannot resolve the host name `{}` in DNS: {cause}", server.host);
            Error::new(ErrorKind::Unavailable, "connect", message)
        });
        let mut addresses = resolved?;
        addresses.sort_by_cached_key(|address| self.last_failure(|failed| failed.address == *address));
        let has_alternative = self.servers.len() > 1 || addresses.len() > 1;
        let probe =
            |address| self.probe(Endpoint { server: server.clone(), address, has_alternative }, leaderless);
        let found = first_ready(&self.env, until, addresses, probe).await;
        found.unwrap_or_else(|| Err(error::timed_out(self.timeout)))
    }

    /// Connects, and asks for the leader, which needs no ACL permission.
    async fn probe(
        &self,
        endpoint: Endpoint,
        leaderless: &OnceLock<Endpoint>,
    ) -> Result<(Endpoint, Connection)> {
        let to_error = |failure| error::no_reply("connect", &failure, self.timeout);
        let mut connection =
            self.connector.connect(&endpoint.server, endpoint.address).await.map_err(to_error)?;
        let request = Request::get("status/leader");
        let answer =
            self.connector.send(&mut connection, &endpoint.server, &request).await.map_err(to_error)?;
        if answer.status != StatusCode::OK {
            return Err(error::refused("connect", &answer));
        }
        match serde_json::from_slice::<String>(&answer.body) {
            Ok(leader) if leader.is_empty() => {
                leaderless.get_or_init(|| endpoint);
                Err(error::no_leader("connect"))
            }
            Ok(_) => Ok((endpoint, connection)),
            Err(_) => Err(error::malformed("connect", "it does not name the leader")),
        }
    }
}

/// Whether the outcome of a connection's first request indicates Consul's connection limit. Consul 1.8 closes the
/// connection, and later versions answer 429.
fn is_over_limit(outcome: Result<&Reply, &NoReply>) -> bool {
    match outcome {
        Ok(answer) => answer.status == StatusCode::TOO_MANY_REQUESTS,
        Err(failure) => matches!(failure, NoReply::Closed(_)),
    }
}

impl State {
    fn usable(&self) -> usize {
        Arc::strong_count(&self.usable) - 1
    }

    fn close_expired(&mut self, now: Moment) {
        self.idle.retain(|(used, _)| now.since(*used) < IDLE_MAX);
    }

    /// Closes the connections that have been idle for too long.
    fn prune(&mut self, now: Moment) {
        self.close_expired(now);
        while self.idle.len() > IDLE_KEPT && now.since(self.idle[0].0) >= SURPLUS_IDLE_MAX {
            self.idle.pop_front();
        }
    }

    fn is_current(&self, endpoint: &Arc<Endpoint>) -> bool {
        self.current.as_ref().is_some_and(|current| Arc::ptr_eq(current, endpoint))
    }
}

#[cfg(test)]
mod tests {
    use hyper::client::conn::http1::handshake;
    use hyper_util::rt::TokioIo;

    use super::*;

    #[tokio::test]
    async fn surplus_connections_close_soon_and_the_last_after_90_seconds() {
        let (at, mut state) = (|millis| Moment::BOOT + Duration::from_millis(millis), State::default());
        for used in [0, 100, 200, 300] {
            let (connection, _) = handshake(TokioIo::new(tokio::io::empty())).await.unwrap();
            state.idle.push_back((at(used), (connection, Arc::default())));
        }
        for (now, kept) in [(300, 3), (450, 1), (90_299, 1), (90_300, 0)] {
            state.prune(at(now));
            assert_eq!(state.idle.len(), kept, "after {now} ms");
        }
    }
}
