//! The table engine. It batches concurrent requests into one statement.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use futures_util::future::{OptionFuture, try_join3};
use leasehold_core::claim::{Leave, Manner, Refresh, WAITING_TTL_MAX};
use leasehold_core::engine::{
    Alarms, ClockKind, Durability, Engine, EngineInfo, Hints, Left, ListingHandle, Page, Query, Reach, Reply,
    Standing, Swap, TokensRise, Validity, Wakeups,
};
use leasehold_core::examine::Finding;
use leasehold_core::job::JobStore;
use leasehold_core::kit::Work;
use leasehold_core::kit::batcher::Batcher;
use leasehold_core::kit::detach::DetachOnDrop;
use leasehold_core::kit::hedge::shortest_ttl;
use leasehold_core::kit::releases::Releases;
use leasehold_core::kit::sql_table::fast_paths::FastPaths;
use leasehold_core::kit::sql_table::{Answer, Renewals, Request, Sweeper, Waiting, left, monitor};
use leasehold_core::{Batch, Claim, ClaimRef, Env, Moment, Name, Result};
use tokio::sync::{mpsc, watch};

use crate::config::Config;
use crate::connection::pool::{LANES, Pool};
use crate::connection::{Context, Session, checks, external_pooler};
use crate::queue::batch::{self, RowWait};
use crate::queue::waiters::{Listen, Waiters};
use crate::queue::{self, Inner};
use crate::records::jobs::Jobs;
use crate::records::setting;
use crate::{doctor, listing};

/// The maximum number of claims in one request, and roughly the maximum in one transaction.
const BATCH_MAX: usize = 1024;

/// A slow renewal is hedged: it is sent again on a new connection. For a waiter, that is postponed until the server has not
/// replied for the waiter's TTL divided by this number.
const SILENCE_DIVISOR: u32 = 8;

static INFO: LazyLock<EngineInfo> = LazyLock::new(|| {
    let mut info = EngineInfo::least("postgres");
    info.reach = Reach::Network;
    info.durability = Durability::SingleNode;
    info.clock = ClockKind::ServerWall;
    info.wakeups = Wakeups::Push;
    info.validity = Validity::Estimated;
    info.ttl_min = Duration::from_millis(100);
    info.batch_max = BATCH_MAX;
    // Let many claims of one client join at once. A local handoff needs a successor that has already joined, and many
    // handoffs can happen during one round trip.
    info.window = 128;
    info.shared = true;
    info.at_least = true;
    info.reservation_max = leasehold_core::claim::RESERVATION_MAX;
    info.portable_claims = true;
    info.tokens_rise = TokensRise::ClockAhead;
    info
});

/// The engine's capabilities and guarantees, independent of any server.
pub fn info() -> &'static EngineInfo {
    &INFO
}

/// Locks in a PostgreSQL database.
pub struct Postgres {
    inner: Arc<Inner>,
    /// Two batchers for each lane: the second for leaves, and the first for all other requests. Both use the lane's
    /// connection, so a release is sent without waiting for the reply to an earlier join.
    batchers: [[Batcher<Request, Answer>; 2]; LANES],
    /// Retries the requests that found their rows locked, so that the lanes can meanwhile serve other requests.
    waiting: Arc<Waiting>,
    /// The releases in flight. A join of the same lock waits for them, because it uses another batcher and could overtake
    /// them.
    releases: Releases,
    renewals: Arc<Renewals>,
    sweeper: Sweeper,
    single_reads: Batcher<Name, Result<Page>>,
    info: EngineInfo,
}

impl fmt::Debug for Postgres {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Postgres").field("database", &self.inner.context.address).finish_non_exhaustive()
    }
}

impl Postgres {
    /// Connects, and creates the tables if they are missing.
    ///
    /// # Errors
    /// [`InvalidInput`](leasehold_core::ErrorKind::InvalidInput) if the database does not exist or the TLS settings do not fit the server;
    /// [`Denied`](leasehold_core::ErrorKind::Denied) for a wrong password or a missing privilege;
    /// [`Corrupt`](leasehold_core::ErrorKind::Corrupt) for tables with an incompatible definition,
    /// which are not changed; [`Unsupported`](leasehold_core::ErrorKind::Unsupported) for tables of a later release;
    /// [`Unavailable`](leasehold_core::ErrorKind::Unavailable) if the database does not answer or is read-only.
    ///
    /// # Panics
    /// Outside of a tokio runtime, or in one without its I/O driver.
    ///
    /// # Cancel safety
    /// Dropping the future closes its connections. The tables may have been created.
    pub async fn open(config: Config, env: Env) -> Result<Self> {
        let random = (env.rng.next() >> 64) as u64;
        let context = Context::new(config, env, format!("leasehold_{random:016x}"))?;
        let began = context.env.now();
        let mut first = context.connect().await.map_err(|e| context.config.with_warnings(e))?;
        // The mode for a transaction pooler works behind any pooler, so detection is not worth a whole timeout.
        let now = context.env.now();
        let until = now + now.since(began) * 2 + context.config.timeout / 2;
        let pooled = external_pooler::detect(&context, &mut first, until).await?;
        external_pooler::check_assumption(&context, &first).await?;
        let first = Arc::new(Session::set_up(first, &context, pooled, None).await?);
        let can_listen = context.config.listen && !pooled;
        let mut info = INFO.clone();
        if !can_listen {
            info.wakeups = Wakeups::Poll;
        }
        let (watcher, changed) = mpsc::channel(1);
        let inner = Arc::new(Inner {
            pool: Pool::new(&context, pooled, Arc::clone(&first)),
            pooled,
            can_listen,
            waiters: Mutex::new(Waiters::new(if can_listen { Listen::NearTheHead } else { Listen::Never })),
            watcher,
            listing_is_slow: AtomicBool::new(false),
            fast_paths: FastPaths::new(context.env.clone()),
            skipped_at: AtomicU64::new(0),
            last_notify: Mutex::new(watch::channel(()).1),
            context: context.clone(),
        });
        context.runtime.spawn(queue::watcher::run(Arc::downgrade(&inner), changed));
        let ((), (durability, findings), sweeper) = try_join3(
            first.prepare(&context, pooled),
            context.step(checks::of_tables(&context, &first.connection.client, pooled)),
            async { Ok(Sweeper::start(&inner, context.env.clone()).await) },
        )
        .await?;
        info.durability = durability;
        info.warn(findings);
        let worker = inner.clone();
        let batcher = move |row_wait| {
            let (worker, context) = (worker.clone(), worker.context.clone());
            Batcher::new(
                BATCH_MAX,
                move |requests: Vec<Request>| {
                    let inner = worker.clone();
                    Box::pin(async move { batch::run(&inner, row_wait, requests).await })
                },
                move |rest| drop(context.runtime.spawn(rest)),
            )
        };
        let batchers = std::array::from_fn(|lane| [(); 2].map(|()| batcher(RowWait::Once(lane))));
        let waiting =
            Waiting::new(batcher(RowWait::Retry), inner.context.env.clone(), inner.context.runtime.clone());
        let shared = inner.clone();
        let reconnect = move || -> Work<bool> {
            let inner = shared.clone();
            Box::pin(async move {
                let is_new = inner.pool.reconnect().await;
                inner.wake_watcher();
                is_new
            })
        };
        let renewals = Renewals::new(move || batcher(RowWait::Retry), reconnect, context.env.clone());
        Ok(Self {
            single_reads: listing::single_reads(inner.clone()),
            inner,
            batchers,
            waiting: Arc::new(waiting),
            renewals,
            releases: Releases::default(),
            sweeper,
            info,
        })
    }

    /// Chooses the batcher for a request. All requests for one lock use the same lane, because in different lanes they would
    /// wait for each other's row lock. The exception is renewals in a long queue, which use the other lane: they do not keep
    /// the row locked, and they would delay that lock's handoffs.
    fn batcher(&self, request: &Request) -> &Batcher<Request, Answer> {
        let is_refresh = matches!(request, Request::Refresh(_));
        let lane = request
            .name()
            .map_or(0, |name| lane_of(name) ^ usize::from(is_refresh && self.inner.waiters().is_long(name)));
        &self.batchers[lane][usize::from(matches!(request, Request::Leave(_)))]
    }

    fn submit(&self, request: Request) -> DetachOnDrop<Batch<Result<Standing>>> {
        let size = request.size();
        self.sweeper.record_use();
        self.waiting.for_all_of(self.batcher(&request).submit(request, size))
    }

    /// Submits the join or try of `claims`, after this engine's earlier releases of the lock, and not before a pause that is due.
    fn submit_join(&self, claims: &[Claim], request: Request) -> Reply<Standing> {
        let released = match claims {
            [claim] => self.releases.before(claim, &self.inner.context.env),
            _ => None,
        };
        let checked = monitor::before_join(&self.inner);
        if released.is_none() && checked.is_none() {
            return monitor::join(&self.inner, claims, self.submit(request));
        }
        let (batcher, waiting, size) = (self.batcher(&request).clone(), self.waiting.clone(), request.size());
        monitor::join(&self.inner, claims, async move {
            OptionFuture::from(released).await;
            OptionFuture::from(checked).await;
            waiting.for_all_of(batcher.submit(request, size)).await
        })
    }

    fn submit_refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        let mut first = self.submit(Request::Refresh(claims.into()));
        if claims.iter().any(|one| self.inner.waiters().joined_at(&one.claim.name, one.claim.id).is_none()) {
            return self.renewals.reply(claims, first);
        }
        // All these claims are waiters, so postpone the hedge for as long as the server keeps replying. Under high
        // contention every waiter's renewal is slow, and hedges would make that worse, because each new session plans its
        // statements while it has the row locked.
        let (inner, renewals, claims) = (self.inner.clone(), self.renewals.clone(), claims.to_vec());
        Reply::later(async move {
            let (env, silence) =
                (&inner.context.env, shortest_ttl(&claims).min(WAITING_TTL_MAX) / SILENCE_DIVISOR);
            let mut until = env.now() + silence;
            while env.now() < until {
                if let Some(standings) = env.clock.in_time(until, &mut first).await {
                    return standings;
                }
                until = Moment::from_nanos(inner.skipped_at.load(Ordering::Relaxed)) + silence;
            }
            renewals.reply(&claims, first).await
        })
    }
}

/// The lane of a lock, from the FNV-1a hash of its name.
fn lane_of(name: &Name) -> usize {
    let mix = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    name.as_str().bytes().fold(0x811c_9dc5, mix) as usize % LANES
}

impl Engine for Postgres {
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
        monitor::refresh(&self.inner, claims, || self.submit_refresh(claims))
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        self.inner.context.monitor.leaving(claims);
        let (before, answer) = (self.inner.last_notify().clone(), self.submit(Request::Leave(claims.into())));
        let mut releases = Batch::new();
        for Leave { claim, manner } in claims {
            match manner {
                Manner::Release if self.inner.context.hand_off_locally(claim.id) => {}
                Manner::Release => releases.push(self.releases.begin(claim)),
                // A release may follow, and a late `join` may have queued the claim again by then.
                Manner::Evict => self.inner.context.handoff.gone(claim.id),
                Manner::Revoke => {}
            }
        }
        let inner = self.inner.clone();
        Reply::later(async move {
            let answers = answer.await;
            drop(releases);
            inner.await_notifications(before).await;
            left(answers)
        })
    }

    fn watch(&self, claim: &ClaimRef) -> Hints {
        self.inner.watch(claim)
    }

    fn inspect(&self, query: Query, handle: Option<&ListingHandle>) -> Work<Result<Page>> {
        if let Some(name) = query.first() {
            return Box::pin(self.single_reads.submit(name, 1));
        }
        let (inner, handle) = (self.inner.clone(), handle.cloned());
        Box::pin(async move { listing::page(&inner, &query, handle.as_ref()).await })
    }

    fn setting(&self, change: Option<Swap>) -> Work<Result<Option<String>>> {
        let inner = self.inner.clone();
        Box::pin(async move { setting::swap(&inner, change.as_ref()).await })
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        Some(Arc::new(Jobs { inner: self.inner.clone(), durability: self.info.durability }))
    }

    fn examine(&self) -> Work<Result<Vec<Finding>>> {
        let inner = self.inner.clone();
        Box::pin(async move { doctor::tables(&inner).await })
    }

    fn alarms(&self) -> Alarms {
        self.inner.context.monitor.alarms()
    }

    leasehold_core::without! {
        times_left, lifeline, gone_reason, explain_busy, name_warning, router, close_files
    }
}
