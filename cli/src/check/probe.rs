//! `check --connect`: connects each route to each of its engines, as the first lock there would.

use futures_util::future::join_all;
use leasehold::tiers::{ConfigFile, Location};
use leasehold::url::format_duration;
use leasehold::{Client, Name, Route};
use leasehold_core::examine::Finding;

use crate::engine::samples::samples;
use crate::exit::{Failure, UNAVAILABLE, USAGE};
use crate::view::in_tier_time;

#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
enum Status {
    Ok,
    /// The route must not use this engine.
    Refused,
    Unavailable,
    /// The route was not checked, because earlier routes match every sample name that was tried.
    Skipped,
}

/// The result of connecting one route to one engine.
#[derive(serde::Serialize)]
pub(super) struct Probe {
    pub(super) pattern: String,
    pub(super) line: usize,
    region: Option<String>,
    tier: Option<String>,
    /// The engine that the route moves to.
    target: Option<String>,
    status: Status,
    pub(super) error: Option<String>,
    #[serde(serialize_with = "as_texts")]
    pub(super) warnings: Vec<Finding>,
}

impl Probe {
    /// The exit code, if this is a failure.
    pub(super) const fn exit_code(&self) -> Option<u8> {
        match self.status {
            Status::Ok | Status::Skipped => None,
            Status::Refused => Some(USAGE),
            Status::Unavailable => Some(UNAVAILABLE),
        }
    }

    pub(super) fn row(&self) -> [String; 4] {
        let tiers: Vec<_> = self.tier.iter().chain(&self.target).map(String::as_str).collect();
        let status = leasehold_core::engine::word(&self.status);
        [self.pattern.clone(), self.region.clone().unwrap_or_default(), tiers.join(" -> "), status]
    }

    fn skipped(file: &ConfigFile, route: usize) -> Self {
        Self {
            pattern: file.config.routes[route].pattern.to_string(),
            line: file.route_lines[route],
            region: None,
            tier: None,
            target: None,
            status: Status::Skipped,
            error: None,
            warnings: vec![Finding::relayed(
                "route",
                "not checked, because earlier routes match every name that was tried".into(),
                None,
                false,
            )],
        }
    }
}

/// Connects all routes concurrently. A per-region route is connected only in this client's region.
pub(super) async fn all(client: &Client, file: &ConfigFile) -> Vec<Probe> {
    let routes = (0..file.config.routes.len()).map(|route| async move {
        let samples = samples(&file.config, route);
        let probes = join_all(samples.iter().map(|(name, location)| one(client, file, name, location))).await;
        if probes.is_empty() { vec![Probe::skipped(file, route)] } else { probes }
    });
    join_all(routes).await.into_iter().flatten().collect()
}

fn as_texts<S: serde::Serializer>(warnings: &[Finding], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(warnings.iter().map(Finding::to_string))
}

async fn one(client: &Client, file: &ConfigFile, name: &Name, location: &Location<'_>) -> Probe {
    let connected = in_tier_time(client, client.connect_route(name)).await;
    let route = connected.as_ref().ok().and_then(Option::as_deref);
    let (warnings, refusal) = route.map(|route| (route.info.findings.clone(), check_ttls(route))).unzip();
    let failure = connected.err().or(refusal.flatten());
    Probe {
        region: location.region.map(str::to_owned),
        tier: Some(location.engine.to_owned()),
        target: location.target.filter(|target| *target != location.engine).map(str::to_owned),
        status: match &failure {
            None => Status::Ok,
            Some(failure) if failure.code == USAGE => Status::Refused,
            Some(_) => Status::Unavailable,
        },
        error: failure.map(|failure| failure.message),
        warnings: warnings.unwrap_or_default(),
        ..Probe::skipped(file, location.route)
    }
}

/// Compares the route's TTLs with the limits that the server reported.
pub(crate) fn check_ttls(route: &Route) -> Option<Failure> {
    let (min, max) = (route.info.ttl_min, route.info.ttl_max);
    let ttl = route.ttl.filter(|ttl| !(min..=max).contains(ttl)).map(|ttl| ("ttl", ttl));
    let (key, ttl) = ttl.or_else(|| route.max_ttl.filter(|ttl| *ttl < min).map(|ttl| ("max_ttl", ttl)))?;
    let [ttl, min, max] = [ttl, min, max].map(format_duration);
    Some(Failure::new(USAGE, format!("`{key}` of {ttl} is outside the server's range; use {min} to {max}")))
}
