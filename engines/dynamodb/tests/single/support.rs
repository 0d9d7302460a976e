//! Helpers that open engines and build claims.

use std::time::Duration;

use leasehold_core::url::EngineUrl;
use leasehold_core::{Claim, Client, Engine, Env, Query, Result};
use leasehold_dynamodb::{Config, DynamoDb};
use leasehold_testkit::requests;
pub(crate) use leasehold_testkit::requests::{One, ahead, token};
use leasehold_testkit::wakeups::frozen_clock;

/// A TTL that no test outlives.
pub(crate) const LONG: Duration = Duration::from_secs(3600);

/// The shortest TTL that the engine allows.
pub(crate) const SHORT: Duration = Duration::from_millis(500);

pub(crate) async fn try_open(url: &str) -> Result<DynamoDb> {
    DynamoDb::open(Config::from_url(EngineUrl::parse(url)?)?, Env::system()).await
}

pub(crate) async fn open(url: &str) -> DynamoDb {
    try_open(url).await.unwrap()
}

/// Opens an engine whose requests never time out. Tests that count requests need this, because a slow response would cause
/// a retry.
pub(crate) async fn open_without_time_outs(url: &str) -> DynamoDb {
    let config = Config::from_url(EngineUrl::parse(url).unwrap()).unwrap();
    DynamoDb::open(config, requests::without_time_outs()).await.unwrap()
}

/// An engine for which no time passes, so that it sees no claim expire.
pub(crate) async fn open_without_timers(url: &str) -> DynamoDb {
    let config = Config::from_url(EngineUrl::parse(url).unwrap()).unwrap();
    DynamoDb::open(config, frozen_clock()).await.unwrap()
}

/// A client with its own engine.
pub(crate) async fn client(url: &str, ttl: Duration) -> Client {
    Client::builder(open(url).await).ttl(ttl).spawn().unwrap()
}

/// A claim on a mutex, with a TTL of an hour.
pub(crate) fn claim(resource: &str, id: u128) -> Claim {
    Claim { ttl: LONG, ..requests::claim(resource, id) }
}

/// The number of claims in a lock's queue, as `inspect` reports it.
pub(crate) async fn queue_len(engine: &DynamoDb, claim: &Claim) -> usize {
    let page = engine.inspect(Query::exactly(&claim.name), None).await.unwrap();
    page.queues.first().map_or(0, |queue| queue.claims.len())
}
