//! Deletes the expired rows of locks that are never requested again.
//!
//! A pass reads both tables in key order, a limited number of rows in each step. For each lock with an expired row, it sends
//! an eviction for a random claim id that does not exist. That is enough, because any request removes the expired claims of
//! its lock. A sweep therefore cannot remove a live claim.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::OptionFuture;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use crate::{Batch, ClaimId, ClaimRef, Env, Leave, Manner, Name};

/// The most rows of a table that a step reads, and the most that it deletes.
const READ_MAX: usize = 2000;
const DELETE_MAX: usize = 128;
/// The first step doubles `READ_MAX` at random up to this often, each time with the probability 1/2. If all processes exit at once, some of
/// them then still get past the rows that have not expired.
const DOUBLINGS_MAX: u32 = 5;
/// The pause after the first step, so that further steps do not delay a process that takes one lock and exits.
const PAUSE_AT_OPEN: Duration = Duration::from_secs(1);
/// The pause after a pass, as a multiple of the pass's duration. `REST_MIN` and `REST_MAX` bound the pause.
const REST_FACTOR: u32 = 500;
const REST_MIN: Duration = Duration::from_secs(60);
const REST_MAX: Duration = Duration::from_secs(3600);

/// The tables that a [`Sweeper`] cleans.
pub trait Tables: Send + Sync + 'static {
    /// Each table's name, its column of lock names, and the SQL condition for a row to delete.
    const EXPIRED: [[&'static str; 3]; 2];

    /// A lock name as an SQL constant.
    fn literal(name: &[u8]) -> String;

    /// The columns `source`, `name` and `expired` of all rows of the queries, or `None` if one fails.
    fn select(&self, queries: String) -> impl Future<Output = Option<Vec<(usize, Vec<u8>, bool)>>> + Send;

    /// Sends the leaves once, and skips locked rows.
    fn leave(self: Arc<Self>, leaves: Batch<Leave>) -> impl Future<Output = ()> + Send;
}

/// Sweeps one step when an engine connects, and then in the background until it is dropped. While the engine sends
/// requests, a pass starts every 1 to 60 minutes, depending on the size of the tables.
#[derive(Debug)]
pub struct Sweeper {
    used: Arc<Notify>,
    task: AbortHandle,
}

impl Sweeper {
    /// Takes the first step of a pass, and spawns a task that finishes it and runs the later passes.
    ///
    /// # Cancel safety
    /// Dropping the future ends the pass.
    pub async fn start<T: Tables>(tables: &Arc<T>, env: Env) -> Self {
        let mut pass = Pass::new();
        let rows = READ_MAX << env.rng.next().trailing_zeros().min(DOUBLINGS_MAX);
        let has_more = pass.step(tables, &env, rows).await;
        let pause = has_more.then(|| env.clock.sleep_until(env.now() + PAUSE_AT_OPEN));
        let used = Arc::new(Notify::new());
        let rest = run(Arc::downgrade(tables), env, pass, Arc::clone(&used));
        let task = tokio::spawn(async move {
            OptionFuture::from(pause).await;
            rest.await;
        });
        Self { used, task: task.abort_handle() }
    }

    /// Records a request. An engine without requests starts no pass, so that a serverless database can suspend.
    pub fn record_use(&self) {
        self.used.notify_one();
    }
}

impl Drop for Sweeper {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn run<T: Tables>(tables: Weak<T>, env: Env, mut pass: Pass, used: Arc<Notify>) {
    let mut began = env.now();
    while let Some(tables) = tables.upgrade() {
        let (sent, has_more) = (env.now(), pass.step(&tables, &env, READ_MAX).await);
        drop(tables);
        let now = env.now();
        if has_more {
            // Pause for as long as the step took, so that lock requests get the connection for at least half of the time.
            env.clock.sleep_until(now + now.since(sent)).await;
        } else {
            env.clock.sleep_until(now + (now.since(began) * REST_FACTOR).clamp(REST_MIN, REST_MAX)).await;
            used.notified().await;
            (pass, began) = (Pass::new(), env.now());
        }
    }
}

/// For each table, the name after which the pass continues. `None` at the table's end, and after a failure.
struct Pass([Option<Vec<u8>>; 2]);

impl Pass {
    fn new() -> Self {
        Self([Some(Vec::new()), Some(Vec::new())])
    }

    /// Reads at most `rows` of each table. Returns whether another step is needed.
    async fn step<T: Tables>(&mut self, tables: &Arc<T>, env: &Env, rows: usize) -> bool {
        let mut queries = Vec::new();
        for (source, [table, name, expired]) in T::EXPIRED.into_iter().enumerate() {
            let Some(after) = self.0[source].take().map(|after| T::literal(&after)) else { continue };
            queries.push(format!(
                "SELECT {source} AS source, name, expired FROM (
                     SELECT name, expired, row_number() OVER (ORDER BY name) AS nth
                       FROM (SELECT {name} AS name, ({expired}) IS TRUE AS expired FROM {table}
                              WHERE {name} > {after} ORDER BY {name} LIMIT {rows}) part
                 ) numbered WHERE expired OR nth = {rows} ORDER BY nth LIMIT {DELETE_MAX}"
            ));
        }
        if queries.is_empty() {
            return false;
        }
        let mut names = BTreeSet::new();
        for (source, name, is_expired) in tables.select(queries.join(";")).await.unwrap_or_default() {
            if is_expired {
                names.extend(std::str::from_utf8(&name).ok().and_then(|name| Name::new(name).ok()));
            }
            if let Some(position) = self.0.get_mut(source) {
                *position = Some(name);
            }
        }
        if !names.is_empty() {
            let eviction =
                |name| Leave { claim: ClaimRef { name, id: ClaimId(env.rng.next()) }, manner: Manner::Evict };
            Arc::clone(tables).leave(names.into_iter().map(eviction).collect()).await;
        }
        self.0.iter().any(Option::is_some)
    }
}
