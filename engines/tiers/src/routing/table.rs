//! The routing table: the tiers (configured engines), homes (sets of one route's names that are held on the same engines) and
//! [`Lane`]s of a configuration. It is built once, when the router is opened.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use leasehold_core::route::{Lane, Route};
use leasehold_core::{Engine, Error, ErrorKind, Name, Result};

use crate::config::{Config, Placement, RouteConfig};
use crate::connection::tier::Tier;
use crate::moving::plan::Plan;
use crate::routing::home::{Home, ResolvedRoute};
use crate::routing::homes::{Homes, Pair};
use crate::routing::index::Index;
use crate::routing::lanes::Lanes;
use crate::schema::pattern::StoredPattern;
use crate::schema::scope::{Scope, may_start_with};
use crate::support::host::Host;
use crate::support::info::weakest;

pub(crate) struct Table {
    pub(crate) config: Config,
    /// Each tier by name, together with the same tier as an `Arc<dyn Engine>`. All homes on the tier share that `Arc`.
    pub(crate) tiers: BTreeMap<String, (Tier, Arc<dyn Engine>)>,
    lanes: Lanes,
    index: Index,
    /// For each route, its homes in each region that this client uses.
    routes: Vec<Vec<Homes>>,
}

impl Table {
    pub(crate) fn new(config: Config, host: &Host) -> Result<Self> {
        let mut table = Self {
            config: config.clone(),
            index: Index::new(config.routes.iter().map(|route| &route.pattern)),
            tiers: BTreeMap::new(),
            lanes: Lanes::default(),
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
        let mut routes = Vec::new();
        for (index, route) in config.routes.iter().enumerate() {
            if let Some((one, other)) = route.conflicting_regions() {
                return Err(invalid(
                    route,
                    &format!(
                        "moves the regions `{one}` and `{other}` differently, but they share an engine; give each its own"
                    ),
                ));
            }
            // A client never uses the other regions of a per-region route.
            let is_used = |region: Option<&str>| !route.is_per_region() || region == config.region.as_deref();
            routes.push(table.resolve_regions(route, &config.routes[..index], is_used)?);
        }
        let resolved = routes.iter().flatten().map(|(_, resolved)| resolved);
        table.lanes = Lanes::new(table.all_tiers().cloned().collect(), resolved);
        for (route, regions) in config.routes.iter().zip(routes) {
            let homes = regions.into_iter().map(|(region, resolved)| {
                let resolved = Arc::new(resolved);
                Homes::new(region, Arc::clone(&resolved), |pair| table.new_home(route, &resolved, pair))
            });
            let homes = homes.collect();
            table.routes.push(homes);
        }
        Ok(table)
    }

    pub(crate) fn lanes(&self) -> &[Lane] {
        &self.lanes.all
    }

    pub(crate) fn home(&self, name: &Name) -> Result<&Arc<Home>> {
        let at = self.config.locate_on(
            self.index.first_match(name.primary()),
            name,
            self.config.region.as_deref(),
        )?;
        let homes = self.routes[at.route].iter().find(|homes| homes.region.as_deref() == at.region);
        let home = homes.and_then(|homes| {
            let create = |pair| self.new_home(&self.config.routes[at.route], &homes.resolved, pair);
            homes.get(at.engine, at.target.unwrap_or(at.engine), create)
        });
        home.ok_or_else(|| {
            Error::new(ErrorKind::Unexpected, "route", "the name's route has no home for it")
                .with("lock", name)
        })
    }

    pub(crate) fn all_tiers(&self) -> impl Iterator<Item = &Tier> {
        self.tiers.values().map(|(tier, _)| tier)
    }

    /// Homes that together have each engine of each route. They are all homes, except in a move of shards.
    pub(crate) fn homes(&self) -> impl Iterator<Item = &Arc<Home>> {
        self.routes.iter().flatten().flat_map(Homes::samples)
    }

    /// Those of [`homes`](Self::homes) whose names may start with `prefix`.
    pub(crate) fn homes_below(&self, prefix: &str) -> Vec<&Home> {
        let routes =
            self.routes.iter().flatten().filter(|homes| may_start_with(&homes.resolved.scope, prefix));
        routes.flat_map(Homes::samples).map(|home| &**home).collect()
    }

    /// One route for each pattern that this client can use, with the features and guarantees that all of the pattern's homes
    /// have.
    pub(crate) fn merged_routes(&self) -> impl Iterator<Item = Route> {
        self.routes.iter().filter_map(|regions| {
            let routes = || regions.iter().flat_map(Homes::samples).map(|home| home.route());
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
        let used: BTreeSet<&str> =
            self.homes().flat_map(|home| [&**home.old.name(), &**home.new.name()]).collect();
        let routed: BTreeSet<&str> =
            self.config.routes.iter().flat_map(RouteConfig::engine_names).map(String::as_str).collect();
        self.all_tiers().filter(move |tier| used.contains(&**tier.name()) || !routed.contains(&**tier.name()))
    }

    /// Resolves a route in each region that `is_wanted`. `earlier` are the routes before it.
    pub(crate) fn resolve_regions<'a>(
        &self,
        route: &'a RouteConfig,
        earlier: &[RouteConfig],
        is_wanted: impl Fn(Option<&str>) -> bool,
    ) -> Result<Vec<(Option<&'a str>, ResolvedRoute)>> {
        let overlapping =
            earlier.iter().map(|route| &route.pattern).filter(|other| other.overlaps(&route.pattern));
        let except: Arc<[_]> = overlapping.cloned().map(StoredPattern).collect();
        let regions = route.placement.regions().into_iter().filter(|(region, _)| is_wanted(*region));
        regions
            .map(|(region, _)| Ok((region, self.resolve_route(route, Arc::clone(&except), region)?)))
            .collect()
    }

    fn resolve_route(
        &self,
        route: &RouteConfig,
        except: Arc<[StoredPattern]>,
        region: Option<&str>,
    ) -> Result<ResolvedRoute> {
        let pattern = StoredPattern(route.pattern.clone());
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

    fn new_home(&self, route: &RouteConfig, resolved: &Arc<ResolvedRoute>, (old, new): Pair) -> Arc<Home> {
        let (from, to) = (&resolved.engines, resolved.targets());
        let tiers = resolved.holding_tiers(&from[old], &to[new]);
        let mut rules =
            Route::new(route.pattern.as_str().into(), self.lanes.of(&tiers), resolved.info(&tiers));
        rules.sharded = from.len() > 1 || to.len() > 1;
        (rules.ttl, rules.max_ttl, rules.fencing_required) =
            (route.ttl, route.max_ttl, route.fencing_required);
        let shared = &self.tiers[&**tiers[0].name()].1;
        Arc::new(Home::new(resolved, &from[old], &to[new], shared, rules))
    }
}

fn invalid(route: &RouteConfig, why: &str) -> Error {
    Error::new(ErrorKind::InvalidInput, "configuration", format!("the route `{}` {why}", route.pattern))
}
