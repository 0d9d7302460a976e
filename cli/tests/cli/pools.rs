//! `run --one-of`.

use std::collections::HashMap;
use std::time::Duration;

use leasehold_testkit::dynamodb::DynamoDb;
use leasehold_testkit::events::until;
use leasehold_testkit::postgres::Postgres;
use leasehold_testkit::redis::Redis;

use crate::jobs::{assert_ends, ran};
use crate::support::{BOUND, World};

/// An operator holds one member and a command the other. A third caller waits for the operator's.
pub(crate) fn hands_over(url: &str) {
    let world = World::new();
    let (mut steps, gates) = (world.fifo("steps"), ["gate", "gate0"].map(|name| world.fifo(name)));
    let run = |options: &[&str], script| world.run(&[&["--engine", url], options].concat(), script);
    let hold = "echo $LEASEHOLD_NAME > steps; read go < gate$LEASEHOLD_MEMBER";
    let operator = run(&["gpu/1"], hold);
    assert_eq!(steps.line(), "gpu/1");
    let holder = run(&["gpu", "--one-of", "1,0"], hold);
    assert_eq!(steps.line(), "gpu/0");
    assert_ends(run(&["-n", "gpu", "--one-of", "0-1"], "true").end(), 75, "every member of `gpu` is busy");
    let mut waiter = run(&["gpu", "--one-of", "0-1"], "echo $LEASEHOLD_MEMBER");
    waiter.says("waiting for a free member of `gpu`");
    gates[0].say("go");
    let ended = waiter.end();
    assert_eq!(ended.out, "1\n", "{ended:?}");
    gates[1].say("go");
    assert_eq!([operator, holder].map(|process| process.end().code()), [0, 0]);
}

#[test]
fn a_waiter_gets_the_member_that_becomes_free() {
    hands_over("sqlite:pool.db");
}

#[test]
fn a_route_needs_to_cover_only_the_members() {
    let world = World::new();
    let file =
        "[engines.a]\nurl = 'sqlite:a.db'\n[[routes]]\npattern = 'gpu/*'\nengine = 'a'\nmax_ttl = '4s'\n";
    std::fs::write(world.path("routes"), file).unwrap();
    assert_ends(ran(&world, "--config routes run gpu --one-of 0-99 true"), 0, "");
    let shown = ran(&world, "--config routes run gpu --one-of a,b -c '$LEASEHOLD show gpu'");
    assert!(shown.code() == 0 && shown.out.contains("gpu/a"), "{shown:?}");
    assert_ends(ran(&world, "--config routes route gpu"), 64, "leasehold route gpu/MEMBER");
}

#[test]
fn nested_runs_take_further_members_until_their_ancestors_hold_all() {
    let (world, run) = (World::new(), "run gpu --one-of a,b");
    let nested = |depth| {
        let inner = format!("'{}' {run} ", env!("CARGO_BIN_EXE_leasehold")).repeat(depth);
        ran(&world, &format!("{run} {inner} printenv LEASEHOLD_MEMBER"))
    };
    assert_eq!(nested(1).out, "b\n");
    assert_ends(nested(2), 64, "inside a command that holds it");
}

#[tokio::test]
async fn show_and_unlock_understand_a_pools_name() {
    let world = World::new();
    let mut steps = world.fifo("steps");
    let run = || world.run(&["gpu", "--one-of", "a,b"], "echo > steps; exec sleep 600");
    let _holders = [(); 2].map(|()| (run(), steps.line()));
    let _waiters = [run(), run()];
    let shown = || serde_json::from_str::<serde_json::Value>(&ran(&world, "show gpu --json").out).unwrap();
    until("both waiters are shown", async || shown()["pool_waiting"][1].is_object()).await;
    let text = ran(&world, "show gpu").out;
    assert!(text.contains("gpu/b") && text.matches("waits for any member").count() == 2, "{text}");
    let member = || serde_json::from_str::<serde_json::Value>(&ran(&world, "show gpu/b --json").out).unwrap();
    until("the first waiter is in the members' queues", async || member()["waiting"][0].is_object()).await;
    let listed = ran(&world, "ls").out;
    let ends = |line: &str| {
        (line.split(' ').next().unwrap().to_owned(), line.rsplit(' ').next().unwrap().to_owned())
    };
    let rows: Vec<_> =
        listed.lines().skip(1).map(ends).map(|(name, waiting)| format!("{name} {waiting}")).collect();
    assert!(rows == ["gpu 2", "gpu/a 0", "gpu/b 0"] && listed.contains("2 members in use"), "{listed}");
    assert_ends(ran(&world, "-q unlock gpu --force"), 0, "`leasehold unlock gpu/a`");
    assert_eq!(shown()["members"][0]["holders"][0]["revoked"], false);
    assert_eq!(ran(&world, "show gp").out, "`gp` is free\n");
}

#[test]
fn a_nested_run_that_waits_for_a_further_member_warns() {
    let world = World::new();
    assert_ends(ran(&world, "run gpu/b --at-least 1h true"), 0, "");
    let inner = format!("'{}' -q run gpu --one-of a,b true", env!("CARGO_BIN_EXE_leasehold"));
    world.run(&["gpu", "--one-of", "a,b"], &inner).says("holds `gpu/a`, which deadlocks");
}

#[test]
fn a_member_that_looks_like_a_range_warns_and_keeps_its_name() {
    let world = World::new();
    let run = |list: &str| ran(&world, &format!("run gpu --one-of '{list}' printenv LEASEHOLD_MEMBER"));
    for (list, meant) in [
        ("gpu0-gpu2,spare", "gpu0,gpu1,gpu2"),
        ("gpu-0-1", "gpu-0,gpu-1"),
        ("n[09-10].lan", "n09.lan,n10.lan"),
        ("n[1-2,7]", "n1,n2"),
        ("n[01-20]", r#""$(seq -f 'n%02.0f' 1 20)""#),
        ("{0..3}", "0-3"),
        ("0–3", "0-3"),
        ("0:3", "0-3"),
        ("0;1;2", "0,1,2"),
        ("4", "0-3"),
    ] {
        let ended = run(list);
        assert_eq!(Some(ended.out.trim()), list.split(',').next());
        assert_ends(ended, 0, &format!("`--one-of {meant}`"));
    }
    for list in ["0", "4-4", "eu-1", "rack1-2,rack1-3", "2026-01-02", "ip-10-0-1-5", "web1:80", "[1:2::3]"] {
        let ended = run(list);
        assert!(ended.code() == 0 && !ended.err.contains("warning"), "{list}: {ended:?}");
    }
}

#[test]
fn bad_lists_are_refused() {
    let world = World::new();
    for (list, message) in [
        ("''", "has no members"),
        ("a,,b", "is empty"),
        ("0-3,2", "`2` is listed twice"),
        ("0-1024", "at most 1,024 members"),
        ("0-4000000000", "at most 1,024 members"),
        ("3-0", "lower number first"),
        ("'a b'", "with commas"),
        ("a --permits 2", "cannot be used with"),
        ("a --shared", "cannot be used with"),
        ("a --record", "a job needs a lock of its own"),
    ] {
        assert_ends(ran(&world, &format!("run gpu --one-of {list} true")), 64, message);
    }
}

/// 30 processes share 8 members. Some are killed while they hold one, and some at a fixed time, mostly while they wait.
fn no_member_has_two_holders(url: &str) {
    let world = World::new();
    let log = "echo $LEASEHOLD_MEMBER $LEASEHOLD_TOKEN >> log";
    let caller = |nth: u64| {
        let options =
            ["--engine", url, "--ttl", "6s", "gpu", "--one-of", if nth < 24 { "0-7" } else { "4-7" }];
        let work = format!("for step in 1 2 3 4 5; do {log}; sleep 0.1; done; {log}");
        match nth % 6 {
            0 => assert_eq!(world.run(&options, &format!("{log}; kill -9 0")).end().status.code(), None),
            1 => {
                let _killed = world.run(&options, &work);
                std::thread::sleep(Duration::from_millis(nth * 100));
            }
            _ => assert_ends(world.run(&options, &work).end(), 0, ""),
        }
        assert_ends(world.run(&options, &work).end(), 0, "");
    };
    std::thread::scope(|scope| (0..30).for_each(|nth| drop(scope.spawn(move || caller(nth)))));
    let (log, mut latest) = (world.read("log"), HashMap::new());
    for (member, token) in log.lines().map(|line| line.split_once(' ').unwrap()) {
        let token: u64 = token.parse().unwrap();
        assert!(latest.insert(member, token) <= Some(token), "{token} wrote to {member} after its successor");
    }
    assert_eq!(latest.len(), 8);
}

#[test]
#[ignore = "long: waits for killed holders"]
fn kills_on_redis() {
    no_member_has_two_holders(&Redis::start().unwrap().url());
}

#[test]
#[ignore = "long: waits for killed holders"]
fn kills_on_postgres() {
    no_member_has_two_holders(&Postgres::start().unwrap().url());
}

#[test]
#[ignore = "long: waits for two TTLs"]
fn a_try_takes_over_a_dead_holders_member_on_dynamodb() {
    let (world, server) = (World::new(), DynamoDb::start().unwrap());
    let (url, mut steps) = (server.url(), world.fifo("steps"));
    let run = |script| world.run(&["--engine", &url, "-n", "--ttl", "6s", "gpu", "--one-of", "0,1"], script);
    let [_live, killed] = [(); 2].map(|()| (run("echo > steps; exec sleep 600"), steps.line()));
    drop(killed);
    let tries = (0..BOUND.as_secs()).inspect(|_| std::thread::sleep(Duration::from_secs(1)));
    let ended = tries.map(|_| run("echo $LEASEHOLD_MEMBER").end()).find(|ended| ended.code() != 75).unwrap();
    assert_eq!(ended.out, "1\n", "{ended:?}");
}
