//! The public engine and its `EngineInfo`.

use std::fmt;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use leasehold_core::ListingHandle;
use leasehold_core::claim::{Leave, Refresh};
use leasehold_core::engine::{
    ClockKind, Durability, Engine, EngineInfo, Hints, Left, Lifeline, Page, Query, Reach, Reply, Standing,
    Swap, TokensRise, Validity, Wakeups,
};
use leasehold_core::examine::Finding;
use leasehold_core::examine::Severity;
use leasehold_core::job::JobStore;
use leasehold_core::kit::Work;
use leasehold_core::kit::batcher::Batcher;
use leasehold_core::kit::thread::{self, Worker};
use leasehold_core::{Claim, ClaimRef, Env, Result};
use tokio::runtime::Handle;

use crate::config::Config;
use crate::queue::batch::{Op, Response};
use crate::queue::instance::{Inner, Mode};
use crate::queue::side_requests::SideRequests;
use crate::{doctor, listing, records};

/// The most claims in one request, and the approximate limit for one transaction.
const BATCH_MAX: usize = 1024;

static INFO: LazyLock<EngineInfo> = LazyLock::new(|| {
    let mut info = EngineInfo::least("sqlite");
    info.reach = Reach::Host;
    info.durability = Durability::SingleNode;
    info.clock = ClockKind::ServerBoot;
    info.wakeups = Wakeups::Push;
    info.validity = Validity::Proven;
    info.ttl_min = Duration::from_millis(100);
    info.batch_max = BATCH_MAX;
    info.shared = true;
    info.at_least = true;
    info.reservation_max = leasehold_core::claim::RESERVATION_MAX;
    info.portable_claims = true;
    info.raise = true;
    info.notices_death = true;
    info.tokens_rise = TokensRise::ClockAhead;
    info.warn([doctor::library()]);
    info
});

/// The engine's features and guarantees.
pub fn info() -> &'static EngineInfo {
    &INFO
}

/// The engine's features and guarantees in [service mode](Config::for_service).
pub fn service_info() -> EngineInfo {
    let mut info = INFO.clone();
    info.notices_death = false;
    info
}

/// Locks between the processes of one machine, kept in a SQLite file.
pub struct Sqlite {
    inner: Arc<Inner>,
    /// Combines concurrent requests into one transaction. Each request carries its own `Arc<Inner>`, and the batcher
    /// owns none. Otherwise the database could stay open after the engine is dropped, because a blocking thread may
    /// still hold the batcher as its waker.
    batcher: Batcher<(Arc<Inner>, Op), Response>,
    side_requests: Arc<SideRequests>,
    config: Config,
    info: EngineInfo,
}

impl fmt::Debug for Sqlite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sqlite").field("path", &self.inner.context.paths.path).finish_non_exhaustive()
    }
}

impl Sqlite {
    /// Opens or creates the database. Unless it is in [service mode](Config::for_service), releases the claims of
    /// processes that have died.
    ///
    /// # Errors
    /// - [`Denied`](leasehold_core::ErrorKind::Denied) if this user cannot use the file or its directory.
    /// - [`Unsupported`](leasehold_core::ErrorKind::Unsupported) on a file system that machines share, if another
    ///   machine uses the file, or if the file is of the other mode.
    /// - [`Corrupt`](leasehold_core::ErrorKind::Corrupt) if the file is damaged or is not a leasehold database. It is
    ///   left unchanged.
    /// - [`Unavailable`](leasehold_core::ErrorKind::Unavailable) if a service's file was deleted or replaced, or if no
    ///   thread can start.
    ///
    /// # Panics
    /// Outside of a tokio runtime, or in one without its I/O driver.
    ///
    /// # Cancel safety
    /// Dropping the future may leave an empty database behind.
    pub async fn open(config: Config, env: Env) -> Result<Self> {
        let (runtime, mut info) =
            (Handle::current(), if config.service { service_info() } else { INFO.clone() });
        let worker = Arc::new(Worker::start().map_err(|cause| thread::not_started("open", cause))?);
        let reader = config
            .service
            .then(Worker::start)
            .transpose()
            .map_err(|cause| thread::not_started("open", cause))?;
        let opening = {
            let (own, config) = (worker.clone(), config.clone());
            worker.run(move || Inner::open(&config, env, own))
        };
        let inner = Arc::new(opening.await?);
        let findings = doctor::at_open(&config, &inner.context.paths).into_iter();
        (info.warnings, info.findings) = Default::default();
        info.warn(findings.filter(|finding| finding.severity >= Severity::Warning));
        let batcher = Batcher::new(
            BATCH_MAX,
            |ops: Vec<(Arc<Inner>, Op)>| ops[0].0.clone().run(ops.into_iter().map(|(_, op)| op).collect()),
            move |rest| drop(runtime.spawn(rest)),
        );
        let side_requests = Arc::new(SideRequests::new(inner.clone(), reader));
        Ok(Self { inner, batcher, side_requests, config, info })
    }

    fn standings(&self, op: Op, size: usize) -> Reply<Standing> {
        let response = self.batcher.submit((self.inner.clone(), op), size);
        Reply::later(async move {
            match response.await {
                Response::Standings(standings) => standings,
                Response::Left(_) => unreachable!("a join or refresh is answered with standings"),
            }
        })
    }
}

impl Engine for Sqlite {
    fn info(&self) -> &EngineInfo {
        &self.info
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.standings(Op::Join(claims.into()), claims.len())
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.standings(Op::Try(claims.into()), claims.len())
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        self.standings(Op::Refresh(claims.into()), claims.len())
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        let response = self.batcher.submit((self.inner.clone(), Op::Leave(claims.into())), claims.len());
        Reply::later(async move {
            match response.await {
                Response::Left(left) => left,
                Response::Standings(_) => unreachable!("a leave is not answered with standings"),
            }
        })
    }

    fn watch(&self, claim: &ClaimRef) -> Hints {
        self.inner.inbox.watch(claim.id)
    }

    fn inspect(&self, query: Query, _: Option<&ListingHandle>) -> Work<Result<Page>> {
        self.side_requests.read(move |store, context| listing::page(store, context, &query))
    }

    fn setting(&self, change: Option<Swap>) -> Work<Result<Option<String>>> {
        self.side_requests.run(move |store, context| records::setting(store, context, change))
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        Some(self.side_requests.clone())
    }

    fn examine(&self) -> Work<Result<Vec<Finding>>> {
        let config = self.config.clone();
        self.side_requests.run(move |store, context| doctor::all(store, context, &config))
    }

    fn close_files(&self) -> Work<()> {
        self.inner.close()
    }

    fn lifeline(&self) -> Option<Lifeline<'_>> {
        match &self.inner.mode {
            Mode::Direct(own) => Some(own.lifeline()),
            Mode::Service(_) => None,
        }
    }

    leasehold_core::without!(times_left, alarms, gone_reason, explain_busy, name_warning, router);
}
