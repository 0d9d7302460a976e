//! Two replicas on one engine.

use leasehold_testkit::redis::{Builder, Kind, Redis, Servers};
use leasehold_testkit::{consul, dynamodb, etcd, mariadb, postgres, zookeeper};
use serde_json::json;

use crate::support::{Service, eventually, new_key};

async fn two(url: &str) -> (Service, Service) {
    (Service::on(url, |_| {}).await, Service::on(url, |_| {}).await)
}

/// Any replica serves any claim.
async fn claims_are_portable(url: &str) {
    let (a, b) = two(url).await;
    let held = a.http.hold("m").await;
    assert_eq!(held["home"], "");
    b.http.renew("m", &held).await.expect(200);
    let waiter = json!({"name": "m", "key": new_key()});
    for replica in [&a, &b] {
        assert_eq!(replica.http.post("/v1/acquire", waiter.clone()).await.expect(202)["ahead"], 1);
    }
    a.stop().await;
    b.http.release("m", &held).await.expect(204);
    assert!(b.http.wait_for(waiter).await["token"].as_u64() > held["token"].as_u64());
    mutex_waits_for_a_writer(&b).await;
}

/// A claim is served only by the replica that it joined through.
async fn claims_are_bound(url: &str) {
    let (a, b) = two(url).await;
    let held = a.http.hold("m").await;
    assert_ne!(held["home"], "");
    assert_eq!(b.http.renew("m", &held).await.expect(421)["code"], "wrong-replica");
    b.http.release("m", &held).await.expect(421);
    b.http
        .post("/v1/acquire", json!({"name": "m", "key": held["key"], "home": held["home"]}))
        .await
        .expect(421);

    // The batch route does not check whether another replica has the key. The key is a separate claim at this replica, and must
    // not be granted while the first claim holds.
    let join = json!({"name": "m", "key": held["key"], "capacity": 1, "weight": 1, "ttl_ms": a.http.ttl_ms, "owner": ""});
    let copy = b.http.post("/v1/batch/join", json!({"claims": [join]})).await.expect(200);
    assert_eq!(copy["results"][0]["state"], "queued");
    a.http.renew("m", &held).await.expect(200);
    a.http.release("m", &held).await.expect(204);
    let copy = json!({"name": "m", "key": held["key"]});
    assert!(b.http.wait_for(copy).await["token"].as_u64() > held["token"].as_u64());

    // The key cannot be used again at its home, because a late removal of the old claim could end a new one with the same id.
    a.http.post("/v1/acquire", json!({"name": "m", "key": held["key"]})).await.expect(410);
    let batch = a.http.post("/v1/batch/join", json!({"claims": [join]})).await.expect(200);
    assert_eq!(batch["results"], json!([{"state": "gone"}]));

    let engine = a.http.get("/v1/info").await.expect(200)["engine"].take();
    if engine["shared"] == true && engine["separate_kinds"] == false {
        mutex_waits_for_a_writer(&a).await;
    }
}

/// A mutex waits for a writer of the same name.
async fn mutex_waits_for_a_writer(service: &Service) {
    let http = &service.http;
    let writer = http.wait_for(json!({"name": "rw", "mode": "write", "ttl_ms": http.ttl_ms})).await;
    let mutex = json!({"name": "rw", "key": new_key()});
    http.post("/v1/acquire", mutex.clone()).await.expect(202);
    http.release("rw", &writer).await.expect(204);
    let held = http.wait_for(mutex.clone()).await;
    assert_eq!(http.post("/v1/acquire", mutex).await.expect(200)["token"], held["token"]);
    http.renew("rw", &held).await.expect(200);
    http.release("rw", &held).await.expect(204);
    assert_eq!(http.show("rw").await["holders"], json!([]));
}

#[tokio::test]
async fn on_redis() {
    claims_are_portable(&Redis::start().unwrap().url()).await;
}

#[tokio::test]
async fn on_etcd() {
    claims_are_bound(&etcd::Etcd::start().unwrap().url()).await;
}

#[tokio::test]
#[ignore = "long: starts six kinds of server"]
async fn on_the_other_engines() {
    claims_are_portable(&postgres::Postgres::start().unwrap().url()).await;
    claims_are_portable(&mariadb::MariaDb::start().unwrap().url()).await;
    claims_are_bound(&zookeeper::ZooKeeper::start().unwrap().url()).await;
    claims_are_bound(&consul::Consul::start().unwrap().url()).await;
    claims_are_bound(&dynamodb::DynamoDb::start().unwrap().url()).await;
    claims_are_bound(&Servers::start(Kind::Five, &Builder::default()).unwrap().url()).await;
}

#[tokio::test]
async fn many_ttls_share_few_sessions() {
    let etcd = etcd::Etcd::start().unwrap();
    let service = Service::on(&etcd.url(), |_| {}).await;
    for seconds in 301..=320 {
        let request = json!({"name": format!("m{seconds}"), "ttl_ms": seconds * 1000});
        let held = service.http.post("/v1/acquire", request).await.expect(200);
        assert!(held["ttl_ms"].as_u64().unwrap() < seconds * 1000, "{held}");
    }
    assert_eq!(leases_of_several_minutes(&etcd), 1);
}

pub(crate) fn leases_of_several_minutes(etcd: &etcd::Etcd) -> usize {
    let leases = etcd.ctl(["lease", "list"]).unwrap();
    let described = leases.lines().skip(1).map(|lease| etcd.ctl(["lease", "timetolive", lease]).unwrap());
    let granted = described.filter_map(|text| text.split_once("TTL(")?.1.split_once("s)")?.0.parse().ok());
    granted.filter(|seconds: &u64| *seconds >= 300).count()
}

#[tokio::test]
async fn a_claim_that_ended_at_another_replica_stops_counting() {
    let redis = Redis::start().unwrap();
    let a = Service::on(&redis.url(), |config| config.limits.claims = 2).await;
    let b = Service::on(&redis.url(), |_| {}).await;
    let (first, _second) = (a.http.hold("1").await, a.http.hold("2").await);
    b.http.release("1", &first).await.expect(204);
    let request = json!({"name": "3", "ttl_ms": 600_000});
    eventually(async || (a.http.post("/v1/acquire", request.clone()).await.status == 200).then_some(()))
        .await;
    a.http.post("/v1/acquire", json!({"name": "4"})).await.expect(429);
}

#[tokio::test]
async fn repeated_acquire_skips_another_replicas_backlog() {
    let directory = leasehold_testkit::scratch().unwrap();
    let (a, b) = two(&format!("sqlite:{}/service.db", directory.path().display())).await;
    let held = a.http.hold("m").await;
    for _ in 0..20 {
        b.http.post("/v1/acquire", json!({"name": "m", "key": new_key()})).await.expect(202);
    }
    let again = b.http.post("/v1/acquire", json!({"name": "m", "key": held["key"]})).await.expect(200);
    assert_eq!(again["token"], held["token"]);
}

#[tokio::test]
async fn engine_outage_gives_503_instead_of_a_lost_hold() {
    let redis = Redis::start().unwrap();
    let service = Service::on(&redis.url(), |_| {}).await;
    let held = service.http.hold("m").await;
    let (http, wait) = (service.http.clone(), json!({"name": "m", "key": new_key(), "wait_ms": 25_000}));
    let waiter = tokio::spawn(async move { http.post("/v1/acquire", wait).await });
    eventually(async || service.http.show("m").await["waiters"].as_array().unwrap().first().cloned()).await;
    redis.kill().unwrap();
    assert_eq!(waiter.await.unwrap().expect(503)["outcome"], "unknown", "its claim may still be queued");
    assert_eq!(service.http.renew("m", &held).await.expect(503)["kind"], "unavailable");
    service.http.release("m", &held).await.expect(503);
    service.http.post("/v1/acquire", json!({"name": "other"})).await.expect(503);
}
