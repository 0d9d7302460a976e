//! The reservations that the releases stored. Those of 0.9 can be extended, and some have a worker or a pool's waiter.

use std::sync::Arc;
use std::time::Duration;

use leasehold::sqlite::{Config, Sqlite};
use leasehold::{ClaimRef, Client, Engine, Env, ErrorKind, IfFree, Manner, Query, Token};
use leasehold_core::Standing;
use leasehold_core::engine::{QueueView, Refusal};
use leasehold_core::kit::forward::{find_worker, work_companion};
use leasehold_core::kit::listing::census::Census;
use leasehold_testkit::Server;
use leasehold_testkit::dynamodb::DynamoDb;
use leasehold_testkit::events::until;
use leasehold_testkit::kubernetes::{self, Kubernetes};
use leasehold_testkit::mariadb::{Flavour, MariaDb};
use leasehold_testkit::postgres::Postgres;
use leasehold_testkit::redis::Redis;
use leasehold_testkit::s3::{self, S3};
use serde_json::{Value, json};

use super::engines::{BOOT_ID, UPTIME, WALL_CLOCK, assert_same_view, leave, newcomer, queues, stopped};
use super::{copy, expected, load_redis, read};

const MINUTE: Duration = Duration::from_secs(60);
/// How long the reservations of 0.9 were made for.
const HOUR: Duration = Duration::from_secs(3600);

/// Tries the whole lock, and returns the token if it is free.
async fn try_whole(engine: &dyn Engine, queue: &QueueView) -> Option<Token> {
    let claim = newcomer(&queue.name, queue.capacity);
    let standing = engine.try_claim(std::slice::from_ref(&claim)).await.remove(0).unwrap();
    leave(engine, claim.key(), Manner::Release).await;
    match standing {
        Standing::Held { token, .. } => Some(token),
        Standing::Refused(Refusal::Busy) => None,
        other => panic!("`{}`: {other:?}", queue.name),
    }
}

/// The queue's first claim is a reservation without a worker. Its token extends it, admits work, and ends it.
pub(super) async fn assert_reservation_continues(engine: &dyn Engine, client: &Client, queue: &QueueView) {
    let (name, token) = (&queue.name, queue.claims[0].token.unwrap());
    let mutex = client.mutex(name.as_str()).unwrap();
    assert_eq!(try_whole(engine, queue).await, None, "{name}");
    mutex.extend_reservation(token, 3 * HOUR).await.unwrap();
    let extended = client.inspect(Query::exactly(name)).await.unwrap().queue(name).unwrap();
    assert!(extended.claims[0].ttl_left > 2 * HOUR, "{extended:?}");
    let work = mutex.work_under(token, Duration::ZERO).await.unwrap();
    assert_eq!(work.token(), token, "{name}");
    work.release().await.unwrap();
    assert!(mutex.end_reservation(token).await.unwrap(), "{name}");
    assert!(try_whole(engine, queue).await > Some(token), "{name}");
}

/// Checks the fixture in `directory`. `open` returns its engine as it is the given time after the dump.
async fn check(directory: &str, env: Env, open: impl AsyncFn(Duration) -> Arc<dyn Engine>) {
    let (recorded, engine) = (expected(directory), open(Duration::ZERO).await);
    let token = |name: &str| Token::new(recorded["tokens"][name].as_u64().unwrap()).unwrap();
    assert_same_view(&*engine, &recorded).await;
    let stored = queues(&*engine).await;
    let queue = |name: &str| stored.iter().find(|queue| queue.name.as_str() == name).unwrap();
    let client = Client::builder_dyn(engine.clone()).env(env).spawn().unwrap();

    // The member is `a/0`, so only the turnstile's payload has the pool's name.
    let pools = Census::new(&stored, Duration::ZERO).pools(|_| true);
    let pools: Vec<_> = pools.iter().map(|pool| (pool.name.as_str(), pool.waiters.len())).collect();
    assert_eq!(pools, [("racks", 1)]);

    for (name, is_whole, refusal) in [
        ("staging", true, ErrorKind::Busy),
        ("permits", false, ErrorKind::Busy),
        ("ended", true, ErrorKind::Lost),
    ] {
        let companion = work_companion(&queue(name).name, token(name), is_whole).unwrap();
        let worker = find_worker(&queue(companion.as_str()).claims, token(name));
        assert!(worker.is_some_and(|claim| claim.meta.owner.starts_with("beta:")), "{name}");
        let second = client.mutex(name).unwrap().work_under(token(name), Duration::ZERO).await;
        assert_eq!(second.unwrap_err().kind(), refusal, "{name}");
    }

    // The workers and the pool's waiter are dead.
    for queue in stored.iter().filter(|queue| queue.name.as_str() != "held") {
        for claim in queue.claims.iter().filter(|claim| !claim.meta.is_reservation()) {
            leave(&*engine, ClaimRef { name: queue.name.clone(), id: claim.id }, Manner::Evict).await;
        }
    }
    for name in ["staging", "permits", "racks/a/0"] {
        assert_reservation_continues(&*engine, &client, queue(name)).await;
    }
    assert_eq!(try_whole(&*engine, queue("ended")).await, None);
    assert!(client.mutex("ended").unwrap().end_reservation(token("ended")).await.unwrap());
    assert!(try_whole(&*engine, queue("ended")).await > Some(token("ended")));

    // `held` has a TTL of a minute. The record engines add the margin of five minutes that is stored with it.
    let has_margin = engine.info().keeps_dead_claims;
    for (name, age, is_free) in [
        ("held", 3 * MINUTE, !has_margin),
        ("held", 7 * MINUTE, true),
        ("expires", HOUR - 5 * MINUTE, false),
        ("expires", HOUR + MINUTE, true),
    ] {
        let next = try_whole(&*open(age).await, queue(name)).await;
        assert_eq!(next.is_some(), is_free, "`{name}` after {age:?}");
        assert!(next.is_none() || next > queue(name).claims[0].token, "`{name}`: {next:?}");
    }
}

/// Checks a server that has the fixture, and whose clock can be stopped.
async fn check_server(directory: &str, server: &Server, url: &str) {
    check(directory, Env::system(), async |age| {
        server.stop_clock_at(WALL_CLOCK + age.as_micros() as u64).unwrap();
        leasehold::open(url).await.unwrap()
    })
    .await;
}

/// Checks a record engine. Its server's clock cannot be stopped, so `store` gets the lines of `file` with each claim's observation time
/// moved relative to the present. `field` is the text before that time.
async fn check_records(directory: &str, (file, field): (&str, &str), url: &str, store: impl Fn(&str)) {
    let dumped = expected(directory)["dumped_s"].as_u64().unwrap();
    check(directory, stopped(UPTIME), async |age| {
        let then = (Duration::from_micros(Env::system().clock.wall_micros()) - age).as_secs();
        for line in read(&format!("{directory}/{file}")).lines() {
            let mut parts = line.split(field);
            let mut moved = parts.next().unwrap().to_owned();
            for (seconds, rest) in parts.map(|part| part.split_at(dumped.to_string().len())) {
                moved += &format!("{field}{}{rest}", seconds.parse::<u64>().unwrap() + then - dumped);
            }
            store(&moved);
        }
        leasehold::open_on(url, stopped(UPTIME)).await.unwrap()
    })
    .await;
}

#[tokio::test]
async fn on_sqlite() {
    let directory = copy("sqlite-reserved");
    let uptime = Duration::from_millis(expected("sqlite-reserved")["uptime_ms"].as_u64().unwrap());
    check("sqlite-reserved", stopped(uptime), async |age| {
        let mut config = Config::new(directory.path().join("locks.db"));
        config.boot_id = Some(BOOT_ID.to_owned());
        Arc::new(Sqlite::open(config, stopped(uptime + age)).await.unwrap()) as Arc<dyn Engine>
    })
    .await;
}

#[tokio::test]
async fn on_postgres() {
    let server = Postgres::builder().fake_clock().start().unwrap();
    server.sql(&read("postgres-reserved/dump.sql")).unwrap();
    check_server("postgres-reserved", &server, &server.url()).await;
}

async fn mysql(flavour: Flavour, directory: &str) {
    let server = MariaDb::builder().flavour(flavour).fake_clock().start().unwrap();
    server.run(&read(&format!("{directory}/dump.sql"))).unwrap();
    check_server(directory, &server, &server.url()).await;
}

#[tokio::test]
async fn mysql_on_mariadb() {
    mysql(Flavour::MariaDb, "mariadb-reserved").await;
}

#[tokio::test]
#[ignore = "long: needs another server version"]
async fn mysql_on_mysql() {
    mysql(Flavour::MySql, "mysql-reserved").await;
}

fn redis(directory: &str, policy: &str) -> Redis {
    let builder = Redis::builder().option("maxmemory", "100mb").option("maxmemory-policy", policy);
    let server = builder.fake_clock().start().unwrap();
    server.stop_clock_at(WALL_CLOCK).unwrap();
    load_redis(&server, &format!("{directory}/keys.txt"));
    server
}

#[tokio::test]
async fn on_redis() {
    let server = redis("redis-reserved", "noeviction");
    check_server("redis-reserved", &server, &server.url()).await;
}

#[tokio::test]
async fn on_redis_with_queues_that_have_no_ttl() {
    let server = redis("redis-volatile", "volatile-lru");
    check_server("redis-volatile", &server, &server.url()).await;
}

#[tokio::test]
async fn redis_queues_without_a_ttl_survive_eviction_and_are_swept() {
    let server = redis("redis-volatile", "volatile-lru");
    let mut connection = redis::Client::open(server.url()).unwrap().get_connection().unwrap();
    let evicted: u32 = redis::cmd("DEL").arg("lock:staging").query(&mut connection).unwrap();
    assert_eq!(evicted, 1);
    let mut keys = |pattern| redis::cmd("KEYS").arg(pattern).query::<Vec<String>>(&mut connection).unwrap();
    assert_eq!(keys("leasehold:{swp}").len(), 1);
    let client = leasehold::connect(&server.url()).await.unwrap();
    assert!(client.rwlock("staging").unwrap().try_write().await.if_free().unwrap().is_none());

    server.stop_clock_at(WALL_CLOCK + 2 * HOUR.as_micros() as u64).unwrap();
    assert_ne!(keys("leasehold:{???}:lock:*"), [""; 0]);
    let client = leasehold::connect(&server.url()).await.unwrap();
    client.mutex("other").unwrap().lock().await.unwrap().release().await.unwrap();
    until("the expired queues are swept", async || keys("leasehold:{???}:lock:*").is_empty()).await;
}

#[tokio::test]
async fn on_dynamodb() {
    let server = DynamoDb::start().unwrap();
    server.make_table("locks", &["lock_name"]).unwrap();
    let url = format!("{}&timeout=30s", server.url_of("locks", server.addr()));
    check_records("dynamodb-reserved", ("items.jsonl", r#""seen_s":{"N":""#), &url, |line| {
        let item: Value = serde_json::from_str(line).unwrap();
        server.ask("PutItem", &json!({ "TableName": "locks", "Item": item })).unwrap();
    })
    .await;
}

#[tokio::test]
#[ignore = "long: needs kube-apiserver"]
async fn on_kubernetes() {
    let (server, leases) = (Kubernetes::start().unwrap(), kubernetes::leases(kubernetes::NAMESPACE));
    // On a stopped clock the client's rate limit never refills, so its burst must cover all requests.
    let url = format!("{}&rate=1000", server.url());
    check_records("kubernetes-reserved", ("leases.jsonl", r#"\"seen\":"#), &url, |line| {
        let lease: Value = serde_json::from_str(line).unwrap();
        server
            .api("DELETE", &format!("{leases}/{}", lease["metadata"]["name"].as_str().unwrap()), "")
            .unwrap();
        let reply = server.api("POST", &leases, line).unwrap();
        assert_eq!(reply.status, 201, "{}", reply.body);
    })
    .await;
}

#[tokio::test]
#[ignore = "long: needs MinIO"]
async fn on_s3() {
    let server = S3::start_kind(s3::Kind::Minio).unwrap();
    check_records("s3-reserved", ("keys.jsonl", r#"\"seen\":"#), &server.engine_url(), |line| {
        let (key, body): (String, String) = serde_json::from_str(line).unwrap();
        server.ask("PUT", &format!("/{key}"), &[], &body).unwrap().ok().unwrap();
    })
    .await;
}

/// 30b5a5e6 stored these as released claims with a minimum hold. Their mark is the same on every engine.
#[tokio::test]
async fn a_stored_reservation_excludes_others_until_its_token_ends_it() {
    let directory = copy("sqlite-reservations");
    let mut config = Config::new(directory.path().join("locks.db"));
    config.boot_id = Some(BOOT_ID.to_owned());
    let engine = Sqlite::open(config, stopped(UPTIME)).await.unwrap();
    let client = Client::builder(engine).env(stopped(UPTIME)).spawn().unwrap();
    let tokens = expected("sqlite-reservations");
    for name in ["plain", "with-payload"] {
        let (mutex, token) =
            (client.mutex(name).unwrap(), Token::new(tokens[name].as_u64().unwrap()).unwrap());
        assert!(mutex.try_lock().await.if_free().unwrap().is_none(), "{name}");
        assert!(mutex.end_reservation(token).await.unwrap(), "{name}");
        assert!(mutex.try_lock().await.unwrap().token() > token, "{name}");
    }
}

/// The mark of an owner id is the same on every engine.
#[tokio::test]
async fn a_stored_reservation_is_found_by_its_owner_id() {
    let (directory, recorded) = (copy("sqlite-owner-ids"), expected("sqlite-owner-ids"));
    let env = stopped(Duration::from_millis(recorded["uptime_ms"].as_u64().unwrap()));
    let mut config = Config::new(directory.path().join("locks.db"));
    config.boot_id = Some(BOOT_ID.to_owned());
    let client = Client::builder(Sqlite::open(config, env.clone()).await.unwrap()).env(env).spawn().unwrap();
    for (name, reservation) in [
        ("staging", client.mutex("staging").unwrap().reservation("job 7: 100%")),
        ("seats", client.semaphore("seats", 3).unwrap().reservation("job 7: 100%").map(|one| one.permits(2))),
        ("racks/a/0", client.pool("racks", ["a/0"]).unwrap().reservation("job 7: 100%")),
    ] {
        let reservation = reservation.unwrap();
        let repeated = reservation.reserve(MINUTE).await.unwrap().unwrap();
        assert_eq!(
            (repeated.name.as_str(), Some(repeated.token.get())),
            (name, recorded["tokens"][name].as_u64())
        );
        assert!(reservation.end().await.unwrap(), "{name}");
    }
}
