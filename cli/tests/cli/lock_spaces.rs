//! A second lock space is never used in silence.

use leasehold_testkit::consul::Consul;
use leasehold_testkit::etcd::Etcd;
use leasehold_testkit::mariadb::MariaDb;
use leasehold_testkit::zookeeper::ZooKeeper;

use crate::support::{Ended, Running, World};

/// A command without an engine, in the state directory of the tests' services.
fn by_default(world: &World, arguments: &[&str]) -> Running {
    let mut command = world.leasehold(arguments);
    command.env_remove("LEASEHOLD_ENGINE").env("XDG_STATE_HOME", world.path("state"));
    Running::start(command)
}

#[test]
fn who_finds_nothing_names_the_engine() {
    let world = World::new();
    let engine = format!("sqlite at {} (from the default", world.path("state/leasehold/locks.db").display());
    for arguments in [&["ls"][..], &["show", "report"], &["unlock", "report"]] {
        let ended = by_default(&world, arguments).end();
        assert!(ended.code() == 0 && ended.err.contains(&engine), "{ended:?}");
    }
}

#[cfg(feature = "server")]
#[test]
fn the_users_of_each_default_file_are_told_of_the_other() {
    let world = World::new();
    let (mut steps, gate) = (world.fifo("steps"), world.fifo("gate"));
    let holder = by_default(&world, &["run", "backup", "sh", "-c", "echo in > steps; read go < gate"]);
    assert_eq!(steps.line(), "in");
    let mut service = by_default(&world, &["serve", "--listen", "127.0.0.1:0"]);
    let greeting = service.says("listening on ");
    assert!(greeting.contains("another process keeps other locks in"), "{greeting}");
    gate.say("go");
    assert_eq!(holder.end().err, "");

    let run =
        |options: &[&str]| by_default(&world, &[options, &["run", "backup", "true"]].concat()).end().err;
    let said = run(&["-q"]);
    assert!(said.contains("`leasehold serve` keeps other locks in"), "{said}");
    let named = format!("sqlite:{}", world.path("state/leasehold/locks.db").display());
    assert_eq!(run(&["--engine", &named]), "");
    service.signal(nix::sys::signal::Signal::SIGKILL);
    service.end();
    assert_eq!(run(&[]), "");
}

#[test]
fn quiet_hides_no_warning_of_other_locks() {
    let world = World::new();
    std::fs::create_dir(world.path("~")).unwrap();
    for (arguments, warning) in [
        (["--engine", "sqlite:~/locks.db", "job"], "`~` is not expanded"),
        (["--engine", "sqlite:locks.db", "redis://cache"], "looks like an engine URL"),
    ] {
        let ended = world.ran(&[&["run", "-q"][..], &arguments, &["true"]].concat());
        assert!(ended.code() == 0 && ended.err.contains(warning), "{ended:?}");
    }
}

/// Runs `true` under a lock, and returns how the warning spells the stored name.
fn stored_as(url: &str, options: &[&str], name: &str) -> Option<String> {
    let ended: Ended = World::new().ran(&[&["run", "--engine", url], options, &[name, "true"]].concat());
    assert_eq!(ended.code(), 0, "{ended:?}");
    Some(ended.err.split_once("is stored as `")?.1.split_once('`')?.0.to_owned())
}

#[test]
#[ignore = "needs etcd"]
fn etcd_warns_of_an_escaped_name_unless_the_prefix_is_its_own() {
    let server = Etcd::start().unwrap();
    let url = |prefix| format!("{}?prefix={prefix}", server.url());
    assert_eq!(stored_as(&url(""), &["-q"], "jobs/a").as_deref(), Some("jobs%2Fa"));
    assert_eq!(stored_as(&url("app/"), &[], "100%").as_deref(), Some("100%25"));
    assert_eq!(stored_as(&url("app/"), &["-q"], "100%"), None);
    assert_eq!(stored_as(&url(""), &[], "jobs"), None);
    assert_eq!(stored_as(&server.url(), &[], "jobs/a"), None);
}

#[test]
#[ignore = "needs consul"]
fn consul_warns_of_an_escaped_name() {
    let server = Consul::start().unwrap();
    assert_eq!(stored_as(&server.url(), &[], "/jobs/a").as_deref(), Some("%2Fjobs/a"));
    assert_eq!(stored_as(&server.url(), &[], "jobs/a"), None);
}

#[test]
#[ignore = "long: starts a JVM"]
fn zookeeper_warns_of_an_escaped_name() {
    let server = ZooKeeper::start().unwrap();
    assert_eq!(stored_as(&server.url(), &["--ttl", "10s"], "jobs/a").as_deref(), Some("jobs%2Fa"));
    assert_eq!(stored_as(&server.url(), &["--ttl", "10s"], "jobs"), None);
}

#[test]
#[ignore = "needs mysql"]
fn mysql_getlock_warns_of_a_hashed_name() {
    let server = MariaDb::start().unwrap();
    let url = server.url().replacen("://", "+getlock://", 1);
    assert!(stored_as(&url, &[], "Report").is_some_and(|key| key.starts_with("report") && key.len() == 38));
    assert_eq!(stored_as(&url, &[], "report"), None);
}
