//! `elect` and `leader`, and `run` under the rules of a route.

mod health;
mod outages;
mod standby;

use std::fs;

use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::support::{Running, World};

/// A command that reports its name and term, and then waits.
const SERVE: &str = "echo $0 $LEASEHOLD_TOKEN > steps; exec sleep 600";

/// A candidate whose TTL outlasts the test. `$0` in its script is its address.
pub(crate) fn elect(world: &World, options: &[&str], address: &str, script: &str) -> Running {
    let mut command = world.leasehold(&["elect", "e", "--address", address]);
    if !options.contains(&"--ttl") {
        command.args(["--ttl", "1h"]);
    }
    command.args(options).args(["--", "sh", "-c", script, address]);
    Running::start(command)
}

/// The term in a line from [`SERVE`], which must be that of `address`.
fn term(line: &str, address: &str) -> u64 {
    let (leader, term) = line.split_once(' ').unwrap();
    assert_eq!(leader, address);
    term.parse().unwrap()
}

#[test]
fn the_lead_passes_on_after_a_signal_and_after_a_crash() {
    let world = World::new();
    let (mut steps, mut leaders) = (world.fifo("steps"), world.fifo("leaders"));
    let mut follow = world.leasehold(&["leader", "e", "--follow", "--json"]);
    follow.stdout(fs::OpenOptions::new().write(true).open(world.path("leaders")).unwrap());
    let follower = Running::start(follow);
    let mut next = || serde_json::from_str::<Value>(&leaders.line()).unwrap();
    assert_eq!(next(), json!({"name": "e", "address": null, "term": null, "owner": null}));
    let mut expect = |address: &str| {
        let term = term(&steps.line(), address);
        let leader = std::iter::repeat_with(&mut next).find(|leader| !leader["term"].is_null()).unwrap();
        assert_eq!((&leader["address"], &leader["term"]), (&json!(address), &json!(term)));
        term
    };

    let a = elect(&world, &[], "a", SERVE);
    let first = expect("a");
    let mut b = elect(&world, &[], "b", SERVE);
    b.says(&format!("`a` leads `e` in term {first}"));
    a.signal(Signal::SIGTERM);
    assert_eq!(a.end().code(), 143);
    let second = expect("b");
    let mut c = elect(&world, &[], "c", SERVE);
    c.says("`b` leads `e`");
    b.signal(Signal::SIGKILL);
    let third = expect("c");
    assert!(first < second && second < third);

    follower.signal(Signal::SIGTERM);
    assert_eq!(follower.end().code(), 143);
}

#[test]
fn leader_prints_one_line_or_exits_with_3() {
    let world = World::new();
    let mut steps = world.fifo("steps");
    let none = world.ran(&["leader", "e"]);
    assert_eq!((none.code(), &*none.out, &*none.err), (3, "", "leasehold: `e` has no leader\n"));

    let _a = elect(&world, &[], "a\u{1b}[2J\t", "echo a $LEASEHOLD_TOKEN > steps; exec sleep 600");
    let term = term(&steps.line(), "a");
    let some = world.ran(&["leader", "e"]);
    assert_eq!(some.code(), 0);
    assert!(some.out.starts_with(&format!("a\\u{{1b}}[2J\\t\t{term}\t")), "{some:?}");
}

#[test]
fn a_command_that_exits_is_run_again_after_a_growing_delay() {
    let world = World::new();
    let mut steps = world.fifo("steps");
    let mut a = elect(&world, &[], "a", "echo $0 $LEASEHOLD_TOKEN > steps; exit 7");
    assert!(term(&steps.line(), "a") < term(&steps.line(), "a"));
    let said = a.says("standing again in 500 ms");
    assert!(said.contains("the command exited with code 7; standing again in 250 ms"), "{said}");
}

#[test]
fn only_a_signal_to_stop_ends_the_campaign() {
    let world = World::new();
    let mut steps = world.fifo("steps");
    let script = "trap 'exit 1' HUP; trap 'exit 0' TERM; echo in > steps; while :; do sleep 0.05; done";
    let a = elect(&world, &[], "a", script);
    for signal in [Signal::SIGHUP, Signal::SIGTERM] {
        assert_eq!(steps.line(), "in");
        a.signal(signal);
    }
    assert_eq!(a.end().code(), 0);
    assert_eq!(world.ran(&["leader", "e"]).code(), 3);
}

#[test]
fn a_revoked_leader_stops_its_command_and_stands_again() {
    let world = World::new();
    let mut steps = world.fifo("steps");
    // Each command takes a kernel lock, which shows whether the previous one is still running.
    let script = format!("exec 9> held; flock -n 9 || echo overlap 0 > steps; {SERVE}");
    let mut a = elect(&world, &["--ttl", "4s"], "a", &script);
    let first = term(&steps.line(), "a");
    assert_eq!(world.ran(&["unlock", "e"]).code(), 0);
    a.says("`e` was lost");
    assert!(term(&steps.line(), "a") > first);
}

#[test]
fn bad_arguments_and_missing_programs_end_elect() {
    let world = World::new();
    for (line, code, words) in [
        ("elect e -- true", 64, "--address"),
        ("elect e --address= -- true", 64, "the address is empty"),
        ("elect --address a -- rm file", 64, "name is missing"),
        ("elect e --address a --ttl 48h -- true", 64, "`--ttl` is 48 h, but the engine `sqlite` accepts"),
        ("elect e --address a --check= -- true", 64, "an empty check would always pass"),
        ("elect e --address a --check true --check-interval 0 -- true", 64, "use at least 100 ms"),
        ("elect e --address a --check-interval 1s -- true", 64, "--check <STRING>"),
        ("elect e --address a -- ./missing", 127, "was not found"),
    ] {
        let ended = world.ran(&line.split(' ').collect::<Vec<_>>());
        assert!(ended.code() == code && ended.err.contains(words), "{line}: {ended:?}");
    }
    assert_eq!(world.ran(&["leader", "e"]).code(), 3);
}

/// A world with `leasehold.toml`, whose routes go to one SQLite file.
fn routed() -> World {
    let world = World::new();
    let routes = r#"routes = [
        { pattern = "e", engine = "local", fencing = "required" },
        { pattern = "long", engine = "local", ttl = "1h" },
        { pattern = "capped", engine = "local", max_ttl = "20s" },
    ]"#;
    let engine = format!("[engines.local]\nurl = 'sqlite:{}'", world.path("tier.db").display());
    fs::write(world.path("leasehold.toml"), format!("{routes}\n{engine}\n")).unwrap();
    world
}

const CONFIG: &str = "--config=leasehold.toml";

#[test]
fn a_route_sets_the_ttl_and_requires_fencing() {
    let world = routed();
    for (line, code, words) in [
        ("run long true", 0, "TTL 1 h"),
        ("run capped true", 0, "TTL 20 s"),
        ("run capped --ttl 21s true", 64, "at most 20s"),
        ("run capped --grace 10s true", 64, "the route of `capped` sets the default TTL to 20 s"),
        ("run e true", 64, "--fenced"),
        ("run e --fenced true", 0, "released `e`"),
        ("elect e --address a true", 64, "--fenced"),
        ("run other true", 64, "no route matches"),
    ] {
        let ended = world.ran(&[CONFIG, "-v"].into_iter().chain(line.split(' ')).collect::<Vec<_>>());
        assert!(ended.code() == code && ended.err.contains(words), "{line}: {ended:?}");
    }
    let mut steps = world.fifo("steps");
    let _a = elect(&world, &[CONFIG, "--fenced"], "a", SERVE);
    let term = term(&steps.line(), "a");
    assert!(world.ran(&[CONFIG, "leader", "e"]).out.starts_with(&format!("a\t{term}\t")));
}

#[test]
fn a_command_that_outlives_leasehold_and_its_guardian_keeps_a_routed_lock() {
    let world = routed();
    let (mut steps, gate) = (world.fifo("steps"), world.fifo("gate"));
    let running = world.run(&[CONFIG, "long"], "echo $PPID > steps; read go < gate");
    let guardian = nix::unistd::Pid::from_raw(steps.line().parse().unwrap());
    // Stopped first, so that it cannot do the guardian's work.
    running.signal(Signal::SIGSTOP);
    nix::sys::signal::kill(guardian, Signal::SIGKILL).unwrap();
    drop(running);
    let busy = world.ran(&[CONFIG, "run", "--no-wait", "long", "true"]);
    gate.say("go");
    assert_eq!(busy.code(), 75, "{busy:?}");
    assert_eq!(world.ran(&[CONFIG, "run", "long", "true"]).code(), 0);
}
