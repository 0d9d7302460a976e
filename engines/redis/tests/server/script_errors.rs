//! Demoted servers, full servers and missing rights. Each server version reports these differently from inside a script.

use futures_util::StreamExt;
use futures_util::future::{join, join_all};
use leasehold_core::{
    Claim, Engine, Error, ErrorKind, Hint, Manner, Name, Outcome, Query, Refresh, TOKEN_END,
};
use leasehold_testkit::redis::{Builder, Redis as Server};

use crate::support::*;

#[track_caller]
fn assert_error(error: &Error, kind: ErrorKind, words: &str) {
    assert!(error.kind() == kind && error.to_string().contains(words), "{error:?}");
}

fn with_long_timeout(server: &Server) -> String {
    format!("{}?timeout=1m", server.url())
}

fn held(name: &str, id: u128) -> Claim {
    Claim { ttl: LONG, ..claim(name, id) }
}

/// Demotes the server while engines are connected, which `REPLICAOF` does without closing their connections. Each kind
/// of request uses its own engine, so that it is the first on its connection after the demotion.
async fn demoted(kind: &Builder, read_only: &str) {
    let server = kind.clone().option("replica-read-only", read_only).start().unwrap();
    let mut engines = Vec::new();
    for _ in 0..6 {
        engines.push(open(&with_long_timeout(&server)).await);
    }
    let before = token(&engines[0].join_one(held("r", 1)).await);
    server.ask("REPLICAOF 127.0.0.1 0");
    let nothing = Query { prefix: "none".to_owned(), limit: 10, after: None };
    let errors = [
        engines[0].try_refresh(&key("r", 1), LONG).await.unwrap_err(),
        engines[1].try_join(claim("s", 2)).await.unwrap_err(),
        engines[2].try_join(share("s", 3, (1, 2))).await.unwrap_err(),
        engines[3].try_leave(&key("r", 1), Manner::Release).await.unwrap_err(),
        engines[4].inspect(Query::exactly(&Name::new("s").unwrap()), None).await.unwrap_err(),
        engines[5].inspect(nothing, None).await.unwrap_err(),
    ];
    for error in &errors {
        assert_error(error, ErrorKind::Unavailable, "replica");
        assert_eq!(error.outcome(), Outcome::NotApplied, "{error:?}");
    }
    assert_eq!(server.keys(), ["lock:r"]);
    until("all have left the replica", async || engines.iter().all(|engine| !engine.is_connected())).await;
    server.ask("REPLICAOF NO ONE");
    assert_eq!(token(&ask(async || engines[0].try_refresh(&key("r", 1), LONG).await).await), before);
}

async fn full(kind: &Builder) {
    let server = kind.clone().fake_clock().start().unwrap();
    // The waiters must not expire on a slow machine.
    server.stop_clock_at(4_000_000_000_000_000).unwrap();
    let (engine, other) = (open(&with_long_timeout(&server)).await, open(&with_long_timeout(&server)).await);
    let permit = |id| Claim { ttl: LONG, ..share("permits", id, (1, 2)) };
    let mut claims = vec![held("contended", 1), permit(2), permit(3)];
    claims.push(Claim { at_least: LONG, ..held("kept", 4) });
    claims.extend((10..50).map(|id| held(&format!("r{id}"), id)));
    for claim in &claims {
        token(&engine.join_one(claim).await);
    }
    let waiters = [held("contended", 5), permit(6)];
    for waiter in &waiters {
        ahead(&other.join_one(waiter).await);
    }
    server.ask("CONFIG SET maxmemory 1");
    assert_error(&engine.try_join(claim("new", 7)).await.unwrap_err(), ErrorKind::Unavailable, "'maxmemory'");
    for waiter in &waiters {
        ahead(&other.look(waiter).await);
    }
    server.ask("CLIENT KILL TYPE pubsub");
    for claim in &claims {
        let renew = async || match engine.try_refresh(claim, 2 * LONG).await {
            Err(error) if error.to_string().contains("memory") => panic!("{error:?}"),
            answer => answer,
        };
        token(&ask(renew).await);
    }
    assert!(server.pttl("lock:r10") > 3_600_001);
    let all: Vec<_> =
        claims.iter().map(|claim| Refresh { claim: claim.key(), ttl: LONG, raise: None }).collect();
    for renewed in engine.refresh(&all).await {
        token(&renewed.unwrap());
    }
    for claim in &claims[..4] {
        engine.release(claim).await;
    }
    join_all(claims[4..].iter().map(|claim| engine.release(claim))).await;
    for waiter in &waiters {
        token(&ask(async || other.try_refresh(waiter, LONG).await).await);
    }
    // Newer servers refuse subscriptions while they are full.
    server.ask("CONFIG SET maxmemory 0");
    let inboxes = || server.ask("PUBSUB CHANNELS leasehold:inbox:*").list().len();
    until("both are subscribed again", async || inboxes() == 2).await;
    ahead(&engine.join_one(claim("contended", 8)).await);
    let mut hints = engine.watch(&key("contended", 8));
    other.release(&waiters[0]).await;
    while !matches!(within("the waiter is notified", hints.next()).await, Some(Hint::Held(_))) {}
}

async fn denied(kind: &Builder) {
    let server = kind.start().unwrap();
    let admin = open(&with_long_timeout(&server)).await;
    let url = format!("redis://app:secret@{}?timeout=1m", server.addr());
    let grant =
        |rights: &str| server.ask(&format!("ACL SETUSER app reset on >secret resetchannels {rights}"));
    token(&admin.join_one(held("r", 1)).await);
    ahead(&admin.join_one(held("r", 2)).await);
    for (rights, missing) in [
        ("~lock:* &* +@all", "`~leasehold:*`"),
        ("~leasehold:* &* +@all", "`~lock:*`"),
        ("~* &* +@all -time", "time"),
        ("~* &* +@all -evalsha", "evalsha"),
    ] {
        grant(rights);
        let engine = open(&url).await;
        for error in [
            engine.try_join(claim("s", 3)).await.unwrap_err(),
            engine.try_refresh(&key("r", 1), LONG).await.unwrap_err(),
            engine.inspect(Query::exactly(&Name::new("r").unwrap()), None).await.unwrap_err(),
            engine.inspect(Query { limit: 10, ..Query::default() }, None).await.unwrap_err(),
        ] {
            assert_error(&error, ErrorKind::Denied, missing);
        }
    }
    grant("~* &* +@all -scan");
    let listed = open(&url).await.inspect(Query { limit: 10, ..Query::default() }, None).await;
    assert_error(&listed.unwrap_err(), ErrorKind::Denied, "scan");
    grant("~* &* +@all -wait");
    let error = open(&format!("{url}&wait_replicas=1")).await.try_join(claim("s", 3)).await.unwrap_err();
    assert_error(&error, ErrorKind::Denied, "'wait'");
    assert_eq!(error.outcome(), Outcome::Unknown);
    grant("~* +@all");
    assert_error(&try_open(&url).await.unwrap_err(), ErrorKind::Denied, "`&leasehold:*`");
}

async fn refused_by_a_script(kind: &Builder) {
    let server = kind.start().unwrap();
    let engine = open(&server.url()).await;
    next_token(&engine, "r", 1).await;
    server.ask(&format!("SET {} {TOKEN_END}", server.counter()));
    assert_error(&engine.try_join(claim("r", 2)).await.unwrap_err(), ErrorKind::Corrupt, "2^53");
    server.ask("HSET lock:hash a 1");
    let (joined, renewed) =
        join(engine.try_join(claim("hash", 3)), engine.try_refresh(&key("hash", 3), LONG)).await;
    assert_error(&joined.unwrap_err(), ErrorKind::Refused, "is a hash");
    assert_error(&renewed.unwrap_err(), ErrorKind::Refused, "is a hash");
}

#[tokio::test]
async fn a_master_that_becomes_a_read_only_replica_is_no_longer_used() {
    demoted(&Server::builder(), "yes").await;
}

#[tokio::test]
async fn a_master_that_becomes_a_writable_replica_is_no_longer_used() {
    demoted(&Server::builder(), "no").await;
}

#[tokio::test]
async fn a_full_server_renews_and_releases() {
    full(&Server::builder()).await;
}

#[tokio::test]
async fn a_missing_right_is_named() {
    denied(&Server::builder()).await;
}

#[tokio::test]
#[ignore = "long: needs other server versions"]
async fn other_versions_give_the_same_errors() {
    for kind in Builder::other_versions() {
        demoted(&kind, "yes").await;
        demoted(&kind, "no").await;
        full(&kind).await;
        denied(&kind).await;
        refused_by_a_script(&kind).await;
    }
}
