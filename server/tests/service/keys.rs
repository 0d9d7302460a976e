//! A key identifies the same claim at every replica, and a client that disappears leaves no lock behind.

use leasehold_testkit::redis::{Builder, Kind, Redis, Servers};
use leasehold_testkit::{consul, dynamodb, etcd, mariadb, postgres, zookeeper};
use serde_json::{Value, json};

use crate::support::{Http, Service, eventually, new_key};

async fn holders(http: &Http, name: &str) -> Vec<Value> {
    http.show(name).await["holders"].as_array().unwrap().clone()
}

async fn ttl_left(http: &Http, name: &str) -> u64 {
    holders(http, name).await[0]["ttl_left_ms"].as_u64().unwrap()
}

fn with(mut request: Value, field: &str, value: impl Into<Value>) -> Value {
    request[field] = value.into();
    request
}

/// Acquires through `http`, and repeats the request through `again`. That is the same replica, or another one if claims are
/// portable.
async fn a_key_keeps_its_mode(http: &Http, again: &Http, name: &str) {
    let read = json!({"name": name, "mode": "read", "ttl_ms": http.ttl_ms});
    let mine = with(read.clone(), "key", new_key());
    let held = http.wait_for(mine.clone()).await;
    http.wait_for(read).await;
    for mode in ["write", "mutex"] {
        let refused = again.post("/v1/acquire", with(mine.clone(), "mode", mode)).await.expect(409);
        assert!(refused["detail"].as_str().unwrap().contains("first sent for a read lock"), "{refused}");
    }
    assert_eq!(again.post("/v1/acquire", mine).await.expect(200)["token"], held["token"]);
}

async fn a_key_keeps_its_weight(http: &Http, again: &Http, name: &str) {
    let one = json!({"name": name, "of": 3, "key": new_key(), "ttl_ms": http.ttl_ms, "owner": ""});
    http.wait_for(one.clone()).await;
    again.post("/v1/acquire", with(one.clone(), "permits", 3)).await.expect(409);
    let join = json!({"name": one["name"], "key": one["key"], "capacity": 3, "weight": 2, "ttl_ms": http.ttl_ms, "owner": ""});
    let batch = http.post("/v1/batch/join", json!({"claims": [join]})).await.expect(200);
    assert_eq!(batch["results"][0]["error"]["status"], 409, "{batch}");
}

async fn a_key_keeps_its_owner(http: &Http, again: &Http, name: &str) {
    for (nth, owner) in ["pod-1", "", " pöd  1 "].into_iter().enumerate() {
        let unnamed = json!({"name": format!("{name} {nth}"), "key": new_key(), "ttl_ms": http.ttl_ms});
        let (mine, other) = (with(unnamed.clone(), "owner", owner), with(unnamed.clone(), "owner", "pod-2"));
        let held = http.wait_for(mine.clone()).await;
        // A repeat may leave the owner out. Each round finds the replica knowing more about the claim.
        for repeat in [unnamed, mine.clone()] {
            let refused = again.post("/v1/acquire", other.clone()).await.expect(409);
            assert!(refused["detail"].as_str().unwrap().contains("another `owner`"), "{refused}");
            assert_eq!(again.post("/v1/acquire", repeat).await.expect(200)["token"], held["token"]);
        }
        let join = with(with(other, "capacity", 1), "weight", 1);
        let batch = http.post("/v1/batch/join", json!({"claims": [join]})).await.expect(200);
        assert_eq!(batch["results"][0]["error"]["status"], 409, "{batch}");

        let waiter = with(mine, "key", new_key());
        http.post("/v1/acquire", waiter.clone()).await.expect(202);
        again.post("/v1/acquire", with(waiter.clone(), "owner", "pod-2")).await.expect(409);
        again.post("/v1/acquire", waiter).await.expect(202);
    }
}

async fn acquire_after_release_is_rejected(http: &Http) {
    let request = json!({"name": "late", "key": new_key(), "ttl_ms": http.ttl_ms});
    let held = http.wait_for(request.clone()).await;
    http.release("late", &held).await.expect(204);
    http.post("/v1/acquire", request).await.expect(410);

    // The release of a client that gives up can overtake its acquisition.
    let overtaken = json!({"name": "late", "key": new_key()});
    http.post("/v1/release", overtaken.clone()).await.expect(204);
    http.post("/v1/acquire", overtaken).await.expect(410);
    assert!(holders(http, "late").await.is_empty());
}

async fn only_a_renewal_confirms_a_first_lease(http: &Http, other: &Http) {
    let request = |name| json!({"name": name, "ttl_ms": http.ttl_ms, "first_ttl_ms": 3000});
    let confirmed = http.wait_for(request("confirmed")).await;
    http.renew("confirmed", &confirmed).await.expect(200);
    let repeated = with(request("confirmed"), "key", confirmed["key"].clone());
    assert_eq!(http.wait_for(repeated).await["token"], confirmed["token"]);
    let unasked = http.hold("unasked").await;

    let join = json!({"name": "joined", "key": new_key(), "capacity": 1, "weight": 1, "ttl_ms": http.ttl_ms, "owner": ""});
    let batch = http.post("/v1/batch/join?first_ttl_ms=3000", json!({"claims": [join]})).await.expect(200);
    assert_eq!(batch["results"][0]["state"], "held");
    let abandoned = http.wait_for(request("abandoned")).await;
    assert!(abandoned["ttl_ms"].as_u64() <= Some(10_000), "{abandoned}");
    for name in ["joined", "abandoned"] {
        other.wait_for(json!({"name": name, "ttl_ms": other.ttl_ms})).await;
    }
    http.renew("abandoned", &abandoned).await.expect(410);

    http.renew("confirmed", &confirmed).await.expect(200);
    http.renew("unasked", &unasked).await.expect(200);
}

async fn an_abandoned_try_gets_no_minimum_hold(http: &Http) {
    let held = http.hold("tried").await;
    let request = json!({"name": "tried", "key": new_key(), "at_least_ms": 600_000, "ttl_ms": http.ttl_ms});
    http.post("/v1/acquire", request).await.expect(202);
    http.release("tried", &held).await.expect(204);
    http.wait_for(json!({"name": "tried", "ttl_ms": http.ttl_ms})).await;
}

async fn a_wrong_token_renews_nothing(http: &Http, other: &Http) {
    // The Redis engine stores a TTL with one more millisecond.
    const STORED_MAX: u64 = 100_001;
    let held = http.wait_for(json!({"name": "renewed", "ttl_ms": 100_000})).await;
    let wrong = with(held.clone(), "token", held["token"].as_u64().unwrap() + 1);
    for replica in [http, other] {
        replica.renew("renewed", &wrong).await.expect(410);
        let left = ttl_left(http, "renewed").await;
        assert!((2..=STORED_MAX).contains(&left), "{left}");
    }
    other.renew("renewed", &held).await.expect(200);
    assert!(ttl_left(http, "renewed").await > STORED_MAX);
}

async fn another_replica_rejects_a_bound_key(http: &Http, other: &Http) {
    let request = json!({"name": "bound", "key": new_key(), "ttl_ms": http.ttl_ms});
    let held = http.wait_for(request.clone()).await;
    let homeless = with(held.clone(), "home", Value::Null);
    other.post("/v1/acquire", request).await.expect(421);
    other.renew("bound", &homeless).await.expect(421);
    other.release("bound", &homeless).await.expect(421);
    let leave = json!({"claims": [{"name": "bound", "key": held["key"], "manner": "release"}]});
    let batch = other.post("/v1/batch/leave", leave).await.expect(200);
    assert_eq!(batch["results"][0]["error"]["status"], 421, "{batch}");
    assert_eq!(http.show("bound").await["waiters"], json!([]));

    http.renew("bound", &homeless).await.expect(200);
    http.release("bound", &homeless).await.expect(204);
    eventually(async || (other.release("bound", &homeless).await.status == 204).then_some(())).await;
}

async fn check(url: &str) {
    let (a, b) = (Service::on(url, |_| {}).await, Service::on(url, |_| {}).await);
    let (a, b) = (&a.http, &b.http);
    let info = a.get("/v1/info").await.expect(200);
    let fast_checks = async {
        if info["engine"]["shared"] == true {
            a_key_keeps_its_mode(a, a, "here").await;
        }
        if info["engine"]["shared"] == true && info["engine"]["readers_only"] == false {
            a_key_keeps_its_weight(a, a, "permits here").await;
        }
        a_key_keeps_its_owner(a, a, "owner here").await;
        acquire_after_release_is_rejected(a).await;
        if info["home"] == "" {
            a_key_keeps_its_mode(a, b, "elsewhere").await;
            a_key_keeps_its_weight(a, b, "permits elsewhere").await;
            a_key_keeps_its_owner(a, b, "owner elsewhere").await;
            a_wrong_token_renews_nothing(a, b).await;
        } else {
            another_replica_rejects_a_bound_key(a, b).await;
        }
        if info["engine"]["at_least"] == true {
            an_abandoned_try_gets_no_minimum_hold(a).await;
        }
    };
    tokio::join!(fast_checks, only_a_renewal_confirms_a_first_lease(a, b));
}

#[tokio::test]
async fn on_redis() {
    check(&Redis::start().unwrap().url()).await;
}

#[tokio::test]
async fn on_etcd() {
    check(&etcd::Etcd::start().unwrap().url()).await;
}

#[tokio::test]
#[ignore = "long: starts six kinds of server"]
async fn on_the_other_engines() {
    let directory = leasehold_testkit::scratch().unwrap();
    check(&format!("sqlite:{}/service.db", directory.path().display())).await;
    check(&postgres::Postgres::start().unwrap().url()).await;
    check(&mariadb::MariaDb::start().unwrap().url()).await;
    check(&zookeeper::ZooKeeper::start().unwrap().url()).await;
    check(&consul::Consul::start().unwrap().url()).await;
    check(&dynamodb::DynamoDb::start().unwrap().url()).await;
    check(&Servers::start(Kind::Five, &Builder::default()).unwrap().url()).await;
}
