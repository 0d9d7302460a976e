//! The client over the memory engine, in real time. The simulator attacks the same code on simulated time.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use leasehold_core::observe::{Event, Observer, What};
use leasehold_core::{
    ClaimId, ClaimRef, Client, Env, ErrorKind, Guarantee, Guard, IfFree, Manner, Memory, Outcome, Query,
};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::common::{Told, queue_lengths};

fn client() -> Client {
    Client::new(Memory::new(Env::system())).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hundred_tasks_take_turns() {
    let client = client();
    let (inside, turns, last) =
        (Arc::new(AtomicU32::new(0)), Arc::new(AtomicU32::new(0)), Arc::new(AtomicU64::new(0)));
    let tasks: Vec<_> = (0..100)
        .map(|_| {
            let (client, inside, turns, last) = (client.clone(), inside.clone(), turns.clone(), last.clone());
            tokio::spawn(async move {
                for _ in 0..20 {
                    let guard = client.mutex("m").unwrap().lock().await.unwrap();
                    assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0);
                    assert!(last.swap(guard.token().get(), Ordering::SeqCst) < guard.token().get());
                    tokio::task::yield_now().await;
                    inside.fetch_sub(1, Ordering::SeqCst);
                    turns.fetch_add(1, Ordering::SeqCst);
                    guard.release().await.unwrap();
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    assert_eq!(turns.load(Ordering::SeqCst), 2000);
    assert!(queue_lengths(client.engine().as_ref()).await.is_empty());
}

#[tokio::test]
async fn who_drops_a_guard_leaves_the_lock_free() {
    let mutex = client().mutex("m").unwrap();
    for _ in 0..100 {
        drop(mutex.try_lock().await.expect("nobody else wants it"));
    }
}

#[tokio::test]
async fn who_did_not_get_it_is_not_in_the_way_of_the_next() {
    let mutex = client().mutex("m").unwrap();
    for _ in 0..100 {
        let held = mutex.try_lock().await.expect("nobody else wants it any more");
        assert!(mutex.try_lock().await.if_free().unwrap().is_none());
        drop(held);
    }
}

/// What a thread keeps is dropped when it ends, this after what tokio keeps there.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guard_that_a_thread_kept_is_released_when_the_thread_ends() {
    thread_local!(static KEPT: RefCell<Option<Guard>> = const { RefCell::new(None) });
    let (mutex, runtime) = (client().mutex("m").unwrap(), Handle::current());
    let its = mutex.clone();
    let thread = std::thread::spawn(move || {
        assert!(KEPT.take().is_none());
        KEPT.set(Some(runtime.block_on(its.lock()).unwrap()));
    });
    thread.join().unwrap();
    mutex.lock().await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn readers_share_writers_do_not() {
    let client = client();
    let lock = client.rwlock("rw").unwrap();
    let (a, b) = (lock.read().await.unwrap(), lock.read().await.unwrap());
    assert_ne!(a.token(), b.token());
    assert!(lock.try_write().await.if_free().unwrap().is_none());
    drop(a);
    b.release().await.unwrap();
    let writer = lock.write().await.unwrap();
    assert!(lock.read_within(Duration::from_millis(30)).await.if_free().unwrap().is_none());
    writer.release().await.unwrap();
}

#[tokio::test]
async fn a_minimum_hold_outlasts_a_shorter_maximum_hold() {
    let lock = client().mutex("m").unwrap();
    let limited = lock.clone().at_least(Duration::from_secs(3600)).at_most(Duration::from_millis(80));
    let error = limited.run(|_| std::future::pending::<()>()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Lost);
    assert!(lock.lock_within(Duration::from_millis(300)).await.if_free().unwrap().is_none());
}

#[tokio::test]
async fn renewal_keeps_a_short_lease_and_at_most_ends_it() {
    let client = client();
    let guard = client.mutex("m").unwrap().ttl(Duration::from_secs(3)).lock().await.unwrap();
    let first = guard.deadline();
    guard.renewed(first).await;
    assert!(guard.is_valid() && guard.deadline() > first);
    guard.release().await.unwrap();
    let lock = client.mutex("m").unwrap().at_most(Duration::from_millis(80));
    let err = lock.run(|_| std::future::pending::<()>()).await.unwrap_err();
    assert_eq!(err.kind(), ErrorKind::Lost);
    assert!(
        client.mutex("m").unwrap().lock_within(Duration::from_secs(5)).await.if_free().unwrap().is_some()
    );
}

#[tokio::test]
async fn an_at_least_hold_does_not_begin_for_who_never_got_it() {
    let client = client();
    let held = client.mutex("m").unwrap().lock().await.unwrap();
    let lock = client.mutex("m").unwrap().at_least(Duration::from_secs(3600));
    let mut waiting = Box::pin(lock.lock());
    assert!(waiting.as_mut().now_or_never().is_none());
    // It is let in, and given up before it hears of that.
    held.release().await.unwrap();
    drop(waiting);
    assert!(
        client.mutex("m").unwrap().lock_within(Duration::from_secs(60)).await.if_free().unwrap().is_some()
    );
}

#[tokio::test]
async fn nor_does_it_if_the_client_is_shut_down() {
    let engine = Memory::new(Env::system());
    let (one, two) = (Client::new(engine.clone()).unwrap(), Client::new(engine).unwrap());
    let held = one.mutex("m").unwrap().lock().await.unwrap();
    let lock = two.mutex("m").unwrap().at_least(Duration::from_secs(3600));
    let mut waiting = Box::pin(lock.lock());
    assert!(waiting.as_mut().now_or_never().is_none());
    held.release().await.unwrap();
    two.shutdown(Duration::from_secs(60)).await.unwrap();
    assert!(one.mutex("m").unwrap().lock_within(Duration::from_secs(60)).await.if_free().unwrap().is_some());
}

#[test]
fn without_the_runtime_that_renews_nobody_waits_for_ever() {
    let renews = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let works = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let client = renews.block_on(async { client() });
    let lock = client.mutex("m").unwrap().ttl(Duration::from_secs(1));
    works.block_on(async {
        let held = lock.lock().await.unwrap();
        let mut waiting = Box::pin(lock.lock());
        assert!(waiting.as_mut().now_or_never().is_none());
        renews.shutdown_background();
        assert_eq!(waiting.await.unwrap_err().kind(), ErrorKind::Closed);
        assert_eq!(lock.lock().await.unwrap_err().kind(), ErrorKind::Closed);
        held.lost().await;
    });
}

/// Such as one that a `select!` took turns with, in a loop that has gone on to other things.
#[tokio::test]
async fn a_future_that_is_kept_and_not_polled_does_not_keep_the_lock() {
    let lock = client().mutex("m").unwrap().ttl(Duration::from_millis(300));
    let held = lock.lock().await.unwrap();
    let mut kept = Box::pin(lock.lock());
    assert!(kept.as_mut().now_or_never().is_none());
    held.release().await.unwrap();
    let next = lock.lock_within(Duration::from_secs(60)).await.expect("nobody has it");
    next.release().await.unwrap();
    kept.await.unwrap().release().await.unwrap();
}

#[test]
fn a_lock_given_up_when_nothing_is_renewed_any_more_is_left() {
    let renews = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let works = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let answers = Arc::new(Semaphore::new(0));
    let told = Told { answers: Some(Arc::clone(&answers)), ..Told::default() };
    let client = renews.block_on(async { Client::new(told.clone()).unwrap() });
    works.block_on(async {
        let lock = client.mutex("m").unwrap();
        let mut joins = Box::pin(lock.lock());
        assert!(joins.as_mut().now_or_never().is_none());
        renews.shutdown_background();
        drop(joins);
        answers.add_permits(10);
        let free = Client::new(told.memory.clone()).unwrap().mutex("m").unwrap();
        let freed = free.lock_within(Duration::from_secs(20)).await.if_free().unwrap();
        freed.expect("nobody wants it any more").release().await.unwrap();
    });
}

#[tokio::test]
async fn whoever_never_has_to_wait_lets_others_run() {
    let client = client();
    let others = tokio::spawn(async {});
    while !others.is_finished() {
        client.mutex("m").unwrap().lock().await.unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn work_runs_under_every_kind_of_lock() {
    let client = client();
    let (mutex, rw) = (client.mutex("m").unwrap(), client.rwlock("rw").unwrap());
    let semaphore = client.semaphore("s", 2).unwrap();
    let tokens = [
        mutex.run(|lease| async move { lease.token() }).await.unwrap(),
        rw.run_read(|lease| async move { lease.token() }).await.unwrap(),
        rw.run_write(|lease| async move { lease.token() }).await.unwrap(),
        semaphore.run(|lease| async move { lease.token() }).await.unwrap(),
    ];
    assert!(tokens.is_sorted());
    assert!(queue_lengths(client.engine().as_ref()).await.is_empty(), "all released");
}

#[tokio::test]
async fn eviction_is_noticed_at_the_next_renewal() {
    let client = client();
    let lock = client.mutex("m").unwrap().ttl(Duration::from_secs(3));
    let guard = lock.lock().await.unwrap();
    let page = client.inspect(Query::exactly(guard.name())).await.unwrap();
    let key = leasehold_core::ClaimRef { name: guard.name().clone(), id: page.queues[0].claims[0].id };
    client.unlock(key, Manner::Evict).await.unwrap();
    let next = lock.lock().await.unwrap();
    assert!(next.token() > guard.token());
    guard.lost().await;
    assert!(!guard.is_valid());
    assert_eq!(guard.release().await.unwrap_err().kind(), ErrorKind::Lost);
    assert!(next.is_valid());
}

#[derive(Debug, Default)]
struct Log(std::sync::Mutex<Vec<String>>);

impl Observer for Log {
    fn observe(&self, event: &Event<'_>) {
        let word = match event.what {
            What::Queued { ahead } => format!("queued {ahead}"),
            What::Acquired { .. } => "acquired".into(),
            What::TimedOut { .. } => "timed out".into(),
            What::Renewed { .. } => "renewed".into(),
            What::Released { .. } => "released".into(),
            other => format!("{other:?}"),
        };
        self.0.lock().unwrap().push(word);
    }
}

#[tokio::test]
async fn observers_hear_the_whole_story() {
    let log = Arc::new(Log::default());
    let client = Client::builder(Memory::new(Env::system())).observer(log.clone()).spawn().unwrap();
    let lock = client.mutex("m").unwrap().ttl(Duration::from_secs(3));
    let guard = lock.lock().await.unwrap();
    assert!(lock.try_lock().await.if_free().unwrap().is_none());
    guard.renewed(guard.deadline()).await;
    guard.release().await.unwrap();
    assert_eq!(*log.0.lock().unwrap(), ["acquired", "queued 1", "timed out", "renewed", "released"]);
}

/// What was told of each claim.
#[derive(Debug, Default)]
struct Stories(std::sync::Mutex<BTreeMap<ClaimId, Vec<&'static str>>>);

impl Observer for Stories {
    fn observe(&self, event: &Event<'_>) {
        let word = match event.what {
            What::Queued { .. } => "queued",
            What::Acquired { .. } => "acquired",
            What::TimedOut { .. } => "timed out",
            What::Withdrawn { .. } => "withdrawn",
            What::Lost { .. } => "lost",
            What::Released { .. } => "released",
            _ => return,
        };
        self.0.lock().unwrap().entry(event.id).or_default().push(word);
    }
}

#[tokio::test]
async fn every_story_has_one_end() {
    let stories = Arc::new(Stories::default());
    let client = Client::builder(Memory::new(Env::system())).observer(stories.clone()).spawn().unwrap();
    let lock = client.mutex("m").unwrap();
    let short = client.mutex("short").unwrap().at_most(Duration::from_millis(80));
    for dropped in [true, false] {
        let lost = short.lock().await.unwrap();
        lost.lost().await;
        if dropped {
            drop(lost);
        } else {
            assert_eq!(lost.release().await.unwrap_err().kind(), ErrorKind::Lost);
        }
    }
    drop(lock.lock().await.unwrap());
    let held = lock.lock().await.unwrap();
    assert!(lock.lock_within(Duration::from_millis(1)).await.if_free().unwrap().is_none());
    assert!(lock.lock().now_or_never().is_none());
    let mut waiting = pin!(lock.lock());
    assert!(waiting.as_mut().now_or_never().is_none());
    client.shutdown(Duration::from_secs(60)).await.unwrap();
    assert_eq!(waiting.await.unwrap_err().kind(), ErrorKind::Closed);
    drop(held);
    let mut told: Vec<_> = stories.0.lock().unwrap().values().map(|words| words.join(", ")).collect();
    told.sort_unstable();
    let (lost, released) = ("acquired, lost", "acquired, released");
    let (withdrawn, timed_out) = ("queued, withdrawn", "queued, timed out");
    assert_eq!(told, [lost, lost, released, released, timed_out, withdrawn, withdrawn]);
}

#[derive(Debug)]
struct Panics;

impl Observer for Panics {
    fn observe(&self, event: &Event<'_>) {
        assert!(event.name.as_str() == "fine", "an observer panics");
    }
}

#[tokio::test]
async fn an_observer_that_panics_leaves_no_lock_behind() {
    let engine = Memory::new(Env::system());
    let client = Client::builder(engine.clone()).observer(Arc::new(Panics)).spawn().unwrap();
    let other = Client::new(engine).unwrap().mutex("m").unwrap();
    let lock = client.mutex("m").unwrap();
    let its = lock.clone();
    assert!(tokio::spawn(async move { its.lock().await.map(drop) }).await.unwrap_err().is_panic());
    let held = other.lock_within(Duration::from_secs(5)).await.expect("it is free");
    assert!(tokio::spawn(async move { lock.lock().await.map(drop) }).await.unwrap_err().is_panic());
    held.release().await.unwrap();
    assert!(other.lock_within(Duration::from_secs(5)).await.if_free().unwrap().is_some());
}

#[tokio::test]
async fn what_an_engine_lacks_is_refused_when_connecting() {
    let builder = Client::builder(Memory::new(Env::system()));
    let required =
        builder.require([Guarantee::Push, Guarantee::Reach(leasehold_core::engine::Reach::Network)]);
    let err = required.spawn().unwrap_err();
    assert_eq!(err.kind(), ErrorKind::Unsupported);
    insta::assert_snapshot!(err);
}

#[tokio::test]
async fn bad_terms_are_refused_before_anything_is_sent() {
    let client = client();
    let ms = Duration::from_millis;
    let mut said = Vec::new();
    for lock in [
        client.mutex("m").unwrap().ttl(Duration::ZERO),
        client.mutex("m").unwrap().ttl(ms(1)),
        client.mutex("m").unwrap().at_most(ms(1)),
        client.mutex("m").unwrap().payload(&"x".repeat(2000)),
    ] {
        said.push(lock.lock().await.unwrap_err().to_string());
    }
    for (of, k) in [(3, 5), (3, 0), (0, 1), (u32::MAX, 1)] {
        said.push(client.semaphore("s", of).unwrap().acquire_many(k).await.unwrap_err().to_string());
    }
    let _held = client.semaphore("s", 3).unwrap().acquire().await.unwrap();
    said.push(client.semaphore("s", 4).unwrap().acquire().await.unwrap_err().to_string());
    said.push(client.mutex("s").unwrap().try_lock().await.if_free().unwrap_err().to_string());
    insta::assert_debug_snapshot!(said);
}

#[tokio::test]
async fn a_long_owner_is_refused_but_a_stored_one_is_listed() {
    use leasehold_core::{Claim, Engine, Meta, Name};

    let engine = Memory::new(Env::system());
    let owned = |bytes| Client::builder(engine.clone()).owner(&"o".repeat(bytes)).spawn();
    let error = owned(1025).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    assert_eq!(error.to_string(), "an owner of 1025 bytes is over the limit of 1024; shorten it");
    let client = owned(1024).unwrap();
    let _guard = client.mutex("new").unwrap().lock().await.unwrap();
    let stored = Claim {
        name: Name::new("old").unwrap(),
        id: ClaimId(1),
        capacity: 1,
        weight: 1,
        ttl: Duration::from_secs(3600),
        at_least: Duration::ZERO,
        raise: None,
        meta: Meta { owner: "o".repeat(60_000).into(), payload: None },
    };
    assert!(engine.join(&[stored]).await[0].is_ok());
    let page = client.inspect(Query { limit: 10, ..Query::default() }).await.unwrap();
    let lengths: Vec<_> = page.queues.iter().map(|queue| queue.claims[0].meta.owner.len()).collect();
    assert_eq!(lengths, [1024, 60_000]);
}

/// An engine that answers as often as it is allowed to, and a client of it.
fn slow() -> (Arc<Semaphore>, Client) {
    let answers = Arc::new(Semaphore::new(0));
    let told = Told { answers: Some(Arc::clone(&answers)), ..Told::default() };
    (answers, Client::new(told).unwrap())
}

#[tokio::test]
async fn an_engine_that_does_not_answer_has_not_said_that_the_lock_is_busy() {
    let (_answers, client) = slow();
    let error =
        client.mutex("m").unwrap().lock_within(Duration::from_millis(20)).await.if_free().unwrap_err();
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unavailable, Outcome::Unknown));
    assert!(error.to_string().contains("use a longer timeout than 20ms, or a try"), "{error}");
}

#[tokio::test]
async fn who_has_no_time_to_wait_in_the_queue_still_waits_for_the_answer() {
    let (answers, client) = slow();
    let lock = client.mutex("m").unwrap();
    let mut locking = pin!(lock.lock_within(Duration::ZERO));
    assert!(locking.as_mut().now_or_never().is_none());
    answers.add_permits(1);
    assert!(locking.await.is_ok());
}

#[tokio::test]
async fn an_alarm_makes_the_holder_ask_at_once() {
    let told = Told::default();
    let client = Client::builder(told.clone()).ttl(Duration::from_secs(3600)).spawn().unwrap();
    let (gone, kept) = (client.mutex("gone").unwrap(), client.mutex("kept").unwrap());
    let (gone, kept) = (gone.lock().await.unwrap(), kept.lock().await.unwrap());
    // Its last renewal lasts for longer than it may.
    let limited = client.all(["limited"]).unwrap().at_most(Duration::from_secs(1800)).lock().await.unwrap();
    for guard in [&gone, &limited[0]] {
        let claim = ClaimRef { name: guard.name().clone(), id: guard.id() };
        client.unlock(claim, Manner::Evict).await.unwrap();
    }
    // Without the alarm it would be asked for in twenty minutes.
    told.bell.notify_one();
    gone.lost().await;
    limited.lost().await;
    assert!(kept.is_valid() && !gone.is_valid());
}

#[tokio::test]
async fn what_a_caller_has_begun_does_not_end_with_its_runtime() {
    let (answers, client) = slow();
    let mut looking = pin!(client.inspect(Query::default()));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
            let mutex = client.mutex("m").unwrap();
            assert!(runtime.block_on(async { mutex.lock().now_or_never() }).is_none());
            assert!(runtime.block_on(async { looking.as_mut().now_or_never() }).is_none());
        });
    });
    answers.add_permits(10);
    assert!(looking.await.is_ok());
    client.mutex("m").unwrap().lock().await.unwrap().release().await.unwrap();
}
