//! What can happen to a node and to the way to it.

use std::fs;

use leasehold_core::kit::ordered::Store;
use leasehold_core::{Claim, Outcome, Standing};
use leasehold_testkit::crash::a_wiped_server_begins_anew;
use leasehold_testkit::etcd::Etcd as Node;
use leasehold_testkit::proxy::{Proxy, Way};
use leasehold_testkit::requests::{One, claim, token};

use crate::support::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_compaction_takes_nobodys_turn() {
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
async fn a_node_that_comes_back_has_kept_everything() {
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
async fn where_all_data_is_lost_tokens_begin_anew_and_a_fence_says_so() {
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
async fn lost_connections_cost_nobody_a_turn() {
    let node = Node::start().unwrap();
    let proxy = Proxy::before(node.addr(), 2).unwrap();
    let through = format!("etcd://{}?timeout=1s", proxy.addr());
    let (holder, waiter) = (client(&node.url(), LONG).await, client(&through, LONG).await);
    let guard = holder.mutex("r").unwrap().lock().await.unwrap();
    let waiting: Vec<_> = (0..10)
        .map(|_| {
            let mutex = waiter.mutex("r").unwrap();
            // Of the release that is under way when the connection is lost nobody knows; it is made again.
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

/// Whoever came meanwhile holds: it must not be hidden by what is there again.
#[tokio::test(flavor = "multi_thread")]
async fn who_was_deleted_by_hand_hears_of_it_though_its_request_is_done_again() {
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
async fn a_contender_that_somebody_has_written_over_is_let_go_and_what_was_written_stays() {
    let node = Node::start().unwrap();
    let engine = open(&node.url()).await;
    let store = engine.store();
    let session = store.open(LONG).await.unwrap().id;
    let claim = claim("r", 1);
    let line = store.enter(&session, &claim).await.unwrap();
    let key = lock_keys(&node).remove(0);
    node.ctl(["put", &key, "theirs"]).unwrap();
    assert_eq!(store.owned(&session).await.unwrap(), []);
    store.exit(&claim.name, &line.contenders[0].key).await.unwrap();
    assert_eq!(node.ctl(["get", "--print-value-only", &key]).unwrap().trim(), "theirs");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_member_is_asked_when_one_does_not_answer() {
    let (dead, node) = (Node::start().unwrap(), Node::start().unwrap());
    dead.pause().unwrap();
    let url = format!("etcd://{},{}?timeout=400ms", dead.addr(), node.addr());
    let client = client(&url, 30 * SECOND).await;
    let guard = client.mutex("r").unwrap().lock().await.unwrap();
    assert_eq!(lock_keys(&node).len(), 1);
    guard.release().await.unwrap();
}
