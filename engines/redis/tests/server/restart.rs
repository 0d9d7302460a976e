//! Restarts of the server: holders learn of their loss at once, and a lost claim starts a pause.

use std::time::Duration;

use futures_util::StreamExt;
use leasehold_core::engine::Refusal;
use leasehold_core::{Claim, Engine, ErrorKind, Manner, Query, Standing};
use leasehold_redis::Redis;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::proxy::redis::{CROSS_SLOT, DYNAMIC_KEY, Relay, Rule};
use leasehold_testkit::redis::{Builder, Cluster, Redis as Server, Sentinels};

use crate::support::*;

const PAUSE: &str = "leasehold:{off}:lock:";

/// Runs `fault`, and waits until the engine has reconnected and checked the server.
async fn survive(engine: &Redis, fault: impl FnOnce()) {
    let mut alarms = engine.alarms();
    fault();
    within("it has reconnected", alarms.next()).await;
}

async fn is_busy(engine: &Redis, name: &str) -> bool {
    let standing = ask(async || engine.try_claim(&[claim(name, 99)]).await.remove(0)).await;
    engine.release(&key(name, 99)).await;
    standing == Standing::Refused(Refusal::Busy)
}

/// The TTL is so long that no renewal is due during the test.
async fn a_loss_is_reported_and_starts_a_pause(url: &str, restart: impl FnOnce()) {
    let (holder, idle) = (client(url, LONG).await, open(url).await);
    let guard = holder.mutex("r").unwrap().lock().await.unwrap();
    restart();
    within("the holder learns of its loss", guard.lost()).await;
    assert_eq!(guard.release().await.unwrap_err().kind(), ErrorKind::Lost);
    let mut names = (0..).map(|nth| format!("free/{nth}"));
    until("a connected client knows of the pause", async || is_busy(&idle, &names.next().unwrap()).await)
        .await;
    let new = open(url).await;
    assert!(is_busy(&new, "r").await && is_busy(&new, "other").await);
    let page = new.inspect(Query::exactly(&key("other", 0).name), None).await.unwrap();
    assert!(page.queues[0].claims[0].meta.owner.starts_with("leasehold pause"), "{page:?}");
}

#[tokio::test]
async fn a_crash_that_loses_a_hold_starts_a_pause() {
    let volatile = Server::builder().option("maxmemory", "100mb").option("maxmemory-policy", "volatile-lru");
    for (builder, rules) in [(Server::builder(), ""), (Server::builder(), "-info"), (volatile, "")] {
        let server =
            builder.user("app", &format!("on >secret {} {rules}", rights("~lock:*"))).start().unwrap();
        let url = format!("redis://app:secret@{}", server.addr());
        a_loss_is_reported_and_starts_a_pause(&url, || server.restart().unwrap()).await;
        for key in [PAUSE, "lock:r", "lock:other"] {
            assert!((1..=30_001).contains(&server.pttl(key)), "{key}");
        }
        assert!(!is_busy(&open(&format!("{url}?prefix=lock:other:")).await, "r").await);
    }
}

#[tokio::test]
async fn a_sharded_server_pauses_too() {
    let server = Server::start().unwrap();
    let relay = Relay::before(server.addr()).await.unwrap();
    relay.play(Rule::OneSlot(CROSS_SLOT));
    relay.play(Rule::DeclaredKeys(DYNAMIC_KEY));
    a_loss_is_reported_and_starts_a_pause(&format!("redis://{}", relay.addr()), || server.restart().unwrap())
        .await;
}

#[tokio::test]
async fn a_server_that_shards_by_the_last_tag_pauses_a_tagged_prefix() {
    let server = Server::start().unwrap();
    let relay = Relay::before(server.addr()).await.unwrap();
    relay.play(Rule::OneSlot(CROSS_SLOT));
    relay.play(Rule::LastHashTag);
    let url = format!("redis://{}?prefix={{lock}}:", relay.addr());
    a_loss_is_reported_and_starts_a_pause(&url, || server.restart().unwrap()).await;
}

#[tokio::test]
#[ignore = "long: needs other versions of Redis"]
async fn other_versions_pause_too() {
    for builder in Builder::other_versions() {
        let server = builder.start().unwrap();
        a_loss_is_reported_and_starts_a_pause(&server.url(), || server.restart().unwrap()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn a_cluster_pauses_too() {
    let cluster =
        Cluster::start_with(&Server::builder().option("cluster-replica-no-failover", "yes")).unwrap();
    let master = cluster.master_of(cluster.slot_of("lock:r").unwrap()).unwrap();
    a_loss_is_reported_and_starts_a_pause(&cluster.url(), || master.restart().unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs Sentinels"]
async fn a_master_that_restarts_before_a_failover_pauses_too() {
    let set = Sentinels::start().unwrap();
    for sentinel in set.sentinels() {
        sentinel.ask(&format!("SENTINEL SET {} down-after-milliseconds 600000", set.master_name()));
    }
    let master = set.master().unwrap();
    a_loss_is_reported_and_starts_a_pause(&set.url(), || master.restart().unwrap()).await;
}

#[tokio::test]
async fn a_waiter_starts_the_pause_if_the_holder_cannot_reconnect() {
    let server = Server::start().unwrap();
    let proxy = Proxy::before(server.addr(), 1).unwrap();
    let (holder, waiter) = (open(&format!("redis://{}", proxy.addr())).await, open(&server.url()).await);
    let held = token(&holder.join_one(claim("r", 1)).await);
    waiter.join_one(Claim { ttl: LONG, ..claim("r", 2) }).await;
    proxy.refuse().unwrap();
    survive(&waiter, || server.restart().unwrap()).await;
    assert_eq!(waiter.look(&key("r", 2)).await, Standing::Gone);
    assert_eq!(ahead(&waiter.join_one(claim("r", 3)).await), 1);
    for key in [PAUSE, "lock:r"] {
        server.command(["PEXPIRE", key, "1"]).unwrap();
    }
    assert!(until_held(&waiter, &key("r", 3)).await > held);
    server.ask("CONFIG RESETSTAT");
    next_token(&waiter, "other", 4).await;
    assert!(!server.ask("INFO commandstats").text().contains("cmdstat_pttl"), "it still reads the pause");
}

/// The snapshot has the claim's token, but its deadline from before the renewal.
#[tokio::test]
async fn a_snapshot_that_lacks_a_renewal_starts_a_pause() {
    let server = Server::start().unwrap();
    let holder = open(&server.url()).await;
    token(&holder.join_one(claim("r", 1)).await);
    token(&holder.try_refresh(&key("r", 1), LONG).await.unwrap());
    server.ask("PEXPIRE lock:r 1");
    until("it has expired", async || server.get("lock:r").is_none()).await;
    server.ask("SAVE");
    survive(&holder, || server.restart().unwrap()).await;
    assert!(is_busy(&holder, "other").await);
}

#[tokio::test]
async fn a_hold_that_has_survived_continues_during_the_pause() {
    let server = Server::builder().option("maxmemory", "100mb").option("maxmemory-policy", "volatile-lru");
    let server = server.start().unwrap();
    let holder = open(&server.url()).await;
    let kept = token(&holder.join_one(claim("kept", 1)).await);
    // The plain key is evicted.
    server.ask("DEL lock:kept");
    server.ask("SAVE");
    token(&holder.join_one(claim("lost", 2)).await);
    survive(&holder, || server.restart().unwrap()).await;
    assert!(is_busy(&holder, "other").await && is_busy(&holder, "kept").await);
    assert_eq!(token(&holder.look(&key("kept", 1)).await), kept);
}

#[tokio::test]
async fn a_restart_that_loses_no_claim_causes_no_pause() {
    for (builder, is_durable) in [(Server::builder().durable(), true), (Server::builder(), false)] {
        let server = builder.start().unwrap();
        let (engine, other) = (open(&server.url()).await, open(&server.url()).await);
        for (id, name) in (1..).zip(["held", "revoked", "ended elsewhere"]) {
            token(&engine.join_one(claim(name, id)).await);
        }
        engine.join_one(claim("held", 4)).await;
        engine.look(&key("revoked", 2)).await;
        if is_durable {
            engine.look(&key("ended elsewhere", 3)).await;
        }
        other.try_leave(&key("revoked", 2), Manner::Revoke).await.unwrap();
        other.release(&key("ended elsewhere", 3)).await;
        server.ask("SAVE");
        survive(&engine, || server.restart().unwrap()).await;
        token(&engine.look(&key("held", 1)).await);
        assert_eq!(engine.look(&key("revoked", 2)).await, Standing::Gone);
        assert!(!is_busy(&engine, "other").await);
    }
}

#[tokio::test]
async fn claims_that_had_ended_cause_no_pause() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    next_token(&engine, "released", 1).await;
    token(&engine.join_one(Claim { ttl: Duration::from_millis(100), ..claim("expired", 2) }).await);
    until("it has expired", async || server.get("lock:expired").is_none()).await;
    survive(&engine, || server.restart().unwrap()).await;
    assert!(!is_busy(&engine, "expired").await);
}

/// Test suites empty their server between tests.
#[tokio::test]
async fn a_loss_without_a_restart_causes_no_pause() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    token(&engine.join_one(claim("r", 1)).await);
    server.ask("FLUSHALL");
    survive(&engine, || drop(server.ask("CLIENT KILL TYPE pubsub"))).await;
    assert_eq!(engine.look(&key("r", 1)).await, Standing::Gone);
    assert!(!is_busy(&engine, "r").await);
}

#[tokio::test]
async fn a_flush_is_reported_at_once_and_starts_no_pause() {
    let server = Server::start().unwrap();
    let holder = client(&server.url(), LONG).await;
    for flush in ["FLUSHDB", "FLUSHALL ASYNC"] {
        let guard = holder.mutex("r").unwrap().lock().await.unwrap();
        server.ask(flush);
        within("the holder learns of its loss", guard.lost()).await;
        assert!(!is_busy(&open(&server.url()).await, "r").await);
    }
    let (guard, mut elsewhere) =
        (holder.mutex("r").unwrap().lock().await.unwrap(), server.connect().unwrap());
    let deadline = guard.deadline();
    elsewhere.command(["SELECT", "1"]).unwrap();
    elsewhere.command(["FLUSHDB"]).unwrap();
    within("the holder renews", guard.renewed(deadline)).await;
    assert!(guard.is_valid());
}

/// Each of the holders may be an outdated copy, whose real successor the server has lost.
#[tokio::test]
async fn a_pause_holds_back_the_waiters_of_holders_that_expire_or_release() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    token(&engine.join_one(Claim { ttl: 2 * SECOND, ..claim("expires", 1) }).await);
    token(&engine.join_one(claim("releases", 3)).await);
    token(&engine.join_one(share("permits", 5, (1, 2))).await);
    for (name, id) in [("expires", 2), ("releases", 4)] {
        ahead(&engine.join_one(claim(name, id)).await);
    }
    server.ask(&format!("SET {PAUSE} 1 PX 3600000"));
    server.ask("PUBLISH leasehold:pause now");
    let mut names = (0..).map(|nth| format!("free/{nth}"));
    until("it knows of the pause", async || is_busy(&engine, &names.next().unwrap()).await).await;
    engine.release(&key("releases", 3)).await;
    ahead(&engine.join_one(share("permits", 6, (1, 2))).await);
    until("the pause has the lock", async || {
        ahead(&engine.look(&key("releases", 4)).await);
        ahead(&engine.look(&key("expires", 2)).await);
        server.get("lock:expires").is_some_and(|value| value == "leasehold pause")
    })
    .await;
    server.ask(&format!("DEL {PAUSE} lock:expires lock:releases"));
    for (name, id) in [("expires", 2), ("releases", 4), ("permits", 6)] {
        let weight = if name == "permits" { (1, 2) } else { (1, 1) };
        token(&engine.join_one(share(name, id, weight)).await);
    }
}

#[tokio::test]
async fn a_pause_outlasts_the_eviction_of_its_key() {
    let server = Server::builder().option("maxmemory", "100mb").option("maxmemory-policy", "volatile-lru");
    let server = server.start().unwrap();
    a_loss_is_reported_and_starts_a_pause(&server.url(), || server.restart().unwrap()).await;
    server.ask(&format!("DEL {PAUSE} lock:r"));
    assert!(is_busy(&open(&server.url()).await, "r").await);
    assert!(server.pttl(PAUSE) > 0, "the key that 0.9 reads is back");

    server.ask(&format!("DEL {PAUSE} lock:r"));
    server.ask("SET leasehold:{off}.end:lock: 1700000000000");
    assert!(!is_busy(&open(&server.url()).await, "r").await);
    assert_eq!(server.pttl("leasehold:{off}.end:lock:"), -2);
}
