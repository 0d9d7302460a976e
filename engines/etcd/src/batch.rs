//! Transactions: what arrives while one is under way goes into the next one. Who comes and who goes are gathered apart.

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

use crate::connection::SharedConnection;
use crate::error::{self, is_of_one_item};
use crate::messages::{
    KeyValue, RangeResponse, Request, Response, ResponseOp, TxnRequest, TxnResponse, revision,
};
use crate::wire::{last_read, op};

/// The most items of a transaction: etcd takes 128 operations unless told otherwise, counted along the deepest path, and
/// two are those of an item.
const ITEMS_MAX: usize = 126;
/// The bytes that one of those items may take: etcd takes requests of 1.5 MiB unless told otherwise.
const ITEM_BYTES: usize = 8192;

/// Something to be done in a transaction.
#[derive(Clone, Debug)]
pub(crate) enum Item {
    /// Puts this key and tells the line of this lock. All keys of one transaction have the same create revision, which
    /// is their token, so it may have only one of a lock.
    Enter { lock: Arc<str>, key: Arc<str>, txn: TxnRequest },
    /// Deletes this key, and may read the new head of its queue or write `marker`. A transaction may write a key only once.
    Exit { key: Arc<str>, marker: Option<Arc<str>>, txn: TxnRequest },
}

/// What came of it.
#[derive(Clone, Debug)]
pub(crate) enum Done {
    /// How many keys at the head of the queue were not read, the other keys in order, and the revision.
    Entered(usize, Vec<KeyValue>, u64),
    /// The key was there already.
    Stood,
    /// Whether the key was already missing, the new head of the queue if it was read, and the revision.
    Left(Left, Option<KeyValue>, u64),
}

impl Item {
    /// How many items it counts as in a batch.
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

/// A batcher of them.
pub(crate) fn batcher(connection: Arc<SharedConnection>) -> Batcher<Item, Result<Done>> {
    let limit = Arc::new(AtomicUsize::new(ITEMS_MAX));
    let run = move |items: Vec<Item>| -> Work<Vec<Result<Done>>> {
        let batch = Batch { connection: Arc::clone(&connection), limit: Arc::clone(&limit) };
        Box::pin(async move {
            match &items[..] {
                [item] => vec![batch.alone(item).await],
                items => batch.together(items).await,
            }
        })
    };
    // Not where the caller is, whose runtime may end with what others have asked for.
    let runtime = Handle::current();
    Batcher::new(ITEMS_MAX, run, move |rest| drop(runtime.spawn(rest)))
}

struct Batch {
    connection: Arc<SharedConnection>,
    limit: Arc<AtomicUsize>,
}

impl Batch {
    async fn alone(&self, item: &Item) -> Result<Done> {
        match item {
            Item::Enter { txn, .. } => Ok(entered(self.connection.ask("lock", txn.clone()).await?, None)),
            Item::Exit { txn, .. } => Ok(left(self.connection.ask("release", txn.clone()).await?, None)),
        }
    }

    /// In as few transactions as may be; what is about one key, one after the other.
    async fn together(&self, items: &[Item]) -> Vec<Result<Done>> {
        let (waves, in_turn) = waves(items, self.limit.load(Ordering::Relaxed));
        let mut answers: Vec<Option<Result<Done>>> = vec![None; items.len()];
        let mut take = |wave: &[usize], done: Vec<Result<Done>>| {
            wave.iter().zip(done).for_each(|(nth, done)| answers[*nth] = Some(done));
        };
        if in_turn {
            for wave in &waves {
                take(wave, self.wave(items, wave).await);
            }
        } else {
            let all = join_all(waves.iter().map(|wave| self.wave(items, wave))).await;
            waves.iter().zip(all).for_each(|(wave, done)| take(wave, done));
        }
        answers.into_iter().map(|done| done.expect("each item is in a wave")).collect()
    }

    async fn wave(&self, items: &[Item], wave: &[usize]) -> Vec<Result<Done>> {
        let each = async || join_all(wave.iter().map(|nth| self.alone(&items[*nth]))).await;
        if wave.len() == 1 {
            return each().await;
        }
        let ops = wave.iter().map(|nth| op(Request::Txn(items[*nth].txn().clone())));
        let txn = TxnRequest { success: ops.collect(), ..TxnRequest::default() };
        match self.connection.ask(items[wave[0]].operation(), txn).await {
            Ok(answer) if answer.responses.len() == wave.len() => {
                let at = revision(answer.header);
                let one = |(nth, one): (&usize, _)| done(&items[*nth], one, at);
                wave.iter().zip(answer.responses).map(one).collect()
            }
            Ok(_) => {
                wave.iter().map(|_| Err(error::odd("lock", "a transaction has too few results"))).collect()
            }
            Err(error) if is_of_one_item(&error) => {
                if error::is_too_long(&error) {
                    self.limit.fetch_min(wave.len().div_ceil(2), Ordering::Relaxed);
                }
                each().await
            }
            Err(error) => wave.iter().map(|_| Err(error.clone())).collect(),
        }
    }
}

/// Which items go into which transaction, and whether one of these has to wait for another.
fn waves(items: &[Item], limit: usize) -> (Vec<Vec<usize>>, bool) {
    let mut waves: Vec<(Vec<usize>, HashSet<&str>)> = Vec::new();
    let mut last: HashMap<&str, usize> = HashMap::new();
    let mut in_turn = false;
    for (nth, item) in items.iter().enumerate() {
        let after = last.get(&**item.key()).map_or(0, |wave| wave + 1);
        in_turn |= after > 0;
        let lock = match item {
            Item::Enter { lock, .. } => Some(&**lock),
            Item::Exit { marker, .. } => marker.as_deref(),
        };
        let fits = |(wave, locks): &(Vec<usize>, HashSet<&str>)| {
            wave.len() < limit && lock.is_none_or(|lock| !locks.contains(lock))
        };
        let at = (after..waves.len()).find(|at| fits(&waves[*at])).unwrap_or_else(|| {
            waves.push(Default::default());
            waves.len() - 1
        });
        waves[at].0.push(nth);
        waves[at].1.extend(lock);
        last.insert(item.key(), at);
    }
    (waves.into_iter().map(|(wave, _)| wave).collect(), in_turn)
}

fn done(item: &Item, response: ResponseOp, at: u64) -> Result<Done> {
    match (item, response.response) {
        (Item::Enter { .. }, Some(Response::Txn(txn))) => Ok(entered(txn, Some(at))),
        (Item::Exit { .. }, Some(Response::Txn(txn))) => Ok(left(txn, Some(at))),
        _ => Err(error::odd("lock", "a transaction has a result of the wrong kind")),
    }
}

/// `at` is the revision of a transaction that this one was part of.
fn entered(txn: TxnResponse, at: Option<u64>) -> Done {
    let at = at.unwrap_or_else(|| revision(txn.header));
    let Some(RangeResponse { mut kvs, count, .. }) = last_read(txn) else { return Done::Stood };
    kvs.reverse();
    Done::Entered(usize::try_from(count).unwrap_or(0).saturating_sub(kvs.len()), kvs, at)
}

fn left(txn: TxnResponse, at: Option<u64>) -> Done {
    let at = at.unwrap_or_else(|| revision(txn.header));
    Done::Left(
        Left::missing_if(!txn.succeeded),
        last_read(txn).and_then(|line| line.kvs.into_iter().next()),
        at,
    )
}
