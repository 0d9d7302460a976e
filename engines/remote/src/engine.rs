//! The public engine. It implements `Engine`, and also `Router` for a service that has routes.

use std::fmt;
use std::future::ready;
use std::sync::Arc;

use leasehold_core::engine::{Alarms, Left, Lifeline};
use leasehold_core::examine::Finding;
use leasehold_core::job::JobStore;
use leasehold_core::kit::Work;
use leasehold_core::route::{Lane, Route, Router, Tier};
use leasehold_core::{
    Claim, ClaimRef, Engine, EngineInfo, Env, Error, ErrorKind, Guarantee, Hints, Leave, ListingHandle, Name,
    Page, Query, Refresh, Reply, Result, Standing,
};
use tokio::runtime::Handle;

use crate::config::Config;
use crate::service::Service;

/// The engine for a lock service. Clones share their connections and claims.
#[derive(Clone)]
pub struct Remote(pub(crate) Arc<Service>);

impl Remote {
    /// Connects to the first replica that answers, and reads what the service offers.
    ///
    /// # Errors
    /// [`Unavailable`](ErrorKind::Unavailable) if no replica answers, [`Denied`](ErrorKind::Denied) if the bearer token is missing or
    /// unknown, and [`InvalidInput`](ErrorKind::InvalidInput) if a file cannot be read, the server is not a lock service, or
    /// two replicas grant the same test lock.
    ///
    /// # Cancel safety
    /// If the future is dropped, no connection stays open.
    pub async fn open(config: Config, env: Env) -> Result<Self> {
        let runtime = Handle::try_current().map_err(|_| {
            Error::new(
                ErrorKind::InvalidInput,
                "connect",
                "the engine needs a tokio runtime; open it inside one",
            )
        })?;
        Ok(Self(Arc::new(Service::connect(config, env, runtime).await?)))
    }
}

impl fmt::Debug for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Remote").field(&self.0.transport.addresses).finish()
    }
}

impl Engine for Remote {
    fn info(&self) -> &EngineInfo {
        &self.0.info
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.0.join(claims, false)
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.0.join(claims, true)
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        self.0.refresh(claims)
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        self.0.leave(claims)
    }

    fn watch(&self, claim: &ClaimRef) -> Hints {
        self.0.watch(claim)
    }

    fn inspect(&self, query: Query, handle: Option<&ListingHandle>) -> Work<Result<Page>> {
        let (service, handle) = (Arc::clone(&self.0), handle.cloned().unwrap_or_default());
        Box::pin(async move { service.inspect(&query, &handle).await })
    }

    fn alarms(&self) -> Alarms {
        self.0.monitor.alarms()
    }

    fn router(&self) -> Option<&dyn Router> {
        (!self.0.routes.is_empty()).then_some(self)
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        Some(self.0.clone())
    }

    fn examine(&self) -> Work<Result<Vec<Finding>>> {
        let service = Arc::clone(&self.0);
        Box::pin(async move { service.examine().await })
    }

    leasehold_core::without! {
        times_left, lifeline, gone_reason, explain_busy, name_warning, setting, close_files
    }
}

impl Router for Remote {
    fn route(&self, name: &Name) -> Result<Arc<Route>> {
        self.0.routes.find(name).cloned()
    }

    fn connect(&self, name: &Name) -> Work<Result<Arc<Route>>> {
        Box::pin(ready(self.route(name)))
    }

    fn require(&self, guarantees: &[Guarantee]) -> Result<()> {
        self.0.routes.iter().try_for_each(|route| {
            if !route.connected && !guarantees.is_empty() {
                let message = "the lock service has not reached this route's engine, so its guarantees are unknown; \
                               see the service's log, and connect again";
                return Err(Error::new(ErrorKind::Unavailable, "connect", message).with("route", &route.pattern));
            }
            let lacking = guarantees.iter().find_map(|guarantee| route.info.lacks(*guarantee));
            lacking.map_or(Ok(()), |why| {
                Err(Error::new(ErrorKind::Unsupported, "connect", why).with("route", &route.pattern))
            })
        })
    }

    fn close(&self) -> Work<()> {
        Box::pin(ready(()))
    }

    fn lanes(&self) -> Vec<Lane> {
        let lane = |route: &Route| Lane { name: route.info.engine.into(), info: route.info.clone() };
        self.0.routes.iter().map(lane).collect()
    }

    fn routes(&self) -> Vec<Route> {
        self.0.routes.iter().cloned().collect()
    }

    /// Reports the whole service as one tier (one configured engine), because the service lists the locks of all its engines
    /// together.
    fn tiers(&self) -> Vec<Tier> {
        vec![Tier { name: self.0.info.engine.into(), engine: Arc::new(self.clone()) }]
    }

    fn lifelines(&self) -> Vec<Lifeline<'_>> {
        Vec::new()
    }
}
