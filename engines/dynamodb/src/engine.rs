//! The engine: what is asked is sorted by lock, and each lock's part done on its own.

use std::fmt;
use std::os::fd::BorrowedFd;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures_util::{FutureExt, StreamExt, future, stream};
use leasehold_core::claim::{Leave, Refresh};
use leasehold_core::engine::{
    Alarms, Batch, ClockKind, Durability, Engine, EngineInfo, Hints, Page, Query, Reach, Reply, Standing,
    Swap, TokensRise, Validity, Wakeups, no_alarms,
};
use leasehold_core::examine::Finding;
use leasehold_core::kit::Work;
use leasehold_core::kit::inbox::Inbox;
use leasehold_core::{Claim, ClaimRef, Env, Error, ErrorKind, Name, Outcome, Result};
use tokio::runtime::Handle;

use crate::config::{Config, Layout};
use crate::connection::Http;
use crate::queue::{Command, Context};
use crate::queues::LockQueues;
use crate::schema::{Description, Replication};
use crate::wire::Table;
use crate::{error, examine, inspect, schema, setting, size};

/// The most claims in one request.
const BATCH_MAX: usize = 256;
/// No lock is held for longer without a renewal.
const TTL_MAX: Duration = Duration::from_secs(24 * 3600);
/// What has not been used for so long is not held, by clocks that are not more than a day apart.
pub(crate) const FORGET_MIN: Duration = Duration::from_secs(2 * 24 * 3600);

static INFO: LazyLock<EngineInfo> = LazyLock::new(|| {
    let mut info = EngineInfo::least("dynamodb");
    info.reach = Reach::Network;
    info.durability = Durability::Consensus;
    info.clock = ClockKind::Observed;
    info.wakeups = Wakeups::Poll;
    info.validity = Validity::Proven;
    // One slow request is not the end of a lock.
    info.ttl_min = Duration::from_millis(500);
    info.ttl_max = TTL_MAX;
    info.batch_max = BATCH_MAX;
    info.shared = true;
    info.at_least = true;
    info.raise = true;
    info.tokens_rise = TokensRise::WithData;
    info.keeps_records = true;
    info.scans_are_billed = true;
    info
});

/// The engine's features and guarantees, before the table is known.
pub fn info() -> &'static EngineInfo {
    &INFO
}

/// The same for one table.
fn info_of(config: &Config, replication: &Replication) -> EngineInfo {
    let mut info = INFO.clone();
    if matches!(replication, Replication::Eventual) {
        (info.durability, info.validity) = (Durability::AsyncReplicated, Validity::Estimated);
    }
    if config.takeover_margin.is_some() {
        info.validity = Validity::Estimated;
    }
    if config.layout == Layout::Aws {
        info.tokens_rise = TokensRise::ClockAhead;
    }
    info
}

/// Locks in a DynamoDB table.
pub struct DynamoDb {
    inner: Arc<Inner>,
    config: Arc<Config>,
    runtime: Handle,
    info: EngineInfo,
}

#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) context: Context,
    pub(crate) queues: LockQueues,
}

impl fmt::Debug for DynamoDb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DynamoDb").field("table", &self.inner.context.table.name).finish_non_exhaustive()
    }
}

impl DynamoDb {
    /// Checks the table and opens the engine.
    ///
    /// # Errors
    /// [`InvalidInput`](ErrorKind::InvalidInput) if the table is missing or has other keys;
    /// [`Denied`](ErrorKind::Denied) without credentials or permission;
    /// [`Unavailable`](ErrorKind::Unavailable) if DynamoDB does not answer;
    /// [`Unsupported`](ErrorKind::Unsupported) with `takeover_margin` if its responses have no `Date` header.
    ///
    /// # Panics
    /// Outside of a tokio runtime, or in one without its I/O driver.
    ///
    /// # Cancel safety
    /// If the future is dropped, no connection stays open.
    pub async fn open(config: Config, env: Env) -> Result<Self> {
        let http = Http::new(&config, env.clone())?;
        let table = schema::check_or_probe(&http, &config).await?;
        if config.takeover_margin.is_some() && http.server_clock().is_none() {
            return Err(error::no_date());
        }
        let mut info = info_of(&config, &table.replication);
        info.warnings = Finding::warnings(&examine::at_open(&http, &config, &table));
        let Description { hash, range, .. } = table;
        let name = http.endpoint.table_name(&config);
        let context = Context {
            http,
            table: Table { name, hash, range, layout: config.layout, forget: config.forget },
            inbox: Inbox::default(),
            poll: config.poll,
            takeover_margin: config.takeover_margin,
            env,
        };
        let inner = Arc::new(Inner { context, queues: LockQueues::default() });
        Ok(Self { inner, config: Arc::new(config), runtime: Handle::current(), info })
    }

    /// Begins at once, in the caller's own poll, so that what concerns one lock is done in the order in which it was
    /// asked; and goes on whether or not somebody waits for the answer.
    fn start<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> Started<T> {
        let _runtime = self.runtime.enter();
        let mut work = Box::pin(work);
        match work.as_mut().now_or_never() {
            Some(done) => future::Either::Left(future::ready(Ok(done))),
            None => future::Either::Right(self.runtime.spawn(work)),
        }
    }

    /// Refuses a claim that no item has room for.
    fn check(&self, ask: &Command) -> Result<()> {
        match ask {
            Command::Join(claim)
                if !size::fits(self.inner.context.table.layout, &claim.name, [&claim.meta]) =>
            {
                Err(error::too_large(claim.meta.owner.len()))
            }
            _ => Ok(()),
        }
    }

    /// One answer an item, in their order.
    fn ask<T: Send + 'static>(&self, asks: Vec<Command>, convert: fn(Standing) -> T) -> Reply<T> {
        let mut answers: Vec<Option<Result<T>>> =
            asks.iter().map(|ask| self.check(ask).err().map(Err)).collect();
        let asks = asks.into_iter().enumerate().filter(|(index, _)| answers[*index].is_none()).collect();
        let now = self.inner.context.env.now();
        let parts: Vec<_> = by_lock(asks)
            .into_iter()
            .map(|(indexes, asks)| {
                let inner = self.inner.clone();
                let queue = inner.queues.of(asks[0].name(), now);
                let work = self.start(async move { queue.change(&inner.context, asks).await });
                async move { (indexes, work.await) }
            })
            .collect();
        Reply::later(async move {
            for (indexes, done) in future::join_all(parts).await {
                let done = match done {
                    Ok(done) => done,
                    Err(ended) => {
                        Err(ended.try_into_panic().map_or_else(shut_down, |p| std::panic::resume_unwind(p)))
                    }
                };
                match done {
                    Ok(standings) => {
                        for (index, standing) in indexes.into_iter().zip(standings) {
                            answers[index] = Some(Ok(convert(standing)));
                        }
                    }
                    Err(error) => {
                        for index in indexes {
                            answers[index] = Some(Err(error.clone()));
                        }
                    }
                }
            }
            answers
                .into_iter()
                .map(|answer| answer.expect("each item has a lock, and each lock an answer"))
                .collect::<Batch<_>>()
        })
    }
}

type Started<T> =
    future::Either<future::Ready<std::result::Result<T, tokio::task::JoinError>>, tokio::task::JoinHandle<T>>;

/// What concerns each lock, and which items these are.
fn by_lock(mut asks: Vec<(usize, Command)>) -> Vec<(Vec<usize>, Vec<Command>)> {
    // Stable: in order within one lock.
    asks.sort_by(|(_, a), (_, b)| a.name().cmp(b.name()));
    let mut parts: Vec<(Vec<usize>, Vec<Command>)> = Vec::new();
    for (index, ask) in asks {
        match parts.last_mut() {
            Some((indexes, part)) if part[0].name() == ask.name() => {
                indexes.push(index);
                part.push(ask);
            }
            _ => parts.push((vec![index], vec![ask])),
        }
    }
    parts
}

fn shut_down(_: tokio::task::JoinError) -> Error {
    Error::new(ErrorKind::Closed, "request", "the tokio runtime in which the engine was opened has shut down")
        .with_outcome(Outcome::Unknown)
}

impl Engine for DynamoDb {
    fn info(&self) -> &EngineInfo {
        &self.info
    }

    fn join(&self, claims: &[Claim]) -> Reply<Standing> {
        self.ask(claims.iter().cloned().map(Command::Join).collect(), std::convert::identity)
    }

    fn refresh(&self, claims: &[Refresh]) -> Reply<Standing> {
        self.ask(claims.iter().cloned().map(Command::Refresh).collect(), std::convert::identity)
    }

    fn leave(&self, claims: &[Leave]) -> Reply<()> {
        self.ask(claims.iter().cloned().map(Command::Leave).collect(), drop)
    }

    /// Nobody tells a waiter of another client that it holds: the stream looks, as long as it is polled. Those of one
    /// lock share the looks.
    fn watch(&self, claim: &ClaimRef) -> Hints {
        let (inner, now) = (self.inner.clone(), self.inner.context.env.now());
        let queue = inner.queues.of(&claim.name, now);
        let told = inner.context.inbox.watch(claim.id);
        let looks = stream::unfold(now + inner.context.poll, move |at| {
            let (inner, queue) = (inner.clone(), queue.clone());
            async move {
                inner.context.env.clock.sleep_until(at).await;
                Some((None, queue.look(&inner.context).await))
            }
        });
        Box::pin(stream::select(told.map(Some), looks).filter_map(future::ready))
    }

    fn inspect(&self, query: Query) -> Pin<Box<dyn Future<Output = Result<Page>> + Send>> {
        let inner = self.inner.clone();
        Box::pin(async move { inspect::page(&inner, &query).await })
    }

    fn setting(&self, change: Option<Swap>) -> Work<Result<Option<String>>> {
        let inner = self.inner.clone();
        Box::pin(async move { setting::swap(&inner.context, change.as_ref()).await })
    }

    fn examine(&self) -> Work<Result<Vec<Finding>>> {
        let (inner, config) = (self.inner.clone(), self.config.clone());
        Box::pin(async move { examine::all(&inner.context, &config).await })
    }

    fn alarms(&self) -> Alarms {
        no_alarms()
    }

    fn lifeline(&self) -> Option<BorrowedFd<'_>> {
        None
    }

    fn explain_busy(&self, name: &Name) -> Pin<Box<dyn Future<Output = Option<String>> + Send>> {
        let (inner, name) = (self.inner.clone(), name.clone());
        Box::pin(async move { inspect::explain_busy(&inner, &name).await })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// What AWS says of a table, but for what the engine does not look at: no stand-in has replicas.
    #[test]
    fn a_global_table_lowers_durability_unless_it_is_strongly_consistent() {
        let others = json!([{ "RegionName": "eu-west-1", "ReplicaStatus": "ACTIVE" }]);
        for (table, durability) in [
            (json!({ "TableStatus": "ACTIVE" }), Durability::Consensus),
            (json!({ "Replicas": others }), Durability::AsyncReplicated),
            (
                json!({ "Replicas": others, "MultiRegionConsistency": "EVENTUAL" }),
                Durability::AsyncReplicated,
            ),
            (json!({ "Replicas": others, "MultiRegionConsistency": "STRONG" }), Durability::Consensus),
        ] {
            let info = info_of(&Config::new("locks"), &schema::replication(&table));
            assert_eq!(info.durability, durability, "{table}");
        }
    }
}
