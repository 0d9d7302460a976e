//! The examination of a configuration's routes. Connecting a route checks its guarantees and its agreement with other
//! clients, and takes none of its locks.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold::examine::{Finding, Severity};
use leasehold::tiers::{Config, Placement, RouteConfig};
use leasehold::{Client, Name, TTL_DEFAULT};

use super::checkup::Checkup;
use super::report::Section;
use super::trial::NAME;

/// How many names are tried for each shard. The chance that all of them miss a shard is below e^-32.
const NAMES_PER_SHARD: usize = 32;

/// The default TTLs of the routes that use this engine.
pub(super) fn ttls(config: &Config, engine: &str) -> Vec<Duration> {
    let routes = config.routes.iter().filter(|route| engines(route).any(|name| name == engine));
    routes.map(|route| route.ttl.unwrap_or(TTL_DEFAULT.min(route.max_ttl.unwrap_or(Duration::MAX)))).collect()
}

/// The route's engines in all regions, including those that it moves to.
fn engines(route: &RouteConfig) -> impl Iterator<Item = &String> {
    let placements = [Some(&route.placement), route.moving.as_ref().map(|moving| &moving.to)];
    placements.into_iter().flatten().flat_map(Placement::regions).flat_map(|(_, engines)| engines)
}

/// Examines every route concurrently.
pub(super) async fn examine(checkup: &Checkup, router: &Client, config: &Config) -> Vec<Section> {
    join_all(config.routes.iter().enumerate().map(async |(index, route)| {
        let mut section = Section { route: Some(route.pattern.to_string()), ..Section::default() };
        let samples = samples(config, index);
        let results = join_all(samples.values().map(|name| checkup.step(router.connect_route(name)))).await;
        for (engines, result) in samples.keys().zip(results) {
            match result {
                Ok(route) => {
                    section.findings.push(Finding::fine("route", format!("connected on {engines}")));
                    section.warnings.extend(route.into_iter().flat_map(|route| route.info.warnings.clone()));
                }
                Err(error) => {
                    section.add_failure("route", &format!("no lock can be taken on {engines}"), &error)
                }
            }
        }
        if samples.is_empty() {
            let message =
                "no name was found that this client sends to the route, so its guarantees were not checked";
            let remedy = "if the route is per region, set LEASEHOLD_REGION to one of its regions";
            section.findings.push(Finding::new("route", Severity::Unknown, message, remedy));
        }
        section
    }))
    .await
}

/// One name of the route for each engine that this client reaches through it, by a description of that engine.
fn samples(config: &Config, index: usize) -> BTreeMap<String, Name> {
    let route = &config.routes[index];
    let mut samples = BTreeMap::new();
    for (region, shards) in route.placement.regions() {
        let targets =
            route.moving.as_ref().and_then(|moving| moving.to.engines(region)).map_or(1, <[_]>::len);
        let pattern = route.pattern.as_str().replace("{region}", region.unwrap_or(NAME)).replace("**", "*");
        for n in 0..NAMES_PER_SHARD * shards.len().max(targets) {
            let Ok(name) = Name::new(&pattern.replace('*', &format!("{NAME}-{n}"))) else { continue };
            let Some(location) = config.locate(&name).ok().filter(|location| location.route == index) else {
                continue;
            };
            let engines = match location.target.filter(|&target| target != location.engine) {
                Some(target) => format!("`{}`, moving to `{target}`", location.engine),
                None => format!("`{}`", location.engine),
            };
            samples.entry(engines).or_insert(name);
        }
    }
    samples
}

#[cfg(test)]
mod tests {
    use leasehold::Pattern;

    use super::*;

    #[test]
    fn samples_reach_every_region_and_shard() {
        let names = |names: &[&str]| names.iter().map(ToString::to_string).collect::<Vec<_>>();
        let regional =
            || Placement::Regional([("eu".into(), names(&["a", "b"])), ("us".into(), names(&["c"]))].into());
        let route = |pattern, placement| RouteConfig::new(Pattern::new(pattern).unwrap(), placement);
        let mut config = Config::default();
        config.routes = vec![
            route("stock/{region}/**", regional()),
            route("carts/*", regional()),
            route("nightly", Placement::Global(names(&["c"]))),
            route("**", Placement::Global(names(&["a", "b", "c", "d"]))),
        ];
        let reached = |config: &Config, index| samples(config, index).into_keys().collect::<String>();
        assert_eq!(
            [0, 1, 2, 3].map(|index| reached(&config, index)),
            ["`a``b``c`", "", "`c`", "`a``b``c``d`"]
        );
        config.region = Some("eu".into());
        assert_eq!(reached(&config, 1), "`a``b`");

        config.routes[0].ttl = Some(Duration::from_secs(1));
        config.routes[1].max_ttl = Some(Duration::from_secs(2));
        assert_eq!(ttls(&config, "a"), [1, 2, 30].map(Duration::from_secs));
    }
}
