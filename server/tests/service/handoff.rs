//! The service must not hand a lock off locally, however its engine was opened, and any replica can notify a waiter.

use std::sync::Arc;

use leasehold::{CAPACITY_MAX, Engine, Env};
use leasehold_testkit::mariadb::MariaDb;
use leasehold_testkit::postgres::Postgres;
use leasehold_testkit::redis::Redis;
use serde_json::{Value, json};

use crate::spy::Spy;
use crate::support::{Http, Service, eventually, new_key};

/// Sends one `join`, and returns the claim's state.
async fn join(http: &Http, name: &str, key: &str, weight: u32) -> Value {
    let claim = json!({
        "name": name, "key": key, "capacity": CAPACITY_MAX, "weight": weight, "ttl_ms": http.ttl_ms, "owner": "",
    });
    http.post("/v1/batch/join", json!({"claims": [claim]})).await.expect(200)["results"][0]["state"].take()
}

/// A writer gets the lock through the replica that uses `engine`, and releases it through another replica. A late copy of the
/// writer's `join` then reaches the first replica while a reader holds the lock. The writer must be queued, and not granted the
/// lock again.
async fn late_join_of_a_former_holder_is_queued(url: &str, name: &str, engine: Arc<dyn Engine>) {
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

/// Runs the check for every way of opening the engine. `constructed` comes from the engine's own constructor.
async fn check_each_way_of_opening(url: &str, constructed: Arc<dyn Engine>) {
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
        late_join_of_a_former_holder_is_queued(url, name, engine).await;
    }
}

#[tokio::test]
async fn on_redis() {
    let server = Redis::start().unwrap();
    let config = leasehold::redis::Config::from_url(parse(&server.url())).unwrap();
    let engine = leasehold::redis::Redis::open(config, Env::system()).await.unwrap();
    check_each_way_of_opening(&server.url(), Arc::new(engine)).await;
}

#[tokio::test]
async fn on_postgres() {
    let server = Postgres::start().unwrap();
    let config = leasehold::postgres::Config::from_url(parse(&server.url())).unwrap();
    let engine = leasehold::postgres::Postgres::open(config, Env::system()).await.unwrap();
    check_each_way_of_opening(&server.url(), Arc::new(engine)).await;
}

fn parse(url: &str) -> leasehold::url::EngineUrl {
    leasehold::url::EngineUrl::parse(url).unwrap()
}

/// Returns the hint that the replica `watching` gives for a claim that joined through the replica `joining`. The holder releases
/// during the long poll if `polls_first` is set, and otherwise before it.
async fn hint_after_release(joining: &Http, watching: &Http, polls_first: bool) -> Value {
    let [name, holder, waiter] = [(); 3].map(|()| new_key());
    join(joining, &name, &holder, CAPACITY_MAX).await;
    join(joining, &name, &waiter, CAPACITY_MAX).await;
    if polls_first {
        // On PostgreSQL, a replica trusts a grant only if it has seen the claim's queue position (ADR 13), so `watching`
        // refreshes the claim. The second refresh directs the claim's notification back to `joining`.
        let refresh = json!({"claims": [{"name": name, "key": waiter, "ttl_ms": joining.ttl_ms}]});
        for replica in [watching, joining] {
            replica.post("/v1/batch/refresh", refresh.clone()).await.expect(200);
        }
    }
    let poll = watching.post("/v1/watch", json!({"name": name, "key": waiter, "wait_ms": 5000}));
    let release =
        async { joining.post("/v1/release", json!({"name": name, "key": holder})).await.expect(204) };
    let answer = if polls_first {
        let release = async {
            watching.get("/v1/lock?name=other").await;
            watching.get("/v1/lock?name=other").await;
            release.await
        };
        tokio::join!(poll, release).0
    } else {
        release.await;
        poll.await
    };
    answer.expect(200)["hint"].take()
}

/// Each case is repeated until it gives the expected hint, because the release can arrive before the poll, and a listener that
/// has just started gives the hint `look`.
async fn any_replica_notifies(url: &str, after_a_missed_grant: &str) {
    let (a, b) = (Service::on(url, |_| {}).await, Service::on(url, |_| {}).await);
    for (polls_first, expected) in [(true, "held"), (false, after_a_missed_grant)] {
        eventually(async || {
            (hint_after_release(&a.http, &b.http, polls_first).await == expected).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn any_replica_notifies_on_redis_and_sqlite() {
    any_replica_notifies(&Redis::start().unwrap().url(), "look").await;
    let directory = leasehold_testkit::scratch().unwrap();
    any_replica_notifies(&format!("sqlite:{}/service.db", directory.path().display()), "held").await;
}

#[tokio::test]
#[ignore = "long: the other engines of a matrix"]
async fn any_replica_notifies_on_postgres_and_mysql() {
    any_replica_notifies(&Postgres::start().unwrap().url(), "look").await;
    any_replica_notifies(&MariaDb::start().unwrap().url(), "look").await;
}
