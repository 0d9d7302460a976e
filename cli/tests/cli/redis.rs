//! The same commands over one Redis.

use std::os::unix::process::ExitStatusExt;

use leasehold_testkit::events::until;
use leasehold_testkit::redis::{Cluster, Redis};
use nix::sys::signal::Signal;

use crate::looking::watching;
use crate::support::{Ended, Running, World};

/// A world whose engine is a server.
struct Served {
    world: World,
    url: String,
    server: Redis,
}

impl Served {
    fn new() -> Self {
        let server = Redis::start().unwrap();
        Self { world: World::new(), url: server.url(), server }
    }

    fn set(&self, key: &str, value: &str) {
        self.server.command(["SET", key, value]).unwrap();
    }

    fn ran(&self, arguments: &[&str]) -> Ended {
        let mut command = self.world.leasehold(arguments);
        command.env("LEASEHOLD_ENGINE", &self.url);
        Running::start(command).end()
    }

    fn run(&self, options: &[&str], script: &str) -> Running {
        let mut command = self.world.leasehold(&["run"]);
        command.args(["--engine", &self.url]).args(options).args(["--", "sh", "-c", script]);
        Running::start(command)
    }
}

#[test]
#[ignore = "needs redis"]
fn commands_run_one_after_the_other() {
    let served = Served::new();
    let (mut steps, gate) = (served.world.fifo("steps"), served.world.fifo("gate"));
    let first = served.run(&["demo"], "echo $LEASEHOLD_TOKEN > steps; read go < gate; exit 3");
    let held: u64 = steps.line().parse().unwrap();
    let mut second = served.run(&["demo"], "echo $LEASEHOLD_TOKEN > steps");
    second.says("waiting for `demo`, held by ");
    let busy = served.ran(&["run", "--no-wait", "demo", "--", "true"]);
    gate.say("go");
    let next: u64 = steps.line().parse().unwrap();
    assert!(next > held);
    assert_eq!((first.end().code(), second.end().code()), (3, 0));
    served.world.redacted().bind(|| insta::assert_snapshot!(busy.all()));
    assert_eq!(served.ran(&["ls", "--json"]).out, "[]\n");
}

#[test]
#[ignore = "needs redis"]
fn onlookers_see_holders_waiters_and_other_clients() {
    let served = Served::new();
    let (mut steps, gate) = (served.world.fifo("steps"), served.world.fifo("gate"));
    let holder = served.run(&["inventory/42"], "echo in > steps; read go < gate");
    assert_eq!(steps.line(), "in");
    let mut waiter = served.run(&["inventory/42"], "true");
    waiter.says("waiting for");
    served.set("lock:theirs", "by-hand");
    let said = [&["ls", "--json"][..], &["show", "inventory/42", "--json"], &["show", "nobody"]]
        .map(|arguments| format!("$ {}\n{}", arguments.join(" "), served.ran(arguments).all()));
    served.world.redacted().bind(|| insta::assert_snapshot!(said.join("\n")));
    let theirs = served.ran(&["show", "theirs"]);
    assert!(theirs.out.contains("another client (`lock:theirs` is `by-hand`)"), "{theirs:?}");
    assert!(theirs.out.contains("\nholds "), "{theirs:?}");
    let theirs = served.ran(&["unlock", "--force", "theirs"]);
    assert!(theirs.err.contains("which leasehold cannot revoke"), "{theirs:?}");
    gate.say("go");
    assert_eq!((holder.end().code(), waiter.end().code()), (0, 0));
}

#[test]
#[ignore = "needs redis"]
fn unlock_force_hands_over_at_once() {
    let served = Served::new();
    let (mut steps, gate) = (served.world.fifo("steps"), served.world.fifo("gate"));
    let holder = served.run(&["--ttl", "1h", "demo"], "echo $LEASEHOLD_TOKEN > steps; read go < gate");
    let held: u64 = steps.line().parse().unwrap();
    let unlocked = served.ran(&["unlock", "--force", "--json", "demo"]);
    let said: serde_json::Value = serde_json::from_str(&unlocked.out).unwrap();
    assert_eq!(
        (&said["ended"][0]["token"], &said["ended"][0]["raise_to"]),
        (&held.into(), &(held + 1).into())
    );
    let next = served.ran(&["run", "--no-wait", "demo", "--", "sh", "-c", "echo $LEASEHOLD_TOKEN"]);
    assert!(next.out.trim().parse::<u64>().unwrap() > held, "{next:?}");
    gate.say("go");
    drop(holder);
}

#[test]
#[ignore = "needs redis"]
fn a_crash_stops_the_command_and_keeps_the_next_one_waiting() {
    let served = Served::new();
    let mut steps = served.world.fifo("steps");
    let holder = served.run(&["--ttl", "1h", "demo"], "echo in > steps; exec sleep 600");
    assert_eq!(steps.line(), "in");
    served.server.restart().unwrap();
    assert_eq!(holder.end().code(), 76);
    let mut next = served.run(&["demo"], "exit 3");
    next.says("held by leasehold pause");
    served.server.command(["FLUSHALL"]).unwrap();
    assert_eq!(next.end().code(), 3);
}

#[test]
#[ignore = "needs redis"]
fn bench_leaves_the_server_as_it_was() {
    let served = Served::new();
    for case in ["pair", "handoff"] {
        let ended = served.ran(&[
            "bench",
            "--case",
            case,
            "--tasks",
            "2",
            "--hold",
            "0s",
            "--seconds",
            "0.1",
            "--json",
        ]);
        assert_eq!((ended.code(), ended.err.as_str()), (0, ""), "{ended:?}");
        let rows: serde_json::Value = serde_json::from_str(&ended.out).unwrap();
        assert!(rows.as_array().is_some_and(|rows| !rows.is_empty()), "{rows}");
    }
    assert_eq!(served.ran(&["ls", "--json"]).out, "[]\n");
}

#[tokio::test]
#[ignore = "needs redis"]
async fn a_bench_that_is_interrupted_lets_go_of_its_locks() {
    let served = Served::new();
    let mut command =
        served.world.leasehold(&["bench", "--case", "renew", "--tasks", "20", "--seconds", "600"]);
    command.env("LEASEHOLD_ENGINE", &served.url);
    let bench = Running::start(command);
    let held = || served.ran(&["ls", "--json"]).out.matches("\"token\"").count();
    until("all locks are held", async || held() == 20).await;
    bench.signal(Signal::SIGINT);
    assert_eq!(bench.end().status.signal(), Some(Signal::SIGINT as i32));
    assert_eq!(held(), 0);
}

#[test]
#[ignore = "needs redis"]
fn whoever_waits_for_ever_does_so_for_a_server_that_is_down() {
    let served = Served::new();
    served.server.kill().unwrap();
    let mut waiter = served.run(&["demo"], "exit 3");
    waiter.says("the engine is unreachable; retrying");
    served.server.restart().unwrap();
    assert_eq!(waiter.end().code(), 3);
}

#[test]
#[ignore = "needs redis"]
fn a_server_that_is_no_use() {
    let served = Served::new();
    served.server.kill().unwrap();
    let nobody = served.ran(&["run", "--no-wait", "demo", "--", "true"]);
    served.server.restart().unwrap();
    served.server.command(["HSET", "lock:demo", "a", "1"]).unwrap();
    let hash = served.ran(&["run", "demo", "--", "true"]);
    let option = served.ran(&["ls", "--engine", &format!("{}?prefxi=a", served.server.url())]);
    assert!(hash.code() == 64 && hash.err.contains("error: the key `lock:demo` is a hash"), "{hash:?}");
    let said = [nobody, option].map(|ended| ended.all()).join("\n");
    served.world.redacted().bind(|| insta::assert_snapshot!(said));
}

#[test]
#[ignore = "needs redis"]
fn a_watch_that_begins_in_an_outage_of_a_cluster_sees_its_end() {
    let (world, cluster) = (World::new(), Cluster::start().unwrap());
    for node in cluster.nodes() {
        // The outage lasts until we end it, and the others serve what is theirs.
        node.command(["CONFIG", "SET", "cluster-replica-no-failover", "yes"]).unwrap();
        node.command(["CONFIG", "SET", "cluster-require-full-coverage", "no"]).unwrap();
    }
    let master = cluster.kill_master(0).unwrap();
    let (_said, mut watch) = watching(&world, &["--engine", &cluster.url()]);
    watch.says("; retrying");
    master.restart().unwrap();
    watch.says("the engine is reachable again");
}

#[test]
#[ignore = "needs redis"]
fn whose_command_was_ended_early_does_not_wait_for_a_server_that_is_gone() {
    let mut served = Served::new();
    served.url += "?timeout=1h";
    let (mut steps, gate) = (served.world.fifo("steps"), served.world.fifo("gate"));
    // The answer to a release may take as long as the lock lasts.
    let running = served.run(&["--ttl", "1h", "demo"], "echo in > steps; read go < gate; kill -9 $PPID");
    assert_eq!(steps.line(), "in");
    served.server.pause().unwrap();
    gate.say("go");
    let ended = running.end();
    assert!(ended.code() == 70 && ended.err.contains("the guardian of the command died"), "{ended:?}");
}

#[test]
#[ignore = "needs redis"]
fn a_renewal_in_the_grace_period_does_not_erase_the_cause_of_the_loss() {
    let served = Served::new();
    let mut steps = served.world.fifo("steps");
    let script = "trap '' TERM; echo in > steps; while :; do sleep 0.1; done";
    let mut running = served.run(&["--ttl", "8", "demo"], script);
    assert_eq!(steps.line(), "in");
    served.server.command(["CONFIG", "SET", "min-replicas-to-write", "1"]).unwrap();
    running.says("sending SIGTERM");
    served.server.command(["CONFIG", "SET", "min-replicas-to-write", "0"]).unwrap();
    let ended = running.end();
    assert_eq!(ended.code(), 76);
    assert!(ended.err.lines().last().unwrap().contains("replicas"), "{ended:?}");
}
