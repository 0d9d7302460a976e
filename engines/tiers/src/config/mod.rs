//! The routing configuration, and how it maps a lock name to an engine.
//!
//! `lint` warns about patterns that seem to be written in another syntax.

pub(crate) mod lint;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use leasehold_core::client::TTL_DEFAULT;
use leasehold_core::credentials::Credentials;
use leasehold_core::{Error, ErrorKind, Guarantee, Name, Pattern, Result};
use xxhash_rust::xxh64::xxh64;

/// Engines and routes, usually [loaded](Self::load) from a `leasehold.toml`.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Config {
    /// This client's region.
    pub region: Option<String>,
    /// The engines by name.
    pub engines: BTreeMap<String, EngineUrl>,
    /// The routes. The first whose pattern matches a name applies.
    pub routes: Vec<RouteConfig>,
    /// The groups of names that metrics are labelled with.
    pub metric_groups: Vec<Pattern>,
    /// For each URL that was read from a file, wholly or in part: how to read it again. Entries are looked up by URL instead of
    /// by engine name, because a program may replace `engines`.
    pub(crate) credentials: Vec<(EngineUrl, Credentials)>,
}

/// An engine's URL with its secrets filled in. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq)]
pub struct EngineUrl(pub String);

impl fmt::Debug for EngineUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("EngineUrl").finish_non_exhaustive()
    }
}

/// The engines and rules for the names that match a pattern.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RouteConfig {
    /// The pattern that selects the route's lock names.
    pub pattern: Pattern,
    /// The route's engines; during a move, the old ones.
    pub placement: Placement,
    /// The TTL of locks that do not set their own.
    pub ttl: Option<Duration>,
    /// The longest TTL that a lock may set.
    pub max_ttl: Option<Duration>,
    /// What every engine of the route must guarantee.
    pub require: Vec<Guarantee>,
    /// Whether callers must declare that they fence.
    pub fencing_required: bool,
    /// A move to other engines.
    pub moving: Option<Move>,
}

/// The engines of a route, by name. A list of several is a list of shards, whose order does not matter.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
#[serde(untagged)]
pub enum Placement {
    /// The same engines for every client and name.
    Global(Vec<String>),
    /// Engines by region: the region in the name if the pattern has `{region}`, and otherwise the client's.
    Regional(BTreeMap<String, Vec<String>>),
}

/// A route's move to other engines.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub struct Move {
    /// This client's phase of the move.
    pub phase: Phase,
    /// The new engines. They are global if the old ones are, and otherwise for the same regions.
    pub to: Placement,
}

/// The phase of a [`Move`]. A lock excludes another client only if that client is in the same phase or in a neighbouring one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// Locks are held on the old engine.
    Old,
    /// Locks are held on both engines, the old one first.
    Both,
    /// Locks are held on the new engine.
    New,
}

/// The route and the engine of a lock name; see [`Config::locate`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Location<'a> {
    /// The index of the route in [`Config::routes`].
    pub route: usize,
    /// The region that chose the engines, if the route is regional.
    pub region: Option<&'a str>,
    /// The name's engine; during a move, the old one.
    pub engine: &'a str,
    /// The name's engine after the move, if the route has one. It may be the same as `engine`.
    pub target: Option<&'a str>,
}

impl RouteConfig {
    /// Creates a route with no TTL settings, required guarantees, fencing rule or move.
    pub const fn new(pattern: Pattern, placement: Placement) -> Self {
        Self {
            pattern,
            placement,
            ttl: None,
            max_ttl: None,
            require: Vec::new(),
            fencing_required: false,
            moving: None,
        }
    }

    /// The TTL that a lock on this route gets if neither the lock nor its client sets one.
    pub fn default_ttl(&self) -> Duration {
        self.ttl.unwrap_or(TTL_DEFAULT.min(self.max_ttl.unwrap_or(Duration::MAX)))
    }

    /// The names of the route's engines in all regions, including those that it moves to. A name may repeat.
    pub(crate) fn engine_names(&self) -> impl Iterator<Item = &String> {
        let placements = std::iter::once(&self.placement).chain(self.moving.iter().map(|moving| &moving.to));
        placements.flat_map(Placement::regions).flat_map(|(_, engines)| engines)
    }

    /// Finds two regions of a per-region route that share an engine but move differently. Such a move is invalid, because that
    /// engine would need two different token offsets for the same lock names.
    pub(crate) fn conflicting_regions(&self) -> Option<(&str, &str)> {
        let to = &self.moving.as_ref().filter(|_| self.is_per_region())?.to;
        let sides = |(region, old)| Some((region?, [old, to.engines(region)?]));
        let regions: Vec<_> = self.placement.regions().into_iter().filter_map(sides).collect();
        regions.iter().enumerate().find_map(|(at, (region, own))| {
            let engines: BTreeSet<_> = own.iter().copied().flatten().collect();
            let shares = |others: &[&[String]; 2]| {
                others.iter().copied().flatten().any(|engine| engines.contains(engine))
            };
            let other = regions[..at].iter().find(|(_, others)| own != others && shares(others))?;
            Some((other.0, *region))
        })
    }

    /// Whether each client uses the engines of its own region.
    pub fn is_per_region(&self) -> bool {
        matches!(self.placement, Placement::Regional(_)) && !self.pattern.has_region()
    }
}

impl Placement {
    /// The engines of this region; `None` is the region of a global route.
    pub fn engines(&self, region: Option<&str>) -> Option<&[String]> {
        match self {
            Self::Global(engines) => Some(engines),
            Self::Regional(regions) => regions.get(region?).map(Vec::as_slice),
        }
    }

    /// Each region with its engines. A global route has the one region `None`.
    pub fn regions(&self) -> Vec<(Option<&str>, &[String])> {
        match self {
            Self::Global(engines) => vec![(None, engines)],
            Self::Regional(regions) => {
                regions.iter().map(|(region, engines)| (Some(&**region), &**engines)).collect()
            }
        }
    }
}

impl Config {
    pub(crate) fn credentials_of(&self, url: &EngineUrl) -> Credentials {
        let found = self.credentials.iter().find(|(own, _)| own == url);
        found.map(|(_, credentials)| credentials.clone()).unwrap_or_default()
    }

    /// Finds the route and the engine of a name. It does no I/O.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] if no route matches the name, or its route has no engine for the region.
    pub fn locate(&self, name: &Name) -> Result<Location<'_>> {
        self.locate_in(name, self.region.as_deref())
    }

    /// Like [`locate`](Self::locate), for a client in `own_region`.
    pub(crate) fn locate_in(&self, name: &Name, own_region: Option<&str>) -> Result<Location<'_>> {
        let text = name.primary();
        self.locate_on(self.routes.iter().position(|route| route.pattern.matches(text)), name, own_region)
    }

    /// Like [`locate_in`](Self::locate_in), for a caller that already has the index of the first matching route.
    pub(crate) fn locate_on(
        &self,
        route: Option<usize>,
        name: &Name,
        own_region: Option<&str>,
    ) -> Result<Location<'_>> {
        let text = name.primary();
        let refuse = |why: String| Error::new(ErrorKind::InvalidInput, "route", why).with("lock", name);
        let Some(index) = route else {
            return Err(refuse(
                "no route matches this name; add a route for it, or a last route with the pattern `**`"
                    .into(),
            ));
        };
        let RouteConfig { pattern, placement, moving, .. } = &self.routes[index];
        let region = match placement {
            Placement::Global(_) => None,
            Placement::Regional(regions) => {
                let Some(wanted) = pattern.region(text).or(own_region) else {
                    return Err(refuse(format!(
                        "the route `{pattern}` is per region, and this client has no region; set `region` or LEASEHOLD_REGION"
                    )));
                };
                let Some((region, _)) = regions.get_key_value(wanted) else {
                    let known = regions.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
                    return Err(refuse(format!(
                        "the route `{pattern}` has no engine for the region `{wanted}`; use one of {known}, or add the region"
                    )));
                };
                Some(region.as_str())
            }
        };
        let pick = |placement| {
            Placement::engines(placement, region)
                .and_then(|engines| shard(engines, text))
                .ok_or_else(|| refuse(format!("the route `{pattern}` names no engine here; give it one")))
        };
        let target = moving.as_ref().map(|moving| pick(&moving.to)).transpose()?;
        Ok(Location { route: index, region, engine: pick(placement)?, target })
    }
}

/// Chooses a lock name's shard by rendezvous hashing: the engine with the highest `XXH64(name, seed = XXH64(engine, seed = 0))`
/// wins, and on a tie the greater engine name. This function must never change, because clients of different releases would then
/// hold the same lock on different engines.
pub(crate) fn shard<'a>(engines: &'a [String], name: &str) -> Option<&'a str> {
    match engines {
        [engine] => Some(engine),
        _ => engines
            .iter()
            .map(String::as_str)
            .max_by_key(|engine| (xxh64(name.as_bytes(), xxh64(engine.as_bytes(), 0)), *engine)),
    }
}
