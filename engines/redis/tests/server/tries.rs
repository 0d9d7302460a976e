//! What a try costs the server, and how it treats other clients' locks.

use futures_util::future::join_all;
use leasehold_core::engine::Refusal;
use leasehold_core::{Claim, Engine, Standing};
use leasehold_redis::Redis;
use leasehold_testkit::redis::{Cluster, Redis as Server};

use crate::queue::scripts_run;
use crate::support::*;

const BUSY: Standing = Standing::Refused(Refusal::Busy);

async fn attempt(engine: &Redis, claim: Claim) -> Standing {
    engine.try_claim(&[claim]).await.remove(0).unwrap()
}

/// Counts the changes that the server would send to its replicas and its append-only file.
fn changes(server: &Server) -> String {
    let info = server.ask("INFO persistence");
    info.text().lines().find(|line| line.starts_with("rdb_changes_since_last_save:")).unwrap().to_owned()
}

/// Makes one lock busy in each stored form. Returns a claim for each of these locks that cannot be granted.
async fn busy_locks(engine: &Redis) -> Vec<Claim> {
    token(&engine.join_one(claim("uncontended", 1)).await);
    token(&engine.join_one(claim("queue", 2)).await);
    ahead(&engine.join_one(claim("queue", 3)).await);
    token(&attempt(engine, share("permits", 4, (2, 3))).await);
    token(&attempt(engine, share("readers", 5, (1, 100))).await);
    ahead(&engine.join_one(share("readers", 6, (100, 100))).await);
    vec![
        claim("uncontended", 7),
        claim("queue", 8),
        share("permits", 9, (2, 3)),
        share("readers", 10, (1, 100)),
    ]
}

#[tokio::test]
async fn a_refused_try_is_one_script_that_writes_nothing() {
    let server = Server::builder().fake_clock().start().unwrap();
    server.stop_clock().unwrap();
    let holder = open(&server.url()).await;
    let mut claims = busy_locks(&holder).await;
    server.ask("SET lock:foreign theirs");
    claims.extend([claim("foreign", 11), share("foreign", 12, (1, 3))]);
    let before = changes(&server);
    // The connection of a new engine has not raised any token counter yet.
    for engine in [&holder, &open(&server.url()).await] {
        server.ask("CONFIG RESETSTAT");
        for claim in &claims {
            assert_eq!(attempt(engine, claim.clone()).await, BUSY, "{}", claim.name);
        }
        assert_eq!(scripts_run(&server), claims.len());
        for name in ["uncontended", "queue"] {
            let refused = attempt(engine, share(name, 13, (1, 3))).await;
            assert_eq!(refused, Standing::Refused(Refusal::Capacity { current: 1 }));
        }
    }
    assert_eq!(changes(&server), before);
}

#[tokio::test]
async fn a_granted_try_is_one_script_and_stores_only_the_plain_key() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    token(&attempt(&engine, claim("r", 1)).await);
    assert_eq!(attempt(&engine, claim("r", 2)).await, BUSY);
    engine.release(&key("r", 1)).await;
    server.ask("CONFIG RESETSTAT");
    token(&attempt(&engine, claim("r", 3)).await);
    assert_eq!(scripts_run(&server), 1);
    assert_eq!(server.keys(), ["lock:r"]);
}

#[tokio::test]
async fn tries_and_joins_in_one_batch_keep_their_meaning() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    next_token(&engine, "r", 1).await;
    server.ask("CONFIG RESETSTAT");
    let request = async |id| match id % 2 {
        0 => attempt(&engine, claim("r", id)).await,
        _ => engine.join_one(claim("r", id)).await,
    };
    let answers = join_all((2..22).map(request)).await;
    assert!(scripts_run(&server) < answers.len());
    token(&answers[0]);
    assert!(answers[2..].iter().step_by(2).all(|answer| *answer == BUSY), "{answers:?}");
    assert!(answers[1..].iter().step_by(2).map(ahead).eq(1..=10), "{answers:?}");
}

#[tokio::test]
async fn a_try_does_not_pass_a_waiter_when_a_foreign_lock_has_ended() {
    let server = Server::builder().fake_clock().start().unwrap();
    server.stop_clock().unwrap();
    let engine = open(&server.url()).await;
    server.ask("SET lock:r theirs");
    for id in [1, 2] {
        ahead(&engine.join_one(claim("r", id)).await);
    }
    assert_eq!(attempt(&engine, claim("r", 1)).await, BUSY);
    assert_eq!(server.get("lock:r").unwrap(), "theirs");
    server.ask("DEL lock:r");
    assert_eq!(attempt(&engine, claim("r", 3)).await, BUSY);
    assert_eq!(server.get("lock:r"), Some(hex(2)));
}

#[tokio::test]
#[ignore = "long: needs a cluster"]
async fn a_refused_try_writes_nothing_in_a_cluster() {
    let cluster = Cluster::start().unwrap();
    let engine = open(&cluster.url()).await;
    for claim in busy_locks(&engine).await {
        let master = cluster.master_of(cluster.slot_of(&format!("lock:{}", claim.name)).unwrap()).unwrap();
        let before = changes(master);
        assert_eq!(attempt(&engine, claim).await, BUSY);
        assert_eq!(changes(master), before);
    }
}
