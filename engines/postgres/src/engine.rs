//! The table engine. It batches concurrent requests into one statement.

use std::fmt;
use std::os::fd::BorrowedFd;
use std::pin::{Pin, pin};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use leasehold_core::claim::{Leave, Manner, Refresh};
use leasehold_core::engine::{
    Alarms, ClockKind, Durability, Engine, EngineInfo, Hints, Page, Query, Reach, Reply, Standing, Swap,
    TokensRise, Validity, Wakeups, no_alarms,
};
use leasehold_core::examine::Finding;
use leasehold_core::job::JobStore;
use leasehold_core::kit::Work;
use leasehold_core::kit::batcher::Batcher;
use leasehold_core::kit::detach::DetachOnDrop;
use leasehold_core::kit::releases::Releases;
use leasehold_core::kit::sql_table::{Answer, Op, Renewals, Waiting};
use leasehold_core::{Batch, Claim, ClaimRef, Env, Name, Result};
use tokio::sync::watch;
use tokio_postgres::SimpleQueryMessage;

use crate::batch::{self, RowWait};
use crate::config::Config;
use crate::connection::{Connection, ConnectionSlot, Context, Session};
use crate::jobs::Jobs;
use crate::{error, examine, guarantees, inspect, schema, setting};

/// How many connections do what is asked: while the database works for one, this process works for the other.
pub(crate) const SLOTS: usize = 2;
/// The most claims in one request, and about the most in one transaction.
const BATCH_MAX: usize = 1024;

static INFO: LazyLock<EngineInfo> = LazyLock::new(|| {
    let mut info = EngineInfo::least("postgres");
    info.reach = Reach::Network;
    info.durability = Durability::SingleNode;
    info.clock = ClockKind::ServerWall;
    info.wakeups = Wakeups::Push;
    info.validity = Validity::Estimated;
    info.ttl_min = Duration::from_millis(100);
    info.batch_max = BATCH_MAX;
    // A local handoff needs successors that have already joined, and many of them to cover a round trip.
    info.window = 128;
    info.shared = true;
    info.at_least = true;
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
    /// Two for each connection slot, of which one is for leaves. What the two send goes over one connection, one behind the other: a
    /// release need not wait for the answer to a join that came before it.
    batchers: [[Batcher<Op, Answer>; 2]; SLOTS],
    /// What finds its rows in somebody else's hand comes here, for all else goes on meanwhile.
    waiting: Arc<Waiting>,
    /// Joins are gathered apart from these, and might be sent first.
    releases: Releases,
    renewals: Arc<Renewals>,
    info: EngineInfo,
}

impl fmt::Debug for Postgres {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Postgres").field("database", &self.inner.context.address).finish_non_exhaustive()
    }
}

pub(crate) struct Inner {
    pub(crate) context: Arc<Context>,
    /// Where nothing waits for anybody for more than a moment.
    pub(crate) slots: [ConnectionSlot; SLOTS],
    /// Waits for row locks, and repeats overdue renewals. Opened on demand, like the next one.
    pub(crate) patient: ConnectionSlot,
    /// Where hand-overs are heard, and onlookers look.
    pub(crate) side: ConnectionSlot,
    /// Whether a transaction pooler is in between.
    pub(crate) pooled: bool,
    /// Whether hand-overs can be heard.
    pub(crate) hears: bool,
    /// Whether they are.
    pub(crate) listening: AtomicBool,
    /// Closed once the last `NOTIFY` is over, and with it all before.
    pub(crate) notice: Mutex<watch::Receiver<()>>,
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
        let first = context.connect().await.map_err(|e| context.config.with_warnings(e))?;
        // A limit of connections that leaves no room for another is no reason not to use the one.
        let second = match context.connect_beside(&first).await {
            Err(e) if error::is_full(&e) => None,
            second => Some(second?),
        };
        let pooled = match &second {
            Some(second) => share_a_session(&context, &first, second).await?,
            None => false,
        };
        let first = Session::on(first, &context, pooled, None).await?;
        // Should it fail, the next one who connects does it.
        drop(context.in_time(schema::clean(&context, &first.connection.client)).await);
        let second = match second {
            Some(second) => {
                Some(Arc::new(Session::on(second, &context, pooled, Some(first.checked.clone())).await?))
            }
            None => None,
        };
        let hears = context.config.listen && !pooled;
        let mut info = INFO.clone();
        if !hears {
            info.wakeups = Wakeups::Poll;
        }
        let (durability, findings) =
            context.step(guarantees::of_tables(&context, &first.connection.client, pooled)).await?;
        (info.durability, info.warnings) = (durability, Finding::warnings(&findings));
        let inner = Arc::new(Inner {
            slots: [Some(Arc::new(first)), second]
                .map(|session| ConnectionSlot::new(context.clone(), pooled, session)),
            patient: ConnectionSlot::new(context.clone(), pooled, None),
            side: ConnectionSlot::new(context.clone(), pooled, None),
            pooled,
            hears,
            listening: AtomicBool::new(false),
            notice: Mutex::new(watch::channel(()).1),
            context: context.clone(),
        });
        let worker = inner.clone();
        let batcher = move |patience| {
            let (worker, context) = (worker.clone(), worker.context.clone());
            Batcher::new(
                BATCH_MAX,
                move |ops: Vec<Op>| {
                    let inner = worker.clone();
                    Box::pin(async move { batch::run(&inner, patience, ops).await })
                },
                move |rest| drop(context.runtime.spawn(rest)),
            )
        };
        let batchers = std::array::from_fn(|slot| [(); 2].map(|()| batcher(RowWait::None(slot))));
        let waiting =
            Waiting::new(batcher(RowWait::Some), inner.context.env.clone(), inner.context.runtime.clone());
        let shared = inner.clone();
        let reconnect = move || -> Work<bool> {
            let inner = shared.clone();
            // Checking the database again would wait for the disk, behind every other client that reconnects. A request
            // notices a changed database by itself.
            let open = inner.slots.iter().chain([&inner.patient]).find_map(ConnectionSlot::open);
            let checked = open.map(|session| session.checked.clone());
            Box::pin(async move { inner.patient.reconnect(checked).await.is_ok() })
        };
        let renewals = Renewals::new(move || batcher(RowWait::Some), reconnect, context.env.clone());
        Ok(Self {
            inner,
            batchers,
            waiting: Arc::new(waiting),
            renewals,
            releases: Releases::default(),
            info,
        })
    }

    /// What is asked of one name goes one way: on two it would find the row in its own other hand.
    fn batcher(&self, op: &Op) -> &Batcher<Op, Answer> {
        &self.batchers[op.name().map_or(0, slot_of)][usize::from(matches!(op, Op::Leave(_)))]
    }

    fn submit(&self, op: Op) -> DetachOnDrop<Batch<Result<Standing>>> {
        let size = op.size();
        self.waiting.for_all_of(self.batcher(&op).submit(op, size))
    }
}

/// By the bytes of the name, as in FNV-1a.
fn slot_of(name: &Name) -> usize {
    let mix = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    name.as_str().bytes().fold(0x811c_9dc5, mix) as usize % SLOTS
}

/// How long one connection is waited for while another is in a transaction.
const MEANWHILE: Duration = Duration::from_millis(300);

/// Whether two open connections are not a session of the database each: so a pooler is in between that hands it out by
/// transactions, and what is set, prepared or listened to in it may be another's.
pub(crate) async fn share_a_session(context: &Context, one: &Connection, two: &Connection) -> Result<bool> {
    let asked = error::despite_timeout(|| async {
        let shared = meet(context, one, two).await;
        if shared.is_err() {
            // What has been cancelled half-way may have left a transaction open.
            for connection in [one, two] {
                drop(error::despite_timeout(|| connection.client.batch_execute("ROLLBACK")).await);
            }
        }
        shared
    });
    context.step(asked).await
}

async fn meet(
    context: &Context,
    one: &Connection,
    two: &Connection,
) -> std::result::Result<bool, tokio_postgres::Error> {
    let mut before = None;
    // Of several that are free a pooler gives out the one that was used last, or the one that was not used for longest. So each
    // of the two is in a transaction while the other asks, and one of them twice.
    for swapped in [false, false, true] {
        let (inside, meanwhile) = if swapped { (two, one) } else { (one, two) };
        let first =
            match session_of(inside, "BEGIN; SET LOCAL idle_in_transaction_session_timeout = 0; ").await {
                // One that hands it out by statements has no transactions.
                Err(e) if !error::is_of_the_server(&e) => return Ok(true),
                first => first?,
            };
        let mut second = pin!(session_of(meanwhile, ""));
        // Of a pool that has no other session free it will not be answered before the transaction ends.
        let early = context.env.clock.in_time(context.env.now() + MEANWHILE, &mut second).await;
        inside.client.batch_execute("COMMIT").await?;
        let second = match early {
            Some(answer) => answer?,
            None => second.await?,
        };
        let sessions = if swapped { (second, first) } else { (first, second) };
        if sessions.0 == sessions.1 || *before.get_or_insert_with(|| sessions.clone()) != sessions {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The session in which this begins, in one request.
async fn session_of(
    connection: &Connection,
    begin: &str,
) -> std::result::Result<Option<String>, tokio_postgres::Error> {
    let said = connection.client.simple_query(&format!("{begin}SELECT pg_backend_pid()")).await?;
    Ok(said.iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.get(0).map(Into::into),
        _ => None,
    }))
}

impl Engine for Postgres {
    fn info(&self) -> &EngineInfo {
        &self.info
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        let op = Op::Join(claims.into());
        if let [claim] = claims
            && let Some(released) = self.releases.before(claim, &self.inner.context.env)
        {
            let (batcher, waiting) = (self.batcher(&op).clone(), self.waiting.clone());
            return Reply::later(async move {
                released.await;
                waiting.for_all_of(batcher.submit(op, 1)).await
            });
        }
        Reply::later(self.submit(op))
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        self.renewals.reply(claims, self.submit(Op::Refresh(claims.into())))
    }

    fn leave(&self, claims: &[Leave]) -> Reply<()> {
        let (before, answer) = (self.inner.notice().clone(), self.submit(Op::Leave(claims.into())));
        let mut releases = Batch::new();
        for ask in claims.iter().filter(|ask| ask.manner == Manner::Release) {
            if !self.inner.context.pass_on(ask.claim.id) {
                releases.push(self.releases.begin(&ask.claim));
            }
        }
        let inner = self.inner.clone();
        Reply::later(async move {
            let answers = answer.await;
            drop(releases);
            inner.notified_since(before).await;
            answers.into_iter().map(|left| left.map(drop)).collect()
        })
    }

    fn watch(&self, claim: &ClaimRef) -> Hints {
        self.inner.watch(claim)
    }

    fn inspect(&self, query: Query) -> Pin<Box<dyn Future<Output = Result<Page>> + Send>> {
        let inner = self.inner.clone();
        Box::pin(async move { inspect::page(&inner, &query).await })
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
        Box::pin(async move { examine::tables(&inner).await })
    }

    fn alarms(&self) -> Alarms {
        no_alarms()
    }

    fn lifeline(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}
