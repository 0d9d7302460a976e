//! Helpers that open engines, leasehold clients, and plain ZooKeeper clients.

use std::time::Duration;

use leasehold_core::clock::BootClock;
use leasehold_core::url::EngineUrl;
use leasehold_core::{Claim, Client, Clock, Env, Result};
use leasehold_zookeeper::{Config, ZooKeeper};
use zookeeper_client::Client as Bare;

pub(crate) use leasehold_testkit::events::*;
use leasehold_testkit::requests;
pub(crate) use leasehold_testkit::requests::*;
use leasehold_testkit::wakeups::frozen_clock;

/// An engine on the servers of this URL.
pub(crate) async fn try_open(url: &str) -> Result<ZooKeeper> {
    leasehold_zookeeper::open(Config::from_url(EngineUrl::parse(url)?)?, Env::system()).await
}

pub(crate) async fn open(url: &str) -> ZooKeeper {
    try_open(url).await.unwrap()
}

/// An engine whose requests never time out and whose claims never expire. The client library keeps its sessions alive.
pub(crate) async fn open_without_timers(url: &str) -> ZooKeeper {
    let config = Config::from_url(EngineUrl::parse(url).unwrap()).unwrap();
    within("the engine connects", leasehold_zookeeper::open(config, frozen_clock())).await.unwrap()
}

/// A client with its own engine, and therefore its own sessions.
pub(crate) async fn client(url: &str, ttl: Duration) -> Client {
    Client::builder(open(url).await).ttl(ttl).spawn().unwrap()
}

/// A plain ZooKeeper client, with which a test inspects nodes or acts as another program.
pub(crate) async fn bare(url: &str) -> Bare {
    let hosts = url.trim_start_matches("zookeeper://").split(['/', '?']).next().unwrap();
    Bare::connector().with_session_timeout(10 * SECOND).connect(hosts).await.unwrap()
}

/// Sleeps briefly between polls, for conditions that have no notification.
pub(crate) async fn pause() {
    BootClock.sleep_until(BootClock.now() + Duration::from_millis(10)).await;
}

/// A claim on a mutex, with a TTL of ten seconds.
pub(crate) fn claim(resource: &str, id: u128) -> Claim {
    Claim { ttl: 10 * SECOND, ..requests::claim(resource, id) }
}

/// A claim on `weight` out of a lock's `capacity`.
pub(crate) fn share(resource: &str, id: u128, (weight, capacity): (u32, u32)) -> Claim {
    Claim { capacity, weight, ..claim(resource, id) }
}

/// The sorted children of a node. Returns an empty list if the node does not exist.
pub(crate) async fn children(bare: &Bare, path: &str) -> Vec<String> {
    // Sync first, so that the listing includes every transaction that has been committed.
    bare.sync(path).await.unwrap();
    let mut children = bare.list_children(path).await.unwrap_or_default();
    children.sort();
    children
}
