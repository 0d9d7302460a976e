//! Behind `etcd grpc-proxy`, which ends half-closed streams, caches reads and reorders the answers to watch requests.

use leasehold_core::examine::Severity;
use leasehold_core::kit::ordered::Store;
use leasehold_core::kit::ordered::store::SessionId;
use leasehold_core::{Engine, Name};
use leasehold_etcd::Etcd;
use leasehold_testkit::Server;
use leasehold_testkit::etcd::Etcd as Node;
use leasehold_testkit::findings::Findings;
use leasehold_testkit::requests::claim;

use crate::support::*;

/// Opens an engine, and a session on that engine.
async fn session(server: &Server) -> (Etcd, SessionId) {
    let engine = open(&format!("etcd://{}?timeout=60s", server.addr())).await;
    let session = engine.store().open(LONG).await.unwrap().id;
    (engine, session)
}

#[tokio::test]
async fn heartbeats_work_and_the_proxy_is_detected() {
    let node = Node::start().unwrap();
    let proxy = node.grpc_proxy().unwrap();
    let (engine, session) = session(&proxy).await;
    assert_eq!(engine.store().beat(&session).await.unwrap().ttl, LONG);
    let warnings = engine.info().warnings.join("\n");
    assert!(warnings.contains("gRPC proxy") && !warnings.contains("one member"), "{warnings}");
    Findings::of_new(&engine).await.has("pooler", Severity::Warning, "gRPC proxy");
}

#[tokio::test]
async fn a_cached_queue_hides_neither_a_release_nor_a_deletion() {
    let node = Node::start().unwrap();
    let proxy = node.grpc_proxy().unwrap();
    let ((direct, theirs), (proxied, ours)) = (session(&node).await, session(&proxy).await);
    let name = Name::new("r").unwrap();
    let holder = direct.store().enter(&theirs, &claim("r", 1)).await.unwrap().contenders.remove(0);
    proxied.store().enter(&ours, &claim("r", 2)).await.unwrap();
    let queued = async || proxied.store().line_of(&ours, &name).await.unwrap().contenders.len();
    assert_eq!(queued().await, 2);

    // A sweep finds that a key is missing, and then reads its queue.
    node.ctl(["del", lock_keys(&node).iter().find(|key| **key != *holder.key).unwrap()]).unwrap();
    assert_eq!(proxied.store().owned(&ours).await.unwrap(), []);
    assert_eq!(queued().await, 1);

    // A waiter that has missed an event polls its queue between heartbeats.
    direct.store().exit(&name, &holder.key).await.unwrap();
    proxied.store().beat(&ours).await.unwrap();
    assert_eq!(queued().await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_of_many_watches_gets_its_own_event() {
    const LOCKS: u32 = 50;
    let node = Node::start().unwrap();
    let proxy = node.grpc_proxy().unwrap();
    let ((direct, theirs), (proxied, _)) = (session(&node).await, session(&proxy).await);
    let mut held = Vec::new();
    for nth in 1..=LOCKS {
        let claim = claim(&format!("r{nth}"), nth.into());
        let mut queue = direct.store().enter(&theirs, &claim).await.unwrap();
        held.push((claim.name, queue.contenders.remove(0).key, queue.stamp));
    }
    let watches: Vec<_> =
        held.iter().map(|(name, key, at)| tokio::spawn(proxied.store().gone(name, key, key, *at))).collect();
    let watchers = || node.metric("etcd_debugging_mvcc_watcher_total", "").unwrap();
    until("the keys are watched", async || watchers() >= LOCKS.into()).await;
    for ((name, key, _), watch) in held.iter().zip(watches) {
        direct.store().exit(name, key).await.unwrap();
        within("its watch fires", watch).await.unwrap();
    }
}
