//! The interface for operators: shows the state of a route's move, and performs its cut-over on request.

use std::sync::Arc;

use futures_util::future::try_join_all;
use leasehold_core::{Engine, Env, Result};

use crate::config::Config;
use crate::connection::tier::Tier;
use crate::moving::history;
use crate::moving::offsets::Sample;
use crate::moving::plan::Plan;
use crate::moving::view::{MoveStage, View};
use crate::routing::home::ResolvedRoute;
use crate::routing::table::Table;
use crate::schema::entry::Entry;
use crate::support::host::{Connector, Host};

/// One route in one region, with its `move` if it has one. `leasehold move` is built on this.
///
/// This type does not check the routes of other clients. So before a cut-over, [connect](leasehold_core::Client::connect_route)
/// a client in the phase `new`: that connection is refused while any client in the phase `old` is running.
pub struct RouteMove {
    route: usize,
    region: Option<String>,
    resolved: ResolvedRoute,
    /// The engines whose move records may mention this route's names. For a per-region route, this leaves out the engines of
    /// other regions, because they use the same names for different locks.
    tiers: Arc<[Tier]>,
}

/// What one engine has stored about a route.
#[derive(Clone, PartialEq, Eq, Debug, Default, serde::Serialize)]
#[non_exhaustive]
pub struct EngineState {
    /// The engine's identity, if it has one.
    pub identity: Option<String>,
    /// `pending`, `done` or `retired`; `None` if no move of the route has involved this engine.
    pub state: Option<String>,
    /// The offset that is added to the engine's tokens.
    pub offset: u64,
}

impl RouteMove {
    /// Returns one value for each route in each of its regions, including regions other than the client's. It does no I/O.
    ///
    /// # Errors
    /// As for [`open`](crate::open).
    pub fn all(config: &Config, connector: Arc<dyn Connector>, env: Env) -> Result<Vec<Self>> {
        let table = Table::new(config.clone(), &Host { connector, env })?;
        let every: Arc<[Tier]> = table.all_tiers().cloned().collect();
        let mut all = Vec::new();
        for (index, route) in config.routes.iter().enumerate() {
            for (region, resolved) in table.resolve_regions(route, &config.routes[..index], |_| true)? {
                let own =
                    resolved.engines.iter().chain(resolved.moving.iter().flat_map(|(_, plan)| &plan.to));
                let tiers = if route.is_per_region() { own.cloned().collect() } else { Arc::clone(&every) };
                all.push(Self { route: index, region: region.map(str::to_owned), resolved, tiers });
            }
        }
        Ok(all)
    }

    /// The index of the route in [`Config::routes`].
    pub const fn route(&self) -> usize {
        self.route
    }

    /// The region, if the route is regional.
    pub fn region(&self) -> Option<&str> {
        self.region.as_deref()
    }

    /// Whether the route has a `move` that changes this region's engines.
    pub const fn is_moving(&self) -> bool {
        self.resolved.moving.is_some()
    }

    fn plan(&self) -> Option<&Plan> {
        self.resolved.moving.as_ref().map(|(_, plan)| &**plan)
    }

    /// Reads what the engine of this name has stored about the route.
    ///
    /// # Errors
    /// If the engine fails.
    ///
    /// # Cancel safety
    /// It changes nothing.
    pub async fn state(&self, engine: &str) -> Result<EngineState> {
        let Some(tier) = self.tiers.iter().find(|tier| &**tier.name() == engine) else {
            return Ok(EngineState::default());
        };
        let record = tier.read_record().await?;
        let entry = record.entry(&self.resolved.scope);
        Ok(EngineState {
            identity: record.identity.as_ref().map(ToString::to_string),
            state: entry.and_then(Entry::status_word),
            offset: entry.map_or(0, |entry| entry.offset),
        })
    }

    /// The progress of the move; `None` if the route is not moving.
    ///
    /// # Errors
    /// If an engine fails, if the stored move records contradict the configuration, or if the cut-over is certain to be refused.
    ///
    /// # Cancel safety
    /// It changes nothing.
    pub async fn stage(&self) -> Result<Option<MoveStage>> {
        let Some(plan) = self.plan() else {
            for tier in &self.resolved.engines {
                tier.read_record().await?;
                history::check_route(&self.resolved.scope, &self.resolved.engines, tier)?;
            }
            return Ok(None);
        };
        examine(plan, Sample::Estimate).await.map(Some)
    }

    /// The features that the old engines have and a new one lacks. Locks that use them fail from the phase `both` on.
    pub fn lost_features(&self) -> Vec<&'static str> {
        let features = |tiers: &[Tier]| {
            let info = crate::support::info::weakest(tiers.iter().map(Engine::info));
            [(info.at_least, "minimum holds"), (info.shared, "readers"), (info.permits(), "semaphores")]
        };
        let pairs =
            self.plan().into_iter().flat_map(|plan| features(&plan.from).into_iter().zip(features(&plan.to)));
        pairs.filter(|((old, _), (new, _))| *old && !new).map(|((_, name), _)| name).collect()
    }

    /// Runs every check of the cut-over without performing it. Unlike [`stage`](Self::stage), it measures the engines' real
    /// tokens, and looks for held locks that the new engines could not take over.
    ///
    /// # Errors
    /// If the cut-over would fail now.
    ///
    /// # Cancel safety
    /// It stores nothing. The only locks that it takes have new, random names.
    pub async fn rehearse(&self) -> Result<()> {
        let Some(plan) = self.plan() else { return Ok(()) };
        for old in &plan.from {
            try_join_all(plan.to.iter().map(|new| old.is_same(new))).await?;
        }
        examine(plan, Sample::Probe).await.map(drop)
    }

    /// Performs the cut-over on every shard, or completes one that was interrupted.
    ///
    /// # Errors
    /// If a check or an engine fails.
    ///
    /// # Cancel safety
    /// If the future is dropped, the cut-over may be incomplete. Calling this again is safe.
    pub async fn cut_over(&self) -> Result<()> {
        let Some(plan) = self.plan() else { return Ok(()) };
        plan.cut_over().await
    }

    /// Makes all engines forget where earlier moves have put the route's names. The stored token offsets remain, but **tokens may
    /// fall**.
    ///
    /// # Errors
    /// If an engine fails.
    ///
    /// # Cancel safety
    /// If the future is dropped, only some engines may have been updated. Calling this again is safe.
    pub async fn forget(&self) -> Result<()> {
        let scope = &self.resolved.scope;
        let records = try_join_all(self.tiers.iter().map(Tier::read_record)).await?;
        for (tier, _) in self.tiers.iter().zip(records).filter(|(_, record)| record.mentions(scope)) {
            tier.update_record(|record| record.put(Entry::blank(scope.clone()))).await?;
        }
        Ok(())
    }
}

/// Runs the checks of the cut-over unless it is complete, and returns the stage of the whole move.
async fn examine(plan: &Plan, sample: Sample) -> Result<MoveStage> {
    let view = View::read(plan, &plan.from, &plan.to).await?;
    let stages = view.stages(sample).await?;
    let all = || stages.iter().map(|(_, stage)| *stage);
    if all().all(|stage| stage == MoveStage::Done) {
        return Ok(MoveStage::Done);
    }
    plan.remainder(&view, &stages, sample).await?;
    let is_retired = |old| {
        plan.to.iter().any(|new| matches!(plan.known_stage(old, new), Ok(Some(MoveStage::Interrupted))))
    };
    let is_pending = all().any(|stage| stage == MoveStage::Pending);
    Ok(
        if all().any(|stage| stage >= MoveStage::Interrupted)
            || is_pending && plan.from.iter().any(is_retired)
        {
            MoveStage::Interrupted
        } else if is_pending {
            MoveStage::Pending
        } else {
            MoveStage::NotStarted
        },
    )
}

impl std::fmt::Debug for RouteMove {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RouteMove")
            .field("route", &self.route)
            .field("region", &self.region)
            .finish_non_exhaustive()
    }
}
