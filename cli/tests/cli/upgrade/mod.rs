//! Rolling upgrade: the last released binary and the current one exclude each other on every engine, and their fencing tokens
//! form one rising sequence.
//!
//! ```sh
//! cargo test --workspace --test cli upgrade:: -- --ignored
//! ```

mod fleet;
mod jobs;
mod pools;
mod reservations;
mod routes;
#[cfg(feature = "server")]
mod service;

use std::io;

use leasehold_testkit::consul::Consul;
use leasehold_testkit::dynamodb::DynamoDb;
use leasehold_testkit::etcd::Etcd;
use leasehold_testkit::kubernetes::Kubernetes;
use leasehold_testkit::mariadb::{Flavour, MariaDb};
use leasehold_testkit::postgres::Postgres;
use leasehold_testkit::redis::{Kind, Redis, Servers};
use leasehold_testkit::s3::Kind::Minio;
use leasehold_testkit::s3::S3;
use leasehold_testkit::zookeeper::ZooKeeper;
use nix::sys::signal::Signal;
use serde_json::Value;

use self::fleet::{Fleet, ORDERS, is_full_featured};

/// Runs all checks on `url`. `engine` is its name in `leasehold engines`.
fn rolling_upgrade(mut fleet: Fleet, engine: &str, url: &str) {
    fleet.urls = [url; 2].map(str::to_owned);
    let info = fleet.info(engine);
    fleet.check_locks("direct", &info);
    if is_full_featured(&info) {
        jobs::lock_keeps_record(&fleet, &info);
        jobs::share_runs(&fleet);
    }
    pools::share(&fleet, &info);
    keeps_minimum_hold(&fleet, &info);
    reservations::share(&fleet, &info);
    reservations::with_an_id(&fleet, &info);
    elects(&fleet, &info);
    routes::check(&mut fleet, url, &info);
}

/// A minimum hold excludes the other version after its release. DynamoDB, Kubernetes and S3 store a mark on such a claim.
fn keeps_minimum_hold(fleet: &Fleet, info: &Value) {
    if info["at_least"] == false {
        return;
    }
    for (first, second) in ORDERS {
        let name = format!("at-least-{first:?}");
        let ended = fleet.run(first, &name, &["--at-least", "10m"], "true").end();
        assert_eq!(ended.code(), 0, "{first:?}: {ended:?}");
        fleet.assert_busy(second, &name, &[]);
    }
}

/// Each version finds the other's leader, stands by, and succeeds it in a higher term.
fn elects(fleet: &Fleet, info: &Value) {
    for (first, second) in ORDERS {
        let name = format!("election-{first:?}");
        let mut leader = fleet.holder(first, "elect", &name, &["--address", "first:80"]);
        let term = leader.token();
        let mut follower = fleet.holder(second, "elect", &name, &["--address", "second:80"]);
        // Session locks do not publish their holders' addresses and tokens.
        if info["own_queues"] == false {
            follower.process.says("`first:80` leads");
            let found = fleet.json(second, &["leader", &name, "--json"]);
            assert!(found["address"] == "first:80" && found["term"] == term, "{second:?}: {found}");
        }
        leader.process.signal(Signal::SIGTERM);
        let next = follower.token();
        assert!(next > term, "term {next} of {second:?} follows {term} of {first:?}");
        follower.process.signal(Signal::SIGTERM);
        assert_eq!([leader, follower].map(|candidate| candidate.process.end().code()), [143; 2]);
    }
}

/// Defines a test for each check.
macro_rules! upgrades {
    ($($name:ident: $check:expr,)*) => {
        $(
            #[test]
            #[ignore = "long, upgrade: needs the released binary"]
            fn $name() {
                const CHECK: fn(Fleet) = $check;
                CHECK(Fleet::new());
            }
        )*
    };
}
use upgrades;

upgrades! {
    sqlite: |fleet| rolling_upgrade(fleet, "sqlite", "sqlite:locks.db"),
    redis: |fleet| on_redis(fleet, "redis", Kind::One),
    redis_volatile: |fleet| {
        let builder = Redis::builder().option("maxmemory", "100mb").option("maxmemory-policy", "volatile-lru");
        rolling_upgrade(fleet, "redis", &builder.start().unwrap().url());
    },
    redis_sentinel: |fleet| on_redis(fleet, "redis", Kind::Sentinels),
    redis_cluster: |fleet| on_redis(fleet, "redis", Kind::Cluster),
    redlock: |fleet| on_redis(fleet, "redlock", Kind::Five),
    postgres: |fleet| on_postgres(fleet, "postgres"),
    postgres_advisory: |fleet| on_postgres(fleet, "postgres+advisory"),
    mysql: |fleet| on_mysql(fleet, "mysql"),
    mysql_getlock: |fleet| on_mysql(fleet, "mysql+getlock"),
    etcd: |fleet| rolling_upgrade(fleet, "etcd", &Etcd::start().unwrap().url()),
    zookeeper: on_zookeeper,
    consul: |fleet| rolling_upgrade(fleet, "consul", &Consul::start().unwrap().url()),
    dynamodb: |fleet| rolling_upgrade(fleet, "dynamodb", &DynamoDb::start().unwrap().url()),
    kubernetes: |fleet| rolling_upgrade(fleet, "kubernetes", &Kubernetes::start().unwrap().url()),
    s3: |fleet| rolling_upgrade(fleet, "s3", &S3::start_kind(Minio).unwrap().engine_url()),
    job_keys_on_sqlite: jobs::share_old_keys,
    job_time_limit_on_sqlite: jobs::continues_after_time_limit,
    job_exception_on_sqlite: jobs::continues_after_exception,
    pause_on_redis: shares_pause_after_restart,
    pause_on_postgres: |fleet| shares_pause(fleet, Postgres::start, Postgres::url, Postgres::sql),
    pause_on_mysql: |fleet| shares_pause(fleet, MariaDb::start, MariaDb::url, MariaDb::run),
    // The other tests of `mysql://` run on MariaDB, whose fast path differs from MySQL's.
    mysql_fast_path: |fleet| {
        let server = MariaDb::builder().flavour(Flavour::MySql).start().unwrap();
        rolling_upgrade(fleet, "mysql", &server.url());
    },
}

/// One version recreates lost lock tables, and the other observes its pause.
fn shares_pause<S>(
    mut fleet: Fleet,
    start: fn() -> io::Result<S>,
    url: fn(&S) -> String,
    sql: fn(&S, &str) -> io::Result<String>,
) {
    for (first, second) in ORDERS {
        let server = start().unwrap();
        fleet.urls = [url(&server), url(&server)];
        assert_eq!(fleet.run(second, "before", &[], "true").end().code(), 0);
        sql(&server, "DROP TABLE distributed_locks, leasehold_claim").unwrap();
        fleet.assert_busy(first, "one", &[]);
        fleet.assert_busy(second, "other", &[]);
    }
}

/// One version finds that a restart of Redis has lost its hold, and the other observes its pause.
fn shares_pause_after_restart(mut fleet: Fleet) {
    for (first, second) in ORDERS {
        let server = Redis::start().unwrap();
        fleet.urls = [server.url(), server.url()];
        let mut holder = fleet.request(first, "lost", &[]);
        holder.token();
        server.restart().unwrap();
        assert_eq!(holder.process.end().code(), 76);
        fleet.assert_busy(second, "other", &[]);
    }
}

fn on_redis(fleet: Fleet, engine: &str, kind: Kind) {
    let servers = Servers::start(kind, &Redis::builder()).unwrap();
    rolling_upgrade(fleet, engine, &servers.url());
}

fn on_postgres(fleet: Fleet, engine: &str) {
    let server = Postgres::start().unwrap();
    rolling_upgrade(fleet, engine, &server.url().replacen("postgres", engine, 1));
}

fn on_mysql(fleet: Fleet, engine: &str) {
    let server = MariaDb::start().unwrap();
    rolling_upgrade(fleet, engine, &server.url().replacen("mysql", engine, 1));
}

fn on_zookeeper(fleet: Fleet) {
    // The default TTL of `leasehold run` is 30 s, and the session timeout must allow it.
    let server = ZooKeeper::builder().option("maxSessionTimeout", "40000").start().unwrap();
    rolling_upgrade(fleet, "zookeeper", &server.url());
}
