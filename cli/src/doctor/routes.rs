//! The examination of a configuration's routes. Connecting a route checks its guarantees and its agreement with other
//! clients, and takes none of its locks.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold::examine::{Finding, Severity};
use leasehold::tiers::{Config, Location, Placement, RouteConfig};
use leasehold::{Client, Name};
use leasehold_core::kit::dns::despite_slow_dns;

use super::checkup::Checkup;
use super::report::Section;
use crate::engine::samples::samples;

/// The default TTLs of the routes that use this engine.
pub(super) fn ttls(config: &Config, engine: &str) -> Vec<Duration> {
    let routes = config.routes.iter().filter(|route| engines(route).any(|name| name == engine));
    routes.map(RouteConfig::default_ttl).collect()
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
        let samples = by_engine(config, index);
        let results = join_all(samples.values().map(|name| checkup.step(despite_slow_dns(|| router.connect_route(name))))).await;
        for (engines, result) in samples.keys().zip(results) {
            match result {
                Ok(route) => {
                    section.findings.push(Finding::fine("route", format!("connected on {engines}")));
                    section.warnings.extend(route.into_iter().flat_map(|route| route.info.findings.clone()));
                }
                Err(error) => {
                    section.add_failure("route", &format!("no lock can be taken on {engines}"), &error)
                }
            }
        }
        if samples.is_empty() {
            let message =
                "no name was found that this client sends to the route, so its guarantees were not checked";
            let remedy = "remove the route if earlier ones take all its names; if it is per region, set LEASEHOLD_REGION";
            section.is_incomplete = true;
            section.findings.push(Finding::new("route", Severity::Unknown, message, remedy));
        }
        section
    }))
    .await
}

/// For each engine that this client reaches through the route, one lock name that is routed to it. The key is a description
/// of the engine.
fn by_engine(config: &Config, index: usize) -> BTreeMap<String, Name> {
    let describe = |at: Location<'_>| match at.target.filter(|&target| target != at.engine) {
        Some(target) => format!("`{}`, moving to `{target}`", at.engine),
        None => format!("`{}`", at.engine),
    };
    samples(config, index).into_iter().map(|(name, at)| (describe(at), name)).collect()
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
            route("*", Placement::Global(names(&["c"]))),
            route("**", Placement::Global(names(&["a", "b", "c", "d"]))),
        ];
        let reached = |config: &Config, index| by_engine(config, index).into_keys().collect::<String>();
        assert_eq!(
            [0, 1, 2, 4].map(|index| reached(&config, index)),
            ["`a``b``c`", "", "`c`", "`a``b``c``d`"]
        );
        config.region = Some("eu".into());
        assert_eq!(reached(&config, 1), "`a``b`");

        config.routes[0].ttl = Some(Duration::from_secs(1));
        config.routes[1].max_ttl = Some(Duration::from_secs(2));
        assert_eq!(ttls(&config, "a"), [1, 2, 30].map(Duration::from_secs));
    }
}
