//! The routing table: the tiers (configured engines), homes (sets of one route's names that are held on the same engines) and
//! [`Lane`]s of a configuration. It is built once, when the router is opened.

use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_core::route::{Lane, Route};
use leasehold_core::{Engine, Error, ErrorKind, Name, Result};

use crate::config::{Config, Placement, RouteConfig};
use crate::connection::tier::Tier;
use crate::moving::plan::Plan;
use crate::routing::home::{Home, ResolvedRoute};
use crate::routing::index::Index;
use crate::schema::pattern::StoredPattern;
use crate::schema::scope::Scope;
use crate::support::host::Host;
use crate::support::info::weakest;

pub(crate) struct Table {
    pub(crate) config: Config,
    /// Each tier by name, together with the same tier as an `Arc<dyn Engine>`. All homes on the tier share that `Arc`.
    pub(crate) tiers: BTreeMap<String, (Tier, Arc<dyn Engine>)>,
    pub(crate) lanes: Vec<Lane>,
    index: Index,
    /// For each route, a home for every result of [`Config::locate`].
    routes: Vec<Vec<Slot>>,
}

struct Slot {
    region: Option<String>,
    engine: Arc<str>,
    target: Arc<str>,
    home: Arc<Home>,
}

impl Table {
    pub(crate) fn new(config: Config, host: &Host) -> Result<Self> {
        let mut table = Self {
            config: config.clone(),
            index: Index::new(config.routes.iter().map(|route| &route.pattern)),
            tiers: BTreeMap::new(),
            lanes: Vec::new(),
            routes: Vec::new(),
        };
        for (name, url) in &config.engines {
            let tier = Tier::new(name, url, config.credentials_of(url), host)?;
            table.tiers.insert(name.clone(), (tier.clone(), Arc::new(tier)));
        }
        if config.routes.is_empty() {
            let message = "the configuration has no routes; add one, such as the pattern `**` for all names";
            return Err(Error::new(ErrorKind::InvalidInput, "configuration", message));
        }
        for (index, route) in config.routes.iter().enumerate() {
            if let Some((one, other)) = route.conflicting_regions() {
                return Err(invalid(
                    route,
                    &format!(
                        "moves the regions `{one}` and `{other}` differently, but they share an engine; give each its own"
                    ),
                ));
            }
            let mut slots = Vec::new();
            for (region, _) in route.placement.regions() {
                // A client never uses the other regions of a per-region route.
                if region.is_none() || route.pattern.has_region() || region == config.region.as_deref() {
                    let resolved = table.resolve_route(route, &config.routes[..index], region)?;
                    slots.extend(table.slots(route, &Arc::new(resolved), region));
                }
            }
            table.routes.push(slots);
        }
        Ok(table)
    }

    pub(crate) fn home(&self, name: &Name) -> Result<&Arc<Home>> {
        let at = self.config.locate_on(
            self.index.first_match(name.primary()),
            name,
            self.config.region.as_deref(),
        )?;
        let target = at.target.unwrap_or(at.engine);
        let slot = self.routes[at.route].iter().find(|slot| {
            *slot.engine == *at.engine && *slot.target == *target && slot.region.as_deref() == at.region
        });
        slot.map(|slot| &slot.home).ok_or_else(|| {
            Error::new(ErrorKind::Unexpected, "route", "the name's route has no home for it")
                .with("lock", name)
        })
    }

    pub(crate) fn all_tiers(&self) -> impl Iterator<Item = &Tier> {
        self.tiers.values().map(|(tier, _)| tier)
    }

    pub(crate) fn homes(&self) -> impl Iterator<Item = &Arc<Home>> {
        self.routes.iter().flatten().map(|slot| &slot.home)
    }

    /// One route for each pattern that this client can use, with the features and guarantees that all of the pattern's homes
    /// have.
    pub(crate) fn merged_routes(&self) -> impl Iterator<Item = Route> {
        self.routes.iter().filter_map(|slots| {
            let routes = || slots.iter().map(|slot| slot.home.route());
            let first = routes().next()?;
            let mut merged = Route::clone(first);
            merged.info = weakest(routes().map(|route| &route.info));
            if routes().all(|route| route.info.engine == first.info.engine) {
                merged.info.engine = first.info.engine;
            }
            merged.sharded = routes().any(|route| route.sharded);
            merged.connected = routes().all(|route| route.connected);
            Some(merged)
        })
    }

    /// The tiers that this client may connect to: all but those that serve only other regions' clients.
    pub(crate) fn reachable(&self) -> impl Iterator<Item = &Tier> {
        self.all_tiers().filter(|tier| {
            let routed = |route: &RouteConfig| route.engine_names().any(|name| **name == **tier.name());
            self.routes
                .iter()
                .flatten()
                .any(|slot| slot.engine == *tier.name() || slot.target == *tier.name())
                || !self.config.routes.iter().any(routed)
        })
    }

    pub(crate) fn resolve_route(
        &self,
        route: &RouteConfig,
        earlier: &[RouteConfig],
        region: Option<&str>,
    ) -> Result<ResolvedRoute> {
        let pattern = StoredPattern(route.pattern.clone());
        let except = earlier
            .iter()
            .map(|route| &route.pattern)
            .filter(|other| other.overlaps(&pattern))
            .map(|other| StoredPattern(other.clone()))
            .collect();
        let scope =
            Scope { region: region.filter(|_| pattern.has_region()).map(str::to_owned), pattern, except };
        let engines = self.resolve(route, &route.placement, region)?;
        let mut moving = None;
        if let Some(planned) = route.moving.as_ref().filter(|_| !scope.is_empty()) {
            let to = self.resolve(route, &planned.to, region)?;
            if !to.iter().map(Tier::name).eq(engines.iter().map(Tier::name)) {
                moving = Some((
                    planned.phase,
                    Arc::new(Plan {
                        scope: scope.clone(),
                        from: engines.clone(),
                        to,
                        require: route.require.clone(),
                    }),
                ));
            }
        }
        Ok(ResolvedRoute {
            scope,
            engines,
            moving,
            require: route.require.clone(),
            per_region: route.is_per_region(),
        })
    }

    /// The tiers of a placement in one region, sorted by name.
    fn resolve(&self, route: &RouteConfig, placement: &Placement, region: Option<&str>) -> Result<Vec<Tier>> {
        let mut names = placement.engines(region).unwrap_or_default().to_vec();
        names.sort();
        names.dedup();
        if names.is_empty() {
            return Err(invalid(route, "has a region or a move without an engine; name one"));
        }
        let unknown =
            |name| invalid(route, &format!("names the engine `{name}`, which is not defined; define it"));
        names
            .iter()
            .map(|name| self.tiers.get(name).map(|(tier, _)| tier.clone()).ok_or_else(|| unknown(name)))
            .collect()
    }

    fn slots(
        &mut self,
        route: &RouteConfig,
        resolved: &Arc<ResolvedRoute>,
        region: Option<&str>,
    ) -> Vec<Slot> {
        let from = &resolved.engines;
        let to = resolved.moving.as_ref().map_or(from, |(_, plan)| &plan.to);
        let is_in = |tiers: &[Tier], tier: &Tier| tiers.iter().any(|other| other.is(tier));
        // Each pair of an old and a new engine gets a home. A pair of two different engines is left out if each of them is a
        // shard both before and after the move, because rendezvous hashing never moves a name between two such shards.
        let pairs = from.iter().flat_map(|old| to.iter().map(move |new| (old, new)));
        let pairs = pairs.filter(|(old, new)| old.is(new) || !is_in(to, old) || !is_in(from, new));
        pairs
            .map(|(old, new)| {
                let tiers = resolved.holding_tiers(old, new);
                let info = resolved.info(&tiers);
                let name: Arc<str> =
                    tiers.iter().map(|tier| &**tier.name()).collect::<Vec<_>>().join("+").into();
                let lane = self.lanes.iter().position(|lane| lane.name == name).unwrap_or_else(|| {
                    self.lanes.push(Lane { name, info: info.clone() });
                    self.lanes.len() - 1
                });
                let mut rules = Route::new(route.pattern.as_str().into(), lane, info);
                rules.sharded = from.len() > 1 || to.len() > 1;
                (rules.ttl, rules.max_ttl, rules.fencing_required) =
                    (route.ttl, route.max_ttl, route.fencing_required);
                let shared = &self.tiers[&**tiers[0].name()].1;
                Slot {
                    region: region.map(str::to_owned),
                    engine: Arc::clone(old.name()),
                    target: Arc::clone(new.name()),
                    home: Arc::new(Home::new(resolved, old, new, shared, rules)),
                }
            })
            .collect()
    }
}

fn invalid(route: &RouteConfig, why: &str) -> Error {
    Error::new(ErrorKind::InvalidInput, "configuration", format!("the route `{}` {why}", route.pattern))
}
