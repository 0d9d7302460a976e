//! Batched transactions: an item that fails must not fail the others in its batch.

use futures_util::FutureExt;
use futures_util::future::{join_all, join3};
use leasehold_core::url::EngineUrl;
use leasehold_core::{Client, Guard};
use leasehold_etcd::Config;
use leasehold_testkit::etcd::Etcd as Node;
use leasehold_testkit::proxy::{Proxy, Way};
use leasehold_testkit::requests::{One, claim, lock_again, token, without_time_outs};

use crate::support::*;

async fn lock_all(client: &Client, count: usize) -> Vec<Guard> {
    let locks = (0..count).map(|nth| client.mutex(&format!("r{nth}")).unwrap());
    let locks: Vec<_> = locks.map(|mutex| async move { mutex.lock().await.unwrap() }).collect();
    within("all are held", join_all(locks)).await
}

async fn release_all(guards: Vec<Guard>) {
    for released in join_all(guards.into_iter().map(Guard::release)).await {
        released.unwrap();
    }
}

fn transactions(node: &Node) -> f64 {
    node.metric("grpc_server_handled_total", "grpc_method=\"Txn\"").unwrap()
}

#[tokio::test]
async fn concurrent_joins_and_releases_are_batched() {
    let node = Node::start().unwrap();
    // Use the engine directly, because a `Client` would pace these requests according to the server's latency.
    let engine = open(&node.url()).await;
    let claims: Vec<_> = (1..=500).map(|nth| claim(&format!("r{nth}"), nth)).collect();
    let before = transactions(&node);
    let joins = claims.iter().map(async |claim| token(&engine.join_one(claim).await));
    within("all are held", join_all(joins)).await;
    // The limit leaves some slack, because the first join is sent in a transaction of its own.
    assert!(transactions(&node) - before <= 10.0);
    assert_eq!(lock_keys(&node).len(), 500);
    join_all(claims.iter().map(async |claim| engine.release(claim).await)).await;
    assert!(transactions(&node) - before <= 20.0);
    assert_eq!(lock_keys(&node), [""; 0]);
}

#[tokio::test]
async fn batches_shrink_to_the_servers_operation_limit() {
    let node = Node::builder().option("max-txn-ops", "16").start().unwrap();
    let client = client(&node.url(), 30 * SECOND).await;
    for _ in 0..2 {
        let guards = lock_all(&client, 200).await;
        assert_eq!(lock_keys(&node).len(), 200);
        release_all(guards).await;
    }
    let before = transactions(&node);
    let (engine, claims) =
        (client.engine(), Vec::from_iter((1..=200).map(|nth| claim(&format!("r{nth}"), nth))));
    join_all(claims.iter().map(async |claim| token(&engine.join_one(claim).await))).await;
    join_all(claims.iter().map(async |claim| engine.release(claim).await)).await;
    assert!(transactions(&node) - before < 200.0, "it has learned how many it takes");
}

#[tokio::test]
async fn concurrent_joins_of_one_lock_get_distinct_tokens() {
    let node = Node::start().unwrap();
    let client = client(&node.url(), 30 * SECOND).await;
    let mutex = client.mutex("r").unwrap();
    let turns = (0..50).map(|_| {
        let mutex = mutex.clone();
        async move {
            let guard = mutex.lock().await.unwrap();
            let token = guard.token();
            guard.release().await.unwrap();
            token
        }
    });
    let mut tokens = within("all have had it", join_all(turns)).await;
    tokens.sort_unstable();
    tokens.dedup();
    assert_eq!(tokens.len(), 50);
}

/// A join and a release of the same lock are in flight together. The join must not keep waiting for the claim that was
/// released.
#[tokio::test]
async fn a_join_that_races_with_a_release_is_granted() {
    let node = Node::start().unwrap();
    let proxy = Proxy::before(node.addr(), 1).unwrap();
    let url = format!("etcd://{}?timeout=30s", proxy.addr());
    let client = client(&url, 60 * SECOND).await;
    for turn in 0..5 {
        let guard = client.mutex("r").unwrap().lock().await.unwrap();
        proxy.hold_way(Way::ToServer);
        let other = client.mutex(&format!("under way {turn}")).unwrap();
        let (mut other, mutex) = (Box::pin(other.try_lock()), client.mutex("r").unwrap());
        let (mut next, mut release) = (Box::pin(mutex.lock()), Box::pin(guard.release()));
        // Poll in this order. The first request yields once to let others join its batch, and is then sent alone. The
        // next request waits for that batch.
        assert!((&mut other).now_or_never().is_none() && (&mut other).now_or_never().is_none());
        assert!((&mut next).now_or_never().is_none());
        assert!((&mut release).now_or_never().is_none());
        proxy.heal().unwrap();
        let (other, next, released) = within("all are answered", join3(other, next, release)).await;
        released.unwrap();
        assert!(other.is_ok());
        next.unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn a_lost_session_does_not_fail_the_claims_of_another() {
    let node = Node::start().unwrap();
    let client = client(&node.url(), 30 * SECOND).await;
    let other = client.mutex("of another session").unwrap().ttl(60 * SECOND).lock().await.unwrap();
    let first = client.mutex("first").unwrap().lock().await.unwrap();
    let leases = node.keys("lock/first/").unwrap();
    let lease = leases[0].split(['/', '-']).nth(2).unwrap().to_owned();
    node.ctl(["lease", "revoke", &lease]).unwrap();
    within("the hold is lost", first.lost()).await;
    let locks = (0..20).map(|nth| {
        let ttl = if nth % 2 == 0 { 30 } else { 60 };
        let mutex = client.mutex(&format!("r{nth}")).unwrap().ttl(ttl * SECOND);
        async move { mutex.lock().await.unwrap() }
    });
    let guards = within("all are held", join_all(locks)).await;
    assert!(guards.iter().all(|guard| guard.is_valid()) && other.is_valid());
}

#[tokio::test]
async fn under_load_no_join_overtakes_a_release() {
    let node = Node::start().unwrap();
    let config = Config::from_url(EngineUrl::parse(&node.url()).unwrap()).unwrap();
    let engine = leasehold_etcd::open(config, without_time_outs()).await.unwrap();
    for turn in 1..4 {
        lock_again(&engine, turn).await;
    }
}
