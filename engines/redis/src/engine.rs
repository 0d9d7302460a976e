//! The public engine. It forwards each request to the module that implements it, which runs one or more Lua scripts.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::claim::{ClaimRef, Leave, Refresh};
use leasehold_core::engine::{
    Alarms, Batch, ClockKind, Durability, Engine, EngineInfo, Hints, Left, ListingHandle, Page, Query, Reach,
    Reply, Standing, Swap, TokensRise, Validity, Wakeups, alarms_of,
};
use leasehold_core::examine::Finding;
use leasehold_core::job::JobStore;
use leasehold_core::kit::Work;
use leasehold_core::kit::detach::detach_on_drop;
use leasehold_core::{Claim, Env, Error, Result};
use tokio::sync::Semaphore;

use crate::config::{Config, Target};
use crate::connection::reconnect::SharedConnection;
use crate::connection::replicas::Replicas;
use crate::listing::{self, sweep};
use crate::schema::slot_set::SlotSet;
use crate::state::{FastPathClaims, INSPECT_PERMITS, Inner};

/// An engine that stores locks in Redis or Valkey.
///
/// Clones share one connection.
#[derive(Clone, Debug)]
pub struct Redis {
    inner: Arc<Inner>,
}

static INFO: LazyLock<EngineInfo> = LazyLock::new(|| {
    let mut info = EngineInfo::least("redis");
    info.reach = Reach::Network;
    info.durability = Durability::AsyncReplicated;
    info.clock = ClockKind::ServerWall;
    info.wakeups = Wakeups::Push;
    info.validity = Validity::Estimated;
    info.ttl_min = Duration::from_millis(100);
    info.batch_max = 10_000;
    // Lets many local waiters join at once, because a local handoff can only go to a successor that has already joined,
    // and many handoffs fit into one round trip.
    info.window = 128;
    info.shared = true;
    info.at_least = true;
    info.reservation_max = leasehold_core::claim::RESERVATION_MAX;
    info.portable_claims = true;
    info.raise = true;
    info.tokens_rise = TokensRise::ClockAhead;
    info
});

/// The capabilities and guarantees of this engine. A connected engine reports a lower durability if its server is not
/// set up for this one.
pub fn info() -> &'static EngineInfo {
    &INFO
}

impl Redis {
    /// Connects to a server.
    ///
    /// # Errors
    /// [`InvalidInput`](leasehold_core::ErrorKind::InvalidInput) if the server's set-up is unusable, it may evict any key,
    /// or the database does not exist; [`Denied`](leasehold_core::ErrorKind::Denied) for a wrong password;
    /// [`Unavailable`](leasehold_core::ErrorKind::Unavailable) if the server does not answer.
    ///
    /// # Cancel safety
    /// Dropping the future closes any connection that it has opened.
    pub async fn open(config: Config, env: Env) -> Result<Self> {
        Self::connect(config, env, false).await
    }

    /// Connects to one node of a quorum. If the server does not answer, the engine retries in the background, and
    /// requests fail as `Unavailable` until it has connected.
    ///
    /// # Errors
    /// As [`open`](Self::open), except that a server that does not answer is not an error.
    ///
    /// # Cancel safety
    /// Dropping the future closes any connection that it has opened.
    pub async fn open_node(config: Config, env: Env) -> Result<Self> {
        Self::connect(config, env, true).await
    }

    /// Whether the engine is connected to the server now.
    pub fn is_connected(&self) -> bool {
        self.inner.connection.is_connected()
    }

    /// Why [`open_node`](Self::open_node) could not connect. Not part of the stable API.
    #[doc(hidden)]
    pub fn first_error(&self) -> Option<&Error> {
        self.inner.connection.first_error.as_ref()
    }

    /// The server's `run_id`, which is the same at every address of one server. `None` if the server was down when the
    /// engine was opened, or denies `INFO`.
    pub fn run_id(&self) -> Option<&str> {
        self.inner.run_id.as_deref()
    }

    async fn connect(mut config: Config, env: Env, as_node: bool) -> Result<Self> {
        config.load_tls()?;
        config.access.open_logins();
        let cluster = matches!(config.target, Target::Cluster(_));
        let mut info = INFO.clone();
        info.engine = config.engine();
        info.warn(config.warnings.clone());
        let (connection, report) = SharedConnection::open(config, env, as_node).await?;
        let run_id = report.run_id();
        info.warn(report.warnings);
        info.durability = report.durability;
        let inner = Inner {
            connection,
            replicas: Replicas::default(),
            info,
            run_id,
            keyspace_events: report.keyspace_events,
            contended_slots: SlotSet::default(),
            inspections: Semaphore::new(INSPECT_PERMITS.into()),

            next_sweep: AtomicU64::new(0),
            fast_path: cluster.then(FastPathClaims::default),
        };
        Ok(Self { inner: Arc::new(inner) })
    }
}

impl Engine for Redis {
    fn info(&self) -> &EngineInfo {
        &self.inner.info
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        sweep::start_if_due(&self.inner);
        self.inner.join(claims, false)
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        sweep::start_if_due(&self.inner);
        self.inner.join(claims, true)
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        self.inner.connection.shared.claims.renewing(claims);
        let (inner, claims) = (Arc::clone(&self.inner), Batch::from(claims));
        // The renewal continues if the caller drops it. A quorum stops waiting for a node before the renewal counts as
        // overdue, but only an overdue renewal makes this engine replace a dead connection.
        let renewal = async move { inner.refresh(&claims).await };
        Reply::later(detach_on_drop(&self.inner.connection.shared.runtime, renewal))
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        self.inner.connection.shared.claims.leaving(claims);
        let (inner, claims) = (Arc::clone(&self.inner), Batch::from(claims));
        Reply::later(async move {
            match &claims[..] {
                [claim] => Batch::from_buf([inner.leave_one(claim, true).await]),
                claims => {
                    if let Some(fast_path) = &inner.fast_path {
                        fast_path.remove_followed(claims);
                    }
                    join_all(claims.iter().map(|claim| inner.leave_one(claim, false))).await.into()
                }
            }
        })
        .passive(true)
    }

    fn watch(&self, claim: &ClaimRef) -> Hints {
        self.inner.watch(claim)
    }

    fn inspect(&self, query: Query, handle: Option<&ListingHandle>) -> Work<Result<Page>> {
        let (inner, handle) = (Arc::clone(&self.inner), handle.cloned().unwrap_or_default());
        Box::pin(async move { listing::inspect(&inner, &query, &handle).await })
    }

    fn alarms(&self) -> Alarms {
        alarms_of(&self.inner.connection.shared.alarm)
    }

    fn setting(&self, change: Option<Swap>) -> Work<Result<Option<String>>> {
        let inner = Arc::clone(&self.inner);
        Box::pin(async move { inner.setting(change).await })
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        Some(self.inner.clone())
    }

    fn examine(&self) -> Work<Result<Vec<Finding>>> {
        let inner = Arc::clone(&self.inner);
        Box::pin(async move { inner.examine().await })
    }

    leasehold_core::without! {
        times_left, lifeline, gone_reason, explain_busy, name_warning, router, close_files
    }
}
