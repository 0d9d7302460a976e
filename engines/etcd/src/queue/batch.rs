//! Batches joins and releases: those that arrive while a transaction is in flight go into the next one.
//!
//! All keys that one transaction creates have the same create revision. That revision orders a queue and is the fencing
//! token, so a transaction must never create two keys of the same lock. [`partition`] ensures this.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::future::join_all;
use hashbrown::{HashMap, HashSet};
use leasehold_core::Result;
use leasehold_core::engine::Left;
use leasehold_core::kit::Work;
use leasehold_core::kit::batcher::Batcher;
use prost::Message;
use tokio::runtime::Handle;

use crate::connection::client::SharedConnection;
use crate::error::{self, may_be_item_error};
use crate::wire::messages::{
    KeyValue, RangeResponse, Request, Response, ResponseOp, TxnRequest, TxnResponse, revision,
};
use crate::wire::{last_read, op};

/// The most items in a transaction. By default etcd allows 128 operations along the deepest path of nested
/// transactions. Each item counts as one, and an item's nested transaction adds up to two more.
const ITEMS_MAX: usize = 126;
/// The size budget of one item, which keeps a full batch below etcd's default request limit of 1.5 MiB.
const ITEM_BYTES: usize = 8192;

/// A join or a release. In a batch, its `txn` becomes a nested transaction.
#[derive(Clone, Debug)]
pub(crate) enum Item {
    /// Creates `key`, and reads the queue of `lock`.
    Enter { lock: Arc<str>, key: Arc<str>, txn: TxnRequest },
    /// Deletes `key`. It may also read the new head of the queue, or record the release in the key `marker`.
    Exit { key: Arc<str>, marker: Option<Arc<str>>, txn: TxnRequest },
}

/// The result of an [`Item`].
#[derive(Clone, Debug)]
pub(crate) enum Done {
    /// The queue after a join: how many keys at its head were counted but not fetched, the other keys in queue order,
    /// and the revision of the read.
    Entered(usize, Vec<KeyValue>, u64),
    /// The key existed already, so the transaction neither wrote nor read anything.
    AlreadyExists,
    /// Whether the key was already missing, the new head of the queue if it was read, and the revision.
    Left(Left, Option<KeyValue>, u64),
}

impl Item {
    /// The item's weight in a batch, in units of [`ITEM_BYTES`].
    pub(crate) fn size(&self) -> usize {
        self.txn().encoded_len().div_ceil(ITEM_BYTES)
    }

    fn txn(&self) -> &TxnRequest {
        match self {
            Self::Enter { txn, .. } | Self::Exit { txn, .. } => txn,
        }
    }

    fn operation(&self) -> &'static str {
        match self {
            Self::Enter { .. } => "lock",
            Self::Exit { .. } => "release",
        }
    }

    fn key(&self) -> &Arc<str> {
        match self {
            Self::Enter { key, .. } | Self::Exit { key, .. } => key,
        }
    }
}

pub(crate) fn batcher(connection: Arc<SharedConnection>) -> Batcher<Item, Result<Done>> {
    let limit = Arc::new(AtomicUsize::new(ITEMS_MAX));
    let run = move |items: Vec<Item>| -> Work<Vec<Result<Done>>> {
        let batch = Batch { connection: Arc::clone(&connection), limit: Arc::clone(&limit) };
        Box::pin(async move {
            match &items[..] {
                [item] => vec![batch.send_one(item).await],
                items => batch.send_all(items).await,
            }
        })
    };
    // Use the engine's runtime, because a caller's runtime may shut down while the batch still has other callers'
    // items.
    let runtime = Handle::current();
    Batcher::new(ITEMS_MAX, run, move |rest| drop(runtime.spawn(rest)))
}

struct Batch {
    connection: Arc<SharedConnection>,
    limit: Arc<AtomicUsize>,
}

impl Batch {
    async fn send_one(&self, item: &Item) -> Result<Done> {
        match item {
            Item::Enter { txn, .. } => Ok(entered(self.connection.call("lock", txn.clone()).await?, None)),
            Item::Exit { txn, .. } => Ok(left(self.connection.call("release", txn.clone()).await?, None)),
        }
    }

    /// Sends the items in as few transactions as possible. Items for the same key are sent in order.
    async fn send_all(&self, items: &[Item]) -> Vec<Result<Done>> {
        let (groups, sequential) = partition(items, self.limit.load(Ordering::Relaxed));
        let mut answers: Vec<Option<Result<Done>>> = vec![None; items.len()];
        let mut take = |group: &[usize], done: Vec<Result<Done>>| {
            group.iter().zip(done).for_each(|(nth, done)| answers[*nth] = Some(done));
        };
        if sequential {
            for group in &groups {
                take(group, self.send_group(items, group).await);
            }
        } else {
            let all = join_all(groups.iter().map(|group| self.send_group(items, group))).await;
            groups.iter().zip(all).for_each(|(group, done)| take(group, done));
        }
        answers.into_iter().map(|done| done.expect("each item is in a wave")).collect()
    }

    async fn send_group(&self, items: &[Item], group: &[usize]) -> Vec<Result<Done>> {
        let each = async || join_all(group.iter().map(|nth| self.send_one(&items[*nth]))).await;
        if group.len() == 1 {
            return each().await;
        }
        let ops = group.iter().map(|nth| op(Request::Txn(items[*nth].txn().clone())));
        let txn = TxnRequest { success: ops.collect(), ..TxnRequest::default() };
        match self.connection.call(items[group[0]].operation(), txn).await {
            Ok(answer) if answer.responses.len() == group.len() => {
                let at = revision(answer.header);
                let one = |(nth, one): (&usize, _)| done(&items[*nth], one, at);
                group.iter().zip(answer.responses).map(one).collect()
            }
            Ok(_) => group
                .iter()
                .map(|_| Err(error::unexpected_reply("lock", "a transaction has too few results")))
                .collect(),
            Err(error) if may_be_item_error(&error) => {
                if error::is_too_long(&error) {
                    self.limit.fetch_min(group.len().div_ceil(2), Ordering::Relaxed);
                }
                each().await
            }
            Err(error) => group.iter().map(|_| Err(error.clone())).collect(),
        }
    }
}

/// Groups the indices of `items` into transactions. Also returns whether these must be sent sequentially, because
/// several items have the same key.
///
/// A group has at most one join for each lock, so that tokens are unique. It has each key and marker at most once,
/// because etcd rejects a transaction that writes a key twice.
fn partition(items: &[Item], limit: usize) -> (Vec<Vec<usize>>, bool) {
    let mut groups: Vec<(Vec<usize>, HashSet<&str>)> = Vec::new();
    let mut last: HashMap<&str, usize> = HashMap::new();
    let mut sequential = false;
    for (nth, item) in items.iter().enumerate() {
        let after = last.get(&**item.key()).map_or(0, |group| group + 1);
        sequential |= after > 0;
        let lock = match item {
            Item::Enter { lock, .. } => Some(&**lock),
            Item::Exit { marker, .. } => marker.as_deref(),
        };
        let fits = |(group, locks): &(Vec<usize>, HashSet<&str>)| {
            group.len() < limit && lock.is_none_or(|lock| !locks.contains(lock))
        };
        let at = (after..groups.len()).find(|at| fits(&groups[*at])).unwrap_or_else(|| {
            groups.push(Default::default());
            groups.len() - 1
        });
        groups[at].0.push(nth);
        groups[at].1.extend(lock);
        last.insert(item.key(), at);
    }
    (groups.into_iter().map(|(group, _)| group).collect(), sequential)
}

fn done(item: &Item, response: ResponseOp, at: u64) -> Result<Done> {
    match (item, response.response) {
        (Item::Enter { .. }, Some(Response::Txn(txn))) => Ok(entered(txn, Some(at))),
        (Item::Exit { .. }, Some(Response::Txn(txn))) => Ok(left(txn, Some(at))),
        _ => Err(error::unexpected_reply("lock", "a transaction has a result of the wrong kind")),
    }
}

/// Decodes the result of a join. For a nested transaction, `at` is the revision of the enclosing one.
fn entered(txn: TxnResponse, at: Option<u64>) -> Done {
    let at = at.unwrap_or_else(|| revision(txn.header));
    let Some(RangeResponse { mut kvs, count, .. }) = last_read(txn) else { return Done::AlreadyExists };
    kvs.reverse();
    Done::Entered(usize::try_from(count).unwrap_or(0).saturating_sub(kvs.len()), kvs, at)
}

fn left(txn: TxnResponse, at: Option<u64>) -> Done {
    let at = at.unwrap_or_else(|| revision(txn.header));
    Done::Left(
        Left::missing_if(!txn.succeeded),
        last_read(txn).and_then(|queue| queue.kvs.into_iter().next()),
        at,
    )
}
