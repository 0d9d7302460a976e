//! Finds sample lock names that a route sends to each of its engines.

use std::collections::{BTreeMap, BTreeSet};

use leasehold::Name;
use leasehold::tiers::{Config, Location};

/// How many names are tried for each combination of shards, so that the hash reaches all of them.
const NAMES_PER_SHARD: usize = 96;
/// Bounds the search on a route with very many shards.
const NAMES_MAX: usize = 50_000;
/// If a move has more pairs of an old and a new shard than this, it gets a name for each shard, and not for each pair.
const PAIRS_MAX: usize = 256;

/// Returns one lock name for each region and shard of the route at `index`. Callers need these because a router connects to an
/// engine only when it is given a name that is routed there.
pub(crate) fn samples(config: &Config, index: usize) -> Vec<(Name, Location<'_>)> {
    let route = &config.routes[index];
    let mut found = BTreeMap::new();
    for (region, shards) in route.placement.regions() {
        let targets =
            route.moving.as_ref().and_then(|moving| moving.to.engines(region)).map_or(1, <[_]>::len);
        let complete = found.len() + shards.len() * targets;
        let is_large = shards.len() * targets > PAIRS_MAX;
        let (mut old, mut new) = (BTreeSet::new(), BTreeSet::new());
        for nth in 0..NAMES_MAX.min(NAMES_PER_SHARD * shards.len() * targets) {
            if found.len() == complete || is_large && (old.len(), new.len()) == (shards.len(), targets) {
                break;
            }
            let Ok(name) = Name::new(&sample(route.pattern.as_str(), region.unwrap_or_default(), nth)) else {
                continue;
            };
            if let Some(at) = config.locate(&name).ok().filter(|at| at.route == index)
                && (old.insert(at.engine) | new.insert(at.target) || !is_large)
            {
                found.entry((at.region, at.engine, at.target)).or_insert((name, at));
            }
        }
    }
    found.into_values().collect()
}

/// The `nth` name that matches a pattern. `**` gets 0 to 3 segments, because earlier routes may match some depths.
fn sample(pattern: &str, region: &str, nth: usize) -> String {
    let filler = nth.to_string();
    let segments = pattern.split('/').flat_map(|segment| match segment {
        "**" => vec![filler.clone(); nth % 4],
        "{region}" => vec![region.to_owned()],
        _ => vec![segment.replace('*', &filler)],
    });
    segments.collect::<Vec<_>>().join("/")
}
