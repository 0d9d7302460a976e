//! Derives a quorum's capabilities and guarantees from those of its nodes.

use leasehold_core::EngineInfo;
use leasehold_core::engine::{ClockKind, Durability, Reach, Validity, Wakeups};

use crate::state::node::{Node, merge_alike};

/// The most claims in one request. It is low enough for a node to answer within the node timeout.
const BATCH_MAX: usize = 256;

/// The capabilities and guarantees of a quorum whose nodes are all like `node`.
pub fn info(node: &EngineInfo) -> EngineInfo {
    weakest(&[node])
}

/// The info of a quorum of these nodes.
pub(crate) fn of(nodes: &[Node]) -> EngineInfo {
    let mut info = weakest(&nodes.iter().map(|node| node.engine.info()).collect::<Vec<_>>());
    let warnings = nodes
        .iter()
        .flat_map(|node| node.engine.info().findings.iter().map(|finding| (&*node.label, finding)));
    info.warn(merge_alike(warnings).iter().map(|(labels, finding)| finding.of(labels)));
    info
}

fn weakest(nodes: &[&EngineInfo]) -> EngineInfo {
    let each = || nodes.iter();
    let mut info = EngineInfo::least("redlock");
    info.reach = each().map(|i| i.reach).min().unwrap_or(Reach::Process);
    // The quorum is volatile if most nodes lose their data on a restart, because they could then grant a held lock
    // again.
    let volatile = each().filter(|i| i.durability == Durability::Volatile).count();
    info.durability = if volatile > nodes.len() / 2 { Durability::Volatile } else { Durability::Quorum };
    info.clock =
        each().map(|i| i.clock).find(|&c| c != ClockKind::ServerBoot).unwrap_or(ClockKind::ServerBoot);
    let push = each().all(|i| i.wakeups == Wakeups::Push);
    info.wakeups = if push { Wakeups::Push } else { Wakeups::Poll };
    let proven = each().all(|i| i.validity == Validity::Proven && i.clock != ClockKind::ServerWall);
    info.validity = if proven { Validity::Proven } else { Validity::Estimated };
    info.ttl_min = each().map(|i| i.ttl_min).max().unwrap_or(info.ttl_min);
    info.ttl_max = each().map(|i| i.ttl_max).min().unwrap_or(info.ttl_max);
    info.ttl_step = each().map(|i| i.ttl_step).max().unwrap_or(info.ttl_step);
    info.batch_max = each().map(|i| i.batch_max).min().unwrap_or(info.batch_max).min(BATCH_MAX);
    info.shared = each().all(|i| i.shared);
    info.readers_only = true;
    info.majority = true;
    // Minimum holds are unsupported, because each node would start one at its own grant, which may be long before a
    // majority has granted the claim.
    info.at_least = false;
    info.shared_fate = each().any(|i| i.shared_fate);
    info.keeps_records = each().any(|i| i.keeps_records);
    info.scans_are_billed = each().any(|i| i.scans_are_billed);
    info.session_per_ttl = each().any(|i| i.session_per_ttl);
    info.is_service = each().any(|i| i.is_service);
    info.dead_ttls = each().map(|i| i.dead_ttls).max().unwrap_or(info.dead_ttls);
    // Tokens are only as reliable as on the weakest node, because two majorities may share just that node. If it loses
    // its token counter, only its clock keeps tokens rising.
    info.tokens_rise = each().map(|i| i.tokens_rise).min().unwrap_or(info.tokens_rise);
    info
}
