#![doc = include_str!("docs.md")]

// - `server` implements the `Server` trait of `kit::session_lock`, and `connection` is one session on that server.
// - `monitor` sends heartbeats on idle sessions, and `keys` maps lock names to the names that `GET_LOCK` receives.
// - `config` has the options, `doctor` examines the server, and `listing` lists the holders.
mod config;
mod connection;
mod doctor;
mod keys;
mod listing;
mod monitor;
mod server;

use std::fmt;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use leasehold_core::claim::{Leave, Refresh};
use leasehold_core::engine::Left;
use leasehold_core::engine::{
    Alarms, ClockKind, Durability, Engine, EngineInfo, Hints, ListingHandle, Page, Query, Reach, Reply,
    Standing, TokensRise, Validity, Wakeups,
};
use leasehold_core::examine::Finding;
use leasehold_core::kit::Work;
use leasehold_core::kit::listing::kept_page;
use leasehold_core::kit::session_lock::SessionDriver;
use leasehold_core::kit::sql_table::fast_paths::FastPaths;
use leasehold_core::{Claim, ClaimRef, Env, Error, Name, Result};
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

pub use config::Config;
use server::GetLockServer;

use crate::config::refuse;
use crate::connection::endpoint::Endpoint;
use crate::connection::guarantees;

static INFO: LazyLock<EngineInfo> = LazyLock::new(|| {
    let mut info = EngineInfo::least("mysql+getlock");
    info.reach = Reach::Network;
    info.durability = Durability::Volatile;
    info.clock = ClockKind::Session;
    info.wakeups = Wakeups::Push;
    info.validity = Validity::Estimated;
    info.ttl_min = Duration::from_millis(100);
    info.batch_max = 1024;
    info.shared_fate = true;
    info.own_queues = true;
    info.notices_death = true;
    info.tokens_rise = TokensRise::ClockAhead;
    info
});

/// The capabilities and guarantees of this engine that do not depend on the server.
pub fn info() -> &'static EngineInfo {
    &INFO
}

/// Locks taken with `GET_LOCK` on a MySQL or MariaDB server.
pub struct GetLock {
    driver: SessionDriver<GetLockServer>,
    monitor: AbortHandle,
    /// The findings about the URL.
    url: Vec<Finding>,
    info: EngineInfo,
}

impl Drop for GetLock {
    fn drop(&mut self) {
        self.monitor.abort();
    }
}

impl fmt::Debug for GetLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let server = &self.driver.sessions().server().name;
        f.debug_struct("GetLock").field("server", server).finish_non_exhaustive()
    }
}

impl GetLock {
    /// Connects to the server.
    ///
    /// # Errors
    /// As [`MySql::open`](crate::MySql::open), except for the errors about tables.
    /// [`Unsupported`](leasehold_core::ErrorKind::Unsupported) for a server older than MySQL 5.7.5 or MariaDB 10.0.2, a server whose
    /// clock was outside 2026 to 2042 when it started, or a cluster with several primaries.
    ///
    /// # Panics
    /// Outside of a tokio runtime, or in one without its I/O driver.
    ///
    /// # Cancel safety
    /// Dropping the future closes its connections.
    pub async fn open(config: Config, env: Env) -> Result<Self> {
        let Config { server: config, waiters } = config;
        let [endpoint] = <[_; 1]>::try_from(Endpoint::all(&config)?).map_err(|_| {
            refuse("`GET_LOCK` locks exist on one server only; name the one server that all clients use")
        })?;
        let server = GetLockServer {
            name: config.address(),
            endpoint: Arc::new(endpoint),
            timeout: config.timeout,
            fast_paths: Arc::new(FastPaths::new(env.clone())),
            env,
            runtime: Handle::current(),
            at_limit: Arc::default(),
        };
        let driver = SessionDriver::start(server, waiters).await?;
        let mut info = INFO.clone();
        let mut findings =
            driver.sessions().all().first().map(|main| main.findings().to_vec()).unwrap_or_default();
        let url =
            guarantees::of_url(&config.warnings, std::slice::from_ref(&driver.sessions().server().endpoint));
        findings.extend(url.iter().cloned());
        info.warn(findings);
        let monitor = Handle::current().spawn(monitor::run(Arc::downgrade(driver.sessions()))).abort_handle();
        Ok(Self { driver, monitor, url, info })
    }
}

impl Engine for GetLock {
    fn info(&self) -> &EngineInfo {
        &self.info
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.driver.join(claims)
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.driver.try_claim(claims)
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        self.driver.refresh(claims)
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        self.driver.leave(claims)
    }

    fn watch(&self, claim: &ClaimRef) -> Hints {
        self.driver.watch(claim)
    }

    fn inspect(&self, query: Query, handle: Option<&ListingHandle>) -> Work<Result<Page>> {
        let (sessions, handle) = (Arc::clone(self.driver.sessions()), handle.cloned());
        Box::pin(async move {
            kept_page(handle.as_ref(), &sessions, query, |query| listing::page(&sessions, query)).await
        })
    }

    fn name_warning(&self, name: &Name) -> Option<Finding> {
        keys::Key::name_warning(name.as_str())
    }

    fn examine(&self) -> Work<Result<Vec<Finding>>> {
        let (server, url) = (self.driver.sessions().server().clone(), self.url.clone());
        Box::pin(async move { Ok([doctor::examine(&server).await?, url].concat()) })
    }

    fn alarms(&self) -> Alarms {
        self.driver.alarms()
    }

    fn gone_reason(&self, claim: &ClaimRef) -> Option<Error> {
        self.driver.gone_reason(claim)
    }

    leasehold_core::without!(times_left, lifeline, explain_busy, router, setting, jobs, close_files);
}
