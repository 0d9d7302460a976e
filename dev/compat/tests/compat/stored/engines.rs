//! The engines open the claims that a release stored, and continue each queue where it left off.
//!
//! Each test stops the clock at the moment of the dump. No claim expires, whatever the date, and ages and deadlines can
//! be compared exactly. Stored tokens that derive from the clock are ahead of it, so an engine that lost its token
//! counter and restarted from the clock fails.

use std::sync::Arc;
use std::time::Duration;

use leasehold::clock::{BootClock, Sleep};
use leasehold::{ClaimId, ClaimRef, Clock, Engine, Env, Manner, Meta, Moment, Name, Query};
use leasehold_core::engine::{ClaimView, QueueView};
use leasehold_core::{Claim, Leave, Refresh, Standing};
use leasehold_testkit::consul::Consul;
use leasehold_testkit::dynamodb::DynamoDb;
use leasehold_testkit::etcd::Etcd;
use leasehold_testkit::kubernetes::{self, Kubernetes};
use leasehold_testkit::mariadb::{Flavour, MariaDb};
use leasehold_testkit::postgres::Postgres;
use leasehold_testkit::redis::Redis;
use leasehold_testkit::s3::{self, S3};
use leasehold_testkit::zookeeper::ZooKeeper;
use serde_json::{Value, json};
use zookeeper_client::{Acls, CreateMode};

use super::{copy, entries, expected, jobs, load_redis, pause, pools, read, routes};

/// The wall clock at the time of the dumps, in microseconds: 2026-01-01 00:00:01 UTC, one second after the claims joined.
pub(super) const WALL_CLOCK: u64 = 1_767_225_601_000_000;
/// The boot-time clock at the same moment.
pub(super) const UPTIME: Duration = Duration::from_secs(1001);
/// The boot id in the SQLite fixture.
pub(super) const BOOT_ID: &str = "00000000-0000-4000-8000-0000007a9a25";

const TTL: Duration = Duration::from_secs(60);

/// Stands at [`WALL_CLOCK`] and the given uptime. Sleeps take their real length.
#[derive(Debug)]
struct Stopped(Duration);

impl Clock for Stopped {
    fn now(&self) -> Moment {
        Moment::BOOT + self.0
    }

    fn wall_micros(&self) -> u64 {
        WALL_CLOCK
    }

    fn sleep_until(&self, at: Moment) -> Sleep {
        BootClock.sleep_until(BootClock.now() + at.since(self.now()))
    }
}

pub(super) fn stopped(uptime: Duration) -> Env {
    Env { clock: Arc::new(Stopped(uptime)), ..Env::system() }
}

async fn join(engine: &dyn Engine, claim: &Claim) -> Standing {
    engine.join(std::slice::from_ref(claim)).await.remove(0).unwrap()
}

async fn refresh(engine: &dyn Engine, claim: ClaimRef) -> Standing {
    engine.refresh(&[Refresh { claim, ttl: TTL, raise: None }]).await.remove(0).unwrap()
}

pub(super) async fn leave(engine: &dyn Engine, claim: ClaimRef, manner: Manner) {
    engine.leave(&[Leave { claim, manner }]).await.remove(0).unwrap();
}

pub(super) async fn queues(engine: &dyn Engine) -> Vec<QueueView> {
    let (mut queues, mut after) = (Vec::new(), None);
    loop {
        let page = engine.inspect(Query { prefix: String::new(), after, limit: 100 }, None).await.unwrap();
        queues.extend(page.queues);
        after = page.next;
        if after.is_none() {
            return queues;
        }
    }
}

/// A new claim for the whole capacity.
pub(super) fn newcomer(name: &Name, capacity: u32) -> Claim {
    Claim {
        name: name.clone(),
        id: ClaimId(Env::system().rng.next()),
        capacity,
        weight: capacity,
        ttl: TTL,
        at_least: Duration::ZERO,
        raise: None,
        meta: Meta { owner: "newcomer".into(), payload: None },
    }
}

#[track_caller]
pub(super) fn token(standing: Standing, name: &Name) -> u64 {
    match standing {
        Standing::Held { token, .. } => token.get(),
        other => panic!("`{name}`: expected the claim to be held, but it is {other:?}"),
    }
}

/// `inspect` shows what it showed in the release. Claims may have additional keys.
pub(super) async fn assert_same_view(engine: &dyn Engine, recorded: &Value) {
    let (seen, recorded) = (json!(queues(engine).await), &recorded["queues"]);
    let length = |array: &Value| array.as_array().unwrap().len();
    assert_eq!(length(&seen), length(recorded), "{seen:#}");
    for (seen, recorded) in seen.as_array().unwrap().iter().zip(recorded.as_array().unwrap()) {
        let name = &recorded["name"];
        assert_eq!((&seen["name"], &seen["capacity"]), (name, &recorded["capacity"]));
        assert_eq!(length(&seen["claims"]), length(&recorded["claims"]), "{seen:#}");
        for (index, claim) in recorded["claims"].as_array().unwrap().iter().enumerate() {
            for (key, value) in claim.as_object().unwrap() {
                assert_eq!(&seen["claims"][index][key], value, "`{key}` of claim {index} of {name}");
            }
        }
    }
}

/// The stored claims exclude a newcomer, hold in their order, and are followed by higher tokens.
async fn assert_queue_continues(engine: &dyn Engine, queue: &QueueView) {
    let name = &queue.name;
    let key = |claim: &ClaimView| ClaimRef { name: name.clone(), id: claim.id };
    let newcomer = newcomer(name, queue.capacity);
    let mut standing = join(engine, &newcomer).await;
    let mut highest = 0;
    for (index, claim) in queue.claims.iter().enumerate() {
        let remaining = queue.claims.len() - index;
        assert!(
            matches!(standing, Standing::Queued { ahead, .. } if ahead as usize == remaining),
            "`{name}`: expected the newcomer to wait behind {remaining} claims, but it is {standing:?}"
        );
        if name.as_str() == "at-least" {
            // Its minimum hold is not over, so a release must not end it.
            leave(engine, key(claim), Manner::Release).await;
            assert!(matches!(refresh(engine, newcomer.key()).await, Standing::Queued { .. }));
            leave(engine, key(claim), Manner::Evict).await;
        } else {
            let renewed = refresh(engine, key(claim)).await;
            match claim.token {
                _ if claim.revoked => assert_eq!(renewed, Standing::Gone, "`{name}`"),
                Some(stored) => assert_eq!(token(renewed, name), stored.get(), "`{name}`"),
                None => {
                    let granted = token(renewed, name);
                    assert!(granted > highest, "`{name}`: a waiter got token {granted} after {highest}");
                    highest = granted;
                }
            }
            leave(engine, key(claim), if claim.revoked { Manner::Evict } else { Manner::Release }).await;
        }
        highest = highest.max(claim.token.map_or(0, |token| token.get()));
        standing = refresh(engine, newcomer.key()).await;
    }
    let next = token(standing, name);
    assert!(next > highest, "`{name}`: the newcomer got token {next} after {highest}");
    leave(engine, newcomer.key(), Manner::Release).await;
}

/// Checks an engine that has opened the fixture in `directory`.
pub(super) async fn assert_opens_whole(engine: &dyn Engine, directory: &str) {
    let recorded = expected(directory);
    assert_same_view(engine, &recorded).await;
    assert_eq!(engine.setting(None).await.unwrap().as_deref(), recorded["setting"].as_str());

    // Of this lock, only the token counter is left.
    let free = newcomer(&Name::new("released").unwrap(), 1);
    let (next, last) =
        (token(join(engine, &free).await, &free.name), recorded["released_token"].as_u64().unwrap());
    assert!(next > last, "`released`: token {next} after {last}");
    leave(engine, free.key(), Manner::Release).await;

    for queue in queues(engine).await {
        assert_queue_continues(engine, &queue).await;
    }
    assert_eq!(queues(engine).await, []);
}

/// Opens the server that has the fixture in `directory`, and checks its claims, and its pool, jobs and moved route if it has them.
async fn check(url: &str, env: Env, directory: &str) {
    let engine = leasehold::open_on(url, env.clone()).await.unwrap();
    let recorded = expected(directory);
    if recorded["queues"].as_array().unwrap().iter().any(|queue| queue["name"] == "gpu/0") {
        pools::assert_pool_continues(&engine).await;
    }
    assert_opens_whole(&*engine, directory).await;
    if let Some(runs) = recorded.get("stopped_jobs") {
        jobs::assert_stopped_runs_continue(engine.clone(), runs).await;
    }
    if recorded.get("jobs").is_some() {
        jobs::assert_jobs_continue(engine, &recorded).await;
        routes::assert_route_continues(url, env, &recorded).await;
    }
}

#[tokio::test]
async fn sqlite_schema_1_in_the_same_boot() {
    let directory = copy("sqlite");
    let mut config = leasehold::sqlite::Config::new(directory.path().join("locks.db"));
    config.boot_id = Some(BOOT_ID.to_owned());
    let engine = leasehold::sqlite::Sqlite::open(config, stopped(UPTIME)).await.unwrap();
    assert_opens_whole(&engine, "sqlite").await;
}

/// After a reboot, the time that a claim had left counts from the boot.
#[tokio::test]
async fn sqlite_schema_1_after_a_reboot() {
    let directory = copy("sqlite");
    let url = format!("sqlite:{}", directory.path().join("locks.db").display());
    let engine = leasehold::open_on(&url, stopped(Duration::from_secs(1))).await.unwrap();
    assert_opens_whole(&*engine, "sqlite").await;
}

#[tokio::test]
async fn sqlite_jobs() {
    let directory = copy("sqlite-jobs");
    let url = format!("sqlite:{}", directory.path().join("new.db").display());
    check(&url, stopped(UPTIME), "sqlite-jobs").await;
}

#[tokio::test]
async fn sqlite_companions_after_a_reboot() {
    let directory = copy("sqlite-companions");
    let url = format!("sqlite:{}", directory.path().join("locks.db").display());
    check(&url, stopped(Duration::from_secs(1)), "sqlite-companions").await;
}

async fn postgres(directory: &str) {
    let server = Postgres::builder().fake_clock().start().unwrap();
    server.sql(&read(&format!("{directory}/dump.sql"))).unwrap();
    server.stop_clock_at(WALL_CLOCK).unwrap();
    check(&server.url(), Env::system(), directory).await;
}

#[tokio::test]
async fn postgres_schema_104() {
    postgres("postgres").await;
}

#[tokio::test]
async fn postgres_schema_105() {
    postgres("postgres-105").await;
}

#[tokio::test]
async fn postgres_schema_106() {
    postgres("postgres-106").await;
}

#[tokio::test]
async fn postgres_schema_107() {
    postgres("postgres-107").await;
}

#[tokio::test]
async fn postgres_schema_108() {
    postgres("postgres-108").await;
}

#[tokio::test]
async fn postgres_pause() {
    let server = Postgres::builder().fake_clock().start().unwrap();
    server.sql(&read("postgres-pause/dump.sql")).unwrap();
    pause::assert_pause_continues(&server, &server.url(), "postgres-pause").await;
}

#[tokio::test]
async fn mysql_pause_on_mariadb() {
    for directory in ["mariadb-pause", "mariadb-failover"] {
        let server = MariaDb::builder().flavour(Flavour::MariaDb).fake_clock().start().unwrap();
        server.run(&read(&format!("{directory}/dump.sql"))).unwrap();
        pause::assert_pause_continues(&server, &server.url(), directory).await;
    }
}

#[tokio::test]
async fn redis_pause() {
    let server = Redis::builder().fake_clock().start().unwrap();
    server.stop_clock_at(WALL_CLOCK).unwrap();
    load_redis(&server, "redis-pause/keys.txt");
    pause::assert_pause_continues(&server, &server.url(), "redis-pause").await;
}

#[tokio::test]
async fn redis_pause_whose_keys_with_a_ttl_are_evicted() {
    let server = Redis::builder().option("maxmemory", "100mb").option("maxmemory-policy", "volatile-lru");
    let server = server.fake_clock().start().unwrap();
    server.stop_clock_at(WALL_CLOCK).unwrap();
    load_redis(&server, "redis-pause-volatile/keys.txt");
    server.command(["DEL", "leasehold:{off}:lock:", "lock:asked", "lock:lost"]).unwrap();
    pause::assert_pause_continues(&server, &server.url(), "redis-pause-volatile").await;
}

async fn mysql(flavour: Flavour, directory: &str) {
    let server = MariaDb::builder().flavour(flavour).fake_clock().start().unwrap();
    server.run(&read(&format!("{directory}/dump.sql"))).unwrap();
    server.stop_clock_at(WALL_CLOCK).unwrap();
    check(&server.url(), Env::system(), directory).await;
}

#[tokio::test]
async fn mysql_schema_102_on_mariadb() {
    mysql(Flavour::MariaDb, "mariadb").await;
}

#[tokio::test]
async fn mysql_schema_103_on_mariadb() {
    mysql(Flavour::MariaDb, "mariadb-103").await;
}

#[tokio::test]
async fn mysql_schema_104_on_mariadb() {
    mysql(Flavour::MariaDb, "mariadb-104").await;
}

#[tokio::test]
async fn mysql_schema_105_on_mariadb() {
    mysql(Flavour::MariaDb, "mariadb-105").await;
}

/// MySQL has no sequences, so it keeps the token counter in an `AUTO_INCREMENT` column.
#[tokio::test]
#[ignore = "long: needs another server version"]
async fn mysql_schemas_102_to_105_on_mysql() {
    for directory in ["mysql", "mysql-103", "mysql-104", "mysql-105"] {
        mysql(Flavour::MySql, directory).await;
    }
}

async fn redis(directory: &str) {
    let server = Redis::builder().fake_clock().start().unwrap();
    server.stop_clock_at(WALL_CLOCK).unwrap();
    load_redis(&server, &format!("{directory}/keys.txt"));
    check(&server.url(), Env::system(), directory).await;
}

#[tokio::test]
async fn redis_keys() {
    redis("redis").await;
}

#[tokio::test]
async fn redis_jobs() {
    redis("redis-jobs").await;
}

async fn dynamodb(directory: &str, keys: &[&str], options: &str) {
    let server = DynamoDb::start().unwrap();
    server.make_table("locks", keys).unwrap();
    for item in read(&format!("{directory}/items.jsonl")).lines() {
        let item: Value = serde_json::from_str(item).unwrap();
        server.ask("PutItem", &json!({ "TableName": "locks", "Item": item })).unwrap();
    }
    let url = format!("{}&timeout=30s{options}", server.url_of("locks", server.addr()));
    check(&url, stopped(UPTIME), directory).await;
}

#[tokio::test]
async fn dynamodb_items() {
    dynamodb("dynamodb", &["lock_name"], "").await;
}

#[tokio::test]
async fn dynamodb_items_in_the_aws_layout() {
    dynamodb("dynamodb-aws", &["key"], "&layout=aws").await;
}

#[tokio::test]
async fn dynamodb_jobs() {
    dynamodb("dynamodb-jobs", &["lock_name"], "").await;
}

#[tokio::test]
async fn dynamodb_jobs_in_the_aws_layout() {
    dynamodb("dynamodb-aws-jobs", &["key"], "&layout=aws").await;
}

/// As [`check`], for a server whose tokens are positions in its log. A dump of keys lacks that position, so this first writes until
/// the log is as long as it was.
async fn check_at_log_position(url: &str, directory: &str) {
    let engine = leasehold::open(url).await.unwrap();
    let (mut position, last) = (0, expected(directory)["released_token"].as_u64().unwrap());
    while position < last {
        let filler = newcomer(&Name::new("filler").unwrap(), 1);
        position = token(join(&*engine, &filler).await, &filler.name);
        leave(&*engine, filler.key(), Manner::Release).await;
    }
    check(url, Env::system(), directory).await;
}

#[tokio::test]
async fn etcd_jobs() {
    let server = Etcd::start().unwrap();
    for (key, value) in entries("etcd") {
        server.ctl(["put", &key, &value]).unwrap();
    }
    check_at_log_position(&server.url(), "etcd").await;
}

#[tokio::test]
async fn zookeeper_jobs() {
    let server =
        ZooKeeper::builder().option("maxSessionTimeout", &TTL.as_millis().to_string()).start().unwrap();
    let client = zookeeper_client::Client::connect(&server.addr().to_string()).await.unwrap();
    let persistent = CreateMode::Persistent.with_acls(Acls::anyone_all());
    for (path, data) in entries("zookeeper") {
        client.create(&path, data.as_bytes(), &persistent).await.unwrap();
    }
    check_at_log_position(&server.url(), "zookeeper").await;
}

#[tokio::test]
async fn consul_jobs() {
    let server = Consul::start().unwrap();
    for (key, value) in entries("consul") {
        server.ctl(["kv", "put", &key, &value]).unwrap();
    }
    check_at_log_position(&server.url(), "consul").await;
}

#[tokio::test]
#[ignore = "long: needs kube-apiserver"]
async fn kubernetes_leases() {
    let server = Kubernetes::start().unwrap();
    for lease in read("kubernetes/leases.jsonl").lines() {
        let reply = server.api("POST", &kubernetes::leases(kubernetes::NAMESPACE), lease).unwrap();
        assert_eq!(reply.status, 201, "{}", reply.body);
    }
    // On a stopped clock the client's rate limit never refills, so its burst must cover all requests.
    check(&format!("{}&rate=1000", server.url()), stopped(UPTIME), "kubernetes").await;
}

#[tokio::test]
#[ignore = "long: needs MinIO"]
async fn s3_objects() {
    let server = S3::start_kind(s3::Kind::Minio).unwrap();
    for (key, body) in entries("s3") {
        server.ask("PUT", &format!("/{key}"), &[], &body).unwrap().ok().unwrap();
    }
    check(&server.engine_url(), stopped(UPTIME), "s3").await;
}
