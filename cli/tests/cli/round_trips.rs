//! The most round trips that each operation may take on each engine.

use std::net::SocketAddr;
use std::time::Duration;

use leasehold_testkit::consul::Consul;
use leasehold_testkit::etcd::Etcd;
use leasehold_testkit::events::within;
use leasehold_testkit::mariadb::MariaDb;
use leasehold_testkit::postgres::Postgres;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::proxy::trips::Operation;
use leasehold_testkit::redis::Redis;
use leasehold_testkit::zookeeper::ZooKeeper;

use crate::support::World;

/// The silence that ends a round, in milliseconds. Every count is an upper bound, so one within the limit proves it. A busy machine
/// needs a longer silence for a tight bound.
const SILENCES: [u64; 6] = [10, 25, 60, 120, 200, 400];

async fn check(url: &str, server: SocketAddr, limits: [u32; 5]) {
    let (world, proxy) = (World::new(), Proxy::before(server, 0).unwrap());
    let url = url.replace(&server.to_string(), &proxy.addr().to_string());
    let mut exceeded = Vec::new();
    'operations: for (operation, limit) in Operation::EACH.into_iter().zip(limits) {
        let mut bounds = Vec::new();
        for millis in SILENCES {
            let (name, command) = (format!("{operation:?}{millis}"), world.leasehold(&["--engine", &url]));
            let connect = async || leasehold::connect(&url).await;
            let count = operation.count(&proxy, Duration::from_millis(millis), &name, connect, command);
            let bound = within("the operation ends", count).await;
            let bound = bound.unwrap_or_else(|error| panic!("{operation:?}, after {bounds:?}: {error}"));
            assert!(bound > 0, "{operation:?} bypassed the proxy");
            if bound <= limit {
                continue 'operations;
            }
            bounds.push(bound);
        }
        exceeded.push(format!("{operation:?} took {bounds:?} round trips, and may take {limit}"));
    }
    assert!(exceeded.is_empty(), "{exceeded:#?}");
}

macro_rules! limits {
    ($($engine:ident: $limits:expr, $needs:literal, $start:expr;)*) => {$(
        #[tokio::test]
        #[ignore = $needs]
        async fn $engine() {
            let server = $start.unwrap();
            check(&server.url(), server.addr(), $limits).await;
        }
    )*};
}

// A new name, `all` of 20, a job's first run, a client's first lock, and `leasehold run`.
limits! {
    redis:     [1,  3,  6,  5,  7], "needs redis",     Redis::start();
    postgres:  [1,  4,  6,  9, 11], "needs postgres",  Postgres::start();
    mysql:     [1,  6, 12, 14, 18], "needs mysql",     MariaDb::start();
    etcd:      [1,  6,  6,  6,  9], "needs etcd",      Etcd::start();
    zookeeper: [2, 14, 10,  9, 12], "needs zookeeper", ZooKeeper::builder().option("tickTime", "2000").start();
    consul:    [1,  6,  9,  5,  8], "needs consul",    Consul::start();
}
