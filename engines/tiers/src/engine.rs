//! The routing engine: sends each request to the home of its name.

use std::fmt;
use std::ptr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{join, join_all};
use futures_util::{StreamExt, stream};
use leasehold_core::engine::{Alarms, Left, Lifeline, TimesLeft};
use leasehold_core::job::JobStore;
use leasehold_core::kit::Work;
use leasehold_core::route::{Lane, Route, Router, Tier};
use leasehold_core::url::format_duration;
use leasehold_core::{
    Claim, ClaimRef, Engine, EngineInfo, Env, Error, ErrorKind, Guarantee, Hint, Hints, Leave, Name, Page,
    Query, Refresh, Reply, Result, Standing,
};

use crate::agreement::Agreement;
use crate::config::{Config, doubt};
use crate::listing;
use crate::routing::home::Home;
use crate::routing::table::Table;
use crate::support::batch::{Verb, fail_all, split};
use crate::support::host::{Connector, Host, lock};
use crate::support::info;

/// Creates the routing engine. It does no I/O: engines are connected when the first name is locked.
///
/// # Errors
/// [`InvalidInput`](ErrorKind::InvalidInput) if the configuration is inconsistent, or the connector's error.
pub fn open(config: Config, connector: Arc<dyn Connector>, env: Env) -> Result<Arc<dyn Engine>> {
    let host = Host { connector, env };
    let table = Table::new(config, &host)?;
    let mut info = info::weakest(table.homes().map(|home| &home.route().info));
    info.warnings.extend(table.config.routes.iter().filter_map(|route| doubt::warning(&route.pattern)));
    let agreement = Agreement::new(&table, host.clone());
    Ok(Arc::new(Tiers(Arc::new(Inner { host, table, info, agreement, required: Mutex::default() }))))
}

struct Tiers(Arc<Inner>);

pub(crate) struct Inner {
    host: Host,
    pub(crate) table: Table,
    info: EngineInfo,
    agreement: Agreement,
    /// What the client requires of every route.
    required: Mutex<Vec<Guarantee>>,
}

/// A reference that compares by address.
struct Same<'a, T: ?Sized>(&'a T);

impl<T: ?Sized> PartialEq for Same<'_, T> {
    fn eq(&self, other: &Self) -> bool {
        ptr::addr_eq(self.0, other.0)
    }
}

/// Where a request goes. Equal destinations share a batch.
#[derive(PartialEq)]
enum Destination<'a> {
    Engine(Same<'a, dyn Engine>),
    Unopened(Same<'a, Arc<Home>>),
}

impl Inner {
    /// Connects to a home's engines, and checks everything that does not depend on the name.
    async fn check(&self, home: &Home, patience: Duration) -> Result<()> {
        let (checked, surveyed) = join(home.check(), self.agreement.survey(home, patience)).await;
        checked?;
        home.require(&lock(&self.required).clone())?;
        surveyed
    }

    /// The home of a name that passes every check of its route. It changes nothing in the engines.
    pub(crate) async fn checked_home(&self, name: &Name) -> Result<&Home> {
        let home = self.table.home(name)?;
        self.check(home, Duration::MAX).await?;
        self.agreement.settle(name, &self.table.config).await?;
        home.make_current().await?;
        home.admit(name, self.table.all_tiers())?;
        Ok(home)
    }

    /// Prepares a home for its first claims, or for the first after a pause.
    async fn open(&self, home: &Home, claims: &[Claim]) -> Result<()> {
        if home.is_open() {
            return home.make_current().await;
        }
        if self.agreement.announce() {
            for home in self.table.homes().filter(|home| home.is_moving()).map(Arc::clone) {
                // If this fails, the home's first lock reports it.
                self.host.connector.spawn(Box::pin(async move { drop(home.mark_pending().await) }));
            }
        }
        let life = claims.iter().map(Claim::waiting_ttl).min().unwrap_or_default();
        self.check(home, life / 4).await?;
        for claim in claims {
            // A client that disagrees with the others must not cut over.
            self.agreement.settle(&claim.name, &self.table.config).await?;
        }
        home.open().await
    }

    fn join(self: &Arc<Self>, claims: &[Claim], send: Verb<Claim>) -> Reply<Standing> {
        let destination = |claim: &Claim| {
            self.agreement.note_ttl(claim.ttl);
            let home = self.table.home(&claim.name)?;
            if !home.is_open() || !home.is_current() {
                return Ok(Destination::Unopened(Same(home)));
            }
            check_ttl(claim, &home.route().info)?;
            home.admit(&claim.name, self.table.all_tiers())?;
            self.agreement.admit(&claim.name, &self.table.config)?;
            Ok(Destination::Engine(Same(&*home.engine)))
        };
        split(claims, destination, |destination, claims| match destination {
            Destination::Engine(Same(engine)) => send(engine, claims),
            Destination::Unopened(Same(home)) => {
                let (inner, home, claims) = (Arc::clone(self), Arc::clone(home), claims.to_vec());
                Reply::later(async move {
                    match inner.open(&home, &claims).await {
                        Ok(()) => inner.join(&claims, send).await,
                        Err(error) => fail_all(claims.len(), &error),
                    }
                })
            }
        })
    }

    /// A claim that joined through another client may have a token from after the cut-over.
    fn refresh(&self, asks: &[Refresh]) -> Reply<Standing> {
        let destination = |ask: &Refresh| {
            self.agreement.note_ttl(ask.ttl);
            let home = self.table.home(&ask.claim.name)?;
            home.admit_renewal(&ask.claim.name)?;
            Ok(if home.awaits_cut_over() {
                Destination::Unopened(Same(home))
            } else {
                Destination::Engine(Same(&*home.engine))
            })
        };
        split(asks, destination, |destination, asks| match destination {
            Destination::Engine(Same(engine)) => engine.refresh(asks),
            Destination::Unopened(Same(home)) => {
                let (home, asks) = (Arc::clone(home), asks.to_vec());
                Reply::later(async move {
                    match home.follow_cut_over().await {
                        Ok(()) => home.engine.refresh(&asks).await,
                        Err(error) => fail_all(asks.len(), &error),
                    }
                })
            }
        })
    }
}

/// The client may have checked the TTL before the server's own limits were known.
fn check_ttl(claim: &Claim, info: &EngineInfo) -> Result<()> {
    if (info.ttl_min..=info.ttl_max).contains(&claim.ttl) {
        return Ok(());
    }
    let [ttl, min, max] = [claim.ttl, info.ttl_min, info.ttl_max].map(format_duration);
    let message =
        format!("a TTL of {ttl} is outside what the engine `{}` offers; use {min} to {max}", info.engine);
    Err(Error::new(ErrorKind::InvalidInput, "lock", message))
}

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

    fn leave(&self, claims: &[Leave]) -> Reply<()> {
        self.leave_checked(claims).map_each(drop)
    }

    fn leave_checked(&self, claims: &[Leave]) -> Reply<Left> {
        let destination = |ask: &Leave| Ok(Same(&*self.0.table.home(&ask.claim.name)?.engine));
        split(claims, destination, |Same(engine), claims| engine.leave_checked(claims))
    }

    fn watch(&self, claim: &ClaimRef) -> Hints {
        match self.0.table.home(&claim.name) {
            // The token in a hint could lack its offset.
            Ok(home) if home.awaits_cut_over() => Box::pin(home.engine.watch(claim).map(|_| Hint::Look)),
            Ok(home) => home.engine.watch(claim),
            Err(_) => Box::pin(stream::empty()),
        }
    }

    fn inspect(&self, query: Query) -> Work<Result<Page>> {
        let inner = Arc::clone(&self.0);
        Box::pin(async move { listing::page(&inner.table, query).await })
    }

    fn alarms(&self) -> Alarms {
        Box::pin(stream::select_all(self.0.table.tiers.values().map(|(tier, _)| tier.alarms())))
    }

    fn lifeline(&self) -> Option<Lifeline<'_>> {
        None
    }

    fn close_files(&self) -> Work<()> {
        let engines = self.0.table.tiers.values().filter_map(|(tier, _)| tier.raw());
        let closed = join_all(engines.map(|engine| engine.close_files()));
        Box::pin(async { drop(closed.await) })
    }

    fn gone_reason(&self, claim: &ClaimRef) -> Option<Error> {
        self.0.table.home(&claim.name).ok()?.engine.gone_reason(claim)
    }

    fn name_warning(&self, name: &Name) -> Option<String> {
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
}

impl Router for Tiers {
    fn route(&self, name: &Name) -> Result<Arc<Route>> {
        Ok(Arc::clone(self.0.table.home(name)?.route()))
    }

    fn connect(&self, name: &Name) -> Work<Result<Arc<Route>>> {
        let (inner, name) = (Arc::clone(&self.0), name.clone());
        Box::pin(async move {
            let mut route = Route::clone(inner.checked_home(&name).await?.route());
            route.info.warnings.extend(inner.agreement.warnings());
            Ok(Arc::new(route))
        })
    }

    fn connect_all(&self) -> Work<Result<()>> {
        let inner = Arc::clone(&self.0);
        Box::pin(async move {
            // The first lock then need not wait for an engine that is already silent.
            inner.agreement.start();
            join_all(inner.table.homes().map(|home| home.check())).await.into_iter().collect()
        })
    }

    fn note_timeout(&self, timeout: Duration) {
        self.0.agreement.note_timeout(timeout);
    }

    fn require(&self, guarantees: &[Guarantee]) -> Result<()> {
        self.0.table.homes().try_for_each(|home| home.require(guarantees))?;
        let mut required = lock(&self.0.required);
        required.retain(|known| !guarantees.contains(known));
        required.extend(guarantees);
        Ok(())
    }

    fn close(&self) -> Work<()> {
        self.0.agreement.close()
    }

    fn lanes(&self) -> Vec<Lane> {
        self.0.table.lanes.clone()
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
