//! The engine's features and guarantees, as the service describes them.

use std::time::Duration;

use leasehold_core::EngineInfo;
use leasehold_core::engine::Reach;

use crate::wire;

/// The defaults that apply until a service has answered: every kind of lock, and the weakest guarantees. An open engine
/// reports the features and guarantees of the engine behind its service.
pub fn info() -> EngineInfo {
    let mut info = EngineInfo::least("leasehold");
    info.reach = Reach::Network;
    info.batch_max = wire::BATCH_MAX;
    info.shared = true;
    info.at_least = true;
    info.is_service = true;
    info
}

/// The features and guarantees that one of the service's engines offers to this caller.
pub(super) fn info_of(engine: &wire::Engine, costs: wire::Costs, service: &wire::Info) -> EngineInfo {
    let mut info = costs.apply_to(engine.apply_to(info()));
    info.hides_principals = service.stamp.is_none();
    info.ttl_max = info.ttl_max.min(Duration::from_millis(service.max_ttl_ms));
    // A store whose clients watch claims expire may delete a record that has not changed for longer than its longest TTL.
    let longest = service.max_reservation_ms.filter(|_| !info.keeps_dead_claims);
    info.reservation_max = longest.map_or(info.ttl_max, Duration::from_millis);
    info
}
