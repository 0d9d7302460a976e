//! A home: the names of one route that share their engines, and what must happen before the first of them is locked.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{Arc, OnceLock};

use leasehold_core::engine::TokensRise;
use leasehold_core::route::Route;
use leasehold_core::{Engine, EngineInfo, Error, ErrorKind, Guarantee, Result};

use crate::config::Phase;
use crate::host::Flight;
use crate::info::weakest;
use crate::moving::both::Both;
use crate::moving::record::{Record, State};
use crate::moving::{Plan, Scope, names};
use crate::tier::Tier;

/// A route in one region.
pub(crate) struct Placed {
    pub(crate) scope: Scope,
    /// The engines, sorted by name; during a move, the old ones.
    pub(crate) engines: Vec<Tier>,
    /// The move, unless it changes nothing in this region.
    pub(crate) moving: Option<(Phase, Arc<Plan>)>,
    pub(crate) require: Vec<Guarantee>,
}

pub(crate) struct Home {
    placed: Arc<Placed>,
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
                info.orders_foreign = false;
                if info.tokens_rise != TokensRise::Consensus {
                    // A clock does not restore a lost offset.
                    info.tokens_rise = TokensRise::WithData;
                }
            }
        }
        info
    }
}

impl Home {
    /// `shared` is the engine of homes that hold only their first tier, so that their requests can be batched together.
    pub(crate) fn new(
        placed: &Arc<Placed>,
        tiers: Vec<Tier>,
        shared: &Arc<dyn Engine>,
        route: Route,
    ) -> Self {
        let engine = match &placed.moving {
            Some((Phase::Both, plan)) => {
                let (old, new) = (tiers[0].clone(), tiers[tiers.len() - 1].clone());
                Arc::new(Both::new(old, new, Arc::clone(plan), route.info.clone()))
            }
            _ => Arc::clone(shared),
        };
        Self {
            placed: Arc::clone(placed),
            tiers,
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

    /// Whether claims can go straight to the engine.
    pub(crate) fn is_open(&self) -> bool {
        self.open.load(Acquire)
    }

    /// Connects, and checks that the route may use its engines. It changes nothing there.
    pub(crate) async fn check(&self) -> Result<()> {
        if self.checked.get().is_some() {
            return Ok(());
        }
        for tier in &self.tiers {
            self.check_history(tier, &*tier.read_record().await?)?;
        }
        self.require(&self.placed.require)?;
        self.checked.get_or_init(|| {
            let mut route = Route::clone(&self.defaults);
            (route.info, route.connected) = (self.placed.info(&self.tiers), true);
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
        Ok(())
    }

    /// Refuses a configuration that an earlier move has made wrong.
    fn check_history(&self, tier: &Tier, record: &Record) -> Result<()> {
        let Some(entry) = record.entry(self.scope()) else { return Ok(()) };
        let (engines, moving) = (names(&self.placed.engines), self.placed.moving.as_ref());
        let is_current = moving.is_some_and(|(phase, plan)| {
            // After the cut-over, the old engine is retired for this move. Before it, the new one may be retired for an earlier one.
            *phase != Phase::Old
                && (record.state(plan).is_some() || !plan.from.iter().any(|old| old.is(tier)))
        });
        let (from, to) = (entry.from.join(", "), entry.to.join(", "));
        let why = match entry.state {
            _ if is_current => return Ok(()),
            State::Pending if engines == entry.to => format!(
                "began a move from {from} to {to} that was never cut over, so its tokens could fall; restore that `move` with the \
                 phase `new`, and take this lock with it"
            ),
            State::Done if engines != entry.from => return Ok(()),
            State::Pending | State::Superseded => return Ok(()),
            State::Done | State::Retired => format!(
                "has moved from {from} to {to}, so this configuration is out of date; route it to {to}, and add a `move` from there \
                 to go back"
            ),
        };
        let message = format!("the route `{}` {why}", self.scope().pattern);
        Err(tier.blame(Error::new(ErrorKind::Refused, "connect", message)))
    }

    /// Whether the offsets that were last read may be out of date, because another client can perform the cut-over.
    pub(crate) fn awaits_cut_over(&self) -> bool {
        let Some((Phase::New, plan)) = &self.placed.moving else { return false };
        self.tiers[0].known_record().is_none_or(|record| record.state(plan) != Some(State::Done))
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
            Some((Phase::Both | Phase::New, plan)) => {
                self.check().await?;
                plan.mark_pending(self.newest()).await
            }
            _ => Ok(()),
        }
    }

    fn newest(&self) -> &Tier {
        &self.tiers[self.tiers.len() - 1]
    }

    /// Takes the step of the move that this phase needs, and lets claims through from then on.
    pub(crate) async fn open(&self) -> Result<()> {
        if let Some((phase @ (Phase::Both | Phase::New), plan)) = self.placed.moving.clone()
            && !self.is_open()
        {
            let new = self.newest().clone();
            let step = async move {
                if phase == Phase::Both { plan.mark_pending(&new).await } else { plan.cut_over(&new).await }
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
