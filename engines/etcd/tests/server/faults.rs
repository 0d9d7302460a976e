//! Failures of a node, and of the network between it and its clients.

use std::fs;

use leasehold_core::kit::ordered::Store;
use leasehold_core::{Claim, Outcome, Standing};
use leasehold_testkit::crash::a_wiped_server_begins_anew;
use leasehold_testkit::etcd::Etcd as Node;
use leasehold_testkit::proxy::{Proxy, Way};
use leasehold_testkit::requests::{One, claim, token};

use crate::support::*;

#[tokio::test(flavor = "multi_thread")]
async fn waiters_are_granted_despite_compactions() {
    let node = Node::start().unwrap();
    let (holder, waiter) = (client(&node.url(), 30 * SECOND).await, client(&node.url(), 30 * SECOND).await);
    let guard = holder.mutex("r").unwrap().lock().await.unwrap();
    let waiting: Vec<_> = (0..5)
        .map(|_| {
            let mutex = waiter.mutex("r").unwrap();
            tokio::spawn(async move { mutex.lock().await.unwrap().release().await.unwrap() })
        })
        .collect();
    until("all wait", async || lock_keys(&node).len() == 6).await;
    let compact = || {
        for nth in 0..10 {
            node.ctl(["put", "noise", &nth.to_string()]).unwrap();
        }
        let revision = fields(&node, "noise")("Revision");
        node.ctl(["compact", "--physical=true", &revision]).unwrap();
    };
    compact();
    guard.release().await.unwrap();
    for waiter in waiting {
        compact();
        within("it has its turn", waiter).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn holders_and_waiters_survive_a_node_restart() {
    let node = Node::start().unwrap();
    let (holder, waiter) = (client(&node.url(), 30 * SECOND).await, client(&node.url(), 30 * SECOND).await);
    let guard = holder.mutex("r").unwrap().lock().await.unwrap();
    let waiting = tokio::spawn({
        let mutex = waiter.mutex("r").unwrap();
        async move { mutex.lock().await.unwrap() }
    });
    until("one waits", async || lock_keys(&node).len() == 2).await;
    let keys = lock_keys(&node);
    node.kill().unwrap();
    node.restart().unwrap();
    within("the hold is renewed", guard.renewed(guard.deadline())).await;
    assert_eq!(lock_keys(&node), keys);
    guard.release().await.unwrap();
    drop(within("the waiter holds", waiting).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn after_data_loss_a_fence_rejects_the_new_holder() {
    let node = Node::start().unwrap();
    let wipe = || {
        node.kill().unwrap();
        fs::remove_dir_all(node.folder().join("data")).unwrap();
        node.restart().unwrap();
    };
    a_wiped_server_begins_anew(node.addr(), async |at| client(&format!("etcd://{at}"), LONG).await, wipe)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiters_are_granted_despite_lost_connections() {
    let node = Node::start().unwrap();
    let proxy = Proxy::before(node.addr(), 2).unwrap();
    let through = format!("etcd://{}?timeout=1s", proxy.addr());
    let (holder, waiter) = (client(&node.url(), LONG).await, client(&through, LONG).await);
    let guard = holder.mutex("r").unwrap().lock().await.unwrap();
    let waiting: Vec<_> = (0..10)
        .map(|_| {
            let mutex = waiter.mutex("r").unwrap();
            // A release that is in flight when the connection is lost has an unknown outcome. The client retries it, so
            // ignore the error.
            tokio::spawn(async move { drop(mutex.lock().await.unwrap().release().await) })
        })
        .collect();
    until("all wait", async || lock_keys(&node).len() == 11).await;
    proxy.reset();
    guard.release().await.unwrap();
    for waiter in waiting {
        proxy.reset();
        within("it has its turn", waiter).await.unwrap();
    }
    until("nothing is left", async || lock_keys(&node).is_empty()).await;
}

/// Another claim may have acquired the lock after the holder's key was deleted. A key that a delayed request recreates
/// must not hide that loss from the old holder.
#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_join_does_not_hide_a_deleted_key() {
    let node = Node::start().unwrap();
    let proxy = Proxy::before(node.addr(), 5).unwrap();
    let engine = open(&format!("etcd://{}?timeout=500ms", proxy.addr())).await;
    let [other, claim] =
        [("other", 1), ("r", 2)].map(|(name, id)| Claim { ttl: 4 * SECOND, ..claim(name, id) });
    token(&engine.join_one(&other).await);
    proxy.drop_way(Way::ToClient);
    let error = engine.try_join(&claim).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
    proxy.heal().unwrap();
    token(&ask(async || engine.try_join(&claim).await).await);
    let keys = || lock_keys(&node).into_iter().filter(|key| key.contains("/r/")).collect::<Vec<_>>();
    let key = keys().remove(0);
    let value = node.ctl(["get", "--print-value-only", &key]).unwrap();
    let lease = key.rsplit(['/', '-']).nth(1).unwrap();
    node.ctl(["del", &key]).unwrap();
    node.ctl(["put", "--lease", lease, &key, value.trim()]).unwrap();
    until("it is known to be lost", async || !matches!(engine.look(&claim).await, Standing::Held { .. }))
        .await;
    until("nothing is left of it", async || keys().is_empty()).await;
}

#[tokio::test]
async fn releasing_an_overwritten_key_keeps_the_new_value() {
    let node = Node::start().unwrap();
    let engine = open(&node.url()).await;
    let store = engine.store();
    let session = store.open(LONG).await.unwrap().id;
    let claim = claim("r", 1);
    let queue = store.enter(&session, &claim).await.unwrap();
    let key = lock_keys(&node).remove(0);
    node.ctl(["put", &key, "theirs"]).unwrap();
    assert_eq!(store.owned(&session).await.unwrap(), []);
    store.exit(&claim.name, &queue.contenders[0].key).await.unwrap();
    assert_eq!(node.ctl(["get", "--print-value-only", &key]).unwrap().trim(), "theirs");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unresponsive_member_is_skipped() {
    let (dead, node) = (Node::start().unwrap(), Node::start().unwrap());
    dead.pause().unwrap();
    let url = format!("etcd://{},{}?timeout=400ms", dead.addr(), node.addr());
    let client = client(&url, 30 * SECOND).await;
    let guard = client.mutex("r").unwrap().lock().await.unwrap();
    assert_eq!(lock_keys(&node).len(), 1);
    guard.release().await.unwrap();
}
