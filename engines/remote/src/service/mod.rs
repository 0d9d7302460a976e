//! The state that all requests share, and connecting to the service.
//!
//! - [`monitor`]: notices a closed connection while this client holds a lock.
//! - [`claims`]: this client's claims, each with its replica and its public id.
//! - [`routes`]: the service's routes.
//! - [`paging`]: the pages of a listing.
//! - [`replicas`]: the refusal of replicas that do not share an engine.
//! - [`info`]: the features and guarantees of the service's engine.

mod claims;
pub(crate) mod info;
mod monitor;
mod paging;
mod replicas;
mod routes;

use std::sync::{Arc, Mutex};

use futures_util::FutureExt;
use futures_util::future::try_join;
use leasehold_core::examine::Finding;
use leasehold_core::kit::releases::Releases;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{EngineInfo, Env, Name, Result};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::config::Config;
use crate::connection::call::Call;
use crate::connection::replica::Replica;
use crate::connection::transport::Transport;
use crate::wire;
use claims::Claims;
use info::info_of;
use monitor::Monitor;
use replicas::Comparison;
use routes::Routes;

/// The maximum number of open long polls, each of which needs a connection. Waiters beyond the limit are not notified, and learn
/// of a grant when they next refresh their claims.
const POLLS_MAX: usize = 256;

pub(crate) struct Service {
    pub(crate) transport: Arc<Transport>,
    pub(crate) info: EngineInfo,
    pub(crate) routes: Routes,
    pub(crate) url_warnings: Vec<Finding>,
    /// Whether the principal had the right `lock` when it connected.
    pub(crate) may_lock: bool,
    /// The stamp of the principal's reservations.
    pub(crate) stamp: Option<String>,
    /// The destination for requests that are not about one of this client's claims. Any replica can serve them.
    pub(crate) any: Arc<Replica>,
    /// The destination for new claims: one entry for each route, or a single entry if the service has no routes.
    pub(crate) lanes: Vec<Mutex<Arc<Replica>>>,
    pub(crate) claims: Arc<Claims>,
    pub(crate) monitor: Monitor,
    pub(crate) releases: Releases,

    pub(crate) polls: Semaphore,
    pub(crate) runtime: Handle,
}

impl Service {
    pub(crate) async fn connect(config: Config, env: Env, runtime: Handle) -> Result<Self> {
        let transport = Arc::new(Transport::new(&config, env)?);
        let any = Arc::new(Replica::new(&transport, String::new(), 0));
        let (comparison, call) = (Comparison::new(&transport), Call::get("connect", "/v1/info"));
        let (wire::Description { info: described, costs, route_costs }, mut replicas) =
            try_join(any.request(&call), comparison.describe_others().map(Ok)).await?;
        replicas.insert(any.preferred(), described.clone());
        Box::pin(comparison.check(&replicas)).await?;
        let mut info = info_of(&described.engine, costs, &described);
        info.warn(config.warnings.clone());
        let routes = Routes::new(&described, &route_costs)?;
        let lane = |info: &EngineInfo| {
            let home = if info.portable_claims { String::new() } else { described.home.clone() };
            Mutex::new(Arc::new(Replica::new(&transport, home, any.preferred())))
        };
        let lanes = if routes.is_empty() {
            vec![lane(&info)]
        } else {
            routes.iter().map(|route| lane(&route.info)).collect()
        };
        let claims = Arc::new(Claims::new(config.timeout, info.dead_ttls));
        Ok(Self {
            monitor: Monitor::start(Arc::clone(&transport), Arc::clone(&claims), &runtime),
            claims,
            transport,
            info,
            routes,
            url_warnings: config.warnings,
            may_lock: described.rights.iter().any(|right| right == "lock"),
            stamp: described.stamp,
            any,
            lanes,
            releases: Releases::default(),

            polls: Semaphore::new(POLLS_MAX),
            runtime,
        })
    }

    pub(crate) fn env(&self) -> &Env {
        &self.transport.env
    }

    /// The replica for a new claim on this name, and whether the name's route requires fencing.
    pub(crate) fn replica_for(&self, name: &Name) -> Result<(Arc<Replica>, bool)> {
        let route = if self.routes.is_empty() { None } else { Some(self.routes.find(name)?) };
        let replica = Arc::clone(&self.lanes[route.map_or(0, |route| route.lane)].lock().unpoisoned());
        Ok((replica, route.is_some_and(|route| route.fencing_required)))
    }
}
