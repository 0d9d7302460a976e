//! The numbers of requests and wake-ups stay small with many holders and waiters.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::StreamExt;
use leasehold_core::kit::ordered::Ordered;
use leasehold_core::{Claim, Engine, Hint, Standing};
use leasehold_testkit::etcd::Etcd as Node;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::requests::{One, ahead, claim, token};
use leasehold_testkit::wakeups::{
    cost_does_not_grow, frozen_clock, heartbeats_do_not_grow, no_herd, nobody_oversleeps,
};
use tokio::sync::watch;

use crate::support::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_release_wakes_few_waiters_and_misses_none() {
    let node = Node::start().unwrap();
    // Use a long timeout, because a request that times out ends all watches of its connection.
    let url = format!("{}?timeout=2m", node.url());
    let engines = [open(&url).await, open(&url).await, open(&url).await];
    no_herd(&engines, LONG).await;
    nobody_oversleeps(&engines, LONG).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: over 10 s"]
async fn heartbeats_do_not_grow_with_held_locks() {
    let node = Node::start().unwrap();
    let beats = || node.metric("grpc_server_started_total", "grpc_method=\"LeaseKeepAlive\"").unwrap();
    let released = async || until("all are released", async || lock_keys(&node).is_empty()).await;
    heartbeats_do_not_grow(async || open(&node.url()).await, 6 * SECOND, || beats() as usize, released).await;
}

#[tokio::test]
async fn uncontended_lock_and_release_take_one_request_each() {
    let node = Node::start().unwrap();
    let client = client(&node.url(), LONG).await;
    let mutex = client.mutex("r").unwrap();
    // The first lock opens the session, whose requests must not be counted below.
    mutex.lock().await.unwrap().release().await.unwrap();
    let requests = || node.metric("grpc_server_handled_total", "grpc_service=\"etcdserverpb.KV\"").unwrap();
    let before = requests();
    let guard = mutex.lock().await.unwrap();
    assert_eq!(requests() - before, 1.0);
    guard.release().await.unwrap();
    assert_eq!(requests() - before, 2.0);
}

/// The number of waiters whose predecessor in the queue belongs to another client. Each of them needs a watch.
fn watched(node: &Node) -> f64 {
    let queue = node.ctl(["get", "lock/r/", "--prefix", "--keys-only", "--sort-by=CREATE"]).unwrap();
    let leases: Vec<_> =
        queue.lines().filter_map(|key| key.split_once('-')).map(|(lease, _)| lease).collect();
    leases.windows(2).filter(|two| two[0] != two[1]).count() as f64
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_hundred_waiters_a_release_wakes_one() {
    let node = Node::start().unwrap();
    let holder = client(&node.url(), 60 * SECOND).await;
    let guard = holder.mutex("r").unwrap().lock().await.unwrap();
    let mut clients = Vec::new();
    // A client keeps only a limited number of waiters queued at once, so use enough clients for all 200 to be queued.
    for _ in 0..13 {
        clients.push(client(&node.url(), 60 * SECOND).await);
    }
    let (held, go) = (Arc::new(AtomicUsize::new(0)), watch::Sender::new(false));
    let waiting: Vec<_> = (0..200)
        .map(|nth| {
            let mutex = clients[nth % clients.len()].mutex("r").unwrap();
            let (held, mut go) = (Arc::clone(&held), go.subscribe());
            tokio::spawn(async move {
                let guard = mutex.lock().await.unwrap();
                held.fetch_add(1, Ordering::Relaxed);
                go.wait_for(|go| *go).await.unwrap();
                guard.release().await.unwrap();
            })
        })
        .collect();
    until("all wait", async || lock_keys(&node).len() == 201).await;
    let watches = || node.metric("etcd_debugging_mvcc_watcher_total", "").unwrap();
    // In addition to the waiters' watches, each of the 14 clients has one watch on its session.
    until("each watches the one ahead of it", async || watches() == watched(&node) + 14.0).await;
    let events = || node.metric("etcd_debugging_mvcc_events_total", "").unwrap();
    let before = events();
    guard.release().await.unwrap();
    until("the first of them holds", async || held.load(Ordering::Relaxed) == 1).await;
    // The other waiters are still queued, and the server has sent one event.
    let sent = events() - before;
    assert!(sent <= 2.0, "{sent} events");
    assert_eq!((held.load(Ordering::Relaxed), lock_keys(&node).len()), (1, 200));
    until("nobody watches more than that", async || watches() == watched(&node) + 14.0).await;
    go.send_replace(true);
    for waiter in waiting {
        within("all get their turn", waiter).await.unwrap();
    }
}

#[tokio::test]
async fn handoff_and_refresh_costs_do_not_grow_with_the_queue() {
    let node = Node::start().unwrap();
    let proxy = Proxy::before(node.addr(), 0).unwrap();
    let url = format!("etcd://{}?timeout=2m", proxy.addr());
    let opened = [open(&url).await, open(&url).await];
    let engines = opened.each_ref().map(|engine| Ordered::new(engine.store().clone(), frozen_clock()));
    cost_does_not_grow(&engines, &proxy, LONG).await;
}

#[tokio::test]
async fn a_marker_skips_the_scan_after_releases_but_not_withdrawals() {
    let node = Node::start().unwrap();
    let url = format!("{}?timeout=2m", node.url());
    let opened = [open(&url).await, open(&url).await];
    let engines = opened.each_ref().map(|engine| Ordered::new(engine.store().clone(), frozen_clock()));
    let engine = |nth: u128| &engines[(nth % 2) as usize];
    let claim = |nth: u128| Claim { ttl: LONG, ..claim("r", nth) };
    let ranges = || node.metric("grpc_server_started_total", "grpc_method=\"Range\"").unwrap();
    // Hands the lock over, and returns the number of range requests that this took. One of them finds that the released
    // key is gone, because the watch starts only after the release.
    let pass = async |from: u128, to: u128| {
        engine(from).release(&claim(from)).await;
        let before = ranges();
        let hint = within("the next waiter holds", engine(to).watch(&claim(to).key()).next()).await;
        assert!(matches!(hint, Some(Hint::Held(_))));
        ranges() - before
    };
    token(&engine(0).join_one(claim(0)).await);
    for nth in 1..40 {
        assert_eq!(u128::from(ahead(&engine(nth).join_one(claim(nth)).await)), nth);
    }
    let other = engine(0).join_one(Claim { weight: 2, capacity: 2, ..claim(99) }).await;
    assert!(matches!(other, Standing::Refused(_)), "{other:?}");
    for nth in 0..32 {
        engine(nth).release(&claim(nth)).await;
    }
    token(&engine(32).look(&claim(32)).await);
    assert_eq!([pass(32, 33).await, pass(33, 34).await], [1.0, 1.0]);
    // Claim 35 withdraws without writing a marker, so its client's marker still names claim 33.
    engine(35).release(&claim(35)).await;
    let (before, mut hints) = (ranges(), engine(36).watch(&claim(36).key()));
    tokio::select! {
        hint = hints.next() => panic!("{hint:?} while claim 34 holds"),
        () = until("it has scanned the queue", async || ranges() - before >= 2.0) => {}
    }
    assert_eq!(ahead(&engine(36).look(&claim(36)).await), 1);
    pass(34, 36).await;
}
