//! The public engine and its `EngineInfo`.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::engine::{Alarms, Left, Lifeline, Reach, no_alarms};
use leasehold_core::examine::Finding;
use leasehold_core::job::JobStore;
use leasehold_core::kit::Work;
use leasehold_core::route::Router;
use leasehold_core::{
    Claim, ClaimRef, Engine, EngineInfo, Env, Error, ErrorKind, Hints, Leave, Page, Query, Refresh, Reply,
    Result, Standing,
};
use tokio::runtime::Handle;

use crate::config::Config;
use crate::service::Service;
use crate::wire;

/// The defaults that apply until a service has answered: every kind of lock, and the weakest guarantees. An open engine
/// reports the features and guarantees of the engine behind its service.
pub fn info() -> EngineInfo {
    let mut info = EngineInfo::least("leasehold");
    info.reach = Reach::Network;
    info.batch_max = wire::BATCH_MAX;
    info.shared = true;
    info.at_least = true;
    info.is_service = true;
    info
}

/// What one engine of a service offers to this caller. An older service reports no `costs`.
pub(crate) fn info_of(
    engine: &wire::Engine,
    costs: Option<&wire::Costs>,
    service: &wire::Info,
) -> EngineInfo {
    let mut info = costs.copied().unwrap_or_default().apply_to(engine.apply_to(info()));
    info.ttl_max = info.ttl_max.min(Duration::from_millis(service.max_ttl_ms));
    info
}

/// The engine for a lock service. Clones share their connections and claims.
#[derive(Clone)]
pub struct Remote(pub(crate) Arc<Service>);

impl Remote {
    /// Connects to the first replica that answers, and reads what the service offers.
    ///
    /// # Errors
    /// [`Unavailable`](ErrorKind::Unavailable) if no replica answers, [`Denied`](ErrorKind::Denied) if the bearer token is missing or
    /// unknown, and [`InvalidInput`](ErrorKind::InvalidInput) if a file cannot be read or the server is not a lock service.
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

    fn leave(&self, claims: &[Leave]) -> Reply<()> {
        self.leave_checked(claims).map_each(drop)
    }

    fn leave_checked(&self, claims: &[Leave]) -> Reply<Left> {
        self.0.leave(claims)
    }

    fn watch(&self, claim: &ClaimRef) -> Hints {
        self.0.watch(claim)
    }

    fn inspect(&self, query: Query) -> Work<Result<Page>> {
        let service = Arc::clone(&self.0);
        Box::pin(async move { service.inspect(&query).await })
    }

    fn alarms(&self) -> Alarms {
        no_alarms()
    }

    fn lifeline(&self) -> Option<Lifeline<'_>> {
        None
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
}
