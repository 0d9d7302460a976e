//! What a try costs the server, and when a waiter may be withdrawn.

use leasehold_core::engine::Refusal;
use leasehold_core::kit::ordered::Store;
use leasehold_core::{Claim, Engine, Standing};
use leasehold_zookeeper::ZooKeeper;
use zookeeper_client::{Acls, CreateMode};

use crate::common::*;
use crate::support::{Fixture, last_transaction};

const BUSY: Standing = Standing::Refused(Refusal::Busy);

async fn attempt(engine: &ZooKeeper, claim: Claim) -> Standing {
    engine.try_claim(&[claim]).await.remove(0).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_try_needs_no_transaction() {
    let fixture = Fixture::with_long_sessions();
    let (holder, other) =
        (open_without_timers(&fixture.url()).await, open_without_timers(&fixture.url()).await);
    token(&attempt(&holder, share("permits", 1, (2, 3))).await);
    let foreign = bare(&fixture.url()).await;
    foreign.mkdir("/mutex", &CreateMode::Persistent.with_acls(Acls::anyone_all())).await.unwrap();
    let options = CreateMode::EphemeralSequential.with_acls(Acls::anyone_all());
    foreign.create("/mutex/0123__lock__", b"", &options).await.unwrap();
    // Connecting opens further sessions, and closing them is a transaction.
    until("each client has one session", async || {
        fixture.server.ask("cons").unwrap().lines().filter(|line| line.contains("sid=")).count() == 3
    })
    .await;
    let before = last_transaction(&fixture.server);
    assert_eq!(attempt(&other, share("permits", 2, (2, 3))).await, BUSY);
    assert_eq!(attempt(&other, claim("mutex", 3)).await, BUSY);
    assert_eq!(last_transaction(&fixture.server), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_is_withdrawn_only_while_its_blocker_exists() {
    let fixture = Fixture::new();
    let engine = open_without_timers(&fixture.url()).await;
    let (store, claims) = (engine.store(), [1, 2, 3].map(|id| claim("m", id)));
    let (name, session) = (&claims[0].name, store.open(60 * SECOND).await.unwrap().id);
    let mut keys = Vec::new();
    for claim in &claims {
        keys.push(store.enter(&session, claim).await.unwrap().contenders.pop().unwrap().key);
    }
    store.exit(name, &keys[0]).await.unwrap();
    let kept = store.withdraw(&session, &claims[1], &keys[1], vec![keys[0].clone()]).await.unwrap();
    assert_eq!(kept.unwrap().contenders[0].key, keys[1]);
    assert_eq!(store.withdraw(&session, &claims[2], &keys[2], vec![keys[1].clone()]).await.unwrap(), None);
    assert_eq!(store.line(name).await.unwrap().contenders.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_behind_an_unreadable_holder_can_be_withdrawn() {
    let fixture = Fixture::new();
    let all = open_without_timers(&fixture.url()).await;
    let alice = open_without_timers(&fixture.url().replace("://", "://alice:sesame@")).await;
    // The first claim creates the lock's node, for all users.
    token(&all.join_one(claim("m", 1)).await);
    alice.join_one(claim("m", 2)).await;
    all.release(&claim("m", 1)).await;
    assert_eq!(ahead(&all.join_one(claim("m", 3)).await), 1);
    assert_eq!(attempt(&all, claim("m", 3)).await, BUSY);
    assert_eq!(all.store().line(&claim("m", 3).name).await.unwrap().contenders.len(), 1);
}
