//! Sends concurrent small transactions as one, because a request costs Consul more than its operations do.

mod overflow;

use std::iter::Peekable;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use hashbrown::HashMap;
use leasehold_core::Name;
use leasehold_core::kit::Work;
use leasehold_core::kit::batcher::{Batcher, Submitted};
use tokio::runtime::Handle;

use self::overflow::{BATCHERS, Overflow};
use crate::connection::api::Api;
use crate::wire::{Entry, OPS_MAX, Op, TxnFailure, Why};

/// The most operations of an item that is batched; a larger one is sent alone.
const ITEM_MAX: usize = 8;
/// An item counts as at least one operation per this many bytes, so that a full batch stays below Consul's 512 KB.
const STEP_BYTES: usize = 7 * 1024;
/// A batch of this size is full. A smaller one has room for any item.
const BATCH_FULL: usize = OPS_MAX - ITEM_MAX + 1;

/// How many batches of polls may be in flight: half of the connections for requests.
const POLL_BATCHES: usize = 4;

type Done = Result<Vec<Entry>, TxnFailure>;

/// A transaction about one resource.
#[derive(Debug)]
struct Item {
    name: Name,
    ops: Vec<Op>,
}

impl Item {
    /// Its final reads, from the first read of a queue.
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
    fn takes(&self, item: &Item) -> bool {
        let apart = |op: &Op| !self.writes().any(|other| other.key() == op.key());
        !item.reads().is_empty() && item.reads() == self.reads() && item.writes().iter().all(apart)
    }

    /// Whether its results end with those of a queue, so that a following result from that queue would seem to belong to them.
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
    fn answers(&self, entries: &mut Peekable<impl Iterator<Item = Entry>>) -> Vec<(usize, Vec<Entry>)> {
        let mut answers: Vec<_> =
            self.0.iter().map(|(nth, item)| (*nth, answer(item.writes(), entries))).collect();
        let read = answer(self.reads(), entries);
        answers.iter_mut().for_each(|(_, own)| own.extend_from_slice(&read));
        answers
    }
}

/// Sends transactions. Each is atomic, and succeeds or fails independently of the others in its batch.
#[derive(Debug)]
pub(crate) struct Batches {
    api: Arc<Api>,
    /// Joins and removals are batched separately, so that a release never waits for joins.
    enters: Writes,
    exits: Writes,
    /// The polls of waiters, of which there may be thousands a second. They are spread by name, so that latency does not limit their rate.
    polls: [Batcher<Item, Done>; POLL_BATCHES],
    /// The reads that precede releases, which must not queue behind polls.
    exit_reads: Batcher<Item, Done>,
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
    /// A batched transaction is sent even if this future is dropped; any other may be.
    pub(crate) async fn transact(&self, operation: &'static str, name: &Name, ops: Vec<Op>) -> Done {
        let size = ops.len().max(ops.iter().map(Op::bytes).sum::<usize>().div_ceil(STEP_BYTES));
        let batcher = match operation {
            "lock" if size <= ITEM_MAX => &self.enters,
            "release" if size <= ITEM_MAX => &self.exits,
            _ => return self.api.transact(operation, &ops).await,
        };
        batcher.submit(Item { name: name.clone(), ops }, size).await
    }

    /// Like [`transact`](Self::transact), for a few read-only operations.
    pub(crate) async fn read(&self, operation: &'static str, name: &Name, ops: Vec<Op>) -> Done {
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
    batchers: [Batcher<(Item, usize), Done>; BATCHERS],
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

    fn submit(&self, item: Item, size: usize) -> Submitted<(Item, usize), Done> {
        let at = lock(&self.overflow).assign(&item.name, size, BATCH_FULL);
        self.batchers[at].submit((item, size), size)
    }
}

fn lock(overflow: &Mutex<Overflow>) -> MutexGuard<'_, Overflow> {
    overflow.lock().unwrap_or_else(PoisonError::into_inner)
}

fn batcher(operation: &'static str, api: &Arc<Api>, runtime: &Handle) -> Batcher<Item, Done> {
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

/// Splits the items into groups for the next transaction, and those that must wait. With `share_reads`, the items of one lock read
/// its queue once, after all their writes.
fn together(items: Vec<Numbered>, share_reads: bool) -> (Vec<Group>, Vec<Numbered>) {
    let (mut now, mut later) = (Vec::<Group>::new(), Vec::new());
    // The last group of each lock; `None` if its further items must wait.
    let mut last: HashMap<Name, Option<usize>> = HashMap::new();
    for numbered in items {
        let item = &numbered.1;
        match last.get(&item.name) {
            Some(None) => later.push(numbered),
            Some(&Some(at)) if share_reads && now[at].takes(item) => now[at].0.push(numbered),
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

/// Sends the items until all are answered. If a transaction is refused, the items that did not cause that are sent again.
async fn run(operation: &'static str, api: &Api, items: Vec<Item>) -> Vec<Done> {
    let mut done: Vec<Option<Done>> = items.iter().map(|_| None).collect();
    let mut left: Vec<Numbered> = items.into_iter().enumerate().collect();
    while !left.is_empty() {
        // Removals do not share reads: each admits only the waiters that it unblocks, so it needs the queue right after its own
        // write.
        let (now, later) = together(left, operation == "lock");
        left = later;
        let ops: Vec<Op> = now.iter().flat_map(Group::ops).cloned().collect();
        match api.transact(operation, &ops).await {
            Ok(entries) => {
                let mut entries = entries.into_iter().peekable();
                for group in now {
                    for (nth, answer) in group.answers(&mut entries) {
                        done[nth] = Some(Ok(answer));
                    }
                }
            }
            Err(TxnFailure::Refused(steps)) => {
                left.splice(0..0, refuse(now, &steps, &mut done)).for_each(drop);
                // An item that begins with a check that has just failed is refused without a request.
                let moved = steps.iter().filter(|(_, why)| *why == Why::Moved);
                let moved: Vec<&Op> = moved.filter_map(|(step, _)| ops.get(*step)).collect();
                left.retain(|(nth, item)| {
                    let asks = !item.ops.first().is_some_and(|first| moved.contains(&first));
                    if !asks {
                        done[*nth] = Some(Err(TxnFailure::Refused(vec![(0, Why::Moved)])));
                    }
                    asks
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

/// Refuses the items whose operations have failed, and returns the others.
fn refuse(groups: Vec<Group>, steps: &[(usize, Why)], done: &mut [Option<Done>]) -> Vec<Numbered> {
    let mut begin = 0;
    let mut left = Vec::new();
    let mut blamed = false;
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
                steps.iter().filter_map(|(step, why)| Some((own(*step)?, why.clone()))).collect();
            if own.is_empty() {
                left.push((nth, item));
            } else {
                blamed = true;
                done[nth] = Some(Err(TxnFailure::Refused(own)));
            }
            begin += writes;
        }
        begin = end;
    }
    if !blamed {
        // The server named operations that were not sent. Refusing all items ends the retries.
        left.drain(..).for_each(|(nth, _)| done[nth] = Some(Err(TxnFailure::Refused(steps.to_vec()))));
    }
    left
}

/// Takes the results of these operations from the front of `entries`.
fn answer(ops: &[Op], entries: &mut Peekable<impl Iterator<Item = Entry>>) -> Vec<Entry> {
    let mut own = Vec::new();
    for op in ops {
        let mut before = 0;
        while let Some(entry) = entries.next_if(|entry| op.answers(entry, before)) {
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

    fn comes(name: &str, queue_key: &str) -> Item {
        item(
            name,
            vec![Op::lock(&format!("{name}/{queue_key}"), "s", 0, ""), Op::tree(name), Op::get("lock")],
        )
    }

    #[test]
    fn the_blamed_go_and_the_others_stay() {
        let items = ["a", "b", "c"].map(|name| item(name, vec![Op::get(name), Op::get(name)]));
        let (now, _) = together(items.into_iter().enumerate().collect(), true);
        let mut done = vec![None, None, None];
        let left = refuse(now, &[(2, Why::Delayed), (3, Why::Moved)], &mut done);
        assert_eq!(left.iter().map(|(nth, _)| *nth).collect::<Vec<_>>(), [0, 2]);
        assert!(
            matches!(&done[1], Some(Err(TxnFailure::Refused(own))) if own[..] == [(0, Why::Delayed), (1, Why::Moved)])
        );
        let (now, _) = together(left, true);
        assert!(
            refuse(now, &[(9, Why::Moved)], &mut done).is_empty() && done[0].is_some() && done[2].is_some()
        );
    }

    #[test]
    fn for_what_all_read_all_are_blamed_and_for_what_one_writes_that_one() {
        let come = || {
            together(
                [comes("a", "1"), comes("b", "1"), comes("a", "2")].into_iter().enumerate().collect(),
                true,
            )
            .0
        };
        // The operations: both items of `a` write, the queue and the lock key of `a` are read, and then the same for `b`.
        let refused = |step| {
            let mut done = vec![None, None, None];
            let left = refuse(come(), &[(step, Why::Moved)], &mut done);
            let told = done.into_iter().map(|done| match done {
                Some(Err(TxnFailure::Refused(own))) => Some(own[0].0),
                _ => None,
            });
            (left.len(), told.collect::<Vec<_>>())
        };
        assert_eq!(refused(1), (2, vec![None, None, Some(0)]));
        assert_eq!(refused(3), (1, vec![Some(2), None, Some(2)]));
        assert_eq!(refused(4), (2, vec![None, Some(0), None]));
    }

    #[test]
    fn joins_share_a_read_of_the_queue_and_nothing_directly_follows_its_results() {
        let goes = |name: &str| item(name, vec![Op::get("lock")]);
        let ends = |name: &str| item(name, vec![Op::tree(name)]);
        let all = [
            goes("a"),
            comes("a", "1"),
            comes("b", "1"),
            comes("a", "2"),
            comes("b", "1"),
            goes("a"),
            comes("a", "3"),
            comes("b", "2"),
            ends("c"),
            goes("c"),
        ];
        let (now, later) = together(all.into_iter().enumerate().collect(), true);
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
            together([comes("a", "1"), comes("a", "2")].into_iter().enumerate().collect(), false);
        let mut results =
            ["a/1", "a/2", "a/3", "lock", "a/2", "a/3", "lock"].map(entry).into_iter().peekable();
        let lengths: Vec<_> = groups.iter().map(|group| group.answers(&mut results)[0].1.len()).collect();
        assert_eq!(lengths, [4, 3]);
    }

    #[test]
    fn each_gets_its_own_answer() {
        let join = |name: &str| {
            let lock = format!("{name}/.lock");
            vec![Op::absent(&lock), Op::lock(&lock, "s", 0, ""), Op::tree(&format!("{name}/.leasehold/"))]
        };
        let told = ["a/.lock", "a/.leasehold/1", "a/.leasehold/2", "a/b/.lock", "c/.lock", "c/.leasehold/1"];
        let mut entries = told.map(entry).into_iter().peekable();
        let mut keys =
            |name| answer(&join(name), &mut entries).into_iter().map(|e| e.key).collect::<Vec<_>>();
        assert_eq!(keys("a"), &told[..3]);
        assert_eq!(keys("a/b"), &told[3..4]);
        assert_eq!(keys("c"), &told[4..]);
        let both = [comes("a", "1"), comes("a", "2")].into_iter().enumerate().collect();
        let told = ["a/1", "a/2", "a/0", "a/1", "a/2", "lock"];
        let answers = together(both, true).0[0].answers(&mut told.map(entry).into_iter().peekable());
        let keys = |nth: usize| answers[nth].1.iter().map(|e| &*e.key).collect::<Vec<_>>();
        assert_eq!(keys(0), ["a/1", "a/0", "a/1", "a/2", "lock"]);
        assert_eq!(keys(1), ["a/2", "a/0", "a/1", "a/2", "lock"]);
    }
}
