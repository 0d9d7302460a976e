//! What is asked of the server: little, however much is held and however many wait.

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
async fn a_released_mutex_wakes_one_and_a_permit_three_and_nobody_oversleeps() {
    let node = Node::start().unwrap();
    // A request that is given up ends all watches of its connection.
    let url = format!("{}?timeout=2m", node.url());
    let engines = [open(&url).await, open(&url).await, open(&url).await];
    no_herd(&engines, LONG).await;
    nobody_oversleeps(&engines, LONG).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: over 10 s"]
async fn heartbeats_do_not_depend_on_how_much_is_held() {
    let node = Node::start().unwrap();
    let beats = || node.metric("grpc_server_started_total", "grpc_method=\"LeaseKeepAlive\"").unwrap();
    let released = async || until("all are released", async || lock_keys(&node).is_empty()).await;
    heartbeats_do_not_grow(async || open(&node.url()).await, 6 * SECOND, || beats() as usize, released).await;
}

#[tokio::test]
async fn a_lock_that_nobody_else_wants_is_one_request_and_its_release_another() {
    let node = Node::start().unwrap();
    let client = client(&node.url(), LONG).await;
    let mutex = client.mutex("r").unwrap();
    // The session is open from here on.
    mutex.lock().await.unwrap().release().await.unwrap();
    let asked = || node.metric("grpc_server_handled_total", "grpc_service=\"etcdserverpb.KV\"").unwrap();
    let before = asked();
    let guard = mutex.lock().await.unwrap();
    assert_eq!(asked() - before, 1.0);
    guard.release().await.unwrap();
    assert_eq!(asked() - before, 2.0);
}

/// How many wait for a contender of another client than their own, in their order.
fn watched(node: &Node) -> f64 {
    let line = node.ctl(["get", "lock/r/", "--prefix", "--keys-only", "--sort-by=CREATE"]).unwrap();
    let leases: Vec<_> = line.lines().filter_map(|key| key.split_once('-')).map(|(lease, _)| lease).collect();
    leases.windows(2).filter(|two| two[0] != two[1]).count() as f64
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_hundred_waiters_a_release_wakes_one() {
    let node = Node::start().unwrap();
    let holder = client(&node.url(), 60 * SECOND).await;
    let guard = holder.mutex("r").unwrap().lock().await.unwrap();
    let mut clients = Vec::new();
    // Enough clients for all waiters to fit into their windows.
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
    // Beside them there is one for what happens to a session: of the holder's client and of each of the others.
    until("each watches the one ahead of it", async || watches() == watched(&node) + 14.0).await;
    let told = || node.metric("etcd_debugging_mvcc_events_total", "").unwrap();
    let before = told();
    guard.release().await.unwrap();
    until("the first of them holds", async || held.load(Ordering::Relaxed) == 1).await;
    // The others are still there, and one event has gone out.
    let sent = told() - before;
    assert!(sent <= 2.0, "{sent} events");
    assert_eq!((held.load(Ordering::Relaxed), lock_keys(&node).len()), (1, 200));
    until("nobody watches more than that", async || watches() == watched(&node) + 14.0).await;
    go.send_replace(true);
    for waiter in waiting {
        within("all get their turn", waiter).await.unwrap();
    }
}

#[tokio::test]
async fn a_handoff_and_a_refresh_read_no_more_in_a_long_queue() {
    let node = Node::start().unwrap();
    let proxy = Proxy::before(node.addr(), 0).unwrap();
    let url = format!("etcd://{}?timeout=2m", proxy.addr());
    let opened = [open(&url).await, open(&url).await];
    let engines = opened.each_ref().map(|engine| Ordered::new(engine.store().clone(), frozen_clock()));
    cost_does_not_grow(&engines, &proxy, LONG).await;
}

#[tokio::test]
async fn in_a_long_queue_a_release_admits_the_next_waiter_without_a_scan_and_a_withdrawal_admits_none() {
    let node = Node::start().unwrap();
    let url = format!("{}?timeout=2m", node.url());
    let opened = [open(&url).await, open(&url).await];
    let engines = opened.each_ref().map(|engine| Ordered::new(engine.store().clone(), frozen_clock()));
    let engine = |nth: u128| &engines[(nth % 2) as usize];
    let claim = |nth: u128| Claim { ttl: LONG, ..claim("r", nth) };
    let ranges = || node.metric("grpc_server_started_total", "grpc_method=\"Range\"").unwrap();
    // Returns the range requests of a handoff. One of them finds the released key gone, because the watch starts late.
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
    // The marker of its client still names claim 33.
    engine(35).release(&claim(35)).await;
    let (before, mut hints) = (ranges(), engine(36).watch(&claim(36).key()));
    tokio::select! {
        hint = hints.next() => panic!("{hint:?} while claim 34 holds"),
        () = until("it has scanned the queue", async || ranges() - before >= 2.0) => {}
    }
    assert_eq!(ahead(&engine(36).look(&claim(36)).await), 1);
    pass(34, 36).await;
}
