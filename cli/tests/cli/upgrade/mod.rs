//! Rolling upgrade: each released binary and the current one exclude each other on every engine, and their fencing tokens
//! form one rising sequence.
//!
//! ```sh
//! cargo test --workspace --test cli upgrade:: -- --ignored
//! ```

mod fleet;
#[cfg(feature = "server")]
mod service;

use std::fs;

use leasehold_testkit::consul::Consul;
use leasehold_testkit::dynamodb::DynamoDb;
use leasehold_testkit::etcd::Etcd;
use leasehold_testkit::mariadb::MariaDb;
use leasehold_testkit::postgres::Postgres;
use leasehold_testkit::redis::{Kind, Redis, Servers};
use leasehold_testkit::zookeeper::ZooKeeper;
use nix::sys::signal::Signal;
use serde_json::Value;

use self::fleet::{Fleet, MUTEX, ORDERS, Version, is_full_featured};

/// Runs all checks on `url`. `engine` is its name in `leasehold engines`.
fn rolling_upgrade(mut fleet: Fleet, engine: &str, url: &str) {
    fleet.urls = [url; 2].map(str::to_owned);
    let info = fleet.info(engine);
    fleet.check_locks("direct", &info);
    if is_full_featured(&info) {
        ignores_job_records(&fleet, &info);
    }
    if fleet.commit != "7a9a257" {
        elects(&fleet, &info);
        routes(&mut fleet, url, &info);
    }
}

/// The released binary opens a lock space with a job's record, locks the job's name, and leaves the record alone.
fn ignores_job_records(fleet: &Fleet, info: &Value) {
    let run = |script| fleet.run(Version::Current, "job", &["--once-for", "key"], script).end().code();
    assert_eq!(run("true"), 0);
    fleet.hands_over(ORDERS[0], "job", [MUTEX, MUTEX], info);
    assert_eq!(run("false"), 0, "the job has run again");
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

/// Both versions use the engine through a `config:` file. If a route can move to it, the released binary performs the
/// cut-over, and the current one is a step further: it must find the stored token offset.
fn routes(fleet: &mut Fleet, url: &str, info: &Value) {
    let stays = "engine = 'new'";
    let moves = "engine = 'old'\nmove = { phase = 'new', engine = 'new' }";
    let engines = format!("engines = {{ old.url = 'sqlite:old.db', new.url = '{url}' }}");
    for (file, route) in
        [("released.toml", if is_full_featured(info) { moves } else { stays }), ("current.toml", stays)]
    {
        fs::write(fleet.world.path(file), format!("{engines}\n[[routes]]\npattern = 'routed-*'\n{route}"))
            .unwrap();
    }
    fleet.urls = ["config:released.toml", "config:current.toml"].map(str::to_owned);
    for order in ORDERS {
        fleet.hands_over(order, &format!("routed-{:?}", order.0), [MUTEX, MUTEX], info);
    }
}

/// Defines a test for each engine and release.
macro_rules! engines {
    ($($engine:ident: $check:expr,)*) => {$(
        mod $engine {
            use super::*;

            const CHECK: fn(Fleet) = $check;

            #[test]
            #[ignore = "long: needs the released binary"]
            fn from_7a9a257() {
                CHECK(Fleet::new("7a9a257"));
            }

            #[test]
            #[ignore = "long: needs the released binary"]
            fn from_05e0205() {
                CHECK(Fleet::new("05e0205"));
            }
        }
    )*};
}

engines! {
    sqlite: |fleet| rolling_upgrade(fleet, "sqlite", "sqlite:locks.db"),
    redis: |fleet| on_redis(fleet, "redis", Kind::One),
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

/// Each version accepts the other's announcement of the same homes, although its engine has another name there.
#[test]
#[ignore = "long: needs the released binary"]
fn sqlite_renamed_engine_from_05e0205() {
    for (first, second) in ORDERS {
        let mut fleet = Fleet::new("05e0205");
        fleet.urls = ["a", "b"].map(|name| {
            let engines =
                format!("engines = {{ common.url = 'sqlite:common.db', {name}.url = 'sqlite:jobs.db' }}");
            let file = format!("{engines}\nroutes = [{{ pattern = '**', engine = '{name}' }}]");
            fs::write(fleet.world.path(&format!("{name}.toml")), file).unwrap();
            format!("config:{name}.toml")
        });
        let mut holder = fleet.request(first, "job", &[]);
        holder.token();
        let ended = fleet.run(second, "other", &["--no-wait"], "true").end();
        assert_eq!(ended.code(), 0, "{second:?}: {ended:?}");
        holder.release();
    }
}

/// Each version begins a move that the other cuts over, and a rewrite by the released one keeps the engines' identities.
#[test]
#[ignore = "long: needs the released binary"]
fn sqlite_moves_beside_05e0205() {
    let (mut fleet, mut last, mut identities) = (Fleet::new("05e0205"), 0, Vec::new());
    fleet.urls = ["config:move.toml"; 2].map(str::to_owned);
    for ((first, second), (from, to)) in ORDERS.into_iter().zip([("a", "b"), ("b", "a")]) {
        for (version, phase) in
            [(first, "both"), (second, "both"), (second, "new"), (first, "both"), (first, "new")]
        {
            let engines = "engines = { a.url = 'sqlite:a.db', b.url = 'sqlite:b.db' }";
            let route =
                format!("pattern = '**'\nengine = '{from}'\nmove = {{ phase = '{phase}', engine = '{to}' }}");
            fs::write(fleet.world.path("move.toml"), format!("{engines}\n[[routes]]\n{route}")).unwrap();
            let ended = fleet.run(version, "job", &[], "echo $LEASEHOLD_TOKEN").end();
            let token: u64 = ended.out.trim().parse().unwrap_or_else(|_| panic!("{ended:?}"));
            assert!(token > last, "{version:?} in {phase}: {token} after {last}");
            last = token;
        }
        let shown: Value =
            serde_json::from_str(&fleet.world.ran(&["--config", "move.toml", "move", "--json"]).out).unwrap();
        assert_eq!(shown["routes"][0]["stage"], "done");
        identities.push(
            shown["routes"][0]["engines"][usize::from(to == "b")]["identity"].as_str().unwrap().to_owned(),
        );
    }
    assert_eq!(identities[0], identities[1]);
}

/// Each version reads the routes that the other announces, and refuses a name that they place on different engines.
#[test]
#[ignore = "long: needs the released binary"]
fn sqlite_route_announcements_from_05e0205() {
    for (first, second) in ORDERS {
        let mut fleet = Fleet::new("05e0205");
        fleet.urls = ["a", "b"].map(|engine| {
            let engines = "engines = { a.url = 'sqlite:a.db', b.url = 'sqlite:b.db' }";
            let file = format!("{engines}\nroutes = [{{ pattern = '**', engine = '{engine}' }}]");
            fs::write(fleet.world.path(&format!("{engine}.toml")), file).unwrap();
            format!("config:{engine}.toml")
        });
        let mut holder = fleet.request(first, "job", &[]);
        holder.token();
        let ended = fleet.run(second, "job", &["--no-wait"], "true").end();
        assert!(ended.code() == 64 && ended.err.contains("routes disagree"), "{second:?}: {ended:?}");
        holder.release();
    }
}
