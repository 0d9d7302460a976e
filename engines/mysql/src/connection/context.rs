//! The context that all connections of a table engine share. It opens new connections, and applies the timeout to requests.

use std::future::pending;
use std::pin::Pin;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::TryFutureExt;
use leasehold_core::clock::InTime;
use leasehold_core::examine::Finding;
use leasehold_core::kit::inbox::Inbox;
use leasehold_core::kit::sql_table::monitor::Monitor;
use leasehold_core::kit::sql_table::{Stall, Stalls};
use leasehold_core::warnings::Reporter;
use leasehold_core::{ClaimId, Env, Error, ErrorKind, Outcome, Result};
use tokio::runtime::Handle;

use crate::config::Config;
use crate::connection::endpoint::{Endpoint, first_server};
use crate::connection::stall::find_blocker;
use crate::connection::topology::Topology;
use crate::schema::install::{self, Installed};
use crate::session::Connection;

/// What all connections of an engine share.
pub(crate) struct Context {
    pub(crate) config: Config,
    pub(crate) servers: Vec<Endpoint>,
    /// The servers' addresses, as error messages show them.
    pub(crate) address: String,
    pub(crate) env: Env,
    /// Delivers notifications to the tasks that wait for this engine's claims.
    pub(crate) inbox: Inbox,
    pub(crate) stalls: Stalls,
    pub(crate) monitor: Monitor,
    pub(crate) runtime: Handle,
    /// A random number that identifies this engine instance to other instances. See [`peer`](Self::peer).
    pub(crate) instance_id: u128,
    /// The reporter that warns of a pause, and the pause that was in effect when the engine was opened. That pause is
    /// not reported again, because `EngineInfo::warnings` already has it. The field is set once the engine has found its
    /// tables.
    pub(crate) loss_report: OnceLock<(Reporter, Option<Finding>)>,
}

impl Context {
    /// The id that this engine stores with its waiting claims, and to which other engines address notifications. Its lowest
    /// bit is set if this engine polls for notifications. Otherwise no notification is written for it.
    pub(crate) fn peer(&self) -> ClaimId {
        ClaimId(self.instance_id << 1 | u128::from(self.config.listen))
    }

    /// Awaits `event` for at most the configured timeout. Resolves to `None` if that expires.
    pub(crate) fn in_time<F: Future>(&self, event: F) -> InTime<'_, F> {
        self.env.clock.in_time(self.env.now() + self.config.timeout, event)
    }

    /// Awaits a request for at most the configured timeout. After half of that time, it starts to
    /// [diagnose](Self::diagnose) the delay, so that a timeout error can name the cause.
    pub(crate) fn timed<T>(
        &self,
        operation: &'static str,
        request: Pin<&mut impl Future<Output = T>>,
    ) -> impl Future<Output = Result<T>> {
        self.stalls
            .in_time(request, || self.diagnose())
            .map_err(move |stall| stall.error(operation, &self.address))
    }

    /// Opens a new connection to the primary, and looks there for whatever is blocking requests.
    async fn diagnose(&self) -> Option<Finding> {
        let on_primary = |_, mut conn: Connection| async move {
            Topology::read(&mut conn, &self.address).await?.require_primary(&self.address)?;
            Ok(find_blocker(&mut conn).await.ok().flatten())
        };
        first_server(&self.env, self.config.timeout, (&self.servers, &self.address), on_primary).await.ok()?
    }

    /// Connects to the first server that is a primary and accepts writes.
    pub(crate) async fn connect(&self) -> Result<(Connection, ServerInfo)> {
        let servers = (&self.servers[..], self.address.as_str());
        let standbys: Vec<AtomicBool> = self.servers.iter().map(|_| AtomicBool::new(false)).collect();
        let cause = OnceLock::new();
        let attempt = |nth, conn| self.accept(conn, &standbys[..nth], &standbys[nth], &cause);
        let ready = first_server(&self.env, self.config.timeout, servers, attempt).await;
        // `TRUNCATE` resets MySQL's token counter, so a low counter does not show that the server has changed.
        let ready = ready.inspect(|(_, found)| self.monitor.found_server(&found.topology.identity(), false));
        let ready = ready.map_err(|why| match cause.get().filter(|_| why.is_transient()) {
            Some(cause) => Stall { cause: Some(Box::new(cause.clone())) }.error("connect", &self.address),
            None => why,
        });
        ready.map_err(|why| match why.kind() {
            // However connecting has failed, the request that needs the connection has not been sent.
            ErrorKind::Unexpected | ErrorKind::Unavailable => why.with_outcome(Outcome::NotApplied),
            _ => why,
        })
    }

    /// Checks that the server is the primary, and prepares its schema.
    ///
    /// It stores in `standby` whether this server is known not to be the primary. `earlier` has the same flags for the
    /// servers that precede it in the URL. If preparing the schema is slow, it stores what blocks the tables in `cause`. It
    /// cannot return that, because the caller's timeout drops this future.
    async fn accept(
        &self,
        mut conn: Connection,
        earlier: &[AtomicBool],
        standby: &AtomicBool,
        cause: &OnceLock<Finding>,
    ) -> Result<(Connection, ServerInfo)> {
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
        (conn.in_cluster, conn.consistent_reads) = (topology.is_cluster_node(), topology.consistent_reads());
        conn.is_galera = topology.is_galera();
        let diagnosis = async {
            self.env.clock.sleep_until(self.env.now() + self.config.timeout / 2).await;
            self.diagnose().await.map(|found| cause.set(found));
            pending().await
        };
        let server = (topology.version(), topology.is_cluster_node());
        let existed = self.loss_report.get().is_some();
        let schema = tokio::select! {
            schema = install::prepare(&mut conn, server, &self.address, existed, self.config.timeout) => schema?,
            never = Box::pin(diagnosis) => never,
        };
        conn.fast_path = schema.fast_path;
        self.warn_of(schema.pause.as_ref());
        Ok((conn, ServerInfo { schema, topology }))
    }

    /// Warns of a pause that has begun after the engine was opened.
    pub(crate) fn warn_of(&self, pause: Option<&Finding>) {
        if let (Some((reporter, first)), Some(pause)) = (self.loss_report.get(), pause)
            && first.as_ref() != Some(pause)
        {
            reporter.warn(pause.clone());
        }
    }
}

/// What the engine learned about the server and its schema while it connected.
pub(crate) struct ServerInfo {
    pub(crate) schema: Installed,
    pub(crate) topology: Topology,
}
