//! What is stored in etcd. The layout is that of etcd's own lock, except that the key also contains the claim's id.

use leasehold_core::engine::Durability;
use leasehold_core::{Engine, IfFree};
use leasehold_testkit::etcd::Etcd as Node;

use crate::support::*;

#[tokio::test]
async fn a_claims_key_contains_its_lease_and_id() {
    let node = Node::start().unwrap();
    let client = client(&node.url(), 30 * SECOND).await;
    let guard = client.mutex("demo").unwrap().lock().await.unwrap();
    let keys = lock_keys(&node);
    let [key] = &keys[..] else { panic!("{keys:?}") };
    let field = fields(&node, key);
    let lease: i64 = field("Lease").parse().unwrap();
    assert_eq!(*key, format!("lock/demo/{lease:x}-{}", guard.id()));
    assert_eq!(field("CreateRevision"), guard.token().to_string());
    let value = field("Value");
    for part in ["weight", "capacity", "30000", "test"] {
        assert!(value.contains(part), "{value}");
    }
    assert_eq!(node.keys("lock/%session/").unwrap(), [format!("lock/%session/{lease:x}")]);
    let about = node.ctl(["lease", "timetolive", &format!("{lease:x}")]).unwrap();
    assert!(about.contains("granted with TTL(30s)"), "{about}");
    guard.release().await.unwrap();
    assert_eq!(lock_keys(&node), [""; 0]);
}

/// Keys are reused because a range read in etcd scans every key that ever existed in the range, until the history is
/// compacted.
#[tokio::test]
async fn locking_again_reuses_the_key() {
    let node = Node::start().unwrap();
    let (client, other) = (client(&node.url(), 30 * SECOND).await, client(&node.url(), 30 * SECOND).await);
    let mutex = client.mutex("demo").unwrap();
    let guard = mutex.lock().await.unwrap();
    let (keys, first) = (lock_keys(&node), guard.id());
    guard.release().await.unwrap();
    for _ in 0..3 {
        let guard = mutex.lock().await.unwrap();
        assert_eq!(lock_keys(&node), keys);
        assert_ne!(guard.id(), first);
        let query = leasehold_core::Query::exactly(guard.name());
        let page = other.inspect(query).await.unwrap();
        assert_eq!(
            (page.queues[0].claims[0].id, page.queues[0].claims[0].token),
            (guard.id(), Some(guard.token()))
        );
        guard.release().await.unwrap();
    }
    // An eviction identifies its target by claim id, and not by the key, which still contains the first claim's id.
    let guard = mutex.lock().await.unwrap();
    let claim = |id| leasehold_core::ClaimRef { name: guard.name().clone(), id };
    other.unlock(claim(first), leasehold_core::Manner::Evict).await.unwrap();
    assert_eq!(lock_keys(&node), keys);
    other.unlock(claim(guard.id()), leasehold_core::Manner::Evict).await.unwrap();
    assert_eq!(lock_keys(&node), [""; 0]);
    within("the evicted one hears of it", guard.lost()).await;
}

#[tokio::test]
async fn a_dropped_client_leaves_no_keys_or_leases() {
    let node = Node::start().unwrap();
    let client = client(&node.url(), LONG).await;
    let guards =
        [client.mutex("a").unwrap().lock().await.unwrap(), client.mutex("b").unwrap().lock().await.unwrap()];
    let waiting = client.mutex("a").unwrap().try_lock().await.if_free().unwrap();
    assert!(waiting.is_none());
    drop(guards);
    client.shutdown(BOUND).await.unwrap();
    drop(client);
    until("nothing is left", async || {
        node.keys("").unwrap().is_empty() && node.ctl(["lease", "list"]).unwrap().contains("found 0 leases")
    })
    .await;
}

#[tokio::test]
async fn readers_and_permits_share_a_lock_up_to_its_capacity() {
    let node = Node::start().unwrap();
    let client = client(&node.url(), 30 * SECOND).await;
    let readers = client.rwlock("rw").unwrap();
    let (one, two) = (readers.read().await.unwrap(), readers.read().await.unwrap());
    assert!(readers.try_write().await.if_free().unwrap().is_none());
    let permits = client.semaphore("permits", 3).unwrap();
    let (some, last) = (permits.acquire_many(2).await.unwrap(), permits.acquire().await.unwrap());
    assert!(permits.try_acquire().await.if_free().unwrap().is_none());
    let refused = client.semaphore("permits", 4).unwrap().try_acquire().await.if_free().unwrap_err();
    assert!(refused.to_string().contains('3'), "{refused}");
    assert_eq!(names(&**client.engine(), "", 10).await, ["permits", "rw"]);
    assert_eq!(lock_keys(&node).len(), 4);
    drop((one, two));
    drop(within("the writer is let in", readers.write()).await.unwrap());
    drop((some, last));
    drop(within("all permits are there again", permits.acquire_many(3)).await.unwrap());
}

#[tokio::test]
async fn tokens_rise_in_queue_order() {
    let node = Node::start().unwrap();
    let client = client(&node.url(), 30 * SECOND).await;
    let mutex = client.mutex("r").unwrap();
    let held = mutex.lock().await.unwrap();
    let mut last = held.token();
    let mut waiting = Vec::new();
    for ahead in 1..=5 {
        let mutex = mutex.clone();
        waiting.push(tokio::spawn(async move { mutex.lock().await.unwrap() }));
        until("it stands in line", async || claim_count(&**client.engine(), "r").await == ahead + 1).await;
    }
    held.release().await.unwrap();
    for waiter in waiting {
        let guard = within("the next one holds", waiter).await.unwrap();
        assert!(guard.token() > last);
        last = guard.token();
        guard.release().await.unwrap();
    }
}

#[tokio::test]
async fn info_reflects_the_servers_configuration() {
    let node = Node::start().unwrap();
    let engine = open(&node.url()).await;
    let info = engine.info();
    assert_eq!(info.ttl_min, SECOND, "the election time-out of a lone test node is 200 ms");
    assert!(info.warnings.iter().any(|warning| warning.contains("one member")), "{:?}", info.warnings);
    assert_eq!(info.durability, Durability::SingleNode);
    let status = node.ctl(["endpoint", "status"]).unwrap();
    let faulty = status.contains(" 3.4.23,");
    assert_eq!(info.warnings.iter().any(|warning| warning.contains("known faults")), faulty, "{status}");
}
