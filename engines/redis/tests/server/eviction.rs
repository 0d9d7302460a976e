//! Servers that evict keys when their memory is full.

use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::engine::Refusal;
use leasehold_core::{Claim, ClaimId, Engine, ErrorKind, Manner, Standing};
use leasehold_redis::Redis;
use leasehold_testkit::proxy::redis::{CROSS_SLOT, DYNAMIC_KEY, Relay, Rule};
use leasehold_testkit::redis::{Builder, Cluster, Redis as Server};

use crate::support::*;

fn evicting(policy: &str) -> Builder {
    Server::builder().option("maxmemory", "100mb").option("maxmemory-policy", policy)
}

/// Makes the server evict all that its policy allows.
fn evict(server: &Server) {
    server.ask("CONFIG SET maxmemory 1");
    until_evicted(server);
    server.ask("CONFIG SET maxmemory 100mb");
}

/// The server evicts in slices of time, before each command.
fn until_evicted(server: &Server) {
    while server.keys().iter().any(|key| server.pttl(key) > 0) {}
}

fn long(claim: Claim) -> Claim {
    Claim { ttl: LONG, ..claim }
}

async fn is_busy(engine: &Redis, claim: Claim) -> bool {
    engine.try_claim(&[claim]).await.remove(0).unwrap() == Standing::Refused(Refusal::Busy)
}

/// Holds mutexes, which are joined in batches, and a permit, while `evict` runs.
async fn locks_survive(url: &str, evict: impl Fn()) {
    let (holder, other) = (open(url).await, open(url).await);
    let mut claims: Vec<_> = (1..40).map(|id| long(claim(&format!("r/{id}"), id))).collect();
    claims.push(long(share("permits", 40, (2, 3))));
    let standings = join_all(claims.iter().map(|claim| holder.join_one(claim))).await;
    for _ in 0..2 {
        evict();
        assert_eq!(other.names("", 100).await.len(), claims.len());
        for (claim, standing) in claims.iter().zip(&standings) {
            assert!(is_busy(&other, Claim { id: ClaimId(99), ..claim.clone() }).await);
            assert_eq!(token(&holder.look(claim).await), token(standing));
        }
    }
    evict();
    join_all(claims.iter().map(|claim| holder.release(claim))).await;
    works(url).await;
}

#[tokio::test]
async fn locks_survive_every_volatile_policy() {
    for policy in ["volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl"] {
        let server =
            evicting(policy).user("app", &format!("on >secret {}", rights("~lock:*"))).start().unwrap();
        let url = format!("redis://app:secret@{}?timeout=1m", server.addr());
        assert_eq!(open(&url).await.info().warnings, [""; 0]);
        locks_survive(&url, || evict(&server)).await;
        assert_eq!(server.keys(), [""; 0]);
    }
}

#[tokio::test]
async fn locks_survive_on_a_sharded_server_that_hides_its_policy() {
    let server =
        evicting("volatile-lru").user("app", "on >secret ~* &* +@all -info -config").start().unwrap();
    let relay = Relay::before(server.addr()).await.unwrap();
    relay.play(Rule::OneSlot(CROSS_SLOT));
    relay.play(Rule::DeclaredKeys(DYNAMIC_KEY));
    locks_survive(&format!("redis://app:secret@{}?timeout=1m", relay.addr()), || evict(&server)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a cluster"]
async fn locks_survive_in_a_cluster() {
    let cluster = Cluster::start_with(&evicting("volatile-lru")).unwrap();
    let masters = [0, 8000, 16_000].map(|slot| cluster.master_of(slot).unwrap());
    locks_survive(&cluster.url(), || masters.into_iter().for_each(evict)).await;
}

#[tokio::test]
#[ignore = "long: needs other versions of Redis"]
async fn locks_survive_on_other_versions() {
    for builder in Builder::other_versions() {
        let builder = builder.option("maxmemory", "100mb").option("maxmemory-policy", "volatile-lru");
        let server = builder.start().unwrap();
        locks_survive(&server.url(), || evict(&server)).await;
    }
}

#[tokio::test]
async fn a_server_that_stays_full_renews_and_hands_over() {
    let server = evicting("volatile-lru").start().unwrap();
    let (holder, other) = (open(&server.url()).await, open(&server.url()).await);
    let held = token(&holder.join_one(long(claim("r", 1))).await);
    other.join_one(claim("r", 2)).await;
    server.ask("CONFIG SET maxmemory 1");
    until_evicted(&server);
    assert!(is_busy(&other, claim("r", 3)).await);
    assert_eq!(token(&holder.look(&key("r", 1)).await), held);
    holder.release(&key("r", 1)).await;
    assert!(token(&other.look(&key("r", 2)).await) > held);
}

/// A client that connected before the policy changed still gives its queues a TTL.
#[tokio::test]
async fn a_client_with_expiring_queues_neither_enters_nor_exposes_the_lock() {
    let server = Server::start().unwrap();
    let old = open(&server.url()).await;
    server.ask("CONFIG SET maxmemory-policy volatile-lru");
    server.ask("CONFIG SET maxmemory 100mb");
    let new = open(&server.url()).await;
    token(&new.join_one(share("r", 1, (1, 2))).await);
    token(&old.join_one(long(share("r", 2, (1, 2)))).await);
    // A renewal also protects a claim that the other client has joined, as between two instances of the lock service.
    token(&old.join_one(long(claim("s", 3))).await);
    token(&new.look(&key("s", 3)).await);
    evict(&server);
    assert!(is_busy(&old, share("r", 4, (1, 2))).await && is_busy(&old, claim("s", 5)).await);
}

#[tokio::test]
async fn the_queues_of_crashed_holders_are_swept() {
    let server = evicting("volatile-lru").start().unwrap();
    let crashed = open(&server.url()).await;
    for id in 1..20 {
        token(
            &crashed
                .join_one(Claim { ttl: Duration::from_millis(100), ..claim(&format!("r/{id}"), id) })
                .await,
        );
    }
    let live = token(&crashed.join_one(long(claim("live", 20))).await);
    evict(&server);
    // More keys than one turn scans.
    server.command(["EVAL", "for at = 1, 6000 do redis.call('SET', 'data:' .. at, 1) end", "0"]).unwrap();
    until("only the live queue is left", async || {
        next_token(&open(&server.url()).await, "other", 21).await;
        server.ask("KEYS leasehold:{???}:*").list().len() == 1
    })
    .await;
    assert_eq!(token(&crashed.look(&key("live", 20)).await), live);
    token(&crashed.join_one(claim("r/1", 22)).await);
}

#[tokio::test]
async fn a_server_that_does_not_evict_keeps_a_lock_in_one_key() {
    let no_limit = |policy| Server::builder().option("maxmemory-policy", policy);
    for builder in [evicting("noeviction"), no_limit("volatile-lru"), no_limit("allkeys-lru")] {
        let server = builder.user("app", "on >secret ~* &* +@all -info").start().unwrap();
        for url in [server.url(), format!("redis://app:secret@{}", server.addr())] {
            let engine = open(&url).await;
            token(&engine.join_one(claim("r", 1)).await);
            assert_eq!(server.keys(), ["lock:r"]);
            engine.try_leave(&key("r", 1), Manner::Evict).await.unwrap();
        }
        assert!(!server.ask("INFO commandstats").text().contains("cmdstat_scan"));
    }
}

#[tokio::test]
async fn a_server_that_may_evict_any_key_is_refused_unless_the_url_accepts_that() {
    for policy in ["allkeys-lru", "allkeys-lfu", "allkeys-random"] {
        let server = evicting(policy).user("app", "on >secret ~* &* +@all -info").start().unwrap();
        for url in [server.url(), format!("redis://app:secret@{}", server.addr())] {
            let error = try_open(&url).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidInput);
            for words in [policy, "`noeviction`", "`allow_eviction=true`"] {
                assert!(error.to_string().contains(words), "{error}");
            }
            works(&format!("{url}?allow_eviction=true")).await;
        }
    }
}

#[tokio::test]
async fn a_running_client_adapts_when_it_reconnects_and_never_refuses() {
    let server = Server::start().unwrap();
    let engine = open(&server.url()).await;
    server.ask("CONFIG SET maxmemory 100mb");
    for (id, policy) in [(1, "allkeys-lru"), (2, "volatile-lru")] {
        server.ask(&format!("CONFIG SET maxmemory-policy {policy}"));
        let mut alarms = engine.alarms();
        server.ask("CLIENT KILL TYPE pubsub");
        within("it has reconnected", futures_util::StreamExt::next(&mut alarms)).await;
        token(&engine.join_one(long(claim(policy, id))).await);
    }
    evict(&server);
    token(&engine.look(&key("volatile-lru", 2)).await);
}
