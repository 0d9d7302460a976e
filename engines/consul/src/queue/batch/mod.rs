//! Merges concurrent small transactions into one, because Consul spends more on a request than on its operations.
//! `overflow` spreads the writes over several batchers.

mod overflow;

use std::iter::Peekable;
use std::sync::{Arc, Mutex, MutexGuard};

use hashbrown::HashMap;
use leasehold_core::Name;
use leasehold_core::kit::Work;
use leasehold_core::kit::batcher::{Batcher, Submitted};
use leasehold_core::sync::Unpoisoned;
use tokio::runtime::Handle;

use self::overflow::{BATCHERS, Overflow};
use crate::connection::api::Api;
use crate::wire::{Entry, OPS_MAX, Op, OpError, TxnFailure};

/// The most operations that a transaction may have to be batched. A larger transaction is sent alone.
const ITEM_MAX: usize = 8;
/// An item counts as at least one operation per this many bytes, so that a full batch stays below Consul's 512 KB.
const OP_BYTES: usize = 7 * 1024;
/// A batch is full once it has this many operations. Below that, it still has room for an item of any allowed size.
const BATCH_FULL: usize = OPS_MAX - ITEM_MAX + 1;

/// How many batches of polls may be in flight: half of the connections that ordinary requests may use.
const POLL_BATCHES: usize = 4;

type TxnResult = Result<Vec<Entry>, TxnFailure>;

/// One caller's transaction on one lock.
#[derive(Debug)]
struct Item {
    name: Name,
    ops: Vec<Op>,
}

impl Item {
    /// The item's trailing reads: its operations from the first prefix read on. Empty if a write follows that read.
    fn reads(&self) -> &[Op] {
        let first = self.ops.iter().position(Op::is_tree).unwrap_or(self.ops.len());
        let reads = &self.ops[first..];
        if reads.iter().all(Op::is_read) { reads } else { &[] }
    }

    fn writes(&self) -> &[Op] {
        &self.ops[..self.ops.len() - self.reads().len()]
    }
}

/// An item and its position in the batch.
type Numbered = (usize, Item);

/// One or more items of one lock that write different keys, and share their final reads.
#[derive(Debug)]
struct Group(Vec<Numbered>);

impl Group {
    fn accepts(&self, item: &Item) -> bool {
        let is_disjoint = |op: &Op| !self.writes().any(|other| other.key() == op.key());
        !item.reads().is_empty() && item.reads() == self.reads() && item.writes().iter().all(is_disjoint)
    }

    /// Whether the group's last read is a prefix read of the queue. Results carry no operation number, so a later
    /// item's result from the same queue would be mistaken for part of that read.
    fn ends_with_queue(&self) -> bool {
        self.ops().filter(|op| op.is_tree() || op.is_get()).last().is_some_and(Op::is_tree)
    }

    fn writes(&self) -> impl Iterator<Item = &Op> {
        self.0.iter().flat_map(|(_, item)| item.writes())
    }

    fn reads(&self) -> &[Op] {
        self.0[0].1.reads()
    }

    fn ops(&self) -> impl Iterator<Item = &Op> {
        self.writes().chain(self.reads())
    }

    /// Takes the group's results from the front of `entries`, and divides them among its items.
    fn split_results(&self, entries: &mut Peekable<impl Iterator<Item = Entry>>) -> Vec<(usize, Vec<Entry>)> {
        let mut answers: Vec<_> =
            self.0.iter().map(|(nth, item)| (*nth, take_results(item.writes(), entries))).collect();
        let read = take_results(self.reads(), entries);
        answers.iter_mut().for_each(|(_, own)| own.extend_from_slice(&read));
        answers
    }
}

/// Sends transactions in batches. Each transaction is atomic, and succeeds or fails independently of the others in its
/// batch.
#[derive(Debug)]
pub(crate) struct Batches {
    api: Arc<Api>,
    /// Joins and removals are batched separately, so that a release never waits for joins.
    enters: Writes,
    exits: Writes,
    /// The batchers for waiters' polls, of which there may be thousands a second. Polls are spread over several
    /// batchers by lock name, so that the latency of one request does not limit their rate.
    polls: [Batcher<Item, TxnResult>; POLL_BATCHES],
    /// The batcher for the reads that precede releases. It is separate, so that those reads do not queue behind polls.
    exit_reads: Batcher<Item, TxnResult>,
}

impl Batches {
    pub(crate) fn new(api: &Arc<Api>, runtime: &Handle) -> Self {
        let batcher = |operation| batcher(operation, api, runtime);
        Self {
            api: Arc::clone(api),
            enters: Writes::new("lock", api, runtime),
            exits: Writes::new("release", api, runtime),
            polls: std::array::from_fn(|_| batcher("lock")),
            exit_reads: batcher("release"),
        }
    }

    /// Applies the operations atomically, in order.
    ///
    /// # Cancel safety
    /// If this future is dropped, a batched transaction is still sent, and an unbatched one may or may not be.
    pub(crate) async fn transact(&self, operation: &'static str, name: &Name, ops: Vec<Op>) -> TxnResult {
        let size = ops.len().max(ops.iter().map(Op::bytes).sum::<usize>().div_ceil(OP_BYTES));
        let batcher = match operation {
            "lock" if size <= ITEM_MAX => &self.enters,
            "release" if size <= ITEM_MAX => &self.exits,
            _ => return self.api.transact(operation, &ops).await,
        };
        batcher.submit(Item { name: name.clone(), ops }, size).await
    }

    /// Like [`transact`](Self::transact), for a few read-only operations.
    pub(crate) async fn read(&self, operation: &'static str, name: &Name, ops: Vec<Op>) -> TxnResult {
        let size = ops.len();
        let batcher = match operation {
            "lock" => &self.polls[name.as_str().bytes().map(usize::from).sum::<usize>() % POLL_BATCHES],
            "release" => &self.exit_reads,
            _ => return self.api.transact(operation, &ops).await,
        };
        batcher.submit(Item { name: name.clone(), ops }, size).await
    }
}

/// The batchers for one kind of write. Each item is submitted with its size.
#[derive(Debug)]
struct Writes {
    batchers: [Batcher<(Item, usize), TxnResult>; BATCHERS],
    overflow: Arc<Mutex<Overflow>>,
}

impl Writes {
    fn new(operation: &'static str, api: &Arc<Api>, runtime: &Handle) -> Self {
        let overflow = Arc::default();
        let batchers = std::array::from_fn(|at| {
            let (api, runtime, overflow) = (Arc::clone(api), runtime.clone(), Arc::clone(&overflow));
            let send = move |batch: Vec<(Item, usize)>| -> Work<_> {
                let (api, overflow) = (Arc::clone(&api), Arc::clone(&overflow));
                lock(&overflow).sent(at, batch.iter().map(|(_, size)| size).sum());
                let (names, items): (Vec<_>, _) =
                    batch.into_iter().map(|(item, _)| (item.name.clone(), item)).unzip();
                Box::pin(async move {
                    let done = run(operation, &api, items).await;
                    names.iter().for_each(|name| lock(&overflow).answered(name));
                    done
                })
            };
            Batcher::new(BATCH_FULL, send, move |rest| drop(runtime.spawn(rest)))
        });
        Self { batchers, overflow }
    }

    fn submit(&self, item: Item, size: usize) -> Submitted<(Item, usize), TxnResult> {
        let at = lock(&self.overflow).assign(&item.name, size, BATCH_FULL);
        self.batchers[at].submit((item, size), size)
    }
}

fn lock(overflow: &Mutex<Overflow>) -> MutexGuard<'_, Overflow> {
    overflow.lock().unpoisoned()
}

fn batcher(operation: &'static str, api: &Arc<Api>, runtime: &Handle) -> Batcher<Item, TxnResult> {
    let (api, runtime) = (Arc::clone(api), runtime.clone());
    Batcher::new(
        BATCH_FULL,
        move |items| {
            let api = Arc::clone(&api);
            Box::pin(async move { run(operation, &api, items).await })
        },
        move |rest| drop(runtime.spawn(rest)),
    )
}

/// Splits the items into groups for the next transaction, and items that must wait for a later one. With `share_reads`,
/// the items of one lock read its queue only once, after all their writes.
fn group_items(items: Vec<Numbered>, share_reads: bool) -> (Vec<Group>, Vec<Numbered>) {
    let (mut now, mut later) = (Vec::<Group>::new(), Vec::new());
    // The index of each lock's latest group, or `None` if the lock's remaining items must wait for a later transaction.
    let mut last: HashMap<Name, Option<usize>> = HashMap::new();
    for numbered in items {
        let item = &numbered.1;
        match last.get(&item.name) {
            Some(None) => later.push(numbered),
            Some(&Some(at)) if share_reads && now[at].accepts(item) => now[at].0.push(numbered),
            Some(&Some(at)) if now[at].ends_with_queue() => {
                last.insert(item.name.clone(), None);
                later.push(numbered);
            }
            _ => {
                last.insert(item.name.clone(), Some(now.len()));
                now.push(Group(vec![numbered]));
            }
        }
    }
    (now, later)
}

/// Sends the items until each has a result. If Consul rolls a transaction back, the items that did not cause the
/// rollback are sent again.
async fn run(operation: &'static str, api: &Api, items: Vec<Item>) -> Vec<TxnResult> {
    let mut done: Vec<Option<TxnResult>> = items.iter().map(|_| None).collect();
    let mut pending: Vec<Numbered> = items.into_iter().enumerate().collect();
    while !pending.is_empty() {
        // Removals do not share reads. Each removal admits only the waiters that it unblocks, so it must see the queue
        // as it is right after its own write.
        let (now, later) = group_items(pending, operation == "lock");
        pending = later;
        let ops: Vec<Op> = now.iter().flat_map(Group::ops).cloned().collect();
        match api.transact(operation, &ops).await {
            Ok(entries) => {
                let mut entries = entries.into_iter().peekable();
                for group in now {
                    for (nth, answer) in group.split_results(&mut entries) {
                        done[nth] = Some(Ok(answer));
                    }
                }
            }
            Err(TxnFailure::Refused(errors)) => {
                pending.splice(0..0, fail(now, &errors, &mut done)).for_each(drop);
                // If a remaining item begins with the same check that has just failed, fail that item without sending
                // it.
                let conflicts = errors.iter().filter(|(_, why)| *why == OpError::Conflict);
                let conflicts: Vec<&Op> = conflicts.filter_map(|(step, _)| ops.get(*step)).collect();
                pending.retain(|(nth, item)| {
                    let may_succeed = !item.ops.first().is_some_and(|first| conflicts.contains(&first));
                    if !may_succeed {
                        done[*nth] = Some(Err(TxnFailure::Refused(vec![(0, OpError::Conflict)])));
                    }
                    may_succeed
                });
            }
            Err(failed) => {
                now.iter()
                    .flat_map(|group| &group.0)
                    .for_each(|(nth, _)| done[*nth] = Some(Err(failed.clone())));
            }
        }
    }
    done.into_iter().flatten().collect()
}

/// Stores a failure in `done` for each item that has a failed operation, and returns the other items for a retry.
fn fail(groups: Vec<Group>, errors: &[(usize, OpError)], done: &mut [Option<TxnResult>]) -> Vec<Numbered> {
    let mut begin = 0;
    let mut pending = Vec::new();
    let mut any_failed = false;
    for group in groups {
        let reads = begin + group.writes().count();
        let end = reads + group.reads().len();
        for (nth, item) in group.0 {
            let writes = item.writes().len();
            let own = |step: usize| match step {
                step if (begin..begin + writes).contains(&step) => Some(step - begin),
                step if (reads..end).contains(&step) => Some(step - reads + writes),
                _ => None,
            };
            let own: Vec<_> =
                errors.iter().filter_map(|(step, why)| Some((own(*step)?, why.clone()))).collect();
            if own.is_empty() {
                pending.push((nth, item));
            } else {
                any_failed = true;
                done[nth] = Some(Err(TxnFailure::Refused(own)));
            }
            begin += writes;
        }
        begin = end;
    }
    if !any_failed {
        // The server reported failures only for operations that were not sent. Fail all items, because they would
        // otherwise be retried forever.
        pending.drain(..).for_each(|(nth, _)| done[nth] = Some(Err(TxnFailure::Refused(errors.to_vec()))));
    }
    pending
}

/// Takes the results of these operations from the front of `entries`.
fn take_results(ops: &[Op], entries: &mut Peekable<impl Iterator<Item = Entry>>) -> Vec<Entry> {
    let mut own = Vec::new();
    for op in ops {
        let mut before = 0;
        while let Some(entry) = entries.next_if(|entry| op.owns_result(entry, before)) {
            own.push(entry);
            before += 1;
        }
    }
    own
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(key: &str) -> Entry {
        let (value, session) = (None, None);
        Entry { key: key.into(), value, flags: 0, session, create_index: 1, modify_index: 1, lock_index: 0 }
    }

    fn item(name: &str, ops: Vec<Op>) -> Item {
        Item { name: Name::new(name).unwrap(), ops }
    }

    fn join_item(name: &str, queue_key: &str) -> Item {
        item(
            name,
            vec![Op::lock(&format!("{name}/{queue_key}"), "s", 0, ""), Op::tree(name), Op::get("lock")],
        )
    }

    #[test]
    fn a_rollback_fails_only_the_items_that_caused_it() {
        let items = ["a", "b", "c"].map(|name| item(name, vec![Op::get(name), Op::get(name)]));
        let (now, _) = group_items(items.into_iter().enumerate().collect(), true);
        let mut done = vec![None, None, None];
        let pending = fail(now, &[(2, OpError::Delayed), (3, OpError::Conflict)], &mut done);
        assert_eq!(pending.iter().map(|(nth, _)| *nth).collect::<Vec<_>>(), [0, 2]);
        assert!(
            matches!(&done[1], Some(Err(TxnFailure::Refused(own))) if own[..] == [(0, OpError::Delayed), (1, OpError::Conflict)])
        );
        let (now, _) = group_items(pending, true);
        assert!(
            fail(now, &[(9, OpError::Conflict)], &mut done).is_empty()
                && done[0].is_some()
                && done[2].is_some()
        );
    }

    #[test]
    fn a_failed_shared_read_fails_its_whole_group() {
        let groups = || {
            group_items(
                [join_item("a", "1"), join_item("b", "1"), join_item("a", "2")]
                    .into_iter()
                    .enumerate()
                    .collect(),
                true,
            )
            .0
        };
        // The transaction has these operations: the writes of both items of `a`, the reads of the queue and the lock
        // key of `a`, and then the same for `b`.
        let refused = |step| {
            let mut done = vec![None, None, None];
            let pending = fail(groups(), &[(step, OpError::Conflict)], &mut done);
            let returned = done.into_iter().map(|done| match done {
                Some(Err(TxnFailure::Refused(own))) => Some(own[0].0),
                _ => None,
            });
            (pending.len(), returned.collect::<Vec<_>>())
        };
        assert_eq!(refused(1), (2, vec![None, None, Some(0)]));
        assert_eq!(refused(3), (1, vec![Some(2), None, Some(2)]));
        assert_eq!(refused(4), (2, vec![None, Some(0), None]));
    }

    #[test]
    fn joins_share_a_queue_read_and_ambiguous_items_wait() {
        let lock_read = |name: &str| item(name, vec![Op::get("lock")]);
        let queue_read = |name: &str| item(name, vec![Op::tree(name)]);
        let all = [
            lock_read("a"),
            join_item("a", "1"),
            join_item("b", "1"),
            join_item("a", "2"),
            join_item("b", "1"),
            lock_read("a"),
            join_item("a", "3"),
            join_item("b", "2"),
            queue_read("c"),
            lock_read("c"),
        ];
        let (now, later) = group_items(all.into_iter().enumerate().collect(), true);
        let nth = |some: &[Numbered]| some.iter().map(|(nth, _)| *nth).collect::<Vec<_>>();
        assert_eq!(
            now.iter().map(|group| nth(&group.0)).collect::<Vec<_>>(),
            [vec![0], vec![1, 3], vec![2], vec![4, 7], vec![5], vec![6], vec![8]]
        );
        assert_eq!(nth(&later), [9]);
    }

    #[test]
    fn removals_in_one_transaction_each_read_the_queue() {
        let (groups, _) =
            group_items([join_item("a", "1"), join_item("a", "2")].into_iter().enumerate().collect(), false);
        let mut results =
            ["a/1", "a/2", "a/3", "lock", "a/2", "a/3", "lock"].map(entry).into_iter().peekable();
        let lengths: Vec<_> =
            groups.iter().map(|group| group.split_results(&mut results)[0].1.len()).collect();
        assert_eq!(lengths, [4, 3]);
    }

    #[test]
    fn each_item_gets_its_own_results() {
        let join = |name: &str| {
            let lock = format!("{name}/.lock");
            vec![Op::absent(&lock), Op::lock(&lock, "s", 0, ""), Op::tree(&format!("{name}/.leasehold/"))]
        };
        let returned =
            ["a/.lock", "a/.leasehold/1", "a/.leasehold/2", "a/b/.lock", "c/.lock", "c/.leasehold/1"];
        let mut entries = returned.map(entry).into_iter().peekable();
        let mut keys =
            |name| take_results(&join(name), &mut entries).into_iter().map(|e| e.key).collect::<Vec<_>>();
        assert_eq!(keys("a"), &returned[..3]);
        assert_eq!(keys("a/b"), &returned[3..4]);
        assert_eq!(keys("c"), &returned[4..]);
        let both = [join_item("a", "1"), join_item("a", "2")].into_iter().enumerate().collect();
        let returned = ["a/1", "a/2", "a/0", "a/1", "a/2", "lock"];
        let answers =
            group_items(both, true).0[0].split_results(&mut returned.map(entry).into_iter().peekable());
        let keys = |nth: usize| answers[nth].1.iter().map(|e| &*e.key).collect::<Vec<_>>();
        assert_eq!(keys(0), ["a/1", "a/0", "a/1", "a/2", "lock"]);
        assert_eq!(keys(1), ["a/2", "a/0", "a/1", "a/2", "lock"]);
    }
}
