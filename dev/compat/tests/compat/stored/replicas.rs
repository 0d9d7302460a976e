//! The list of slow replicas that a release stored on a master of Redis. It has one that is dropped, and one that is not yet.

use leasehold::Name;
use leasehold_testkit::events::until;
use leasehold_testkit::proxy::{Proxy, Way};
use leasehold_testkit::redis::Redis;

use super::engines::{newcomer, token};
use super::load_redis;

const KEY: &str = "leasehold:{06S}.replicas";

/// A replica that tells its master this port of the fixture, and the link over which it follows.
async fn replica(master: &Redis, port: &str) -> (Redis, Proxy) {
    let link = Proxy::before(master.addr(), 1).unwrap();
    let builder = Redis::builder().option("replicaof", &format!("127.0.0.1 {}", link.addr().port()));
    let server = builder.option("replica-announce-port", port).start().unwrap();
    server.await_in_sync().unwrap();
    master.command(["SET", port, "1"]).unwrap();
    until("the replica follows", async || !server.command(["KEYS", port]).unwrap().list().is_empty()).await;
    (server, link)
}

#[tokio::test]
async fn no_grant_waits_for_the_dropped_replica() {
    let master = Redis::start().unwrap();
    let (_dropped, link) = replica(&master, "6380").await;
    link.hold_way(Way::ToClient);
    load_redis(&master, "redis-replicas/keys.txt");
    let engine = leasehold::open(&format!("{}?timeout=4s", master.url())).await.unwrap();
    let name = Name::new("m").unwrap();
    token(engine.join(&[newcomer(&name, 1)]).await.remove(0).unwrap(), &name);
}

/// One request ends before a replica has been slow for long enough, so only the stored time can drop it.
#[tokio::test]
async fn the_other_replica_has_been_slow_since_the_stored_time() {
    let master = Redis::start().unwrap();
    let (_slow, link) = replica(&master, "6381").await;
    link.hold_way(Way::ToClient);
    load_redis(&master, "redis-replicas/keys.txt");
    let engine = leasehold::open(&format!("{}?timeout=4s", master.url())).await.unwrap();
    let claims = [newcomer(&Name::new("m").unwrap(), 1)];
    until("it is dropped", async || {
        drop(engine.join(&claims).await);
        let list = master.command(["HGET", KEY, "slow"]).unwrap();
        let since = list.text().lines().find_map(|line| line.strip_suffix(" 127.0.0.1:6381"));
        assert!(matches!(since, Some("0" | "1767225600000")), "{list:?}");
        since == Some("0")
    })
    .await;
}
