//! The decision tree. What an engine guarantees comes from its `EngineInfo`.

use std::cmp::Reverse;
use std::time::Duration;

use leasehold::{Durability, EngineInfo, Purpose, Reach, TTL_DEFAULT};

use super::questions::{Question, SecondHolder, Server, Speed};

/// The TTL where speed is critical, so that a crash stalls the waiters for less time.
const TTL_SHORT: Duration = Duration::from_secs(10);

/// The answers of a user who needs a lock.
#[derive(Debug)]
pub(super) struct Needs {
    pub(super) second_holder: SecondHolder,
    pub(super) speed: Speed,
    pub(super) running: Vec<Server>,
}

/// An engine of this build, and the form of its URL.
pub(super) type Engine = (EngineInfo, &'static str);

/// The engine and the TTL that the decision tree has chosen.
#[derive(Debug)]
pub(super) struct Choice<'a> {
    pub(super) info: &'a EngineInfo,
    pub(super) url: &'static str,
    pub(super) ttl: Duration,
    /// Whether the user has to set the server up.
    pub(super) is_new: bool,
    /// The engines of running servers that were not considered, because this build lacks them.
    pub(super) missing: Vec<String>,
    /// The running engines that were rejected because they can lose locks, so they suit only locks that are used for
    /// efficiency.
    pub(super) rejected: Vec<&'a EngineInfo>,
}

/// Chooses among `engines`. The error says which engine the build lacks.
pub(super) fn choose<'a>(needs: &Needs, engines: &'a [Engine]) -> Result<Choice<'a>, String> {
    let find = |server: Server| engines.iter().find(|(info, _)| info.engine == server.name());
    let servers = || needs.running.iter().copied().filter(|&server| server != Server::None);
    let missing: Vec<_> = servers().filter(|&server| find(server).is_none()).map(Server::name).collect();
    let is_too_weak = |info: &EngineInfo| {
        needs.second_holder == SecondHolder::Damage && info.purpose() < Purpose::Correctness
    };
    let (rejected, usable): (Vec<_>, Vec<_>) =
        servers().filter_map(find).partition(|(info, _)| is_too_weak(info));
    // Among equally good engines, prefer the one that the user named first.
    let usable = usable.into_iter();
    let is_limited = |info: &EngineInfo| Server::is_for_few_locks(info.engine);
    let (running, default) = match (needs.second_holder, needs.speed) {
        (SecondHolder::Damage, _) => (
            usable.min_by_key(|(info, _)| {
                Reverse((info.reach, !is_limited(info), info.durability, info.tokens_rise))
            }),
            Server::Etcd,
        ),
        (SecondHolder::Nuisance, Speed::Critical) => {
            (servers().find(|&server| server == Server::Redis).and_then(find), Server::Redis)
        }
        (SecondHolder::Nuisance, Speed::Normal) => {
            let rank = |info: &EngineInfo| {
                (is_limited(info), info.durability != Durability::SingleNode, info.reach != Reach::Network)
            };
            (usable.min_by_key(|(info, _)| rank(info)), Server::Postgres)
        }
    };
    let Some((info, url)) = running.or_else(|| find(default)) else {
        return Err(format!(
            "these answers lead to the engine `{0}`, which this build lacks; install leasehold with its default \
             Cargo features, or with `{0}`, and ask again",
            default.name()
        ));
    };
    let ttl = if needs.speed == Speed::Critical { TTL_SHORT } else { TTL_DEFAULT };
    Ok(Choice {
        info,
        url,
        ttl: ttl.max(info.ttl_min).min(info.ttl_max),
        is_new: running.is_none(),
        missing,
        rejected: rejected.into_iter().map(|(info, _)| info).collect(),
    })
}
