//! Host name lookups that take longer than an attempt to connect.

use std::fs;
use std::net::TcpListener;
use std::process::Command;

use leasehold_core::IfFree;
use leasehold_testkit::consul::Consul;
use leasehold_testkit::dynamodb::DynamoDb;
use leasehold_testkit::etcd::Etcd;
use leasehold_testkit::kubernetes::{Kubernetes, User};
use leasehold_testkit::mariadb::MariaDb;
use leasehold_testkit::postgres::Postgres;
use leasehold_testkit::redis::{Kind, Redis, Servers};
use leasehold_testkit::s3::{Kind as Store, S3};
use leasehold_testkit::zookeeper::ZooKeeper;

use crate::support::{Running, World};

const NEVER: u32 = 3600;

struct SlowDns(World);

impl SlowDns {
    fn new(seconds: u32) -> Self {
        Self::with(&[&format!("-DDELAY={seconds}")])
    }

    /// The first three lookups of each process never end, and later ones are answered at once.
    fn stuck_at_first() -> Self {
        Self::with(&[&format!("-DDELAY={NEVER}"), "-DONLY_FIRST=3"])
    }

    fn with(definitions: &[&str]) -> Self {
        let (world, mut cc) = (World::new(), Command::new("cc"));
        fs::write(world.path("slow.c"), include_str!("slow_dns.c")).unwrap();
        cc.args(definitions).args(["-shared", "-fPIC", "slow.c", "-o", "slow.so", "-ldl"]);
        assert!(cc.current_dir(world.path("")).status().unwrap().success());
        Self(world)
    }

    fn start(&self, url: &str, arguments: &[&str]) -> Running {
        let mut command = self.0.leasehold(arguments);
        command.env("LEASEHOLD_ENGINE", url).env("LD_PRELOAD", self.0.path("slow.so"));
        Running::start(command)
    }
}

fn by_name(url: &str) -> String {
    url.replace("127.0.0.1", "localhost")
}

fn only_delays(url: &str, seconds: u32) {
    let (slow, dead, named) = (SlowDns::new(seconds), SlowDns::new(NEVER), by_name(url));
    let failing = dead.start(&named, &["run", "-w", "1s", "a", "true"]);
    let doctor = slow.start(&named, &["doctor"]);
    let stuck = SlowDns::stuck_at_first();
    let beside_stuck_lookups = stuck.start(&named, &["run", "-w", "40s", "e", "true"]);
    let commands: [&[&str]; 3] =
        [&["run", "-w", "40s", "a", "true"], &["run", "-n", "b", "true"], &["show", "c"]];
    for ended in commands.map(|arguments| slow.start(&named, arguments)).map(Running::end) {
        assert_eq!(ended.code(), 0, "{ended:?}");
    }
    let ended = beside_stuck_lookups.end();
    assert_eq!(ended.code(), 0, "{ended:?}");
    let (failed, doctor) = (failing.end(), doctor.end());
    assert!(failed.code() == 69 && failed.err.contains("slow DNS: the lookup of `localhost`"), "{failed:?}");
    assert!(doctor.code() != 69 && doctor.out.contains("the DNS lookup of `localhost`"), "{doctor:?}");
}

/// The first host's lookup never ends.
fn another_host_serves(url: &str) {
    let url = url.replacen("127.0.0.1", "localhost:1,127.0.0.1", 1);
    let ended = SlowDns::new(NEVER).start(&url, &["run", "-w", "40s", "d", "true"]).end();
    assert_eq!(ended.code(), 0, "{ended:?}");
}

#[test]
#[ignore = "needs redis"]
fn redis() {
    let servers = Servers::start(Kind::One, &Redis::builder()).unwrap();
    only_delays(&servers.url(), 3);
    let healthy = World::new().ran(&["doctor", "--engine", &by_name(&servers.url())]);
    assert!(healthy.out.contains("connected") && !healthy.out.contains("DNS"), "{healthy:?}");
}

#[test]
#[ignore = "needs redis"]
fn the_doctor_warns_only_if_a_lookup_outlasts_an_attempt_on_redis() {
    let (servers, slow) = (Servers::start(Kind::One, &Redis::builder()).unwrap(), SlowDns::new(3));
    let url = by_name(&servers.url());
    let separator = if url.contains('?') { '&' } else { '?' };
    let patient = format!("{url}{separator}timeout=20s");
    let [outlasted, in_time] = [url, patient].map(|url| slow.start(&url, &["doctor"])).map(Running::end);
    assert!(outlasted.out.contains("warning  dns"), "{outlasted:?}");
    assert!(in_time.out.contains("fine     dns") && !in_time.out.contains("warning  dns"), "{in_time:?}");
}

#[test]
#[ignore = "long: waits for lookups"]
fn a_lookup_that_uses_most_of_an_attempt_is_named_on_s3_and_dynamodb() {
    let (silent, slow) = (TcpListener::bind("127.0.0.1:0").unwrap(), SlowDns::new(4));
    let options = format!("region=r&timeout=5s&endpoint=http://{}", silent.local_addr().unwrap());
    let urls = ["s3", "dynamodb"].map(|scheme| by_name(&format!("{scheme}://key:secret@locks?{options}")));
    for ended in urls.map(|url| slow.start(&url, &["run", "-w", "1s", "a", "true"])).map(Running::end) {
        assert!(ended.code() == 69 && ended.err.contains("slow DNS"), "{ended:?}");
    }
}

/// The test runs itself in a child process, whose lookups are slow.
#[tokio::test]
#[ignore = "needs redis"]
async fn a_rust_program_connects_to_redis() {
    if let Ok(url) = std::env::var("SLOW_ENGINE") {
        let client = leasehold::connect(&url).await.unwrap();
        assert!(client.mutex("a").unwrap().try_lock().await.if_free().unwrap().is_some());
    } else {
        let (servers, slow) = (Servers::start(Kind::One, &Redis::builder()).unwrap(), SlowDns::new(3));
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["--ignored", "slow_dns::a_rust_program_connects"]);
        child.env("SLOW_ENGINE", by_name(&servers.url())).env("LD_PRELOAD", slow.0.path("slow.so"));
        let output = child.output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains(" 1 passed"), "{output:?}");
    }
}

#[test]
#[ignore = "long: needs a cluster"]
fn redis_with_sentinels_as_a_cluster_and_as_redlock() {
    for kind in [Kind::Sentinels, Kind::Cluster, Kind::Five] {
        only_delays(&Servers::start(kind, &Redis::builder()).unwrap().url(), 6);
    }
}

#[test]
#[ignore = "long: waits for lookups"]
fn postgres() {
    let server = Postgres::start().unwrap();
    another_host_serves(&server.url());
    only_delays(&server.url(), 6);
    only_delays(&server.url().replacen("postgres:", "postgres+advisory:", 1), 6);
}

#[test]
#[ignore = "long: waits for lookups"]
fn mysql() {
    let server = MariaDb::start().unwrap();
    another_host_serves(&server.url());
    only_delays(&server.url(), 6);
    only_delays(&server.url().replacen("mysql:", "mysql+getlock:", 1), 6);
}

#[test]
#[ignore = "long: waits for lookups"]
fn etcd() {
    let server = Etcd::start().unwrap();
    another_host_serves(&server.url());
    only_delays(&server.url(), 6);
}

#[test]
#[ignore = "long: waits for lookups"]
fn zookeeper() {
    let server = ZooKeeper::builder().option("maxSessionTimeout", "40000").start().unwrap();
    another_host_serves(&server.url());
    only_delays(&server.url(), 6);
}

#[test]
#[ignore = "long: waits for lookups"]
fn consul() {
    let server = Consul::start().unwrap();
    another_host_serves(&server.url());
    only_delays(&server.url(), 6);
}

#[test]
#[ignore = "long: waits for lookups"]
fn dynamodb() {
    let server = DynamoDb::start().unwrap();
    let url = server.url_of("locks", server.addr());
    assert_eq!(World::new().ran(&["--engine", &url, "schema", "dynamodb", "--apply"]).code(), 0);
    only_delays(&url, 6);
}

#[test]
#[ignore = "long: needs MinIO"]
fn s3() {
    only_delays(&S3::start_kind(Store::Minio).unwrap().engine_url(), 6);
}

#[test]
#[ignore = "long: needs kube-apiserver"]
fn kubernetes() {
    let server = Kubernetes::start().unwrap();
    let file = server.kubeconfig(User::Locker);
    fs::write(&file, by_name(&fs::read_to_string(&file).unwrap())).unwrap();
    only_delays(&server.url(), 6);
}

#[cfg(feature = "server")]
#[test]
#[ignore = "long: waits for lookups"]
fn the_lock_service() {
    let world = World::new();
    only_delays(&crate::service::Service::start(&world, &[]).url(), 11);
}
