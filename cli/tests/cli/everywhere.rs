//! Every command on every engine.

use leasehold_testkit::consul::Cluster as Consuls;
use leasehold_testkit::dynamodb::DynamoDb;
use leasehold_testkit::etcd::Cluster as Etcds;
use leasehold_testkit::kubernetes::Kubernetes;
use leasehold_testkit::mariadb::MariaDb;
use leasehold_testkit::postgres::Postgres;
use leasehold_testkit::redis::{Kind, Redis, Servers};
use leasehold_testkit::s3::{Kind as Store, S3};
use leasehold_testkit::zookeeper::{Ensemble, ZooKeeper};
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::looking::watching;
use crate::support::{Ended, Running, World};

/// What an engine tells whoever asks, other than that they have to wait.
struct Told {
    /// What who waits hears of when a dead holder is found out.
    dead: &'static str,
    /// What `ls` knows a lock by.
    listed: &'static str,
    /// Whether who waits is known, and of who holds the token and the times.
    queues: bool,
    /// Whether `show` has only an upper bound of the time left.
    at_most: bool,
}

const NAME: &str = "jobs/night";
/// Where claims have deadlines, of which some part is over.
const ALL: Told = Told { dead: "expires within ", listed: NAME, queues: true, at_most: false };
const BOUNDED: Told = Told { at_most: true, ..ALL };
/// Where a session ends some time after it was last heard of.
const SESSIONS: Told = Told { dead: "expires within 30 s unless renewed", ..ALL };

/// A command that holds, one that waits, and an operator who looks, ends the hold, and measures.
fn all_commands(url: &str, told: &Told) {
    crate::pools::hands_over(url);
    let world = World::new();
    let start = |arguments: &[&str]| {
        let mut command = world.leasehold(arguments);
        command.env("LEASEHOLD_ENGINE", url);
        Running::start(command)
    };
    let ran = |arguments: &[&str]| -> Ended { start(arguments).end() };
    let json = |arguments: &[&str]| -> Value {
        let ended = ran(arguments);
        serde_json::from_str(&ended.out).unwrap_or_else(|_| panic!("{arguments:?}: {ended:?}"))
    };
    let (mut steps, gate) = (world.fifo("steps"), world.fifo("gate"));
    let (mut seen, mut watch) = watching(&world, &["--engine", url, NAME]);
    watch.says("no locks start with");
    let holder = start(&["run", NAME, "--", "sh", "-c", "echo $LEASEHOLD_TOKEN > steps; read go < gate"]);
    let held: u64 = steps.line().parse().unwrap();
    // A moment before, it may be seen to wait for a majority.
    let mut change = seen.line();
    while change.contains(" waits: ") {
        change = seen.line();
    }
    assert!(change.contains(" holds: exclusive") && change.contains(", token ") == told.queues, "{change}");
    watch.signal(Signal::SIGTERM);
    let listed = ran(&["ls"]);
    assert!(listed.out.contains(told.listed), "{listed:?}");
    let mut waiter = start(&["run", NAME, "--", "sh", "-c", "echo $LEASEHOLD_TOKEN > steps"]);
    waiter.says(&format!("waiting for `{NAME}`, held by "));
    let said = waiter.says("; 0 ahead");
    assert!(said.contains(told.dead) && said.contains("expires") != told.dead.is_empty(), "{said}");
    assert_eq!(said.contains(" (requested "), told.queues, "{said}");
    let shown = json(&["show", "--json", NAME]);
    let (token, waiting) = if told.queues { (held.into(), 1) } else { (Value::Null, 0) };
    assert_eq!(shown["holders"][0]["token"], token, "{shown}");
    for time in ["age_ms", "ttl_left_ms"] {
        assert_eq!(shown["holders"][0][time].is_u64(), told.queues, "{shown}");
    }
    assert_eq!(shown["waiting"].as_array().unwrap().len(), waiting, "{shown}");
    assert_eq!(shown["ttl_left_at_most"] == true, told.at_most, "{shown}");
    assert_eq!(ran(&["show", NAME]).out.contains("at most"), told.at_most);
    let other = ran(&["unlock", "--force", "--token", &(held + 1).to_string(), NAME]);
    let (code, why) = if told.queues { (0, "nothing was unlocked") } else { (64, "leave out `--token`") };
    assert!(other.code() == code && other.err.contains(why), "{other:?}");
    let busy = ran(&["run", "--no-wait", NAME, "--", "true"]);
    assert!(busy.code() == 75 && busy.err.contains("is busy: held by "), "{busy:?}");
    if !told.queues {
        for table in [ran(&["ls"]), ran(&["show", NAME])] {
            assert!(!table.out.contains(" ms"), "{table:?}");
        }
        let refused = ran(&["unlock", NAME]);
        assert!(refused.err.contains("`--force` terminates its database session"), "{refused:?}");
    }
    let ended = json(&["unlock", "--force", "--json", NAME]);
    assert_eq!(ended["ended"][0]["token"], token, "{ended}");
    let next: u64 = steps.line().parse().unwrap();
    assert!(next > held, "{next} after {held}");
    assert_eq!(waiter.end().code(), 0);
    // Most engines tell nobody, and its next renewal is not due.
    gate.say("go");
    let lost = holder.end();
    assert!(lost.code() == 76 && lost.err.contains("was lost"), "{lost:?}");
    assert!(!lost.err.contains("expired"), "{lost:?}");
    let nested = ran(&["run", NAME, "-c", "$LH run -q $LEASEHOLD_NAME true"]);
    assert!(nested.code() == 64 && nested.err.contains("inside a command that holds it"), "{nested:?}");
    for case in ["pair", "handoff"] {
        let rows =
            json(&["bench", "--case", case, "--tasks", "2", "--hold", "0s", "--seconds", "0.1", "--json"]);
        assert!(rows.as_array().is_some_and(|rows| !rows.is_empty()), "{rows}");
    }
    assert_eq!(ran(&["ls", "--json"]).out, "[]\n");
    if told.queues {
        a_revocation_is_named(url);
    }
}

/// An operator revokes the lock of a running command.
fn a_revocation_is_named(url: &str) {
    let world = World::new();
    let mut steps = world.fifo("steps");
    let holder =
        world.run(&["--engine", url, "--ttl", "10s", NAME], "echo $LEASEHOLD_TOKEN > steps; exec sleep 600");
    assert_eq!(world.ran(&["--engine", url, "unlock", NAME, "--token", &steps.line()]).code(), 0);
    let lost = holder.end();
    assert!(lost.code() == 76 && lost.err.contains("an operator revoked it"), "{lost:?}");
}

#[test]
#[ignore = "long: needs a cluster"]
fn etcd() {
    all_commands(&Etcds::start().unwrap().url(), &SESSIONS);
}

#[test]
#[ignore = "long: needs a cluster"]
fn zookeeper() {
    // As servers come, but for their tick.
    let servers = Ensemble::start_with(&ZooKeeper::builder().option("maxSessionTimeout", "40000")).unwrap();
    all_commands(&servers.url(), &Told { at_most: true, ..SESSIONS });
}

#[test]
#[ignore = "long: needs a cluster"]
fn consul() {
    all_commands(&Consuls::start().unwrap().url(), &Told { dead: "within 1 min unless renewed", ..BOUNDED });
}

fn redis(kind: Kind) {
    all_commands(&Servers::start(kind, &Redis::builder()).unwrap().url(), &ALL);
}

#[test]
#[ignore = "long: needs a cluster"]
fn redis_with_sentinels() {
    redis(Kind::Sentinels);
}

#[test]
#[ignore = "long: needs a cluster"]
fn redis_cluster() {
    redis(Kind::Cluster);
}

#[test]
#[ignore = "needs redis"]
fn redlock() {
    redis(Kind::Five);
}

#[test]
#[ignore = "needs dynamodb"]
fn dynamodb() {
    let server = DynamoDb::start().unwrap();
    let url = server.url_of("locks", server.addr());
    let made = World::new().ran(&["--engine", &url, "schema", "dynamodb", "--apply"]);
    assert_eq!(made.code(), 0, "{made:?}");
    all_commands(&url, &BOUNDED);
}

#[test]
#[ignore = "long: needs kube-apiserver"]
fn kubernetes() {
    all_commands(&Kubernetes::start().unwrap().url(), &BOUNDED);
}

#[test]
#[ignore = "long: needs MinIO"]
fn s3() {
    all_commands(&S3::start_kind(Store::Minio).unwrap().engine_url(), &BOUNDED);
}

#[test]
#[ignore = "needs postgres"]
fn postgres() {
    all_commands(&Postgres::start().unwrap().url(), &ALL);
}

#[test]
#[ignore = "needs mysql"]
fn mysql() {
    all_commands(&MariaDb::start().unwrap().url(), &ALL);
}

#[cfg(feature = "server")]
#[test]
fn the_lock_service() {
    let world = World::new();
    let service = crate::service::Service::start(&world, &[]);
    all_commands(&service.url(), &ALL);
}

/// The server knows locks by numbers, and nobody's claims.
#[test]
#[ignore = "needs postgres"]
fn postgres_by_sessions() {
    let server = Postgres::start().unwrap();
    let url = server.url().replacen("postgres:", "postgres+advisory:", 1);
    all_commands(&url, &Told { dead: "", listed: "leasehold pid ", queues: false, ..ALL });
}

#[test]
#[ignore = "needs mysql"]
fn mysql_by_sessions() {
    let server = MariaDb::builder().option("plugin-load-add", "metadata_lock_info").start().unwrap();
    let url = server.url().replacen("mysql:", "mysql+getlock:", 1);
    all_commands(&url, &Told { dead: "", queues: false, ..ALL });
}
