//! Opens the table engine's connections, and holds the context that they share.

use std::future::pending;
use std::pin::Pin;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::TryFutureExt;
use leasehold_core::clock::InTime;
use leasehold_core::examine::Finding;
use leasehold_core::kit::inbox::Inbox;
use leasehold_core::kit::sql_table::{Stall, Stalls};
use leasehold_core::warnings::Reporter;
use leasehold_core::{ClaimId, Env, Error, ErrorKind, Outcome, Result};
use tokio::runtime::Handle;

use crate::config::Config;
use crate::connection::endpoint::{Endpoint, first_server};
use crate::connection::stall::obstacle;
use crate::connection::topology::Topology;
use crate::schema::install::{self, Installed};
use crate::wire::session_setup::Connection;

/// What all connections of an engine share.
pub(crate) struct Context {
    pub(crate) config: Config,
    pub(crate) servers: Vec<Endpoint>,
    /// The servers, for messages.
    pub(crate) address: String,
    pub(crate) env: Env,
    pub(crate) inbox: Inbox,
    pub(crate) stalls: Stalls,
    pub(crate) runtime: Handle,
    /// Who this engine is to others.
    pub(crate) random: u128,
    /// Warns of lost tables, except for the pause that `info` has. It is set once the engine has found its tables.
    pub(crate) loss: OnceLock<(Reporter, Option<Finding>)>,
}

impl Context {
    /// Whom others are to tell: an even one does not listen.
    pub(crate) fn peer(&self) -> ClaimId {
        ClaimId(self.random << 1 | u128::from(self.config.listen))
    }

    /// What comes in time, or `None`.
    pub(crate) fn in_time<F: Future>(&self, event: F) -> InTime<'_, F> {
        self.env.clock.in_time(self.env.now() + self.config.timeout, event)
    }

    /// Awaits a request until the timeout.
    pub(crate) fn answer<T>(
        &self,
        operation: &'static str,
        request: Pin<&mut impl Future<Output = T>>,
    ) -> impl Future<Output = Result<T>> {
        self.stalls
            .in_time(request, || self.diagnose())
            .map_err(move |stall| stall.error(operation, &self.address))
    }

    /// Looks for an obstacle on a new connection to the primary.
    async fn diagnose(&self) -> Option<Finding> {
        let on_primary = |_, mut conn: Connection| async move {
            Topology::read(&mut conn, &self.address).await?.require_primary(&self.address)?;
            Ok(obstacle(&mut conn).await.ok().flatten())
        };
        first_server(&self.env, self.config.timeout, (&self.servers, &self.address), on_primary).await.ok()?
    }

    /// Connects to the first server that is a primary and takes writes.
    pub(crate) async fn connect(&self) -> Result<(Connection, Found)> {
        let servers = (&self.servers[..], self.address.as_str());
        let standbys: Vec<AtomicBool> = self.servers.iter().map(|_| AtomicBool::new(false)).collect();
        let cause = OnceLock::new();
        let attempt = |nth, conn| self.accept(conn, &standbys[..nth], &standbys[nth], &cause);
        let ready = first_server(&self.env, self.config.timeout, servers, attempt).await;
        let ready = ready.map_err(|why| match cause.get().filter(|_| why.is_transient()) {
            Some(cause) => Stall { cause: Some(Box::new(cause.clone())) }.error("connect", &self.address),
            None => why,
        });
        ready.map_err(|why| match why.kind() {
            // Whatever it is, the request that wants the connection has not been sent.
            ErrorKind::Unexpected | ErrorKind::Unavailable => why.with_outcome(Outcome::NotApplied),
            _ => why,
        })
    }

    /// Checks the server's role and its tables.
    /// `standby` records that this server is not the primary, and `earlier` the same of those before it in the URL. `cause` records
    /// what blocks the tables, because the caller's timeout drops this future.
    async fn accept(
        &self,
        mut conn: Connection,
        earlier: &[AtomicBool],
        standby: &AtomicBool,
        cause: &OnceLock<Finding>,
    ) -> Result<(Connection, Found)> {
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
        let diagnosis = async {
            self.env.clock.sleep_until(self.env.now() + self.config.timeout / 2).await;
            self.diagnose().await.map(|found| cause.set(found));
            pending().await
        };
        let server = (topology.version(), topology.is_cluster_node());
        let schema = tokio::select! {
            schema = install::prepare(&mut conn, server, &self.address, self.loss.get().is_some()) => schema?,
            never = Box::pin(diagnosis) => never,
        };
        if let (Some((reporter, first)), Some(pause)) = (self.loss.get(), &schema.pause)
            && *first != schema.pause
        {
            reporter.warn(pause.clone());
        }
        Ok((conn, Found { schema, topology }))
    }
}

/// What connecting found out.
pub(crate) struct Found {
    pub(crate) schema: Installed,
    pub(crate) topology: Topology,
}
