//! The procedures of `docs/troubleshooting.md`.

use std::time::Duration;

use leasehold_testkit::etcd::Etcd;
use leasehold_testkit::events::until;
use leasehold_testkit::redis::{Kind, Redis, Servers};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::support::{Running, World};

const HANG: &str = "echo $LEASEHOLD_TOKEN > steps; exec sleep 600";

fn json(world: &World, arguments: &[&str]) -> Value {
    let ended = world.ran(&[arguments, &["--json"]].concat());
    assert_eq!(ended.code(), 0, "{ended:?}");
    serde_json::from_str(&ended.out).unwrap()
}

/// Stops the process that a listing names.
fn stop(owner: &Value, expected: &Running) {
    let pid = Pid::from_raw(owner.as_str().unwrap().rsplit(':').next().unwrap().parse().unwrap());
    assert_eq!(pid, expected.pid());
    kill(pid, Signal::SIGTERM).unwrap();
}

#[test]
fn a_repeated_unlock_of_a_hung_holder_spares_its_successor() {
    let world = World::new();
    let mut steps = world.fifo("steps");
    let hung = world.run(&["--ttl", "6s", "report"], HANG);
    let token = steps.line();
    let mut next = world.run(&["report"], HANG);
    next.says("waiting for `report`");
    assert!(world.ran(&["unlock", "report", "--token", &token]).out.starts_with("revoked `report`"));
    assert_eq!(hung.end().code(), 76);
    let next_token = steps.line();
    for option in ["-q", "--force"] {
        let again = world.ran(&["unlock", "report", "--token", &token, option]);
        assert!(again.code() == 0 && again.err.contains("nothing was unlocked"), "{again:?}");
    }
    let holder = &json(&world, &["show", "report"])["holders"][0];
    assert!(holder["token"].as_u64() == next_token.parse().ok() && holder["revoked"] == false, "{holder}");
    let busy = world.ran(&["run", "-n", "report", "true"]).err;
    assert!(busy.contains(" (requested ") && !busy.contains(" for "), "{busy}");
}

#[test]
fn a_token_selects_one_of_several_holders() {
    let world = World::new();
    let mut steps = world.fifo("steps");
    let readers = [(); 2].map(|()| (world.run(&["--shared", "report"], HANG), steps.line()));
    for bad in ["0", "x", ""] {
        assert_eq!(world.ran(&["unlock", "report", "--token", bad]).code(), 64);
    }
    json(&world, &["unlock", "report", "--force", "--token", &readers[1].1]);
    let holders = json(&world, &["show", "report"])["holders"].take();
    assert!(holders[1].is_null() && holders[0]["revoked"] == false, "{holders}");
    assert_eq!(holders[0]["token"].to_string(), readers[0].1);
}

#[test]
#[ignore = "needs redis"]
fn only_a_live_holder_outlasts_its_ttl_left() {
    let (world, servers) = (World::new(), Servers::start(Kind::One, &Redis::builder()).unwrap());
    let (mut steps, url, names) = (world.fifo("steps"), servers.url(), ["hung", "crashed"]);
    let holder = |name| json(&world, &["--engine", &url, "show", name])["holders"][0].clone();
    let [hung, crashed] =
        names.map(|name| (world.run(&["--engine", &url, "--ttl", "6s", name], HANG), steps.line()).0);
    drop(crashed);
    let before = names.map(holder);
    let left = before.iter().map(|claim| claim["ttl_left_ms"].as_u64().unwrap()).max().unwrap();
    // The wait is the procedure.
    std::thread::sleep(Duration::from_millis(left + 100));
    assert_eq!(names.map(|name| holder(name)["token"].take()), [before[0]["token"].clone(), Value::Null]);
    stop(&before[0]["owner"], &hung);
    hung.end();
    assert!(holder("hung").is_null());
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn show_asks_etcd_for_the_time_left_and_ls_gives_a_bound() {
    let (world, server) = (World::new(), Etcd::start().unwrap());
    let (mut steps, url) = (world.fifo("steps"), server.url());
    let _holder = world.run(&["--engine", &url, "--ttl", "10m", "report"], HANG);
    steps.line();
    until("the time left falls", async || {
        json(&world, &["--engine", &url, "show", "report"])["holders"][0]["ttl_left_ms"].as_u64().unwrap()
            < 600_000
    })
    .await;
    let [shown, listed] = ["show", "ls"].map(|command| world.ran(&["--engine", &url, command, "report"]).out);
    assert!(!shown.contains("at most") && listed.contains("at most 10 min"), "{shown}{listed}");
}

#[test]
fn stopping_one_process_breaks_a_deadlock() {
    let world = World::new();
    let (mut steps, gates) = (world.fifo("steps"), ["a", "b"].map(|name| world.fifo(name)));
    let [mut one, mut two] = [["a", "b"], ["b", "a"]].map(|[first, second]| {
        world.run(&[first], &format!("echo > steps; read go < {first}; exec $LH run {second} echo done"))
    });
    steps.two();
    gates.iter().for_each(|gate| gate.say("go"));
    one.says("waiting for `b`");
    two.says("waiting for `a`");
    let [a, b] = ["a", "b"].map(|name| json(&world, &["show", name]));
    assert!(a["waiting"][0].is_object() && b["waiting"][0].is_object(), "{a} {b}");
    stop(&a["holders"][0]["owner"], &one);
    assert_eq!([one.end().out, two.end().out], ["", "done\n"]);
}

#[test]
fn a_hung_leader_is_replaced_by_its_term() {
    let world = World::new();
    let mut steps = world.fifo("steps");
    let _leader =
        Running::start(world.leasehold(&["elect", "e", "--address", "a", "--ttl", "6s", "-c", HANG]));
    steps.line();
    let term = json(&world, &["leader", "e"])["term"].as_u64().unwrap();
    json(&world, &["unlock", "e", "--token", &term.to_string()]);
    assert!(steps.line().parse::<u64>().unwrap() > term);
}
