//! The public table engine, [`MySql`]. It batches concurrent requests, and runs each batch as one transaction if it can.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

use leasehold_core::ListingHandle;
use leasehold_core::claim::{Leave, Refresh};
use leasehold_core::engine::{
    Alarms, ClockKind, Durability, Engine, EngineInfo, Hints, Left, Page, Query, Reach, Reply, Standing,
    Swap, TokensRise, Validity, Wakeups,
};
use leasehold_core::examine::Finding;
use leasehold_core::job::JobStore;
use leasehold_core::kit::Work;
use leasehold_core::kit::batcher::Batcher;
use leasehold_core::kit::contended::Contended;
use leasehold_core::kit::detach::DetachOnDrop;
use leasehold_core::kit::inbox::Inbox;
use leasehold_core::kit::sql_table::fast_paths::FastPaths;
use leasehold_core::kit::sql_table::monitor::{self, Monitor};
use leasehold_core::kit::sql_table::{Answer, Renewals, Request, Stalls, Sweeper, Waiting, left};
use leasehold_core::warnings::Reporter;
use leasehold_core::{Batch, Claim, ClaimRef, Env, Name, Result};
use tokio::runtime::Handle;

use crate::config::Config;
use crate::connection::context::Context;
use crate::connection::endpoint::Endpoint;
use crate::connection::guarantees;
use crate::connection::pool::{Pool, Role};
use crate::queue::batch;
use crate::queue::state::{BATCH_MAX, Inner};
use crate::records::jobs::Jobs;
use crate::records::setting;
use crate::session::FastPath;
use crate::{doctor, listing};

static INFO: LazyLock<EngineInfo> = LazyLock::new(|| {
    let mut info = EngineInfo::least("mysql");
    info.reach = Reach::Network;
    info.durability = Durability::SingleNode;
    info.clock = ClockKind::ServerWall;
    info.wakeups = Wakeups::Push;
    info.validity = Validity::Estimated;
    info.ttl_min = Duration::from_millis(100);
    info.batch_max = BATCH_MAX;
    info.shared = true;
    info.at_least = true;
    info.reservation_max = leasehold_core::claim::RESERVATION_MAX;
    info.portable_claims = true;
    info.tokens_rise = TokensRise::ClockAhead;
    info
});

/// The capabilities and guarantees of this engine that do not depend on the server.
pub fn info() -> &'static EngineInfo {
    &INFO
}

/// Locks in a MySQL or MariaDB database.
pub struct MySql {
    inner: Arc<Inner>,
    batcher: Batcher<Request, Answer>,
    /// Retries requests whose rows are locked by another transaction, without delaying the others.
    waiting: Arc<Waiting>,
    /// Repeats an overdue renewal on a new connection, in case the main connection is dead.
    renewals: Arc<Renewals>,
    sweeper: Sweeper,
    single_reads: Batcher<Name, Result<Page>>,
    jobs: Arc<Jobs>,
    info: EngineInfo,
}

impl fmt::Debug for MySql {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MySql").field("database", &self.inner.context.address).finish_non_exhaustive()
    }
}

impl MySql {
    /// Connects, and creates the tables and procedures if they are missing.
    ///
    /// # Errors
    /// - [`InvalidInput`](leasehold_core::ErrorKind::InvalidInput): the database does not exist, or a certificate cannot be read or
    ///   verified.
    /// - [`Denied`](leasehold_core::ErrorKind::Denied): the password is wrong, or the user lacks a privilege.
    /// - [`Corrupt`](leasehold_core::ErrorKind::Corrupt): a table has an incompatible definition. It is not altered.
    /// - [`Unsupported`](leasehold_core::ErrorKind::Unsupported): the tables belong to a later release, or the server is too old
    ///   or has no stored procedures.
    /// - [`Unavailable`](leasehold_core::ErrorKind::Unavailable): the server does not respond, is a replica or is read-only.
    ///
    /// # Panics
    /// Outside of a tokio runtime, or in one without its I/O driver.
    ///
    /// # Cancel safety
    /// Dropping the future closes its connections. The tables may have been created.
    pub async fn open(config: Config, env: Env) -> Result<Self> {
        let context = Arc::new(Context {
            address: config.address(),
            servers: Endpoint::all(&config)?,
            inbox: Inbox::default(),
            stalls: Stalls::new(env.clone(), config.timeout),
            monitor: Monitor::new(env.clone(), Handle::current()),
            runtime: Handle::current(),
            instance_id: env.rng.next(),
            loss_report: OnceLock::new(),
            config,
            env,
        });
        let (conn, found) = context.connect().await?;
        context.loss_report.get_or_init(|| (Reporter::default(), found.schema.pause.clone()));
        let mut info = INFO.clone();
        let (durability, mut findings) = guarantees::check_server(&found.topology, context.servers.len());
        findings.extend(guarantees::of_url(&context.config.warnings, &context.servers));
        findings.extend(found.schema.pause);
        info.durability = durability;
        info.warn(findings);
        if !context.config.listen {
            info.wakeups = Wakeups::Poll;
        }
        let inner = Arc::new(Inner {
            pool: Pool::new(context.clone(), conn),
            notifications: Arc::default(),
            name_max: found.schema.name_max,
            fast_paths: FastPaths::new(context.env.clone()),
            has_fast_batches: found.schema.fast_path == Some(FastPath::Sequence),
            is_clustered: found.topology.is_cluster_node(),
            alone: AtomicBool::new(!found.schema.has_waiters),
            uses_shared_locks: found.schema.has_shared_mode && !found.topology.is_cluster_node(),
            crowded_until: AtomicU64::new(0),
            contended: Contended::default(),
            off_fast_path: Contended::default(),
            shortest_ttl: AtomicU64::new(u64::MAX),
            context: context.clone(),
        });
        let sweeper = Sweeper::start(&inner, context.env.clone()).await;
        let worker = inner.clone();
        let batcher = move |kind| {
            let (worker, context) = (worker.clone(), worker.context.clone());
            Batcher::new(
                BATCH_MAX,
                move |requests| batch::run(worker.clone(), kind, requests),
                move |rest| drop(context.runtime.spawn(rest)),
            )
        };
        let waiting = Waiting::new(batcher(Role::Second), context.env.clone(), context.runtime.clone());
        let (main, shared) = (batcher(Role::Main), inner.clone());
        let reconnect = move || -> Work<bool> {
            let inner = shared.clone();
            Box::pin(async move { inner.pool.reconnect().await.is_ok() })
        };
        let renewals = Renewals::new(move || batcher(Role::Second), reconnect, context.env.clone());
        let jobs = Arc::new(Jobs::new(inner.clone()));
        let single_reads = listing::single_reads(inner.clone());
        Ok(Self {
            batcher: main,
            waiting: Arc::new(waiting),
            renewals,
            sweeper,
            single_reads,
            jobs,
            inner,
            info,
        })
    }

    fn submit(&self, request: Request) -> DetachOnDrop<Batch<Result<Standing>>> {
        let size = self.inner.size_in_batch(&request);
        self.sweeper.record_use();
        self.waiting.for_all_of(self.batcher.submit(request, size))
    }

    /// Submits the join or try of `claims`, but not before a pause that is due.
    fn submit_join(&self, claims: &[Claim], request: Request) -> Reply<Standing> {
        let Some(checked) = monitor::before_join(&self.inner) else {
            return monitor::join(&self.inner, claims, self.submit(request));
        };
        let (batcher, waiting, size) =
            (self.batcher.clone(), self.waiting.clone(), self.inner.size_in_batch(&request));
        monitor::join(&self.inner, claims, async move {
            checked.await;
            waiting.for_all_of(batcher.submit(request, size)).await
        })
    }
}

impl Engine for MySql {
    fn info(&self) -> &EngineInfo {
        &self.info
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.submit_join(claims, Request::Join(claims.into()))
    }

    fn try_claim(&self, claims: &[Claim]) -> Reply<Standing> {
        self.submit_join(claims, Request::Try(claims.into()))
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        let send = || self.renewals.reply(claims, self.submit(Request::Refresh(claims.into())));
        monitor::refresh(&self.inner, claims, send)
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        self.inner.context.monitor.leaving(claims);
        let answer = self.submit(Request::Leave(claims.into()));
        Reply::later(async move { left(answer.await) })
    }

    fn watch(&self, claim: &ClaimRef) -> Hints {
        self.inner.watch(claim)
    }

    fn inspect(&self, query: Query, _: Option<&ListingHandle>) -> Work<Result<Page>> {
        if let Some(name) = query.first() {
            return Box::pin(self.single_reads.submit(name, 1));
        }
        let inner = self.inner.clone();
        Box::pin(async move { listing::page(&inner, &query).await })
    }

    fn setting(&self, change: Option<Swap>) -> Work<Result<Option<String>>> {
        let inner = self.inner.clone();
        Box::pin(async move { setting::swap(&inner, change.as_ref()).await })
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        Some(self.jobs.clone())
    }

    fn examine(&self) -> Work<Result<Vec<Finding>>> {
        let inner = self.inner.clone();
        Box::pin(async move { doctor::examine(&inner).await })
    }

    fn alarms(&self) -> Alarms {
        self.inner.context.monitor.alarms()
    }

    leasehold_core::without! {
        times_left, lifeline, gone_reason, explain_busy, name_warning, router, close_files
    }
}
