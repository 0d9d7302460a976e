//! What a try costs the server, and the conditions of its transactions.

use leasehold_core::engine::Refusal;
use leasehold_core::kit::ordered::{Ordered, Queue, Store};
use leasehold_core::{Claim, ClaimId, Engine, Standing};
use leasehold_etcd::Etcd;
use leasehold_testkit::etcd::Etcd as Node;
use leasehold_testkit::requests::{self, One as _, token};
use leasehold_testkit::wakeups::frozen_clock;

use crate::support::*;

const BUSY: Standing = Standing::Refused(Refusal::Busy);

async fn engine(node: &Node) -> Etcd {
    Ordered::new(open(&format!("{}?timeout=2m", node.url())).await.store().clone(), frozen_clock())
}

fn share(name: &str, id: u128, share: (u32, u32)) -> Claim {
    Claim { ttl: LONG, ..requests::share(name, id, share) }
}

async fn attempt(engine: &Etcd, claim: Claim) -> Standing {
    engine.try_claim(&[claim]).await.remove(0).unwrap()
}

fn ids(queue: &Queue) -> Vec<u128> {
    queue.contenders.iter().filter_map(|contender| contender.id.map(|ClaimId(id)| id)).collect()
}

#[tokio::test]
async fn a_refused_try_is_one_read_and_no_raft_proposal() {
    let node = Node::start().unwrap();
    let (holder, other) = (engine(&node).await, engine(&node).await);
    let locks = [("mutex", (1, 1)), ("permits", (2, 3))];
    for (id, (name, weights)) in (1..).zip(locks) {
        token(&attempt(&holder, share(name, id, weights)).await);
    }
    // Connecting grants a lease, and revokes it in the background.
    until("only the holder has a lease", async || {
        node.ctl(["lease", "list"]).unwrap().starts_with("found 1 ")
    })
    .await;
    let counts = || {
        let requests = node.metric("grpc_server_started_total", "grpc_service=\"etcdserverpb.KV\"").unwrap();
        (requests, node.metric("etcd_server_proposals_committed_total", "").unwrap())
    };
    let (requests, proposals) = counts();
    for (id, (name, weights)) in (10..).zip(locks) {
        assert_eq!(attempt(&other, share(name, id, weights)).await, BUSY);
    }
    assert_eq!(counts(), (requests + 2.0, proposals));
}

#[tokio::test]
async fn a_losing_or_repeated_exclusive_try_writes_nothing() {
    let node = Node::start().unwrap();
    let engine = engine(&node).await;
    let (store, [first, second]) = (engine.store(), [1, 2].map(|id| share("r", id, (1, 1))));
    let session = store.open(LONG).await.unwrap().id;
    let won = store.try_enter(&session, &first).await.unwrap();
    assert_eq!(ids(&won), [1]);
    assert_eq!(store.try_enter(&session, &second).await.unwrap(), won, "not even the revision changes");
    assert_eq!(store.try_enter(&session, &first).await.unwrap(), won);
}

#[tokio::test]
async fn an_exclusive_waiter_is_withdrawn_unless_it_is_first() {
    let node = Node::start().unwrap();
    let engine = engine(&node).await;
    let claims = [0, 1, 2, 3].map(|id| share("r", id + 1, (1, 1)));
    for claim in &claims {
        engine.join_one(claim).await;
    }
    engine.release(&claims[0]).await;
    assert_eq!(attempt(&engine, claims[2].clone()).await, BUSY);
    token(&attempt(&engine, claims[1].clone()).await);
    assert_eq!(ids(&engine.store().line(&claims[0].name).await.unwrap()), [2, 4]);
}

#[tokio::test]
async fn a_reused_blocker_key_does_not_cause_a_withdrawal() {
    let node = Node::start().unwrap();
    let engine = engine(&node).await;
    let (store, claims) = (engine.store(), [1, 2, 3, 4].map(|id| share("r", id, (1, 2))));
    let (name, session) = (&claims[0].name, store.open(LONG).await.unwrap().id);
    let mut keys = Vec::new();
    for claim in &claims[..3] {
        keys.push(store.enter(&session, claim).await.unwrap().contenders.pop().unwrap().key);
    }
    store.exit(name, &keys[0]).await.unwrap();
    let reused = store.enter(&session, &claims[3]).await.unwrap().contenders.pop().unwrap().key;
    assert!(reused.starts_with(&*keys[0]));
    let kept = store.withdraw(&session, &claims[2], &keys[2], keys[..2].to_vec()).await.unwrap();
    assert_eq!(ids(&kept.unwrap()), [2, 3]);
    assert_eq!(store.withdraw(&session, &claims[3], &reused, keys[1..].to_vec()).await.unwrap(), None);
    assert_eq!(ids(&store.line(name).await.unwrap()), [2, 3]);
}

#[tokio::test]
async fn a_permit_is_withdrawn_despite_a_low_operation_limit() {
    let node = Node::builder().option("max-txn-ops", "4").start().unwrap();
    let engine = engine(&node).await;
    for id in 1..=4 {
        engine.join_one(share("r", id, (1, 3))).await;
    }
    assert_eq!(attempt(&engine, share("r", 4, (1, 3))).await, BUSY);
    assert_eq!(lock_keys(&node).len(), 3);
}
