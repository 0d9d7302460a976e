//! The address that requests go to, its idle connections, and failover to the next address.
//!
//! A request opens a connection only if none is idle, so there are never more connections than concurrent requests.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use hyper::StatusCode;
use leasehold_core::kit::failover::{first_ready, resolve};
use leasehold_core::{Env, Error, ErrorKind, Moment, Result};
use tokio::sync::watch;

use crate::address::Address;
use crate::config::Config;
use crate::connect::{Answer, Connection, Connector, Request};
use crate::error::{self, Broken};

/// A connection that was idle for longer is not reused, because a firewall may have dropped it silently.
const IDLE_MAX: Duration = Duration::from_secs(90);
/// Idle connections beyond this many are closed after [`SURPLUS_IDLE_MAX`], because other clients of this host may need them.
const IDLE_KEPT: usize = 2;
const SURPLUS_IDLE_MAX: Duration = Duration::from_secs(1);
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
    idle: VecDeque<(Moment, Connection)>,
    /// The endpoints that have failed, the latest last.
    failed: VecDeque<Arc<Endpoint>>,
    /// The selection in progress. It has its own task, so that a stalled caller does not delay renewals.
    selecting: Option<watch::Receiver<Option<Result<Arc<Endpoint>>>>>,
}

impl Pool {
    pub(crate) fn new(config: &Config, env: Env) -> Result<Arc<Self>> {
        let (connector, servers) = (Connector::new(config, env.clone())?, config.servers.clone());
        Ok(Arc::new(Self { connector, servers, timeout: config.timeout, env, state: Mutex::default() }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Nothing under this lock can panic between two changes that belong together.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The current endpoint; selects one if there is none.
    pub(crate) async fn endpoint(self: &Arc<Self>) -> Result<Arc<Endpoint>> {
        let mut selection = {
            let mut state = self.state();
            if let Some(current) = &state.current {
                return Ok(Arc::clone(current));
            }
            // Its task is gone if its runtime has shut down.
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

    /// Makes the next request select again, with this endpoint last.
    pub(crate) fn fail(&self, endpoint: &Arc<Endpoint>) {
        let mut state = self.state();
        if state.current.take_if(|current| Arc::ptr_eq(current, endpoint)).is_some() {
            state.idle.clear();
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

    /// Sends a request on an idle connection, or else on a new one, and waits for the answer until `until`.
    pub(crate) async fn send(
        &self,
        endpoint: &Arc<Endpoint>,
        request: &Request<'_>,
        until: Moment,
    ) -> Result<Answer, Broken> {
        loop {
            let idle = self.take_idle(endpoint);
            let reused = idle.is_some();
            let mut connection = match idle {
                Some(connection) => connection,
                None => {
                    let connecting = Box::pin(self.connector.connect(&endpoint.server, endpoint.address));
                    let connected = self.env.clock.in_time(self.env.now() + self.timeout, connecting).await;
                    connected.ok_or_else(|| Broken::NotSent(error::silent(self.timeout)))??
                }
            };
            let sending = self.connector.send(&mut connection, &endpoint.server, request);
            let answer = self.env.clock.in_time(until, sending).await.ok_or(Broken::TimedOut)?;
            match answer {
                // The server had closed the idle connection.
                Err(Broken::NotReached(_)) if reused => {}
                Err(broken) => return Err(broken),
                Ok(answer) => {
                    let mut state = self.state();
                    if state.is_current(endpoint) {
                        state.idle.push_back((self.env.now(), connection));
                    }
                    return Ok(answer);
                }
            }
        }
    }

    fn take_idle(&self, endpoint: &Arc<Endpoint>) -> Option<Connection> {
        let mut state = self.state();
        state.prune(self.env.now());
        state.is_current(endpoint).then(|| state.idle.pop_back()).flatten().map(|(_, connection)| connection)
    }

    /// Selects the first address that knows a leader. If none does, selects one that answers: it holds requests during an election.
    async fn select(&self) -> Result<Arc<Endpoint>> {
        let (until, leaderless) = (self.env.now() + self.timeout, OnceLock::new());
        let mut servers: Vec<&Address> = self.servers.iter().collect();
        servers.sort_by_cached_key(|server| self.last_failure(|failed| failed.server == **server));
        let found =
            first_ready(&self.env, until, servers, |server| self.try_server(server, until, &leaderless));
        let found = found.await.unwrap_or_else(|| Err(error::silent(self.timeout)));
        let mut state = self.state();
        let selected = found.map(|(endpoint, connection)| {
            state.idle.push_back((self.env.now(), connection));
            endpoint
        });
        let selected = selected.or_else(|error| leaderless.into_inner().ok_or(error)).map(Arc::new);
        (state.current, state.selecting) = (selected.clone().ok(), None);
        selected
    }

    /// Orders addresses: first those that have not failed, then the others by the time of their last failure.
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
            let message = format!("cannot resolve the host name `{}`: {cause}", server.host);
            Error::new(ErrorKind::Unavailable, "connect", message)
        });
        let mut addresses = resolved?;
        addresses.sort_by_cached_key(|address| self.last_failure(|failed| failed.address == *address));
        let has_alternative = self.servers.len() > 1 || addresses.len() > 1;
        let probe =
            |address| self.probe(Endpoint { server: server.clone(), address, has_alternative }, leaderless);
        let found = first_ready(&self.env, until, addresses, probe).await;
        found.unwrap_or_else(|| Err(error::silent(self.timeout)))
    }

    /// Connects, and asks for the leader, which takes no ACL permission.
    async fn probe(
        &self,
        endpoint: Endpoint,
        leaderless: &OnceLock<Endpoint>,
    ) -> Result<(Endpoint, Connection)> {
        let broken = |broken| error::broken("connect", &broken, self.timeout);
        let mut connection =
            self.connector.connect(&endpoint.server, endpoint.address).await.map_err(broken)?;
        let request = Request::get("status/leader");
        let answer =
            self.connector.send(&mut connection, &endpoint.server, &request).await.map_err(broken)?;
        if answer.status != StatusCode::OK {
            return Err(error::refused("connect", &answer));
        }
        match serde_json::from_slice::<String>(&answer.body) {
            Ok(leader) if leader.is_empty() => {
                leaderless.get_or_init(|| endpoint);
                Err(error::no_leader("connect"))
            }
            Ok(_) => Ok((endpoint, connection)),
            Err(_) => Err(error::odd("connect", "it does not name the leader")),
        }
    }
}

impl State {
    /// Closes the connections that have been idle for too long.
    fn prune(&mut self, now: Moment) {
        self.idle.retain(|(used, _)| now.since(*used) < IDLE_MAX);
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
    async fn surplus_connections_are_closed_after_a_second_and_the_rest_after_90() {
        let (at, mut state) = (|millis| Moment::BOOT + Duration::from_millis(millis), State::default());
        for used in [0, 100, 200, 300] {
            let (connection, _) = handshake(TokioIo::new(tokio::io::empty())).await.unwrap();
            state.idle.push_back((at(used), connection));
        }
        for (now, kept) in [(999, 4), (1000, 3), (90_199, 2), (90_200, 1), (90_300, 0)] {
            state.prune(at(now));
            assert_eq!(state.idle.len(), kept, "after {now} ms");
        }
    }
}
