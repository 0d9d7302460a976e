//! The service must not hand a lock off locally, however its engine was opened.

use std::sync::Arc;

use leasehold::{CAPACITY_MAX, Engine, Env};
use leasehold_testkit::postgres::Postgres;
use leasehold_testkit::redis::Redis;
use serde_json::{Value, json};

use crate::spy::Spy;
use crate::world::{Http, Service, new_key};

/// Sends one `join`, and returns the claim's state.
async fn join(http: &Http, name: &str, key: &str, weight: u32) -> Value {
    let claim = json!({
        "name": name, "key": key, "capacity": CAPACITY_MAX, "weight": weight, "ttl_ms": http.ttl_ms, "owner": "",
    });
    http.post("/v1/batch/join", json!({"claims": [claim]})).await.expect(200)["results"][0]["state"].take()
}

/// A writer gets the lock through the replica over `engine`, and releases it through another. A late copy of its `join` then
/// reaches the first replica, while a reader holds.
async fn a_former_holder_waits(url: &str, name: &str, engine: Arc<dyn Engine>) {
    let a = Service::over(engine, |_| {}).await;
    let b = Service::over(leasehold::open(url).await.unwrap(), |_| {}).await;
    let [first, writer, reader] = [(); 3].map(|()| new_key());
    let release = async |replica: &Service, key: &str| {
        replica.http.post("/v1/release", json!({"name": name, "key": key})).await.expect(204);
    };
    assert_eq!(join(&a.http, name, &first, CAPACITY_MAX).await, "held");
    assert_eq!(join(&a.http, name, &writer, CAPACITY_MAX).await, "queued");
    release(&a, &first).await;
    release(&b, &writer).await;
    assert_eq!(join(&b.http, name, &reader, 1).await, "held");
    assert_eq!(join(&a.http, name, &writer, CAPACITY_MAX).await, "queued", "{name}: two holders");
}

/// `constructed` is from the engine's own constructor.
async fn however_it_was_opened(url: &str, constructed: Arc<dyn Engine>) {
    let directory = leasehold_testkit::scratch().unwrap();
    let file = directory.path().join("leasehold.toml");
    std::fs::write(&file, format!("engines.e.url = '{url}'\n[[routes]]\npattern = '**'\nengine = 'e'\n"))
        .unwrap();
    let routed = leasehold::open(&format!("config:{}", file.display())).await.unwrap();
    let lazily_routed = leasehold::open(&format!("config:{}", file.display())).await.unwrap();
    for (name, engine) in [
        ("constructor", constructed),
        ("url", leasehold::open(url).await.unwrap()),
        ("routes", routed),
        // The layer hides the router, so the route's engine opens at the first request.
        ("layer over routes", Spy::over(lazily_routed)),
    ] {
        a_former_holder_waits(url, name, engine).await;
    }
}

#[tokio::test]
async fn on_redis() {
    let server = Redis::start().unwrap();
    let config = leasehold::redis::Config::from_url(parse(&server.url())).unwrap();
    let engine = leasehold::redis::Redis::open(config, Env::system()).await.unwrap();
    however_it_was_opened(&server.url(), Arc::new(engine)).await;
}

#[tokio::test]
async fn on_postgres() {
    let server = Postgres::start().unwrap();
    let config = leasehold::postgres::Config::from_url(parse(&server.url())).unwrap();
    let engine = leasehold::postgres::Postgres::open(config, Env::system()).await.unwrap();
    however_it_was_opened(&server.url(), Arc::new(engine)).await;
}

fn parse(url: &str) -> leasehold::url::EngineUrl {
    leasehold::url::EngineUrl::parse(url).unwrap()
}
