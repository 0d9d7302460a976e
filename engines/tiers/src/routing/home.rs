//! A home: the names of one route that share their engines, and what must happen before the first of them is locked.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{Arc, OnceLock};

use futures_util::future::try_join_all;
use leasehold_core::route::Route;
use leasehold_core::{Engine, EngineInfo, Error, ErrorKind, Guarantee, Name, Result};

use crate::config::Phase;
use crate::connection::tier::Tier;
use crate::moving::both::Both;
use crate::moving::jobs::Transfer;
use crate::moving::plan::Plan;
use crate::moving::{history, offsets};
use crate::schema::scope::Scope;
use crate::support::host::Flight;
use crate::support::info::weakest;

/// A route in one region.
pub(crate) struct Placed {
    pub(crate) scope: Scope,
    /// The engines, sorted by name; during a move, the old ones.
    pub(crate) engines: Vec<Tier>,
    /// The move, unless it changes nothing in this region.
    pub(crate) moving: Option<(Phase, Arc<Plan>)>,
    pub(crate) require: Vec<Guarantee>,
    pub(crate) per_region: bool,
}

pub(crate) struct Home {
    placed: Arc<Placed>,
    /// The engines before and after the move; the same if there is none.
    old: Tier,
    new: Tier,
    /// The engines that hold the locks: one, or the old and the new one.
    pub(crate) tiers: Vec<Tier>,
    /// What takes the requests.
    pub(crate) engine: Arc<dyn Engine>,
    /// The route before the first connection.
    defaults: Arc<Route>,
    checked: OnceLock<Arc<Route>>,
    moving: Flight,
    open: AtomicBool,
}

impl Placed {
    /// The engines that hold a name whose old engine is `old` and whose new engine is `new`.
    pub(crate) fn holders(&self, old: &Tier, new: &Tier) -> Vec<Tier> {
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
        // The state of a claim on two engines is in this process.
        info.portable_claims &= !matches!(self.moving, Some((Phase::Both, _)));
        for tier in tiers {
            info.warnings
                .extend(tier.info().warnings.iter().map(|warning| format!("{}: {warning}", tier.name())));
            if tier.known_record().is_some_and(|record| record.shifts(&self.scope)) {
                offsets::weaken(&mut info);
            }
        }
        info
    }
}

impl Home {
    /// `shared` is the engine of homes that hold only their first tier, so that their requests can be batched together.
    pub(crate) fn new(
        placed: &Arc<Placed>,
        old: &Tier,
        new: &Tier,
        shared: &Arc<dyn Engine>,
        route: Route,
    ) -> Self {
        let engine = match &placed.moving {
            Some((Phase::Both, plan)) => {
                Arc::new(Both::new(old.clone(), new.clone(), Arc::clone(plan), route.info.clone()))
            }
            _ => Arc::clone(shared),
        };
        Self {
            placed: Arc::clone(placed),
            old: old.clone(),
            new: new.clone(),
            tiers: placed.holders(old, new),
            engine,
            defaults: Arc::new(route),
            checked: OnceLock::new(),
            moving: Flight::default(),
            open: AtomicBool::new(false),
        }
    }

    pub(crate) fn route(&self) -> &Arc<Route> {
        self.checked.get().unwrap_or(&self.defaults)
    }

    pub(crate) fn scope(&self) -> &Scope {
        &self.placed.scope
    }

    pub(crate) fn is_moving(&self) -> bool {
        self.placed.moving.is_some()
    }

    /// The move of this home's job records, if they change their engine and this client takes part.
    pub(crate) fn transfer(&self) -> Option<Transfer<'_>> {
        let (Self { old, new, .. }, (phase, plan)) = (self, self.placed.moving.as_ref()?);
        (*phase != Phase::Old && !old.is_known_same(new)).then_some(Transfer { plan, old, new })
    }

    /// Whether the home is ready for claims.
    pub(crate) fn is_open(&self) -> bool {
        self.open.load(Acquire)
    }

    /// Connects, and checks that the route may use its engines. It changes nothing there.
    pub(crate) async fn check(&self) -> Result<()> {
        if self.checked.get().is_some() {
            return Ok(());
        }
        let warning = self.check_history().await?;
        self.require(&self.placed.require)?;
        self.checked.get_or_init(|| {
            let mut route = Route::clone(&self.defaults);
            (route.info, route.connected) = (self.placed.info(&self.tiers), true);
            route.info.warnings.extend(warning);
            Arc::new(route)
        });
        Ok(())
    }

    /// Checks the engines that are connected.
    pub(crate) fn require(&self, guarantees: &[Guarantee]) -> Result<()> {
        for tier in self.tiers.iter().filter(|tier| tier.raw().is_some()) {
            let info = self.placed.info(std::slice::from_ref(tier));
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
        match &self.placed.moving {
            Some((Phase::New, plan)) if !self.is_open() => plan.foresee(&self.old, &self.new, guarantees),
            _ => Ok(()),
        }
    }

    /// Reads the records, and refuses a route that contradicts them or cannot move. It may return a warning.
    async fn check_history(&self) -> Result<Option<String>> {
        let (old, new) = (&self.old, &self.new);
        let Some((phase @ (Phase::Both | Phase::New), plan)) = &self.placed.moving else {
            old.read_record().await?;
            return history::check_route(self.scope(), &self.placed.engines, old);
        };
        let is_done = new.read_record().await?.is_done(plan);
        plan.check_storage(new)?;
        if *phase == Phase::Both || !is_done {
            plan.read_stage(old, new).await?;
        }
        Ok(plan.foresee(old, new, &plan.require).err().map(|error| error.report()))
    }

    /// Refuses a name that a move has put elsewhere, by the records as they were last read. `all` are the configuration's tiers.
    pub(crate) fn admit<'a>(&self, name: &Name, all: impl Iterator<Item = &'a Tier>) -> Result<()> {
        let (Placed { scope, engines, moving, per_region, .. }, old, new) =
            (&*self.placed, &self.old, &self.new);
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
                // The other regions' engines have the same names, but other locks.
                history::check_elsewhere(name, scope, old, all.filter(|tier| !per_region || in_move(tier)))
            }
        }
    }

    /// Refuses to renew a claim whose only engine has been retired.
    pub(crate) fn admit_renewal(&self, name: &Name) -> Result<()> {
        match self.placed.moving {
            Some((Phase::Both, _)) => Ok(()),
            _ if !self.is_open() => Ok(()),
            _ => history::check_renewal(name, self.scope(), &self.tiers[0]),
        }
    }

    /// Whether the records are recent enough for a new claim.
    pub(crate) fn is_current(&self) -> bool {
        self.tiers.iter().all(Tier::is_current)
    }

    pub(crate) async fn make_current(&self) -> Result<()> {
        try_join_all(self.tiers.iter().map(Tier::make_current)).await.map(drop)
    }

    /// Whether the offsets that were last read may be out of date, because another client can perform the cut-over.
    pub(crate) fn awaits_cut_over(&self) -> bool {
        let Some((Phase::New, plan)) = &self.placed.moving else { return false };
        !self.is_open() && self.new.known_record().is_none_or(|record| !record.is_done(plan))
    }

    /// Reads the offsets again if they may be out of date.
    pub(crate) async fn follow_cut_over(&self) -> Result<()> {
        if self.awaits_cut_over() {
            self.tiers[0].read_record().await?;
        }
        Ok(())
    }

    /// Marks this home's move as pending, so that the route is not taken for moved although it was idle in every phase.
    pub(crate) async fn mark_pending(&self) -> Result<()> {
        match &self.placed.moving {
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

    /// Takes the step of the move that this phase needs, and lets claims through from then on.
    pub(crate) async fn open(&self) -> Result<()> {
        if let Some((phase @ (Phase::Both | Phase::New), plan)) = self.placed.moving.clone()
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
