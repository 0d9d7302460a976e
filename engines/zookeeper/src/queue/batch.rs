//! Batches the creates and deletes of contenders. Those that arrive while a request is in flight share the
//! next transaction.
//!
//! Creates and deletes are batched separately, so that a release never waits for joins.

use std::collections::HashMap;
use std::fmt;
use std::future::ready;

use futures_util::future::{OptionFuture, join_all};
use leasehold_core::kit::Work;
use leasehold_core::kit::batcher::Batcher;
use leasehold_core::kit::ordered::Key;
use tokio::runtime::Handle;
use zookeeper_client::{
    Acls, Client, CreateMode, Error as Cause, MultiWriteError, MultiWriteResult, MultiWriter, Stat,
};

/// The most bytes in one transaction. A server accepts a megabyte.
const BYTES_MAX: usize = 200_000;
/// The size of an operation without its path and data.
const BYTES_OVERHEAD: usize = 100;

/// A request to create a contender.
#[derive(Clone, Debug)]
pub(crate) struct Create {
    /// The lock's node.
    pub(crate) parent: String,
    /// The contender's path without the sequence number.
    pub(crate) prefix: String,
    pub(crate) data: Vec<u8>,
    /// Whether to list the parent's children in the same round trip. Ignored if several creates share a transaction.
    pub(crate) with_listing: bool,
}

/// A newly created contender.
#[derive(Clone, Debug)]
pub(crate) struct Created {
    pub(crate) key: Key,
    pub(crate) number: i32,
    /// The id of the transaction that created the node. It is the contender's fencing token.
    pub(crate) zxid: i64,
    /// The parent's children after the create, if they were listed.
    pub(crate) children: Option<Vec<String>>,
}

/// A request to delete a contender.
#[derive(Clone, Debug)]
pub(crate) struct Delete {
    pub(crate) key: Key,
    /// The next contender in the queue, if the same transaction should check that it still exists.
    pub(crate) next: Option<Key>,
}

/// The batchers of one session.
pub(crate) struct Writes {
    /// An item of `None` creates nothing. It is a barrier, which completes after all earlier creates.
    creates: Batcher<Option<Create>, Option<Result<Created, Cause>>>,
    deletes: Batcher<Delete, Result<bool, Cause>>,
}

impl fmt::Debug for Writes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Writes").finish_non_exhaustive()
    }
}

impl Writes {
    pub(crate) fn new(client: &Client, acls: Acls<'static>) -> Self {
        let runtime = Handle::current();
        let spawn = move |rest: Work<()>| drop(runtime.spawn(rest));
        let (creator, deleter) = (client.clone(), client.clone());
        let create = move |creates| -> Work<_> { Box::pin(create_all(creator.clone(), acls, creates)) };
        let delete = move |deletes| -> Work<_> { Box::pin(delete_all(deleter.clone(), deletes)) };
        Self {
            creates: Batcher::new(BYTES_MAX, create, spawn.clone()),
            deletes: Batcher::new(BYTES_MAX, delete, spawn),
        }
    }

    pub(crate) async fn create(&self, create: Create) -> Result<Created, Cause> {
        let size = create.prefix.len() + create.data.len() + BYTES_OVERHEAD;
        let created = self.creates.submit(Some(create), size).await;
        created.expect("only a barrier has no result")
    }

    /// Waits until all creates that were submitted earlier have been answered or have failed.
    pub(crate) async fn wait_for_creates(&self) {
        self.creates.submit(None, 0).await;
    }

    /// Deletes a contender, and returns whether its successor existed at that moment.
    pub(crate) async fn delete(&self, delete: Delete) -> Result<bool, Cause> {
        let path_bytes = delete.key.len() + delete.next.as_ref().map_or(0, |next| next.len());
        self.deletes.submit(delete, path_bytes + 2 * BYTES_OVERHEAD).await
    }
}

/// Creates a batch of contenders, and returns the results in the order of `creates`. Contenders of the same lock go
/// into separate transactions, because the nodes of one transaction share a zxid, and a lock's tokens must differ.
async fn create_all(
    client: Client,
    acls: Acls<'static>,
    creates: Vec<Option<Create>>,
) -> Vec<Option<Result<Created, Cause>>> {
    if let [Some(create)] = &creates[..] {
        return vec![Some(create_single(&client, acls, create).await)];
    }
    let mut outcomes: Vec<_> = creates.iter().map(|_| None).collect();
    let mut counts: HashMap<&str, usize> = HashMap::new();
    let mut transactions: Vec<Vec<(usize, &Create)>> = Vec::new();
    for (at, create) in creates.iter().enumerate().filter_map(|(at, create)| Some((at, create.as_ref()?))) {
        let nth = counts.entry(&create.parent).or_default();
        match transactions.get_mut(*nth) {
            Some(transaction) => transaction.push((at, create)),
            None => transactions.push(vec![(at, create)]),
        }
        *nth += 1;
    }
    // `join_all` sends the transactions in order, without waiting for the earlier replies.
    let done =
        join_all(transactions.into_iter().map(|creates| create_in_transaction(&client, acls, creates))).await;
    for (at, created) in done.into_iter().flatten() {
        outcomes[at] = Some(created);
    }
    outcomes
}

async fn create_in_transaction(
    client: &Client,
    acls: Acls<'static>,
    mut creates: Vec<(usize, &Create)>,
) -> Vec<(usize, Result<Created, Cause>)> {
    let options = CreateMode::EphemeralSequential.with_acls(acls);
    let mut outcomes = Vec::with_capacity(creates.len());
    while creates.len() > 1 {
        let written = transact(client, &creates, |writer, (_, create)| {
            writer.add_create(&create.prefix, &create.data, &options)
        });
        match written.await {
            Ok(results) => {
                outcomes.extend(transaction_results(client, &creates, results).await);
                return outcomes;
            }
            Err(MultiWriteError::OperationFailed { index, source }) => {
                outcomes.push((creates.remove(index).0, Err(source)));
            }
            Err(MultiWriteError::RequestFailed { source }) => {
                outcomes.extend(creates.iter().map(|(at, _)| (*at, Err(source.clone()))));
                return outcomes;
            }
        }
    }
    for (at, create) in creates {
        outcomes.push((at, create_single(client, acls, create).await));
    }
    outcomes
}

/// Creates a lock's node and a contender under it in one round trip. If another client has just created the lock's
/// node, the contender joins that queue.
///
/// The two creates must be separate transactions, because [`is_first`](super::lock_cache::LockCache::is_first) counts
/// transactions to rule out that a lock's node was recreated. Published releases of leasehold rely on that count too.
pub(crate) async fn create_with_parent(
    client: &Client,
    acls: Acls<'static>,
    create: &Create,
) -> Result<Created, Cause> {
    // `create` sends the request without being awaited. If the parent is still missing afterwards, the contender's
    // create fails with `NoNode`.
    drop(client.create(&create.parent, &[], &CreateMode::Container.with_acls(acls)));
    create_single(client, acls, create).await
}

async fn create_single(client: &Client, acls: Acls<'static>, create: &Create) -> Result<Created, Cause> {
    let options = CreateMode::EphemeralSequential.with_acls(acls);
    // The listing includes the new node: each call sends its request at once, and the server answers in order.
    let created = client.create(&create.prefix, &create.data, &options);
    let listed = OptionFuture::from(create.with_listing.then(|| client.list_children(&create.parent)));
    let (stat, number) = created.await?;
    Ok(Created {
        children: listed.await.and_then(Result::ok),
        ..to_created(create, &number.to_string(), stat.czxid)
    })
}

/// Converts the results of a transaction. Older servers omit its zxid, which is then read from one of the
/// nodes.
async fn transaction_results(
    client: &Client,
    creates: &[(usize, &Create)],
    results: Vec<MultiWriteResult>,
) -> Vec<(usize, Result<Created, Cause>)> {
    let mut paths = Vec::with_capacity(results.len());
    let mut zxid = None;
    for result in results {
        if let MultiWriteResult::Create { path, stat } = result {
            zxid = zxid.or(Some(stat).filter(|stat| !stat.is_invalid()).map(|stat| stat.czxid));
            paths.push(path);
        }
    }
    let mut unread = paths.iter();
    let zxid = loop {
        match (zxid, unread.next()) {
            (Some(zxid), _) => break Ok(zxid),
            // All the new nodes are already deleted, so the zxid cannot be read. The joins fail with an unknown
            // outcome, and are retried.
            (None, None) => break Err(Cause::RuntimeInconsistent),
            (None, Some(path)) => match client.check_stat(path).await {
                Ok(stat) => zxid = stat.map(|stat: Stat| stat.czxid),
                Err(cause) => break Err(cause),
            },
        }
    };
    let created = |((at, create), path): (&(usize, &Create), &String)| {
        (
            *at,
            zxid.clone()
                .map(|zxid| to_created(create, path.strip_prefix(&create.prefix).unwrap_or_default(), zxid)),
        )
    };
    creates.iter().zip(&paths).map(created).collect()
}

fn to_created(create: &Create, number: &str, zxid: i64) -> Created {
    let key = format!("{}{number}", create.prefix).into();
    // A sequence number that cannot be parsed becomes `i32::MAX`. That value is treated as a wrapped counter, so it is
    // never used for ordering.
    Created { key, number: number.parse().unwrap_or(i32::MAX), zxid, children: None }
}

/// Deletes contenders in one transaction, and returns for each whether its `next` existed. If a step fails, the
/// transaction is repeated without that step.
async fn delete_all(client: Client, mut deletes: Vec<Delete>) -> Vec<Result<bool, Cause>> {
    let mut outcomes: Vec<Option<Result<bool, Cause>>> = deletes.iter().map(|_| None).collect();
    loop {
        let left = || deletes.iter().enumerate().filter(|(at, _)| outcomes[*at].is_none());
        let steps: Vec<_> = left().flat_map(|(at, delete)| steps(at, delete)).collect();
        if let [(at, Step::Delete(key))] = steps[..] {
            outcomes[at] = Some(client.delete(key, None).await.map(|()| false));
            break;
        }
        match transact(&client, &steps, |writer, (_, step)| step.add_to(writer)).await {
            Ok(_) => {
                let done: Vec<_> = left().map(|(at, delete)| (at, delete.next.is_some())).collect();
                done.into_iter().for_each(|(at, next)| outcomes[at] = Some(Ok(next)));
                break;
            }
            Err(MultiWriteError::OperationFailed { index, source }) => match steps[index] {
                (at, Step::Delete(_)) => outcomes[at] = Some(Err(source)),
                // The successor is missing or unreadable, so repeat the transaction without checking it.
                (at, Step::Check(_)) => deletes[at].next = None,
            },
            Err(MultiWriteError::RequestFailed { source }) => {
                outcomes.iter_mut().filter(|a| a.is_none()).for_each(|a| *a = Some(Err(source.clone())));
                break;
            }
        }
        if outcomes.iter().all(Option::is_some) {
            break;
        }
    }
    outcomes.into_iter().map(|outcome| outcome.expect("all have been answered")).collect()
}

/// Deletes a contender if all `blockers` exist. The request is not batched, because a failed check would delay the
/// releases in the same batch.
pub(crate) async fn delete_behind(
    client: &Client,
    key: &Key,
    blockers: &[Key],
) -> Result<(), MultiWriteError> {
    // Under a very long chroot, only some of the checks fit into a transaction.
    let checks = blockers.iter().take(BYTES_MAX / (key.len() + BYTES_OVERHEAD)).map(Step::Check);
    let steps: Vec<_> = checks.chain([Step::Delete(key)]).collect();
    transact(client, &steps, |writer, step| step.add_to(writer)).await.map(drop)
}

/// A step of a transaction that deletes contenders.
#[derive(Clone, Copy)]
enum Step<'a> {
    Delete(&'a Key),
    Check(&'a Key),
}

impl Step<'_> {
    fn add_to(self, writer: &mut MultiWriter<'_>) -> Result<(), Cause> {
        match self {
            Self::Delete(key) => writer.add_delete(key, None),
            Self::Check(key) => writer.add_check_version(key, -1),
        }
    }
}

fn steps(at: usize, delete: &Delete) -> impl Iterator<Item = (usize, Step<'_>)> {
    let check = delete.next.iter().map(Step::Check);
    std::iter::once(Step::Delete(&delete.key)).chain(check).map(move |step| (at, step))
}

/// Sends one transaction with an operation for each item.
fn transact<'a, T>(
    client: &'a Client,
    items: &[T],
    add: impl Fn(&mut MultiWriter<'a>, &T) -> Result<(), Cause>,
) -> Written<'a> {
    let mut writer = client.new_multi_writer();
    match items.iter().try_for_each(|item| add(&mut writer, item)) {
        Ok(()) => Box::pin(writer.commit()),
        Err(source) => Box::pin(ready(Err(MultiWriteError::RequestFailed { source }))),
    }
}

type Written<'a> =
    std::pin::Pin<Box<dyn Future<Output = Result<Vec<MultiWriteResult>, MultiWriteError>> + Send + 'a>>;
