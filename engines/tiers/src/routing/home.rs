//! A *home* is the set of lock names of one route that are held on the same engines. This module has the checks, and the step of
//! a move, that must succeed before a home accepts claims.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{Arc, OnceLock};

use futures_util::future::try_join_all;
use leasehold_core::examine::Finding;
use leasehold_core::route::Route;
use leasehold_core::{Engine, EngineInfo, Error, ErrorKind, Guarantee, Name, Result};

use crate::config::Phase;
use crate::connection::tier::Tier;
use crate::moving::both::Both;
use crate::moving::jobs::Transfer;
use crate::moving::plan::Plan;
use crate::moving::{history, offsets};
use crate::schema::scope::Scope;
use crate::support::host::SingleFlight;
use crate::support::info::weakest;

/// The index of an engine in a list that is sorted by name.
pub(super) fn position(tiers: &[Tier], name: &str) -> Option<usize> {
    tiers.binary_search_by(|tier| (**tier.name()).cmp(name)).ok()
}

/// A route in one region, with its engine names resolved to tiers.
pub(crate) struct ResolvedRoute {
    pub(crate) scope: Scope,
    /// The engines, sorted by name; during a move, the old ones.
    pub(crate) engines: Vec<Tier>,
    /// The route's move; `None` if it has none, or if the move changes nothing in this region.
    pub(crate) moving: Option<(Phase, Arc<Plan>)>,
    pub(crate) require: Vec<Guarantee>,
    pub(crate) per_region: bool,
}

pub(crate) struct Home {
    pub(super) resolved: Arc<ResolvedRoute>,
    /// The engine that holds this home's locks before the move. `new` is the engine that holds them afterwards. The two are the
    /// same if the route is not moving.
    pub(super) old: Tier,
    pub(super) new: Tier,
    /// The engines that hold the locks: one, or the old and the new one.
    pub(crate) tiers: Vec<Tier>,
    /// The engine to which this home's requests are sent: a tier, or a [`Both`] in the phase `both`.
    pub(crate) engine: Arc<dyn Engine>,
    /// The route with the engines' default features, which is reported until `checked` is set.
    defaults: Arc<Route>,
    /// The route with the features that the connected engines report. Set once [`Home::check`] has succeeded.
    checked: OnceLock<Arc<Route>>,
    moving: SingleFlight,
    open: AtomicBool,
}

impl ResolvedRoute {
    /// The engines after the move, sorted by name.
    pub(crate) fn targets(&self) -> &[Tier] {
        self.moving.as_ref().map_or(&self.engines, |(_, plan)| &plan.to)
    }

    /// The engines on which this client, in its phase, holds a name that moves from `old` to `new`.
    pub(crate) fn holding_tiers(&self, old: &Tier, new: &Tier) -> Vec<Tier> {
        match self.moving {
            None | Some((Phase::Old, _)) => vec![old.clone()],
            Some((Phase::Both, _)) if !old.is(new) => vec![old.clone(), new.clone()],
            Some((Phase::Both | Phase::New, _)) => vec![new.clone()],
        }
    }

    /// The features and guarantees of locks on these engines.
    pub(crate) fn info(&self, tiers: &[Tier]) -> EngineInfo {
        let mut info = weakest(tiers.iter().map(Engine::info));
        info.engine = tiers[0].info().engine;
        // In the phase `both`, part of a claim's state is in this process, so another process cannot continue the claim.
        info.portable_claims &= !matches!(self.moving, Some((Phase::Both, _)));
        for tier in tiers {
            info.warn(tier.info().findings.iter().map(|finding| finding.of(tier.name())));
            if tier.known_record().is_some_and(|record| record.shifts(&self.scope)) {
                offsets::weaken(&mut info);
            }
        }
        info
    }
}

impl Home {
    /// Creates a home. Except in the phase `both`, the home sends its requests to `shared`, which is its tier as an `Engine`. All
    /// homes on one tier get the same `shared`, so that their requests can be batched together.
    pub(crate) fn new(
        resolved: &Arc<ResolvedRoute>,
        old: &Tier,
        new: &Tier,
        shared: &Arc<dyn Engine>,
        route: Route,
    ) -> Self {
        let engine = match &resolved.moving {
            Some((Phase::Both, plan)) => {
                Arc::new(Both::new(old.clone(), new.clone(), Arc::clone(plan), route.info.clone()))
            }
            _ => Arc::clone(shared),
        };
        Self {
            resolved: Arc::clone(resolved),
            old: old.clone(),
            new: new.clone(),
            tiers: resolved.holding_tiers(old, new),
            engine,
            defaults: Arc::new(route),
            checked: OnceLock::new(),
            moving: SingleFlight::default(),
            open: AtomicBool::new(false),
        }
    }

    pub(crate) fn route(&self) -> &Arc<Route> {
        self.checked.get().unwrap_or(&self.defaults)
    }

    pub(crate) fn scope(&self) -> &Scope {
        &self.resolved.scope
    }

    pub(crate) fn is_moving(&self) -> bool {
        self.resolved.moving.is_some()
    }

    /// Returns a [`Transfer`] if this home's job records move to another engine, and this client is in the phase `both` or
    /// `new`.
    pub(crate) fn transfer(&self) -> Option<Transfer<'_>> {
        let (Self { old, new, .. }, (phase, plan)) = (self, self.resolved.moving.as_ref()?);
        (*phase != Phase::Old && !old.is_known_same(new)).then_some(Transfer { plan, old, new })
    }

    /// Whether the home is ready for claims.
    pub(crate) fn is_open(&self) -> bool {
        self.open.load(Acquire)
    }

    /// Connects, and checks that the route may use its engines. This writes nothing to them.
    pub(crate) async fn check(&self) -> Result<()> {
        if self.checked.get().is_some() {
            return Ok(());
        }
        let warning = self.check_history().await?;
        self.require(&self.resolved.require)?;
        self.checked.get_or_init(|| {
            let mut route = Route::clone(&self.defaults);
            (route.info, route.connected) = (self.resolved.info(&self.tiers), true);
            route.info.warn(warning.map(|text| Finding::relayed("route", text, None, false)));
            Arc::new(route)
        });
        Ok(())
    }

    /// Fails if a connected engine of this home lacks one of the guarantees, or would lack it after the cut-over.
    pub(crate) fn require(&self, guarantees: &[Guarantee]) -> Result<()> {
        for tier in self.tiers.iter().filter(|tier| tier.raw().is_some()) {
            let info = self.resolved.info(std::slice::from_ref(tier));
            if let Some(why) = guarantees.iter().find_map(|&guarantee| info.lacks(guarantee)) {
                let message = format!(
                    "the route `{}` cannot use the engine `{}`, because {why}; route it to another engine, or run \
                     `leasehold doctor` to see what to change in this one",
                    self.scope().pattern,
                    tier.name()
                );
                return Err(Error::new(ErrorKind::Unsupported, "connect", message));
            }
        }
        match &self.resolved.moving {
            Some((Phase::New, plan)) if !self.is_open() => plan.precheck(&self.old, &self.new, guarantees),
            _ => Ok(()),
        }
    }

    /// Reads the engines' move records, and fails if the route contradicts them or its move is impossible. Returns a warning for
    /// a problem that affects only some names, or only the cut-over.
    async fn check_history(&self) -> Result<Option<String>> {
        let (old, new) = (&self.old, &self.new);
        let Some((phase @ (Phase::Both | Phase::New), plan)) = &self.resolved.moving else {
            old.read_record().await?;
            return history::check_route(self.scope(), &self.resolved.engines, old);
        };
        let is_done = new.read_record().await?.is_done(plan);
        plan.check_storage(new)?;
        if *phase == Phase::Both || !is_done {
            plan.read_stage(old, new).await?;
        }
        Ok(plan.precheck(old, new, &plan.require).err().map(|error| error.report()))
    }

    /// Refuses a lock name if the cached move records show that it belongs on another engine. `all` are all tiers of the
    /// configuration.
    pub(crate) fn admit<'a>(&self, name: &Name, all: impl Iterator<Item = &'a Tier>) -> Result<()> {
        let (ResolvedRoute { scope, engines, moving, per_region, .. }, old, new) =
            (&*self.resolved, &self.old, &self.new);
        let in_move = |tier: &Tier| {
            moving.iter().flat_map(|(_, plan)| plan.from.iter().chain(&plan.to)).any(|other| other.is(tier))
        };
        match moving {
            Some((Phase::New, _)) if !self.is_open() => Ok(()),
            Some((Phase::New, plan)) => {
                history::check_name(name, scope, &plan.to, new)?;
                history::check_included(name, plan, new)
            }
            Some((Phase::Both, plan)) => {
                plan.known_stage(old, new)?;
                history::check_elsewhere(name, scope, old, all.filter(|tier| !per_region && !in_move(tier)))
            }
            Some((Phase::Old, _)) | None => {
                if !old.is_unmoved() {
                    history::check_name(name, scope, engines, old)?;
                }
                // For a per-region route, the engines of other regions are skipped, because they use the same names for
                // different locks.
                history::check_elsewhere(name, scope, old, all.filter(|tier| !per_region || in_move(tier)))
            }
        }
    }

    /// Refuses to renew a claim that is held on a single engine, if a move has taken its lock name away from that engine.
    pub(crate) fn admit_renewal(&self, name: &Name) -> Result<()> {
        match self.resolved.moving {
            Some((Phase::Both, _)) => Ok(()),
            _ if !self.is_open() => Ok(()),
            _ => history::check_renewal(name, self.scope(), &self.tiers[0]),
        }
    }

    /// Whether the cached move records are recent enough for a new claim.
    pub(crate) fn is_current(&self) -> bool {
        self.tiers.iter().all(Tier::is_current)
    }

    pub(crate) async fn make_current(&self) -> Result<()> {
        try_join_all(self.tiers.iter().map(Tier::make_current)).await.map(drop)
    }

    /// Whether the cached token offsets may be out of date. That is so in the phase `new` until this client has seen the
    /// cut-over, because another client can perform it at any time.
    pub(crate) fn awaits_cut_over(&self) -> bool {
        let Some((Phase::New, plan)) = &self.resolved.moving else { return false };
        !self.is_open() && self.new.known_record().is_none_or(|record| !record.is_done(plan))
    }

    /// Reads the token offsets again if another client may have changed them by performing the cut-over.
    pub(crate) async fn follow_cut_over(&self) -> Result<()> {
        if self.awaits_cut_over() {
            self.tiers[0].read_record().await?;
        }
        Ok(())
    }

    /// Records in the new engines that this home's move has begun. This also runs for idle routes. Otherwise a route that no
    /// client used during the move would leave no record, and a configuration that skips its cut-over would be accepted.
    pub(crate) async fn mark_pending(&self) -> Result<()> {
        match &self.resolved.moving {
            Some((phase @ (Phase::Both | Phase::New), plan)) => {
                self.check().await?;
                if *phase == Phase::New && !self.awaits_cut_over() {
                    return Ok(());
                }
                plan.begin(&self.old, &self.new).await
            }
            _ => Ok(()),
        }
    }

    /// Opens the home for claims. In the phase `both`, this first marks the move as pending. In the phase `new`, it first makes
    /// sure that the cut-over has happened.
    pub(crate) async fn open(&self) -> Result<()> {
        if let Some((phase @ (Phase::Both | Phase::New), plan)) = self.resolved.moving.clone()
            && !self.is_open()
        {
            let (old, new) = (self.old.clone(), self.new.clone());
            let step = async move {
                if phase == Phase::New {
                    return plan.finish(&old, &new).await;
                }
                plan.begin(&old, &new).await?;
                plan.check_confirmed(&old, &new)
            };
            self.moving
                .run(self.tiers[0].host(), step)
                .await
                .map_err(|error| error.with("moving", &self.scope().pattern))?;
        }
        self.open.store(true, Release);
        Ok(())
    }
}
