//! What a service says about itself and the caller (`/v1/info`).

use std::time::Duration;

use leasehold_core::EngineInfo;
use leasehold_core::engine::word;
use leasehold_core::examine::Finding;
use serde::de::{DeserializeOwned, IntoDeserializer, value};
use serde::{Deserialize, Serialize};

use super::millis;

/// The body of `GET /v1/info`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Description {
    /// All but the costs.
    #[serde(flatten)]
    pub info: Info,
    /// The costs of `engine`.
    pub costs: Costs,
    /// The costs of each of `routes`, in the same order.
    pub route_costs: Vec<Costs>,
}

/// What using an engine costs, beyond the requests themselves.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct Costs {
    /// Whether each name leaves a record in the engine after its last release.
    pub keeps_records: bool,
    /// Whether the provider charges for each listing of locks.
    pub scans_are_billed: bool,
    /// Whether each distinct TTL needs a session of its own.
    pub session_per_ttl: bool,
    /// Whether a crashed client's claim stays until the service has watched it for its TTL.
    pub keeps_dead_claims: bool,
    /// Whether callers are asked not to pass their timeout for such a watch.
    pub strict_timeout: bool,
}

impl From<&EngineInfo> for Costs {
    fn from(info: &EngineInfo) -> Self {
        let EngineInfo {
            keeps_records,
            scans_are_billed,
            session_per_ttl,
            keeps_dead_claims,
            strict_timeout,
            ..
        } = *info;
        Self { keeps_records, scans_are_billed, session_per_ttl, keeps_dead_claims, strict_timeout }
    }
}

impl Costs {
    /// Returns `info` with these costs filled in.
    pub fn apply_to(self, mut info: EngineInfo) -> EngineInfo {
        info.keeps_records = self.keeps_records;
        info.scans_are_billed = self.scans_are_billed;
        info.session_per_ttl = self.session_per_ttl;
        info.keeps_dead_claims = self.keeps_dead_claims;
        info.strict_timeout = self.strict_timeout;
        info
    }
}

/// The service, as the caller may use it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Info {
    /// The version of leasehold.
    pub version: String,
    /// This replica's id, which is new after each start. Empty if no claim is ever bound to a replica.
    pub home: String,
    /// The caller's name.
    pub principal: String,
    /// The `stamp` that listings show for the caller's reservations.
    pub stamp: Option<String>,
    /// The caller's rights: `read`, `lock` or `admin`.
    pub rights: Vec<String>,
    /// The caller may use the names that start with one of these.
    pub prefixes: Vec<String>,
    /// The longest TTL and minimum hold that the caller may ask for.
    pub max_ttl_ms: u64,
    /// The longest reservation that the caller may ask for, unless the engine's limit is lower.
    pub max_reservation_ms: Option<u64>,
    /// The engine behind the service. With routes, what all of them offer.
    pub engine: Engine,
    /// Equal at replicas with the same engine settings. Replicas with different digests may still share their locks.
    pub engine_digest: Option<String>,
    /// The routes of the service's configuration, in the order of matching. Empty if it has one engine.
    pub routes: Vec<Route>,
}

/// The rules for the names that match a pattern.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Route {
    /// The pattern.
    pub pattern: String,
    /// Whether its names are spread over several engines.
    pub sharded: bool,
    /// The default TTL.
    pub ttl_ms: Option<u64>,
    /// The longest TTL.
    pub max_ttl_ms: Option<u64>,
    /// Whether an acquisition must declare `fenced`.
    pub fencing_required: bool,
    /// Whether the service has reached and checked the route's engines. Until then, `engine` has the defaults for their kind.
    pub connected: bool,
    /// The route's engine.
    pub engine: Engine,
}

/// An engine's features and guarantees, with the names of `leasehold engines --json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Engine {
    /// The engine's URL scheme.
    pub engine: String,
    /// `efficiency` or `correctness`.
    pub purpose: String,
    /// Which failures the locks survive.
    pub durability: String,
    /// The clock that measures TTLs.
    pub clock: String,
    /// `push` or `poll`.
    pub wakeups: String,
    /// `proven` or `estimated`.
    pub validity: String,
    /// The condition under which tokens keep rising after data loss.
    pub tokens_rise: String,
    /// The shortest TTL.
    pub ttl_min_ms: u64,
    /// The longest TTL.
    pub ttl_max_ms: u64,
    /// TTLs are rounded up to a multiple of this.
    pub ttl_step_ms: u64,
    /// The most TTLs after which a dead holder's claim expires.
    pub dead_ttls: u32,
    /// Whether it has readers, and permits unless `readers_only` is set.
    pub shared: bool,
    /// Whether it has readers but no semaphores.
    pub readers_only: bool,
    /// Whether a mutex and a reader/writer lock of one name refuse each other.
    pub separate_kinds: bool,
    /// Whether it has minimum holds.
    pub at_least: bool,
    /// Whether tokens also order holders that use other clients of the engine.
    pub orders_foreign: bool,
    /// Whether one lost session loses many claims.
    pub shared_fate: bool,
    /// Whether any replica can renew and release a claim.
    pub portable_claims: bool,
    /// Whether a majority of independent nodes answers each request.
    pub majority: bool,
    /// Risks in the engine's configuration.
    pub warnings: Vec<String>,
    /// The same warnings in parts.
    #[serde(default)]
    pub warning_details: Vec<Warning>,
}

/// A risk in an engine's configuration.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Warning {
    /// What was found.
    pub message: String,
    /// What to change.
    pub remedy: Option<String>,
    /// Whether it can mean two holders.
    pub exclusion_at_risk: bool,
}

impl From<&EngineInfo> for Engine {
    fn from(info: &EngineInfo) -> Self {
        Self {
            engine: info.engine.into(),
            purpose: word(&info.purpose()),
            durability: word(&info.durability),
            clock: word(&info.clock),
            wakeups: word(&info.wakeups),
            validity: word(&info.validity),
            tokens_rise: word(&info.tokens_rise),
            ttl_min_ms: millis(info.ttl_min),
            ttl_max_ms: millis(info.ttl_max),
            ttl_step_ms: millis(info.ttl_step),
            dead_ttls: info.dead_ttls,
            shared: info.shared,
            readers_only: info.readers_only,
            separate_kinds: info.separate_kinds,
            at_least: info.at_least,
            orders_foreign: info.orders_foreign,
            shared_fate: info.shared_fate,
            portable_claims: info.portable_claims,
            majority: info.majority,
            warnings: info.warnings.clone(),
            warning_details: info
                .findings
                .iter()
                .map(|finding| Warning {
                    message: finding.problem(),
                    remedy: finding.remedy.clone(),
                    exclusion_at_risk: finding.is_exclusion_at_risk(),
                })
                .collect(),
        }
    }
}

impl Engine {
    /// Returns `info` with these features and guarantees filled in. If a field has a value that this version does not know,
    /// `info` keeps its own value for that field.
    pub fn apply_to(&self, mut info: EngineInfo) -> EngineInfo {
        fn parse<T: DeserializeOwned>(word: &str) -> Option<T> {
            T::deserialize(IntoDeserializer::<value::Error>::into_deserializer(word)).ok()
        }
        info.durability = parse(&self.durability).unwrap_or(info.durability);
        info.clock = parse(&self.clock).unwrap_or(info.clock);
        info.wakeups = parse(&self.wakeups).unwrap_or(info.wakeups);
        info.validity = parse(&self.validity).unwrap_or(info.validity);
        info.tokens_rise = parse(&self.tokens_rise).unwrap_or(info.tokens_rise);
        info.ttl_min = Duration::from_millis(self.ttl_min_ms);
        info.ttl_max = Duration::from_millis(self.ttl_max_ms);
        info.ttl_step = Duration::from_millis(self.ttl_step_ms);
        info.dead_ttls = self.dead_ttls;
        info.shared = self.shared;
        info.readers_only = self.readers_only;
        info.separate_kinds = self.separate_kinds;
        info.at_least = self.at_least;
        info.orders_foreign = self.orders_foreign;
        info.shared_fate = self.shared_fate;
        info.portable_claims = self.portable_claims;
        info.majority = self.majority;
        info.warn(self.findings());
        info
    }

    /// The warnings, as findings of the check `service`.
    pub fn findings(&self) -> impl Iterator<Item = Finding> {
        let details = self.warning_details.iter().cloned();
        details.map(|it| Finding::relayed("service", it.message, it.remedy, it.exclusion_at_risk))
    }
}
