//! A firewall forgets all of a client's connections, and lets new ones through.
//!
//! The long tests run alone, because a leader needs the disk to commit within an eighth of a second.

use std::net::SocketAddr;
use std::time::Duration;

use leasehold::Env;
use leasehold_testkit::consul::Consul;
use leasehold_testkit::dynamodb::DynamoDb;
use leasehold_testkit::etcd::Etcd;
use leasehold_testkit::events::{SECOND, ask, within};
use leasehold_testkit::kubernetes::Kubernetes;
use leasehold_testkit::mariadb::MariaDb;
use leasehold_testkit::postgres::Postgres;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::redis::{CLIENTS, Cluster, Redis, Sentinels};
use leasehold_testkit::requests::{One, claim, token};
use leasehold_testkit::s3::{Kind, S3};
use leasehold_testkit::zookeeper::{TICK, ZooKeeper};

const TTL: Duration = Duration::from_secs(2);
/// The SQL engines' default request timeout.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Puts a proxy before each server, and its address into the URL.
fn proxied(url: &str, servers: impl IntoIterator<Item = SocketAddr>) -> (String, Vec<Proxy>) {
    let mut url = url.to_owned();
    let proxies = servers.into_iter().map(|server| {
        let proxy = Proxy::before(server, 1).unwrap();
        url = url.replace(&server.to_string(), &proxy.addr().to_string());
        proxy
    });
    let proxies = proxies.collect();
    (url, proxies)
}

fn forget_connections(proxies: &[&Proxy]) {
    for proxy in proxies {
        proxy.only(&[CLIENTS]);
        proxy.spare_new();
        proxy.black_hole();
    }
}

/// With this timeout, only a second attempt can answer the renewal, however slow the machine is.
async fn a_renewal_is_repeated(url: &str, server: SocketAddr) {
    let (url, proxies) = proxied(url, [server]);
    let engine = leasehold::open(&format!("{url}?timeout=1h")).await.unwrap();
    let mut claim = claim("m", 1);
    claim.ttl = 600 * SECOND;
    let held = token(&engine.join_one(&claim).await);
    for _ in 0..2 {
        forget_connections(&[&proxies[0]]);
        assert_eq!(token(&within("the renewal is answered", engine.look(&claim)).await), held);
        proxies[0].await_loss().unwrap();
    }
}

#[tokio::test]
#[ignore = "needs postgres"]
async fn postgres_repeats_a_renewal() {
    let server = Postgres::start().unwrap();
    a_renewal_is_repeated(&server.url(), server.addr()).await;
}

#[tokio::test]
#[ignore = "needs redis"]
async fn redis_repeats_a_renewal() {
    let server = Redis::start().unwrap();
    a_renewal_is_repeated(&server.url(), server.addr()).await;
}

/// The leader steps down as early as that of `leasehold elect` does with a short TTL.
async fn the_term_goes_on(url: &str, ttl: Duration, proxies: impl IntoIterator<Item = &Proxy>) {
    let (clock, proxies) = (Env::system().clock, Vec::from_iter(proxies));
    let locks = leasehold::connect(url).ttl(ttl).await.unwrap();
    let campaign = locks.election("e").unwrap().grace(ttl * 3 / 8).campaign("a").unwrap();
    let term = within("there is a leader", campaign.elected()).await.unwrap();
    for round in 0..3 {
        // Concurrent requests leave idle connections in the pools.
        let (one, two) =
            (locks.mutex(&format!("one{round}")).unwrap(), locks.mutex(&format!("two{round}")).unwrap());
        let guards = ask(async || tokio::try_join!(one.lock(), two.lock())).await;
        // Each round meets the renewals at another point.
        clock.sleep_until(clock.now() + ttl / 2 + ttl / 10 * round).await;
        forget_connections(&proxies);
        // Until the request on the dead connection times out, every renewal behind it needs a second attempt. A renewal has no
        // third one, so the next round must not start before then.
        let ended = clock.in_time(clock.now() + TIMEOUT.max(ttl * 8 / 5), term.ended()).await;
        assert!(ended.is_none(), "round {round}: {:?}", term.renewal_error());
        assert!(guards.0.is_valid() && guards.1.is_valid(), "round {round}");
    }
}

async fn leads_through(url: &str, ttl: Duration, servers: impl IntoIterator<Item = SocketAddr>) {
    let (url, proxies) = proxied(url, servers);
    the_term_goes_on(&url, ttl, &proxies).await;
}

#[tokio::test]
#[ignore = "long, alone: outlasts several TTLs"]
async fn postgres() {
    let server = Postgres::start().unwrap();
    leads_through(&server.url(), TTL, [server.addr()]).await;
}

#[tokio::test]
#[ignore = "long, alone: outlasts several TTLs"]
async fn mysql() {
    let server = MariaDb::start().unwrap();
    leads_through(&server.url(), TTL, [server.addr()]).await;
}

#[tokio::test]
#[ignore = "long, alone: outlasts several TTLs"]
async fn redis() {
    let server = Redis::start().unwrap();
    leads_through(&server.url(), TTL, [server.addr()]).await;
}

#[tokio::test]
#[ignore = "long, alone: needs a cluster"]
async fn redis_with_sentinels() {
    let set = Sentinels::start_divisible(&Redis::builder(), 1).unwrap();
    let (url, proxies) = proxied(&set.url(), set.sentinels().iter().map(|sentinel| sentinel.addr()));
    the_term_goes_on(&url, TTL, proxies.iter().chain(set.network().proxies())).await;
}

#[tokio::test]
#[ignore = "long, alone: needs a cluster"]
async fn redis_cluster() {
    let cluster = Cluster::start_divisible(&Redis::builder(), 1).unwrap();
    the_term_goes_on(&cluster.url(), TTL, cluster.network().proxies()).await;
}

#[tokio::test]
#[ignore = "long, alone: outlasts several TTLs"]
async fn redlock() {
    let nodes = Redis::builder().start_many(3).unwrap();
    let addresses: Vec<String> = nodes.iter().map(|node| node.addr().to_string()).collect();
    leads_through(&format!("redlock://{}", addresses.join(",")), TTL, nodes.iter().map(|node| node.addr()))
        .await;
}

#[tokio::test]
#[ignore = "long, alone: outlasts several TTLs"]
async fn etcd() {
    let server = Etcd::start().unwrap();
    leads_through(&server.url(), TTL, [server.addr()]).await;
}

/// A tick of the session does not count toward the lease, so this is the shortest TTL that leaves enough time.
#[tokio::test]
#[ignore = "long, alone: outlasts several TTLs"]
async fn zookeeper() {
    let server = ZooKeeper::builder().option("maxSessionTimeout", "60000").start().unwrap();
    leads_through(&format!("{}?tick={}ms", server.url(), TICK.as_millis()), TICK * 12, [server.addr()]).await;
}

#[tokio::test]
#[ignore = "long, alone: outlasts several TTLs"]
async fn consul() {
    let server = Consul::builder().start().unwrap();
    leads_through(&server.url(), 10 * SECOND, [server.addr()]).await;
}

#[tokio::test]
#[ignore = "long, alone: outlasts several TTLs"]
async fn dynamodb() {
    let server = DynamoDb::start().unwrap();
    leads_through(&server.url(), TTL, [server.addr()]).await;
}

#[tokio::test]
#[ignore = "long, alone: needs kube-apiserver"]
async fn kubernetes() {
    let server = Kubernetes::start().unwrap();
    let proxy = Proxy::before(server.addr(), 1).unwrap();
    the_term_goes_on(&server.url_via(proxy.addr()).unwrap(), 3 * SECOND, [&proxy]).await;
}

#[tokio::test]
#[ignore = "long, alone: needs MinIO"]
async fn s3() {
    let server = S3::start_kind(Kind::Minio).unwrap();
    leads_through(&server.engine_url(), TTL, [server.addr()]).await;
}

#[cfg(feature = "server")]
mod service {
    use super::*;
    use crate::service::Service;
    use crate::support::World;

    #[tokio::test]
    #[ignore = "long, alone: outlasts several TTLs"]
    async fn to_the_service() {
        let world = World::new();
        let service = Service::start(&world, &[]);
        let address = service.url().trim_start_matches("leasehold://").parse().unwrap();
        leads_through(&service.url(), TTL, [address]).await;
    }

    #[tokio::test]
    #[ignore = "long, alone: outlasts several TTLs"]
    async fn from_the_service_to_its_engine() {
        let (world, server) = (World::new(), Postgres::start().unwrap());
        let (url, proxies) = proxied(&server.url(), [server.addr()]);
        let service = Service::start(&world, &["--engine", &url]);
        the_term_goes_on(&service.url(), TTL, &proxies).await;
    }
}
