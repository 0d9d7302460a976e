//! `leasehold doctor` against sound servers and misconfigured ones. `doctor_sql` and `doctor_stores` cover each engine's
//! own checks.

use std::fs;
use std::time::Duration;

use leasehold_testkit::consul::Consul;
use leasehold_testkit::dynamodb::DynamoDb;
use leasehold_testkit::etcd::Etcd;
use leasehold_testkit::mariadb::MariaDb;
use leasehold_testkit::postgres::Postgres;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::redis::{Kind, Redis, Servers};
use leasehold_testkit::zookeeper::ZooKeeper;
use serde_json::Value;

use crate::support::{Running, World};

/// The exit code and the JSON of one run.
#[derive(Debug)]
struct Report {
    code: i32,
    json: Value,
}

impl Report {
    fn start(world: &World, url: &str, options: &[&str]) -> Running {
        let mut command = world.leasehold(&["doctor", "--json", "--engine", url]);
        command.args(options);
        Running::start(command)
    }

    fn end(doctor: Running) -> Self {
        let ended = doctor.end();
        // The warnings at connect are findings, and are not printed a second time.
        assert_eq!(ended.err, "", "{ended:?}");
        let report = Self { code: ended.code(), json: serde_json::from_str(&ended.out).unwrap() };
        for finding in report.findings() {
            assert_eq!(finding["remedy"].is_null(), finding["severity"] == "fine", "{finding}");
        }
        report
    }

    fn of(url: &str, options: &[&str]) -> Self {
        Self::end(Self::start(&World::new(), url, options))
    }

    fn findings(&self) -> &[Value] {
        self.json["findings"].as_array().unwrap()
    }

    #[track_caller]
    fn assert_verdict(&self, code: i32, verdict: &str) {
        assert!(self.code == code && self.json["verdict"] == verdict, "{}: {:#}", self.code, self.json);
    }

    /// Asserts that one finding has this check and severity, and contains every text.
    #[track_caller]
    fn assert_finding(&self, check: &str, severity: &str, texts: &[&str]) {
        let matches = |finding: &Value| {
            let text = finding.to_string();
            finding["check"] == check
                && finding["severity"] == severity
                && texts.iter().all(|part| text.contains(part))
        };
        assert_eq!(self.findings().iter().filter(|finding| matches(finding)).count(), 1, "{:#}", self.json);
    }

    #[track_caller]
    fn assert_trial_passed(&self) {
        self.assert_finding("lock", "fine", &[]);
        self.assert_finding("tokens", "fine", &[]);
    }
}

/// Writes a configuration that routes `jobs/**` to the world's SQLite file and other names to `cache`, and returns its URL.
pub(crate) fn two_tiers(world: &World, cache: &str, cache_rules: &str) -> String {
    let (path, local) = (world.path("leasehold.toml"), world.path("locks.db"));
    let text = format!(
        "[engines.local]\nurl = 'sqlite:{}'\n\n[engines.cache]\nurl = '{cache}'\n\n\
         [[routes]]\npattern = 'jobs/**'\nengine = 'local'\n\n\
         [[routes]]\npattern = '**'\nengine = 'cache'\n{cache_rules}\n",
        local.display()
    );
    fs::write(&path, text).unwrap();
    format!("config:{}", path.display())
}

#[test]
#[ignore = "needs redis"]
fn a_sound_server_is_fine_and_keeps_nothing_of_the_trial() {
    let server = Redis::builder().durable().start().unwrap();
    let report = Report::of(&server.url(), &["--ttl", "1h"]);
    report.assert_verdict(0, "fine");
    report.assert_trial_passed();
    report.assert_finding("purpose", "fine", &["efficiency", r#""engine":"redis""#]);
    report.assert_finding("round-trip", "fine", &["1 h"]);
    let keys = format!("{:?}", server.command(["KEYS", "*doctor*"]).unwrap());
    assert_eq!(keys, format!("{:?}", server.command(["KEYS", "no such key"]).unwrap()));
}

#[test]
#[ignore = "needs redis"]
fn an_evicting_server_is_unsafe() {
    let builder =
        Redis::builder().durable().option("maxmemory", "100mb").option("maxmemory-policy", "allkeys-lru");
    let server = builder.start().unwrap();
    let report = Report::of(&server.url(), &[]);
    report.assert_verdict(2, "unsafe");
    report.assert_finding("connection", "unsafe", &["allkeys-lru", "noeviction", "allow_eviction=true"]);
    let accepted = Report::of(&format!("{}?allow_eviction=true", server.url()), &[]);
    accepted.assert_finding("eviction", "unsafe", &["allkeys-lru", "noeviction"]);
}

#[test]
#[ignore = "needs postgres"]
fn postgres_without_fsync_is_reported() {
    let server = Postgres::builder().option("fsync", "off").start().unwrap();
    let report = Report::of(&server.url(), &[]);
    report.assert_verdict(2, "unsafe");
    report.assert_finding("persistence", "unsafe", &["fsync"]);
    report.assert_trial_passed();
}

#[test]
#[ignore = "needs redis"]
fn a_slow_link_is_a_warning_for_a_short_ttl() {
    let server = Redis::builder().durable().start().unwrap();
    let proxy = Proxy::before(server.addr(), 0).unwrap();
    proxy.delay(Duration::from_millis(15), Duration::ZERO);
    let report = Report::of(&format!("redis://{}", proxy.addr()), &["--ttl", "200ms"]);
    report.assert_verdict(1, "warning");
    report.assert_finding("round-trip", "warning", &["the TTL is 200 ms", "use a TTL of at least"]);
}

#[test]
#[ignore = "needs redis"]
fn a_server_that_cannot_be_examined_is_not_called_unsafe() {
    let server = Redis::builder().password("right").start().unwrap();
    let denied = Report::of(&format!("redis://:hunter2@{}", server.addr()), &[]);
    denied.assert_finding("connection", "unknown", &["check the credentials"]);
    assert!(!denied.json.to_string().contains("hunter2"), "{denied:?}");
    server.pause().unwrap();
    let silent = Report::of(&format!("{}?timeout=1h", server.url()), &["--timeout", "100ms"]);
    silent.assert_finding("connection", "unknown", &["`--timeout` of 100 ms"]);
    server.kill().unwrap();
    let down = Report::of(&server.url(), &[]);
    down.assert_finding("connection", "unknown", &["check the address"]);
    [denied, silent, down].iter().for_each(|report| report.assert_verdict(69, "incomplete"));
}

#[test]
#[ignore = "needs redis"]
fn a_server_that_grants_no_locks_fails_the_trial() {
    let server = Redis::builder().durable().start().unwrap();
    server.command(["CONFIG", "SET", "min-replicas-to-write", "1"]).unwrap();
    let report = Report::of(&server.url(), &[]);
    report.assert_verdict(69, "incomplete");
    assert!(report.json.to_string().contains("NOREPLICAS"), "{report:?}");
}

#[test]
#[ignore = "needs redis"]
fn a_full_server_is_not_blamed_on_the_network_and_a_replica_is_unsafe() {
    let server = Redis::start().unwrap();
    server.command(["CONFIG", "SET", "maxmemory", "1"]).unwrap();
    let full = Report::of(&server.url(), &[]);
    full.assert_finding("lock", "unknown", &["raise `maxmemory`"]);
    assert!(!full.json.to_string().contains("check the address"), "{full:?}");

    server.command(["REPLICAOF", "127.0.0.1", "0"]).unwrap();
    Report::of(&server.url(), &[]).assert_verdict(2, "unsafe");
    let world = World::new();
    let routed = Report::end(Report::start(&world, &two_tiers(&world, &server.url(), ""), &[]));
    routed.assert_finding("connection", "unsafe", &["connect to the master"]);
}

#[test]
#[ignore = "needs postgres"]
fn the_postgres_fence_is_closed_to_web_roles_and_a_read_only_server_is_unsafe() {
    let server = Postgres::start().unwrap();
    server.sql("CREATE ROLE anon; ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO anon").unwrap();
    server.sql(&World::new().ran(&["schema", "fence", "--dialect", "postgres"]).out).unwrap();
    Report::of(&server.url(), &[]).assert_finding("rights", "fine", &["web API"]);

    server.sql("ALTER DATABASE postgres SET default_transaction_read_only = on").unwrap();
    for scheme in ["postgres:", "postgres+advisory:"] {
        Report::of(&server.url().replacen("postgres:", scheme, 1), &[]).assert_verdict(2, "unsafe");
    }
}

#[test]
fn a_refusal_at_connect_is_a_finding() {
    let world = World::new();
    fs::write(world.path("locks.db"), "not a database ".repeat(100)).unwrap();
    let ended = world.ran(&["doctor"]);
    world.redacted().bind(|| insta::assert_snapshot!(ended.all()));
}

#[test]
fn a_ttl_that_the_engine_refuses_is_a_warning() {
    let report = Report::of("sqlite:locks.db", &["--ttl", "2d"]);
    report.assert_finding("ttl", "warning", &["from 100ms to 24h"]);
    report.assert_trial_passed();
}

#[test]
fn bad_input_is_a_usage_error() {
    let world = World::new();
    for options in [["--ttl", "0"], ["--timeout", "0s"], ["--ttl", "-1"], ["--engine", "rediz://localhost"]] {
        let ended = world.ran(&["doctor", options[0], options[1]]);
        assert!(ended.code() == 64 && ended.out.is_empty(), "{ended:?}");
    }
}

#[test]
#[ignore = "needs redis"]
fn every_tier_and_route_of_a_configuration_is_examined() {
    let (world, server) = (World::new(), Redis::builder().durable().start().unwrap());
    let examine = |rules| Report::end(Report::start(&world, &two_tiers(&world, &server.url(), rules), &[]));
    let weak = examine("ttl = '1h'\nrequire = ['correctness']");
    weak.assert_verdict(2, "unsafe");
    weak.assert_finding("route", "unsafe", &[r#""route":"**""#, "correctness"]);
    weak.assert_finding("round-trip", "fine", &[r#""tier":"cache""#, "1 h"]);
    server.kill().unwrap();
    let down = examine("");
    down.assert_verdict(69, "incomplete");
    down.assert_finding("connection", "unknown", &[r#""tier":"cache""#]);
    for report in [weak, down] {
        report.assert_finding("lock", "fine", &[r#""tier":"local""#]);
        report.assert_finding("route", "fine", &[r#""route":"jobs/**""#]);
    }
}

#[test]
fn routes_that_disagree_with_a_running_client_are_unsafe() {
    let world = World::new();
    let (mut steps, gate) = (world.fifo("steps"), world.fifo("gate"));
    let url = two_tiers(&world, "sqlite:cache.db", "");
    // A lock waits for the announcement only on its own engine, so the holder takes one on each.
    let inner =
        format!("exec {} run other -c 'echo in > steps; read go < gate'", env!("CARGO_BIN_EXE_leasehold"));
    let holder = world.run(&["--engine", &url, "jobs/a"], &inner);
    assert_eq!(steps.line(), "in");
    let changed = world.read("leasehold.toml").replace("engine = 'local'", "engine = 'cache'");
    fs::write(world.path("changed.toml"), changed).unwrap();
    let report = Report::end(Report::start(&world, "config:changed.toml", &[]));
    report.assert_verdict(2, "unsafe");
    report.assert_finding("route", "unsafe", &[r#""route":"jobs/**""#, "routes disagree"]);
    report.assert_finding("route", "fine", &[r#""route":"**""#]);
    gate.say("go");
    assert_eq!(holder.end().code(), 0);
}

/// Several doctors at once pass the trial, and leave no lock.
fn concurrent_doctors_pass(url: &str) {
    let world = World::new();
    for doctor in [(); 3].map(|()| Report::start(&world, url, &[])) {
        Report::end(doctor).assert_trial_passed();
    }
    assert_eq!(world.ran(&["ls", "--json", "--engine", url]).out, "[]\n");
}

#[test]
#[ignore = "long: starts a server for one check"]
fn dynamodb_keeps_one_item_for_all_doctors() {
    let server = DynamoDb::start().unwrap();
    concurrent_doctors_pass(&server.url());
    let items = server.ask("Scan", &serde_json::json!({ "TableName": server.table() })).unwrap();
    assert_eq!(items["Count"], 1, "{items}");
}

#[test]
#[ignore = "long: starts a server for one check"]
fn the_trial_passes_on_postgres_advisory_locks() {
    let server = Postgres::start().unwrap();
    concurrent_doctors_pass(&server.url().replacen("postgres:", "postgres+advisory:", 1));
}

#[test]
#[ignore = "long: starts a server for one check"]
fn the_trial_passes_on_mysql() {
    let server = MariaDb::builder().option("plugin-load-add", "metadata_lock_info").start().unwrap();
    concurrent_doctors_pass(&server.url());
    concurrent_doctors_pass(&server.url().replacen("mysql:", "mysql+getlock:", 1));
}

#[test]
#[ignore = "long: needs a cluster"]
fn the_trial_passes_on_redlock() {
    concurrent_doctors_pass(&Servers::start(Kind::Five, &Redis::builder()).unwrap().url());
}

#[test]
#[ignore = "long: starts a server for one check"]
fn the_trial_passes_on_etcd() {
    concurrent_doctors_pass(&Etcd::start().unwrap().url());
}

#[test]
#[ignore = "long: starts a server for one check"]
fn the_trial_passes_on_zookeeper() {
    concurrent_doctors_pass(&ZooKeeper::start().unwrap().url());
}

#[test]
#[ignore = "long: starts a server for one check"]
fn the_trial_passes_on_consul() {
    concurrent_doctors_pass(&Consul::start().unwrap().url());
}
