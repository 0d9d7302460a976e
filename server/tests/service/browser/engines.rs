//! The overview and the metrics, with real pools, jobs, elections and reservations on each kind of engine.

use std::time::Duration;

use leasehold::job::{Begin, End, Started};
use leasehold::{ClaimRef, Client, Guard, Manner, Query};
use leasehold_testkit::consul::Consul;
use leasehold_testkit::dynamodb::DynamoDb;
use leasehold_testkit::etcd::Etcd;
use leasehold_testkit::mariadb::MariaDb;
use leasehold_testkit::postgres::Postgres;
use leasehold_testkit::redis::Redis;
use leasehold_testkit::zookeeper::ZooKeeper;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::routes::overview;
use crate::support::{Http, Service, eventually};

const HOUR: Duration = Duration::from_secs(3600);

/// A client whose locks outlast the test.
pub(super) async fn connect(url: &str, owner: &str) -> Client {
    let engine = leasehold::open(url).await.unwrap();
    let ttl = engine.info().ttl_max.min(Duration::from_secs(600));
    Client::builder_dyn(engine).owner(owner).ttl(ttl).spawn().unwrap()
}

/// Starts a run of the job `name`.
pub(super) async fn begin(client: &Client, name: &str) -> (Guard, Started) {
    let guard = client.mutex(name).unwrap().lock().await.unwrap();
    let Ok(Begin::Started(started)) = client.job(name).unwrap().attempt().unwrap().begin(&guard).await else {
        panic!("`{name}` has not started")
    };
    (guard, started)
}

/// The number of claims on all locks under `prefix`.
async fn claims(client: &Client, prefix: &str) -> usize {
    let page = client.inspect(Query { prefix: prefix.into(), after: None, limit: 100 }).await.unwrap();
    page.queues.iter().map(|queue| queue.claims.len()).sum()
}

/// Waits for an overview that has `expected` at `pointer`.
async fn overview_with(http: &Http, query: &str, pointer: &str, expected: impl Into<Value>) -> Value {
    let expected = Some(expected.into());
    eventually(async || {
        Some(overview(http, query).await).filter(|it| it.pointer(pointer) == expected.as_ref())
    })
    .await
}

fn column(rows: &Value, key: &str) -> Value {
    rows.as_array().unwrap().iter().map(|row| row[key].clone()).collect()
}

/// The members have slashes, so the pool's name cannot be told from theirs.
async fn each_caller_of_a_pool_counts_once(http: &Http, url: &str) {
    let (holder, mut tasks) = (connect(url, "holder").await, JoinSet::new());
    let pool = |client: &Client| client.pool("ci/gpu", ["dev/0", "dev/1"]).unwrap();
    let held = [pool(&holder).try_lock().await.unwrap(), pool(&holder).try_lock().await.unwrap()];
    let mut clients = Vec::new();
    for owner in ["a", "b", "c", "direct"] {
        clients.push(connect(url, owner).await);
    }
    // The callers start one after the other. The first has three claims, because it also waits in the queues of both members.
    for (client, expected) in clients.iter().zip(5..) {
        let (pool, member) = (pool(client), client.mutex("ci/gpu/dev/1").unwrap());
        match client.owner() {
            "direct" => tasks.spawn(async move { drop(member.lock().await.unwrap()) }),
            _ => tasks.spawn(async move { drop(pool.lock().await.unwrap()) }),
        };
        eventually(async || (claims(&holder, "ci/gpu/").await == expected).then_some(())).await;
    }

    let totals = json!({"locks": 2, "holders": 2, "waiters": 4, "contended": 2});
    let seen = overview_with(http, "prefix=ci/gpu/&lock=ci/gpu", "/totals", totals).await;
    assert_eq!(column(&seen["locks"], "name"), json!(["ci/gpu", "ci/gpu/dev/1", "ci/gpu/dev/0"]));
    assert_eq!(column(&seen["locks"], "waiter_count"), json!([3, 1, 0]));
    assert_eq!(column(&seen["members"], "name"), json!(["ci/gpu/dev/0", "ci/gpu/dev/1"]));
    assert_eq!(column(&seen["pool"]["waiters"], "state"), json!(["waits", "waits", "waits"]));
    let mut owners: Vec<String> = serde_json::from_value(column(&seen["pool"]["waiters"], "owner")).unwrap();
    owners.sort_unstable();
    assert_eq!(owners, ["a", "b", "c"]);
    let engine = http.get("/v1/info").await.expect(200)["engine"]["engine"].take();
    http.await_metrics(&[&format!(r#"service_waiters{{engine={engine},group="other"}} 4"#)]).await;
    drop((tasks, held));
}

async fn a_standby_is_no_leader(http: &Http, url: &str) {
    let (one, two) = (connect(url, "first").await, connect(url, "second").await);
    let first = one.election("boss").unwrap().candidate("first:80").lock().await.unwrap();
    let (_campaign, task) = two.election("boss").unwrap().build_campaign("second:80").unwrap();
    let state = "/lock/holders/0/state";
    let waits = async {
        eventually(async || (claims(&one, "boss#leasehold-queued").await == 1).then_some(())).await;
        overview_with(http, "lock=boss", state, "holds").await
    };
    tokio::select! {
        () = task => panic!("the campaign has ended"),
        _ = waits => {}
    }
    // The claim of a dead standby expires within seconds. These two claims are like its own, but last.
    let marker = two.rwlock("lasting#leasehold-queued").unwrap().payload("second:80");
    let _standby = two.mutex("lasting").unwrap().payload("second:80").lock().await.unwrap();
    let marker = marker.read().await.unwrap();
    assert_eq!(one.election("lasting").unwrap().leader().await.unwrap(), None);
    overview_with(http, "lock=lasting", state, "standby").await;
    marker.release().await.unwrap();
    overview_with(http, "lock=lasting", state, "holds").await;
    drop(first);
}

async fn holds_that_nothing_renews_are_told_apart(http: &Http, client: &Client) {
    let mutex = |name| client.mutex(name).unwrap();
    mutex("kept/reserved").payload("migration 7").reserve(HOUR).await.unwrap().unwrap();
    mutex("kept/released").at_least(HOUR).lock().await.unwrap().release().await.unwrap();
    let revoked = mutex("kept/revoked").lock().await.unwrap();
    client.unlock(ClaimRef { name: revoked.name().clone(), id: revoked.id() }, Manner::Revoke).await.unwrap();
    let seen = overview_with(http, "prefix=kept/", "/locks/2/holders/0/state", "ending").await;
    let shown = [0, 1].map(|row| ["state", "payload"].map(|key| &seen["locks"][row]["holders"][0][key]));
    assert_eq!(json!(shown), json!([["minimum-hold", null], ["reserved", "migration 7"]]));
}

/// The records and the locks are cached for different times, so each of them is the older one at some point.
async fn a_run_is_failed_only_if_it_has_died(http: &Http, client: &Client) {
    let results = async |query, until: &str| {
        eventually(async || {
            let jobs = overview(http, query).await["jobs"].take();
            let result = &jobs["rows"][0]["last"]["result"];
            assert!(*result == until || *result != "no end recorded" && jobs["in_trouble"] == 0, "{jobs}");
            (*result == until).then_some(())
        })
        .await;
    };
    let (guard, started) = begin(client, "sync").await;
    results("job=sync", "running").await;
    started.finish(End::Exit(0)).await.unwrap();
    guard.release().await.unwrap();
    results("", "exit 0").await;
    let (guard, _without_end) = begin(client, "sync").await;
    results("job=sync", "running").await;
    guard.release().await.unwrap();
    results("", "no end recorded").await;
    http.await_metrics(&[r#"service_job_failed{name="sync"} 1"#]).await;
    let runs = overview(http, "job=sync").await["job"]["runs"].take();
    assert_eq!(column(&runs, "result"), json!(["no end recorded", "exit 0"]));
}

async fn check(service: &Service, url: &str) {
    let (http, client) = (&service.http, connect(url, "worker").await);
    each_caller_of_a_pool_counts_once(http, url).await;
    if client.info().shared {
        a_standby_is_no_leader(http, url).await;
    }
    if client.info().at_least {
        holds_that_nothing_renews_are_told_apart(http, &client).await;
    }
    a_run_is_failed_only_if_it_has_died(http, &client).await;
}

#[tokio::test]
#[ignore = "long: waits for many listings"]
async fn sqlite_through_the_service() {
    let service = Service::start().await;
    check(&service, &format!("leasehold://{}", service.address)).await;
}

macro_rules! on {
    ($($test:ident: $server:ty,)+) => {$(
        #[tokio::test]
        #[ignore = "long: waits for many listings"]
        async fn $test() {
            let server = <$server>::start().unwrap();
            check(&Service::on(&server.url(), |_| {}).await, &server.url()).await;
        }
    )+};
}

on! {
    redis: Redis,
    postgres: Postgres,
    mysql: MariaDb,
    etcd: Etcd,
    zookeeper: ZooKeeper,
    consul: Consul,
    dynamodb: DynamoDb,
}
