//! Connections that are opened on demand and reopened when lost, and the context that they share.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use leasehold_core::clock::InTime;
use leasehold_core::kit::inbox::Inbox;
use leasehold_core::{ClaimId, Env, Error, ErrorKind, Moment, Outcome, Result};
use mysql_async::prelude::Queryable;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::config::Config;
use crate::connect::{Connection, first_server};
use crate::endpoint::Endpoint;
use crate::fast_path::Prepared;
use crate::topology::Topology;
use crate::wire::IMPATIENT;
use crate::{error, schema};

/// For so long after a connection could not be made nobody tries again.
const PAUSE: Duration = Duration::from_millis(100);

/// How this engine's transactions run, whatever the server's defaults are.
const TRANSACTIONS: &str = "
    SET SESSION innodb_lock_wait_timeout = 1;
    SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED;
    SET SESSION TRANSACTION READ WRITE";

/// What all connections of an engine share.
pub(crate) struct Context {
    pub(crate) config: Config,
    pub(crate) servers: Vec<Endpoint>,
    /// The servers, for messages.
    pub(crate) address: String,
    pub(crate) env: Env,
    pub(crate) inbox: Inbox,
    pub(crate) runtime: Handle,
    /// Who this engine is to others.
    pub(crate) random: u128,
    /// Whether it hears of hand-overs, and until when, in nanoseconds.
    pub(crate) listening: AtomicBool,
    pub(crate) listens_until: AtomicU64,
}

impl Context {
    /// Whom others are to tell: an even one does not listen.
    pub(crate) fn peer(&self) -> ClaimId {
        ClaimId(self.random << 1 | u128::from(self.config.listen))
    }

    /// What comes in time, or `None`.
    pub(crate) fn in_time<F: Future>(&self, event: F) -> InTime<'_, F> {
        self.within(self.config.timeout, event)
    }

    pub(crate) fn within<F: Future>(&self, span: Duration, event: F) -> InTime<'_, F> {
        self.env.clock.in_time(self.env.now() + span, event)
    }

    /// Connects to the first server that is a primary and takes writes.
    pub(crate) async fn connect(&self) -> Result<(Connection, Found)> {
        let servers = (&self.servers[..], self.address.as_str());
        let standbys: Vec<AtomicBool> = self.servers.iter().map(|_| AtomicBool::new(false)).collect();
        let attempt = |nth, conn| self.accept(conn, &standbys[..nth], &standbys[nth]);
        let ready = first_server(&self.env, self.config.timeout, servers, attempt).await;
        ready.map_err(|why| match why.kind() {
            // Whatever it is, the request that wants the connection has not been sent.
            ErrorKind::Unexpected | ErrorKind::Unavailable => why.with_outcome(Outcome::NotApplied),
            _ => why,
        })
    }

    /// Checks the server's role and its tables.
    /// `standby` records that this server is not the primary, and `earlier` the same of those before it in the URL.
    async fn accept(
        &self,
        mut conn: Connection,
        earlier: &[AtomicBool],
        standby: &AtomicBool,
    ) -> Result<(Connection, Found)> {
        let fail = |e| error::request("connect", &self.address, e);
        conn.query_drop(TRANSACTIONS).await.map_err(fail)?;
        let topology = Topology::read(&mut conn, &self.address).await?;
        standby.store(topology.is_standby(), Ordering::Relaxed);
        topology.require_primary(&self.address)?;
        let primary_may_be_earlier = !earlier.iter().all(|standby| standby.load(Ordering::Relaxed));
        if primary_may_be_earlier && topology.may_be_replica() {
            let message = "this user lacks the privilege to check whether a later server of the URL is a replica, and an \
                           earlier one may still be the primary; grant REPLICATION CLIENT, or name the primary first";
            return Err(
                Error::new(ErrorKind::Unavailable, "connect", message).with("database", &self.address)
            );
        }
        (conn.certifies, conn.consistent_reads) = (topology.is_cluster_node(), topology.consistent_reads());
        conn.is_galera = topology.is_galera();
        let name_max = schema::prepare(&mut conn, &topology, &self.address).await?;
        conn.query_drop(IMPATIENT).await.map_err(fail)?;
        Ok((conn, Found { name_max, topology }))
    }
}

/// What connecting found out.
pub(crate) struct Found {
    /// How many bytes a name may have.
    pub(crate) name_max: usize,
    pub(crate) topology: Topology,
}

/// Holds one connection, which serves one request at a time.
pub(crate) struct ConnectionSlot {
    context: Arc<Context>,
    /// Replaced as a whole, because a request on a dead connection keeps it locked.
    state: RwLock<Arc<Mutex<State>>>,
}

struct State {
    conn: Option<(Connection, Option<Prepared>)>,
    /// When the last try to connect failed, and why.
    failed: Option<(Moment, Error)>,
}

impl State {
    fn shared(conn: Option<Connection>) -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(Self { conn: conn.map(|conn| (conn, None)), failed: None }))
    }
}

impl ConnectionSlot {
    pub(crate) fn new(context: Arc<Context>, conn: Option<Connection>) -> Self {
        Self { context, state: RwLock::new(State::shared(conn)) }
    }

    /// Opens a new connection for later requests. On failure, the current one stays.
    pub(crate) async fn reconnect(&self) -> Result<()> {
        let (conn, _) = self.context.connect().await?;
        *self.state.write().unwrap_or_else(PoisonError::into_inner) = State::shared(Some(conn));
        Ok(())
    }

    /// The connection, made if there is none, for one request.
    pub(crate) async fn session(&self) -> Result<Session> {
        let state = Arc::clone(&self.state.read().unwrap_or_else(PoisonError::into_inner));
        let mut state = state.lock_owned().await;
        if let Some((conn, prepared)) = state.conn.take() {
            return Ok(Session { state, conn, prepared });
        }
        if let Some((_, why)) =
            state.failed.as_ref().filter(|(when, _)| self.context.env.now() < *when + PAUSE)
        {
            return Err(why.clone());
        }
        match Box::pin(self.context.connect()).await {
            Ok((conn, _)) => {
                state.failed = None;
                Ok(Session { state, conn, prepared: None })
            }
            Err(why) => {
                state.failed = Some((self.context.env.now(), why.clone()));
                Err(why)
            }
        }
    }
}

/// A connection in use. It is closed with this unless it is kept: one on which a request was given up half-way is of no
/// more use.
pub(crate) struct Session {
    state: OwnedMutexGuard<State>,
    pub(crate) conn: Connection,
    pub(crate) prepared: Option<Prepared>,
}

impl Session {
    /// For the next request.
    pub(crate) fn keep(mut self) {
        self.state.conn = Some((self.conn, self.prepared));
    }
}
