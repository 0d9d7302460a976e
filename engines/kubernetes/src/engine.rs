//! The public engine: a [`RecordEngine`] that stores its records in the Leases of a namespace.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use leasehold_core::engine::{Durability, Engine, EngineInfo, Reach, TokensRise, Wakeups};
use leasehold_core::kit::record::{self, Options, RecordEngine, TakeoverMargin};
use leasehold_core::{Env, Error, ErrorKind, Result};

use crate::config::Config;
use crate::connection::Connection;
use crate::doctor;
use crate::record::TTL_MIN;
use crate::store::LeaseStore;
use crate::wire::Call;

/// How often waiters read a Lease while they have no watch.
const POLL: Duration = Duration::from_secs(1);
/// The average time between the writes of all waiters on one lock. More frequent writes would conflict with the holder's renewals
/// and delay them, even if the holder is client-go.
const WRITE_SPACING: Duration = Duration::from_millis(500);

static INFO: LazyLock<EngineInfo> = LazyLock::new(|| {
    let mut info = record::info("kubernetes");
    info.reach = Reach::Network;
    info.durability = Durability::Consensus;
    info.wakeups = Wakeups::Push;
    info.ttl_min = TTL_MIN;
    info.tokens_rise = TokensRise::ClockAhead;
    info.keeps_records = true;
    info
});

/// The engine's features and guarantees, before the cluster is known.
pub fn info() -> &'static EngineInfo {
    &INFO
}

/// Finds the cluster, checks that it accepts the credentials, and opens the engine. A missing permission or namespace is
/// detected only when a lock is first used, or by [`Engine::examine`].
///
/// # Errors
/// [`InvalidInput`](ErrorKind::InvalidInput) if there is no usable kubeconfig or service account;
/// [`Unsupported`](ErrorKind::Unsupported) for a kubeconfig that needs a proxy, impersonation or an `auth-provider`;
/// [`Denied`](ErrorKind::Denied) without valid credentials; [`Unavailable`](ErrorKind::Unavailable) if the server does not answer.
///
/// # Panics
/// Outside of a tokio runtime, or in one without its I/O driver.
///
/// # Cancel safety
/// If the future is dropped, no connection stays open.
pub async fn open(config: Config, env: Env) -> Result<impl Engine> {
    config.check()?;
    let connection = Arc::new(Connection::new(&config, env.clone()).await?);
    connection.send(&Call::discover()).await?;
    if matches!(config.takeover_margin, TakeoverMargin::Any(_)) && connection.server_clock().is_none() {
        let message = "`takeover_margin` needs the `Date` header, which the server's responses lack; remove the option from the \
                       engine URL, or let the proxy forward that header";
        return Err(Error::new(ErrorKind::Unsupported, "connect", message));
    }
    let mut info = INFO.clone();
    info.warn(doctor::at_open(&connection, &config));
    let mut options = Options::new(POLL, config.timeout);
    options.strict_timeout = config.strict_timeout;
    options.takeover_margin = config.takeover_margin;
    options.write_spacing = WRITE_SPACING;
    Ok(RecordEngine::new(LeaseStore::new(connection, config), info, options, env))
}
