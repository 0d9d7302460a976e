//! The public engine and its [`EngineInfo`].

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use leasehold_core::engine::{ClockKind, Durability, EngineInfo, Reach, TokensRise, Wakeups};
use leasehold_core::kit::ordered::Ordered;
use leasehold_core::{Env, Error, Result};

use crate::config::Config;
use crate::connection::client::SharedConnection;
use crate::connection::{checks, version};
use crate::queue::state::Inner;
use crate::store::Leases;
use crate::wire::messages::{LeaseGrantRequest, LeaseRevokeRequest, MemberListRequest, StatusRequest};

/// The most claims in one request.
const BATCH_MAX: usize = 1024;
/// The shortest lease with default settings: one and a half times the election timeout, in whole seconds.
const TTL_MIN_DEFAULT: Duration = Duration::from_secs(2);

/// The etcd engine. Clones share the connection and the leases.
pub type Etcd = Ordered<Leases>;

static INFO: LazyLock<EngineInfo> = LazyLock::new(|| {
    let mut info = EngineInfo::least("etcd");
    info.reach = Reach::Network;
    info.durability = Durability::Consensus;
    info.clock = ClockKind::Session;
    info.wakeups = Wakeups::Push;
    info.ttl_min = TTL_MIN_DEFAULT;
    info.ttl_step = Duration::from_secs(1);
    info.batch_max = BATCH_MAX;
    info.shared = true;
    info.orders_foreign = true;
    info.shared_fate = true;
    info.cheap_waiters = true;
    info.session_per_ttl = true;
    info.tokens_rise = TokensRise::Consensus;
    info
});

/// The engine's capabilities and guarantees on a cluster with default settings.
pub fn info() -> &'static EngineInfo {
    &INFO
}

/// Connects, and reads the cluster's size, version and shortest lease.
///
/// # Errors
/// - [`InvalidInput`](leasehold_core::ErrorKind::InvalidInput) for a certificate that cannot be used or trusted.
/// - [`Denied`](leasehold_core::ErrorKind::Denied) for a wrong password, or a user without access to the prefix.
/// - [`Unavailable`](leasehold_core::ErrorKind::Unavailable) if no member answers or the cluster has no leader.
///
/// # Panics
/// Outside of a tokio runtime.
///
/// # Cancel safety
/// Dropping the future closes the connection. It may leave an empty lease, which expires after a second or two.
pub async fn open(config: Config, env: Env) -> Result<Etcd> {
    let connection = Arc::new(SharedConnection::new(config, env.clone())?);
    let info = discover_info(&connection).await?;
    Ok(Ordered::new(Leases(Inner::new(connection, info)), env))
}

/// Queries the cluster for the guarantees and limits that depend on its configuration.
async fn discover_info(connection: &Arc<SharedConnection>) -> Result<EngineInfo> {
    let mut info = INFO.clone();
    info.warn(connection.config.warnings.clone());
    let mut members = connection.call("connect", MemberListRequest {}).await;
    if members.as_ref().is_err_and(Error::is_transient) {
        // Retry once: this first request also opens the connection, which may be what failed.
        members = connection.call("connect", MemberListRequest {}).await;
    }
    let voters = match members {
        Err(error) if error.is_transient() => return Err(error),
        list => list.map(|list| checks::voters(&list.members)),
    };
    if matches!(voters, Ok(None | Some(1)) | Err(_)) {
        info.durability = Durability::SingleNode;
        info.tokens_rise = TokensRise::WithData;
    }
    let mut findings = vec![checks::size(voters.as_ref().copied())];
    // etcd raises a short TTL to its minimum, so requesting a 1 s lease reveals that minimum.
    let (shortest, status) = tokio::join!(
        connection.call("connect", LeaseGrantRequest { ttl: 1 }),
        // Since 3.5.28 only root may read the status. Those versions need no warning, so an error is ignored.
        connection.call("connect", StatusRequest {})
    );
    let shortest = shortest?;
    info.ttl_min = Duration::from_secs(shortest.ttl.unsigned_abs());
    let ending = Arc::clone(connection);
    // If the revocation fails, the lease expires.
    tokio::spawn(async move { ending.call("connect", LeaseRevokeRequest { id: shortest.id }).await });
    findings.extend(status.ok().map(|status| version::check(&status.version)));
    info.warn(findings);
    Ok(info)
}
