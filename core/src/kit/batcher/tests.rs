//! Tests of the batcher: ordering, cancellation, panics and wake-ups.

use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::FutureExt;
use futures_util::task::noop_waker;
use tokio::sync::oneshot;

use super::*;

/// The items of each batch that has started, and the sender that lets that batch complete.
type Started = Arc<Mutex<Vec<(Vec<u32>, Option<oneshot::Sender<()>>)>>>;

/// A batcher whose batches block until the test completes them. It records those batches, and the driver futures that it
/// passes to `spawn_driver`.
struct Rig {
    batcher: Batcher<u32, u32>,
    started: Started,
    left: Arc<Mutex<Vec<Work<()>>>>,
}

impl Rig {
    fn new() -> Self {
        let started = Started::default();
        let left: Arc<Mutex<Vec<Work<()>>>> = Arc::default();
        let (log, drivers) = (started.clone(), left.clone());
        let batcher = Batcher::new(
            8,
            move |ops: Vec<u32>| {
                let (go, gone) = oneshot::channel();
                log.lock().unwrap().push((ops.clone(), Some(go)));
                Box::pin(async move {
                    let _ = gone.await;
                    ops.iter().map(|op| op * 10).collect()
                })
            },
            move |work| drivers.lock().unwrap().push(work),
        );
        Self { batcher, started, left }
    }

    fn submit(&self, op: u32) -> Submitted<u32, u32> {
        self.batcher.submit(op, 1)
    }

    fn batches(&self) -> Vec<Vec<u32>> {
        self.started.lock().unwrap().iter().map(|(ops, _)| ops.clone()).collect()
    }

    /// Lets the most recently started batch complete.
    fn complete_batch(&self) {
        let go = self.started.lock().unwrap().last_mut().and_then(|(_, go)| go.take());
        go.expect("a batch is under way").send(()).unwrap();
    }

    fn idle(&self) -> bool {
        let state = self.batcher.0.lock();
        state.flight.is_none() && state.queue.is_empty() && state.slots.are_free()
    }
}

/// Counts how often it is woken.
#[derive(Default)]
struct WakeCounter(AtomicUsize);

impl Wake for WakeCounter {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

fn poll<F: Future + Unpin>(future: &mut F, waker: &Waker) -> Poll<F::Output> {
    future.poll_unpin(&mut Context::from_waker(waker))
}

/// Polls up to twice, because under contention a caller yields once before it starts a batch.
fn poll_past_yield<F: Future + Unpin>(future: &mut F) -> Poll<F::Output> {
    let waker = noop_waker();
    match poll(future, &waker) {
        Poll::Pending => poll(future, &waker),
        ready => ready,
    }
}

#[test]
fn an_uncontended_batch_runs_in_the_callers_first_poll() {
    let batcher: Batcher<u32, u32> =
        Batcher::new(8, |ops| Box::pin(std::future::ready(ops)), |_| panic!("nobody went away"));
    for op in 0..3 {
        assert_eq!(poll(&mut batcher.submit(op, 1), &noop_waker()), Poll::Ready(op));
    }
}

#[test]
fn items_submitted_during_a_batch_form_the_next_batch() {
    let rig = Rig::new();
    let mut first = rig.submit(1);
    assert!(poll_past_yield(&mut first).is_pending());
    let mut others: Vec<_> = (2..5).map(|op| rig.submit(op)).collect();
    for other in &mut others {
        assert!(poll_past_yield(other).is_pending());
    }
    assert_eq!(rig.batches(), [vec![1]]);
    rig.complete_batch();
    assert_eq!(poll_past_yield(&mut first), Poll::Ready(10));
    assert!(poll_past_yield(&mut others[1]).is_pending());
    assert_eq!(rig.batches(), [vec![1], vec![2, 3, 4]]);
    rig.complete_batch();
    // The first caller to be polled completes the batch for all of them.
    assert_eq!(poll_past_yield(&mut others[2]), Poll::Ready(40));
    assert_eq!(poll_past_yield(&mut others[0]), Poll::Ready(20));
    assert_eq!(poll_past_yield(&mut others[1]), Poll::Ready(30));
    assert!(rig.idle());
}

#[test]
fn a_batch_takes_no_more_items_after_reaching_size_max() {
    let rig = Rig::new();
    let mut all: Vec<_> = (0..5).map(|op| rig.batcher.submit(op, 3)).collect();
    assert!(poll_past_yield(&mut all[0]).is_pending());
    rig.complete_batch();
    assert_eq!(poll_past_yield(&mut all[0]), Poll::Ready(0));
    assert!(poll_past_yield(&mut all[4]).is_pending());
    assert_eq!(rig.batches(), [vec![0, 1, 2], vec![3, 4]]);
    rig.complete_batch();
    for (op, one) in all.iter_mut().enumerate().skip(1) {
        assert_eq!(poll_past_yield(one), Poll::Ready(op as u32 * 10));
    }
}

#[test]
fn a_follower_takes_over_the_batch_of_a_dropped_leader() {
    let rig = Rig::new();
    let wakes = Arc::new(WakeCounter::default());
    let waker = Waker::from(wakes.clone());
    let mut leader = rig.submit(1);
    assert!(poll_past_yield(&mut leader).is_pending());
    let mut follower = rig.submit(2);
    assert!(poll(&mut follower, &waker).is_pending());
    // The leader is dropped while its batch is in flight.
    drop(leader);
    assert_eq!(wakes.0.swap(0, Ordering::Relaxed), 1, "the baton is passed");
    assert!(poll(&mut follower, &waker).is_pending());
    rig.complete_batch();
    assert_eq!(wakes.0.load(Ordering::Relaxed), 1, "the end of the batch wakes who is left");
    while rig.batches().len() == 1 {
        assert!(poll(&mut follower, &waker).is_pending());
    }
    assert_eq!(rig.batches(), [vec![1], vec![2]]);
    rig.complete_batch();
    assert_eq!(poll(&mut follower, &waker), Poll::Ready(20));
    assert!(rig.idle());
}

#[test]
fn a_leader_dropped_after_it_was_woken_wakes_another() {
    let rig = Rig::new();
    let (wakes, other) = (Arc::new(WakeCounter::default()), Arc::new(WakeCounter::default()));
    let mut leader = rig.submit(1);
    assert!(poll(&mut leader, &Waker::from(wakes.clone())).is_pending());
    rig.complete_batch();
    assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
    let mut late = rig.submit(2);
    let waker = Waker::from(other.clone());
    // The late caller completes the leader's batch and yields once. Its next poll starts its own batch.
    assert!(poll(&mut late, &waker).is_pending());
    drop(leader);
    assert!(other.0.load(Ordering::Relaxed) >= 1);
    assert!(poll(&mut late, &waker).is_pending());
    rig.complete_batch();
    assert_eq!(poll(&mut late, &waker), Poll::Ready(20));
    assert!(rig.idle());
}

#[test]
fn an_unpolled_leader_does_not_block_other_callers() {
    let follower: Arc<Mutex<Option<Submitted<u32, u32>>>> = Arc::default();
    let (wakes, theirs) = (Arc::new(WakeCounter::default()), follower.clone());
    let waker = Waker::from(wakes.clone());
    let run = move |ops: Vec<u32>| -> Work<Vec<u32>> {
        let (theirs, waker) = (theirs.clone(), waker.clone());
        Box::pin(async move {
            // Simulates another thread that polls the follower while the leader is polling the batch.
            assert!(poll(theirs.lock().unwrap().as_mut().unwrap(), &waker).is_pending());
            tokio::task::yield_now().await;
            ops
        })
    };
    let batcher = Batcher::new(8, run, |_| panic!("nobody went away"));
    let mut leader = batcher.submit(1, 1);
    *follower.lock().unwrap() = Some(batcher.submit(2, 1));
    assert!(poll(&mut leader, &noop_waker()).is_pending());
    assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
    assert_eq!(poll_past_yield(follower.lock().unwrap().as_mut().unwrap()), Poll::Ready(2));
}

#[test]
fn a_dropped_followers_item_is_still_executed() {
    let rig = Rig::new();
    let mut leader = rig.submit(1);
    assert!(poll_past_yield(&mut leader).is_pending());
    let unpolled = rig.submit(2);
    let mut polled = rig.submit(3);
    assert!(poll_past_yield(&mut polled).is_pending());
    drop((unpolled, polled));
    let mut last = rig.submit(4);
    rig.complete_batch();
    assert_eq!(poll_past_yield(&mut leader), Poll::Ready(10));
    assert!(poll_past_yield(&mut last).is_pending());
    assert_eq!(rig.batches(), [vec![1], vec![2, 3, 4]]);
    rig.complete_batch();
    assert_eq!(poll_past_yield(&mut last), Poll::Ready(40));
    assert!(rig.idle());
}

#[test]
fn dropping_the_last_caller_hands_remaining_work_to_a_driver() {
    for polls in 0..3 {
        let rig = Rig::new();
        let mut only = rig.submit(1);
        for _ in 0..polls {
            assert!(poll(&mut only, &noop_waker()).is_pending());
        }
        let waits = rig.submit(2);
        drop(only);
        drop(waits);
        let mut left = rig.left.lock().unwrap().pop().expect("what is left was handed on");
        assert!(rig.left.lock().unwrap().is_empty(), "once");
        while poll_past_yield(&mut left).is_pending() {
            rig.complete_batch();
        }
        assert_eq!(rig.batches().concat(), [1, 2], "after {polls} polls");
        drop(left);
        assert!(rig.idle());
    }
}

#[test]
fn a_dropped_driver_leaves_the_rest_to_the_next_caller() {
    let rig = Rig::new();
    let mut only = rig.submit(1);
    assert!(poll_past_yield(&mut only).is_pending());
    drop(only);
    let mut left = rig.left.lock().unwrap().pop().unwrap();
    assert!(poll_past_yield(&mut left).is_pending());
    // The driver is dropped, as when its runtime shuts down. It must not create another driver, or that would repeat
    // forever.
    drop(left);
    assert!(rig.left.lock().unwrap().is_empty());
    rig.complete_batch();
    let mut next = rig.submit(2);
    assert!(poll_past_yield(&mut next).is_pending());
    rig.complete_batch();
    assert_eq!(poll_past_yield(&mut next), Poll::Ready(20));
    assert_eq!(rig.batches(), [vec![1], vec![2]]);
    assert!(rig.idle());
}

#[test]
fn a_panic_in_a_batch_reaches_only_its_own_callers() {
    let batcher: Batcher<u32, u32> = Batcher::new(
        8,
        |ops| {
            Box::pin(async move {
                assert!(!ops.contains(&13), "thirteen");
                ops
            })
        },
        |_| {},
    );
    let mut fine = batcher.submit(1, 1);
    let mut unlucky = batcher.submit(13, 1);
    let catch = |f: &mut Submitted<u32, u32>| {
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| poll_past_yield(f))).is_err()
    };
    assert!(catch(&mut fine), "the leader sees the panic itself");
    assert!(catch(&mut unlucky));
    assert!(catch(&mut fine), "and so does everybody in the batch");
    assert_eq!(poll_past_yield(&mut batcher.submit(2, 1)), Poll::Ready(2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_tasks_share_batches_and_get_their_own_results() {
    let batches = Arc::new(AtomicUsize::new(0));
    let count = batches.clone();
    let batcher: Batcher<u32, u32> = Batcher::new(
        1024,
        move |ops| {
            count.fetch_add(1, Ordering::Relaxed);
            Box::pin(async move {
                tokio::task::yield_now().await;
                ops
            })
        },
        |work| drop(tokio::spawn(work)),
    );
    let tasks: Vec<_> = (0..64)
        .map(|task| {
            let batcher = batcher.clone();
            tokio::spawn(async move {
                for round in 0..100 {
                    let op = task * 1000 + round;
                    assert_eq!(batcher.submit(op, 1).await, op);
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    let batches = batches.load(Ordering::Relaxed);
    assert!(batches < 3200, "6400 items took {batches} batches");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_item_is_executed_despite_concurrent_cancellations() {
    let done = Arc::new(AtomicUsize::new(0));
    let count = done.clone();
    let batcher: Batcher<usize, usize> = Batcher::new(
        16,
        move |ops| {
            let count = count.clone();
            Box::pin(async move {
                for _ in 0..ops[0] % 3 {
                    tokio::task::yield_now().await;
                }
                count.fetch_add(ops.len(), Ordering::SeqCst);
                ops
            })
        },
        |work| drop(tokio::spawn(work)),
    );
    let tasks: Vec<_> = (0..32)
        .map(|task: usize| {
            let batcher = batcher.clone();
            tokio::spawn(async move {
                for round in 0..200 {
                    let mut call = batcher.submit(task + round, 1);
                    // Some calls are awaited, and the others are dropped after zero, one or two polls.
                    match (task + round) % 4 {
                        0 => assert_eq!(call.await, task + round),
                        polls => {
                            let mut polls = 1..polls;
                            let some = |cx: &mut Context<'_>| match polls.next() {
                                Some(_) if call.poll_unpin(cx).is_pending() => Poll::Pending,
                                _ => Poll::Ready(()),
                            };
                            std::future::poll_fn(some).await;
                        }
                    }
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    while done.load(Ordering::SeqCst) < 6400 {
        tokio::task::yield_now().await;
    }
    assert_eq!(done.load(Ordering::SeqCst), 6400);
}

/// When a task has used up its cooperative budget, the batch wakes itself and returns `Pending`. If the batcher polled it
/// again without yielding, that would repeat forever. This test provokes it in the main task of a multi-threaded runtime.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn batches_complete_after_the_task_exhausts_its_coop_budget() {
    let polls = Arc::new(AtomicUsize::new(0));
    let counted = polls.clone();
    let run = move |ops: Vec<u32>| -> Work<Vec<u32>> {
        let polls = counted.clone();
        Box::pin(async move {
            let mut much = std::pin::pin!(async {
                for _ in 0..100 {
                    coop::consume_budget().await;
                }
            });
            std::future::poll_fn(|cx| {
                assert!(polls.fetch_add(1, Ordering::Relaxed) < 100_000, "it is polled for ever");
                much.as_mut().poll(cx)
            })
            .await;
            ops
        })
    };
    // The driver is dropped instead of spawned, as if there were no runtime for it, so the callers must run every batch.
    let batcher = Batcher::new(100, run, drop);
    let all = futures_util::future::join_all((0..5000).map(|n| batcher.submit(n, 1))).await;
    assert_eq!(all, (0..5000).collect::<Vec<_>>());
}

/// Starts a batch with more than `WAKE_ALL_MAX` callers waiting, all with this waker. Returns the callers and the driver,
/// which has already been polled.
fn start_large_batch(rig: &Rig, waker: &Waker) -> (Vec<Submitted<u32, u32>>, Work<()>) {
    let mut all: Vec<_> = (0..=WAKE_ALL_MAX as u32).map(|op| rig.submit(op)).collect();
    assert!(all.iter_mut().all(|one| poll(one, waker).is_pending()));
    let mut driver = rig.left.lock().unwrap().pop().expect("so many have a task");
    assert!(poll_past_yield(&mut driver).is_pending());
    (all, driver)
}

#[test]
fn with_a_driver_callers_wake_only_when_the_batch_ends() {
    let (rig, wakes) = (Rig::new(), Arc::new(WakeCounter::default()));
    let (mut all, mut driver) = start_large_batch(&rig, &wakes.clone().into());
    rig.complete_batch();
    assert_eq!(wakes.0.load(Ordering::Relaxed), 0);
    assert!(poll_past_yield(&mut driver).is_pending());
    assert_eq!(wakes.0.load(Ordering::Relaxed), all.len());
    assert_eq!(poll_past_yield(&mut all[1]), Poll::Ready(10));
}

#[test]
fn dropping_a_woken_driver_wakes_the_callers() {
    let (rig, wakes) = (Rig::new(), Arc::new(WakeCounter::default()));
    let (mut all, driver) = start_large_batch(&rig, &wakes.clone().into());
    rig.complete_batch();
    drop(driver);
    assert_eq!(wakes.0.load(Ordering::Relaxed), all.len());
    assert_eq!(poll_past_yield(&mut all[1]), Poll::Ready(10));
}

#[test]
fn the_driver_yields_between_batches() {
    let left: Arc<Mutex<Vec<Work<()>>>> = Arc::default();
    let drivers = left.clone();
    let batcher: Batcher<u32, u32> = Batcher::new(
        1,
        |ops| Box::pin(std::future::ready(ops)),
        move |work| drivers.lock().unwrap().push(work),
    );
    (0..3).for_each(|op| drop(batcher.submit(op, 1)));
    let mut driver = left.lock().unwrap().pop().unwrap();
    assert_eq!([(); 3].map(|()| poll(&mut driver, &noop_waker()).is_ready()), [false, false, true]);
}
