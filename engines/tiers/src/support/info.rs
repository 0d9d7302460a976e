//! The features and guarantees that several engines have in common.

use leasehold_core::EngineInfo;

/// The features and guarantees that every one of these engines offers. The result has no warnings.
pub(crate) fn weakest<'a>(engines: impl IntoIterator<Item = &'a EngineInfo>) -> EngineInfo {
    let mut engines = engines.into_iter();
    let mut all = engines.next().cloned().unwrap_or(EngineInfo::least("config"));
    for info in engines {
        all.reach = all.reach.min(info.reach);
        all.durability = all.durability.min(info.durability);
        all.clock = all.clock.min(info.clock);
        all.wakeups = all.wakeups.max(info.wakeups);
        all.validity = all.validity.min(info.validity);
        all.ttl_min = all.ttl_min.max(info.ttl_min);
        all.ttl_max = all.ttl_max.min(info.ttl_max);
        all.ttl_step = all.ttl_step.max(info.ttl_step);
        all.batch_max = all.batch_max.min(info.batch_max);
        all.window = all.window.min(info.window);
        all.min_in_flight = all.min_in_flight.min(info.min_in_flight);
        all.shared &= info.shared;
        all.cheap_waiters &= info.cheap_waiters;
        all.readers_only |= info.readers_only;
        all.separate_kinds |= info.separate_kinds;
        all.at_least &= info.at_least;
        all.reservation_max = all.reservation_max.min(info.reservation_max);
        all.orders_foreign &= info.orders_foreign;
        all.shared_fate |= info.shared_fate;
        all.own_queues |= info.own_queues;
        all.portable_claims &= info.portable_claims;
        all.majority |= info.majority;
        all.notices_death &= info.notices_death;
        all.dead_ttls = all.dead_ttls.max(info.dead_ttls);
        all.tokens_rise = all.tokens_rise.min(info.tokens_rise);
        all.keeps_records |= info.keeps_records;
        all.scans_are_billed |= info.scans_are_billed;
        all.session_per_ttl |= info.session_per_ttl;
        all.keeps_dead_claims |= info.keeps_dead_claims;
        all.strict_timeout |= info.strict_timeout;
        all.is_service |= info.is_service;
        all.hides_principals |= info.hides_principals;
    }
    all.engine = "config";
    // With `raise`, a request proposes a token to the engine. The routing engine does not support that, because it would have to
    // adjust the proposed token by a moved route's offset. Only a quorum uses `raise`, and a quorum does not need a routing
    // engine as one of its nodes.
    all.raise = false;
    (all.warnings, all.findings) = Default::default();
    all
}

/// Whether an engine can store a move record. PostgreSQL's advisory locks, MySQL's `GET_LOCK`, quorums and the lock service
/// cannot.
pub(crate) const fn can_store(info: &EngineInfo) -> bool {
    !(info.own_queues || info.majority || info.is_service)
}
