//! The routing engine's implementations of `Engine` and `Router`. Most methods forward to the engine of the lock name.

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use leasehold_core::engine::{Alarms, Left, Lifeline, TimesLeft};
use leasehold_core::examine::Finding;
use leasehold_core::job::JobStore;
use leasehold_core::kit::Work;
use leasehold_core::route::{Lane, Route, Router, Tier};
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{
    Claim, ClaimRef, Engine, EngineInfo, Env, Error, Guarantee, Hint, Hints, Leave, ListingHandle, Name,
    Page, Query, Refresh, Reply, Result, Standing,
};

use crate::agreement::Agreement;
use crate::config::{Config, lint};
use crate::listing;
use crate::queue::Dispatcher;
use crate::routing::table::Table;
use crate::support::batch::{ByAddress, split};
use crate::support::host::{Connector, Host};
use crate::support::info;

/// Creates the routing engine. It does no I/O: engines are connected when the first name is locked.
///
/// # Errors
/// [`InvalidInput`](leasehold_core::ErrorKind::InvalidInput) if the configuration is inconsistent, or the connector's error.
pub fn open(config: Config, connector: Arc<dyn Connector>, env: Env) -> Result<Arc<dyn Engine>> {
    let host = Host { connector, env };
    let table = Table::new(config, &host)?;
    let mut info = info::weakest(table.homes().map(|home| &home.route().info));
    info.warn(table.config.routes.iter().filter_map(|route| lint::warning(&route.pattern)));
    let agreement = Agreement::new(&table, host.clone());
    Ok(Arc::new(Tiers(Arc::new(Dispatcher { host, table, info, agreement, required: Mutex::default() }))))
}

struct Tiers(Arc<Dispatcher>);

impl Engine for Tiers {
    fn info(&self) -> &EngineInfo {
        &self.0.info
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.0.join(claims, |engine, claims| engine.join(claims))
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.0.join(claims, |engine, claims| engine.try_claim(claims))
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        self.0.refresh(claims)
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        let destination = |request: &Leave| Ok(ByAddress(&*self.0.table.home(&request.claim.name)?.engine));
        split(claims, destination, |ByAddress(engine), claims| engine.leave(claims))
    }

    fn watch(&self, claim: &ClaimRef) -> Hints {
        match self.0.table.home(&claim.name) {
            // Another client may have just performed the move's cut-over, which changes the offset that is added to tokens. The
            // token in a hint could then lack the new offset, so the hint only tells the waiter to refresh its claim.
            Ok(home) if home.awaits_cut_over() => Box::pin(home.engine.watch(claim).map(|_| Hint::Look)),
            Ok(home) => home.engine.watch(claim),
            Err(_) => Box::pin(stream::empty()),
        }
    }

    fn inspect(&self, query: Query, handle: Option<&ListingHandle>) -> Work<Result<Page>> {
        let (inner, handle) = (Arc::clone(&self.0), handle.cloned());
        Box::pin(async move { listing::page(&inner.table, query, handle.as_ref()).await })
    }

    fn alarms(&self) -> Alarms {
        Box::pin(stream::select_all(self.0.table.tiers.values().map(|(tier, _)| tier.alarms())))
    }

    fn close_files(&self) -> Work<()> {
        let closed = join_all(self.0.table.tiers.values().map(|(tier, _)| tier.close_files()));
        Box::pin(async { drop(closed.await) })
    }

    fn gone_reason(&self, claim: &ClaimRef) -> Option<Error> {
        self.0.table.home(&claim.name).ok()?.engine.gone_reason(claim)
    }

    fn name_warning(&self, name: &Name) -> Option<Finding> {
        self.0.table.home(name).ok()?.engine.name_warning(name)
    }

    fn times_left(&self, name: &Name) -> Work<Result<TimesLeft>> {
        match self.0.table.home(name) {
            Ok(home) => home.engine.times_left(name),
            Err(error) => Box::pin(std::future::ready(Err(error))),
        }
    }

    fn explain_busy(&self, name: &Name) -> Work<Option<String>> {
        match self.0.table.home(name) {
            Ok(home) => home.engine.explain_busy(name),
            Err(_) => Box::pin(std::future::ready(None)),
        }
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        Some(self.0.clone())
    }

    fn router(&self) -> Option<&dyn Router> {
        Some(self)
    }

    leasehold_core::without!(lifeline, setting, examine);
}

impl Router for Tiers {
    fn route(&self, name: &Name) -> Result<Arc<Route>> {
        Ok(Arc::clone(self.0.table.home(name)?.route()))
    }

    fn connect(&self, name: &Name) -> Work<Result<Arc<Route>>> {
        let (inner, name) = (Arc::clone(&self.0), name.clone());
        Box::pin(async move {
            let mut route = Route::clone(inner.checked_home(&name).await?.route());
            route.info.warn(inner.agreement.warnings());
            Ok(Arc::new(route))
        })
    }

    fn connect_all(&self) -> Work<Result<()>> {
        let inner = Arc::clone(&self.0);
        Box::pin(async move {
            // Starts to read the other clients' routes on every engine. Doing that now finds unresponsive engines early, so that
            // the first lock need not wait for them.
            inner.agreement.start();
            join_all(inner.table.homes().map(|home| home.check())).await.into_iter().collect()
        })
    }

    fn note_timeout(&self, timeout: Duration) {
        self.0.agreement.note_timeout(timeout);
    }

    fn require(&self, guarantees: &[Guarantee]) -> Result<()> {
        self.0.table.homes().try_for_each(|home| home.require(guarantees))?;
        let mut required = self.0.required.lock().unpoisoned();
        required.retain(|known| !guarantees.contains(known));
        required.extend(guarantees);
        Ok(())
    }

    fn close(&self) -> Work<()> {
        self.0.agreement.close()
    }

    fn lanes(&self) -> Vec<Lane> {
        self.0.table.lanes().to_vec()
    }

    fn routes(&self) -> Vec<Route> {
        self.0.table.merged_routes().collect()
    }

    fn tiers(&self) -> Vec<Tier> {
        let tiers = self.0.table.tiers.values();
        tiers
            .map(|(tier, engine)| Tier { name: Arc::clone(tier.name()), engine: Arc::clone(engine) })
            .collect()
    }

    fn lifelines(&self) -> Vec<Lifeline<'_>> {
        self.0.table.tiers.values().filter_map(|(tier, _)| tier.lifeline()).collect()
    }
}

impl fmt::Debug for Tiers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Tiers").field(&self.0.table.config).finish()
    }
}
