//! The public engine and its [`EngineInfo`].

use std::sync::LazyLock;
use std::time::Duration;

use leasehold_core::engine::{ClockKind, Durability, EngineInfo, Reach, TokensRise, Validity, Wakeups};
use leasehold_core::kit::ordered::Ordered;
use leasehold_core::system::check_descriptors;
use leasehold_core::{Env, Error, ErrorKind, Result};

use crate::config::Config;
use crate::connection::connector::{Ensemble, SessionConnector, TICKS_MAX, TICKS_MIN};
use crate::doctor::checks;
use crate::store::Tree;

/// The most claims in one request.
const BATCH_MAX: usize = 1024;
/// ZooKeeper's default `tickTime`, the unit in which servers measure session timeouts.
const TICK_DEFAULT: Duration = Duration::from_secs(2);

/// The ZooKeeper engine. Clones share the sessions.
pub type ZooKeeper = Ordered<Tree>;

static INFO: LazyLock<EngineInfo> = LazyLock::new(|| {
    let mut info = EngineInfo::least("zookeeper");
    info.reach = Reach::Network;
    info.durability = Durability::Consensus;
    info.clock = ClockKind::Session;
    info.wakeups = Wakeups::Push;
    info.validity = Validity::Estimated;
    info.ttl_min = TICK_DEFAULT * TICKS_MIN;
    info.ttl_max = TICK_DEFAULT * TICKS_MAX;
    // Each distinct TTL needs its own session and connection, so round TTLs to limit their number.
    info.ttl_step = Duration::from_secs(1);
    info.batch_max = BATCH_MAX;
    info.shared = true;
    info.orders_foreign = true;
    info.shared_fate = true;
    info.cheap_waiters = true;
    info.session_per_ttl = true;
    info.tokens_rise = TokensRise::Consensus;
    // A mutex and a reader/writer lock cannot share a name, because Curator's mutex ignores the nodes of a
    // reader/writer lock.
    info.separate_kinds = true;
    info
});

/// The engine's capabilities and guarantees on an ensemble with default settings.
pub fn info() -> &'static EngineInfo {
    &INFO
}

/// Connects, and reads the ensemble's size and the session timeouts that it allows.
///
/// # Errors
/// - [`ErrorKind::InvalidInput`] for a certificate that cannot be used.
/// - [`ErrorKind::Denied`] if authentication fails.
/// - [`ErrorKind::Unsupported`] for TLS in a build without it, and for servers whose longest session is too short.
/// - [`ErrorKind::Unavailable`] if no session opens within the timeout, because no server is reachable or there is no quorum.
///
/// # Panics
/// Outside of a tokio runtime.
///
/// # Cancel safety
/// Dropping the future closes its connections. Sessions that it leaves expire on the servers.
pub async fn open(config: Config, env: Env) -> Result<ZooKeeper> {
    // The driver's event loop panics if it cannot open its descriptors.
    check_descriptors().map_err(|lack| Error::new(ErrorKind::Unavailable, "connect", lack.to_string()))?;
    let given = config.tick;
    let connector = SessionConnector::new(config, env.clone())?;
    let (inspection, ensemble) = connector.discover().await?;
    let (shortest, longest) = ensemble.bounds;
    let tick = given.unwrap_or((shortest / TICKS_MIN).max(longest / TICKS_MAX));
    let mut info = info_of(&ensemble, tick)?;
    info.warn(connector.config.warnings.clone());
    Ok(Ordered::new(Tree::new(info, connector, inspection, tick), env))
}

/// The capabilities and guarantees of this ensemble.
fn info_of(ensemble: &Ensemble, tick: Duration) -> Result<EngineInfo> {
    let (shortest, longest) = ensemble.bounds;
    if longest < tick * TICKS_MIN {
        let message = format!(
            "the servers' longest session timeout, {longest:?}, is less than two ticks of {tick:?}; raise their \
             `maxSessionTimeout`, or set `tick=` to their `tickTime`"
        );
        return Err(Error::new(ErrorKind::Unsupported, "connect", message));
    }
    let mut info = INFO.clone();
    info.ttl_min = shortest.max(tick * TICKS_MIN);
    info.ttl_max = longest;
    if matches!(ensemble.voters, None | Some(1)) {
        info.durability = Durability::SingleNode;
        info.tokens_rise = TokensRise::WithData;
    }
    let size = checks::size(ensemble.voters);
    info.warn([size.clone()]);
    Ok(info)
}
