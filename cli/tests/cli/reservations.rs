//! `reserve`, `extend`, `release`, and runs under a reservation.

use std::fs::File;
use std::process::Stdio;

use leasehold::Clock;
use leasehold::clock::BootClock;
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::jobs::{assert_ends, ran};
use crate::support::{Ended, Running, World};

fn succeeds(world: &World, line: &str) -> String {
    let ended = ran(world, line);
    assert_eq!(ended.code(), 0, "{line}: {ended:?}");
    ended.out.trim_end().to_owned()
}

fn is_free(world: &World) -> bool {
    ran(world, "run -n staging true").code() == 0
}

fn json(world: &World, line: &str) -> Value {
    serde_json::from_str(&succeeds(world, &format!("{line} --json"))).unwrap()
}

#[test]
fn a_reservation_spans_several_commands() {
    let world = World::new();
    let token = succeeds(&world, "reserve staging --for 30m --wait 10m --owner ci --payload 'customer demo'");
    for line in ["run -n staging true", "run -n --shared staging true", "reserve -n staging --for 1m"] {
        let busy = ran(&world, line);
        assert!(busy.err.contains("\"customer demo\""), "{busy:?}");
        assert_ends(busy, 75, "held by ci (reserved until ");
    }
    assert_eq!(succeeds(&world, &format!("run staging --token {token} -c 'echo $LEASEHOLD_TOKEN'")), token);
    assert_eq!(ran(&world, &format!("run staging --token {token} false")).code(), 1);
    let until =
        |span| json(&world, &format!("extend staging --token {token} --for {span}"))["until"].to_string();
    let [first, longer, shorter] = ["1s", "2h", "1s"].map(until);
    assert!(first < longer && first < shorter, "{first} {longer} {shorter}");
    assert!(!is_free(&world));
    assert_eq!(succeeds(&world, &format!("release staging --token '{token}\r'")), "");
    assert!(is_free(&world));
    for rest in ["release staging", "extend staging --for 1h", "run staging -c 'echo > ran'"] {
        assert_ends(ran(&world, &format!("{rest} --token {token}")), 76, "has expired or was ended");
    }
    assert!(is_free(&world) && !world.path("ran").exists());
}

#[test]
fn a_reservation_waits_in_the_queue_and_a_cancelled_one_leaves_it() {
    let world = World::new();
    let first = succeeds(&world, "reserve staging --for 1h --owner first");
    let wait = || {
        let mut waiter = Running::start(world.leasehold(&["reserve", "staging", "--for", "1h"]));
        waiter.says("held by first (reserved until");
        waiter
    };
    let (cancelled, second) = (wait(), wait());
    cancelled.signal(Signal::SIGTERM);
    let cancelled = cancelled.end();
    assert_eq!((cancelled.code(), &*cancelled.out), (143, ""));
    succeeds(&world, &format!("release staging --token {first}"));
    let second = second.end().out;
    assert!(second.trim().parse::<u64>().unwrap() > first.parse().unwrap());
    succeeds(&world, &format!("release staging --token {second}"));
    assert!(is_free(&world));
}

#[test]
fn a_token_that_cannot_be_printed_leaves_no_reservation() {
    let world = World::new();
    let closed = std::io::pipe().unwrap().1;
    for stdout in [Stdio::from(File::create("/dev/full").unwrap()), closed.into()] {
        let output = world.leasehold(&["reserve", "staging", "--for", "1h"]).stdout(stdout).output().unwrap();
        assert_eq!(output.status.code(), Some(73), "{output:?}");
        assert!(is_free(&world));
    }
}

#[test]
fn runs_under_one_reservation_exclude_each_other() {
    let world = World::new();
    let (mut steps, gate) = (world.fifo("steps"), world.fifo("gate"));
    let token = succeeds(&world, "reserve staging --for 1h");
    let first =
        world.run(&["staging", "--token", &token], "echo in > steps; read go < gate; echo done > first");
    assert_eq!(steps.line(), "in");
    assert_ends(
        ran(&world, &format!("run -n staging --token {token} true")),
        75,
        "another command runs under",
    );
    let mut second = world.run(&["staging", "--token", &token], "cat first");
    second.says("waiting for another command");
    gate.say("go");
    assert_eq!((first.end().code(), &*second.end().out), (0, "done\n"));
}

#[test]
fn the_lock_stays_taken_until_the_command_of_an_ended_reservation_has_stopped() {
    let world = World::new();
    let (mut steps, gate) = (world.fifo("steps"), world.fifo("gate"));
    let token = succeeds(&world, "reserve staging --for 1h");
    let script = "trap 'echo stopping > steps; read go < gate; exit' TERM; echo in > steps; while :; do sleep 0.02; done";
    let run = world.run(&["staging", "--token", &token, "--ttl", "15s"], script);
    assert_eq!(steps.line(), "in");
    let release = Running::start(world.leasehold(&["release", "staging", "--token", &token]));
    assert_eq!(steps.line(), "stopping");
    assert!(!is_free(&world));
    gate.say("go");
    assert_ends(run.end(), 76, "its reservation was ended");
    assert_eq!(release.end().code(), 0);
    assert!(is_free(&world));
}

#[test]
fn an_owner_id_does_all_that_a_token_does() {
    let world = World::new();
    for (name, share) in [("staging", ""), ("seats", "--permits 2/5"), ("gpu", "--one-of a,b")] {
        let reserve = format!("reserve {name} {share} --owner-id 'job 7' --for 2w --json");
        let racers = [(); 4].map(|()| world.run(&["--shared", "race"], &format!("$LH {reserve}")));
        let tokens =
            racers.map(|racer| serde_json::from_str::<Value>(&racer.end().out).unwrap()["token"].to_string());
        assert!(tokens.iter().all(|token| *token == tokens[0]), "{name}: {tokens:?}");
        assert!(ran(&world, &reserve).err.contains("is reserved until"));
        let line = |words: &str, id: &str| format!("{words} --owner-id '{id}'");
        let (run, extend) =
            (format!("run {name} -c 'echo $LEASEHOLD_TOKEN'"), format!("extend {name} --for 1h"));
        for words in [run.as_str(), &extend, &format!("release {name}")] {
            assert_ends(ran(&world, &line(words, "job 8")), 76, "has expired or was ended");
        }
        assert_eq!(succeeds(&world, &line(&run, "job 7")), tokens[0]);
        succeeds(&world, &line(&extend, "job 7"));
        succeeds(&world, &line(&format!("release {name}"), "job 7"));
    }
    assert_eq!(json(&world, "ls"), Value::Array(Vec::new()));
}

#[test]
fn the_id_of_a_lock_under_a_name_is_not_found_through_that_name() {
    let world = World::new();
    succeeds(&world, "reserve deploy/migrate --owner-id 7 --for 1h");
    assert_eq!(ran(&world, "release deploy --owner-id 7").code(), 76);
    succeeds(&world, "release deploy/migrate --owner-id 7");
}

#[test]
fn a_run_inside_works_under_the_reservation_and_a_third_level_fails() {
    let world = World::new();
    let token = succeeds(&world, "reserve staging --owner-id 7 --for 1h");
    let inside = |script: &str| world.run(&["staging", "--owner-id", "7"], script).end();
    for inner in [&format!("--token {token}"), "--owner-id 7", "--shared", ""] {
        let nested = inside(&format!("$LH run staging {inner} -c 'echo $LEASEHOLD_TOKEN'"));
        assert_eq!((nested.code(), nested.out.trim()), (0, &*token), "{nested:?}");
        let third = inside(&format!("$LH run staging -- $LH run staging {inner} true"));
        assert_ends(third, 64, "this runs inside a command that holds it");
    }
    let turns = inside("for n in 1 2 3; do $LH run staging -c 'echo in; sleep 0.1; echo out' & done; wait");
    assert_eq!(turns.out, "in\nout\n".repeat(3), "{turns:?}");
    assert_eq!(inside("$LH reserve staging --owner-id 7 --for 2h").out.trim(), token);
    assert_ends(inside("$LH release staging --owner-id 7"), 64, "release the reservation after it");
    succeeds(&world, "release staging --owner-id 7");
}

#[test]
fn a_run_of_a_pool_inside_takes_a_further_member() {
    let world = World::new();
    succeeds(&world, "reserve gpu --one-of a --owner-id 7 --for 1h");
    let nested =
        world.run(&["gpu", "--owner-id", "7"], "$LH run gpu --one-of a,b -c 'echo $LEASEHOLD_MEMBER'").end();
    assert_eq!((nested.code(), &*nested.out), (0, "b\n"), "{nested:?}");
}

#[test]
#[cfg(target_os = "linux")]
fn an_inner_run_that_has_detached_is_awaited_and_ends_with_the_outer_one() {
    for end in [None, Some(Signal::SIGTERM), Some(Signal::SIGKILL), Some(Signal::SIGSTOP)] {
        let world = World::new();
        let gate = world.fifo("gate");
        succeeds(&world, "reserve staging --owner-id 7 --for 1h");
        let inner = "setsid -f $LH run staging -c 'echo $$ > began; read go < gate' >/dev/null 2>&1";
        let script = format!("{inner}; until [ -s began ]; do sleep 0.02; done");
        let mut outer = world.run(&["staging", "--owner-id", "7", "--ttl", "15s", "--close"], &script);
        outer.says("waiting for the runs that it has started");
        assert_eq!(ran(&world, "run -n staging --owner-id 7 true").code(), 75);
        match end {
            Some(signal) => outer.signal(signal),
            None => gate.say("go"),
        }
        let next = world.run(&["staging", "--owner-id", "7"], "! kill -0 $(cat began)").end();
        assert_eq!(next.code(), 0, "{end:?}: {next:?}");
        if end.is_none() {
            assert_eq!(outer.end().code(), 0);
        }
    }
}

#[test]
#[cfg(target_os = "linux")]
fn a_daemon_that_is_no_inner_run_is_not_awaited() {
    let world = World::new();
    let (mut steps, gate) = (world.fifo("steps"), world.fifo("gate"));
    succeeds(&world, "reserve staging --owner-id 7 --for 1h");
    let daemon = "setsid -f sh -c 'read go < gate; echo alive > steps' >/dev/null 2>&1";
    assert_eq!(world.run(&["staging", "--owner-id", "7"], daemon).end().code(), 0);
    gate.say("go");
    assert_eq!(steps.line(), "alive");
}

#[test]
fn listings_and_unlock_tell_whether_a_reservation_is_in_use() {
    let world = World::new();
    let mut steps = world.fifo("steps");
    let idle = succeeds(&world, "reserve seats --permits 1/3 --owner-id 7 --for 1h");
    assert!(succeeds(&world, "ls").contains(", idle"));
    succeeds(&world, "reserve seats --permits 1/3 --owner-id 8 --for 1h");
    let run = world.run(&["seats", "--owner-id", "8", "--ttl", "15s"], "echo in > steps; exec sleep 600");
    assert_eq!(steps.line(), "in");
    let [shown, listed] =
        [json(&world, "show seats"), json(&world, "ls")[0].take()].map(|lock| lock["reservations"].clone());
    for reservations in [&shown, &listed] {
        assert_eq!([&reservations[0]["state"], &reservations[1]["state"]], ["idle", "in-use"]);
    }
    let worker = shown[1]["worker"].as_str().unwrap();
    assert!(succeeds(&world, "show seats").contains(&format!("in use by {worker}")));
    assert_ends(ran(&world, "unlock seats"), 64, "has 2 reservations");
    assert!(!succeeds(&world, &format!("unlock seats --token {idle}")).contains("stopped"));
    succeeds(&world, "reserve seats --permits 1/3 --for 1h");
    assert!(succeeds(&world, "unlock seats --all").contains(&format!("stopped the command of {worker}")));
    assert_eq!(run.end().code(), 76);
}

#[test]
fn unlock_ends_a_reservation() {
    let world = World::new();
    for (option, words) in [("", "ended the reservation of `staging`"), ("--force", "took `staging`")] {
        succeeds(&world, "reserve staging --for 1h");
        assert!(succeeds(&world, &format!("unlock staging {option}")).contains(words));
        assert!(is_free(&world));
    }
}

#[test]
fn permits_and_members_can_be_reserved() {
    let world = World::new();
    let permit = succeeds(&world, "reserve seats --permits 1/3 --for 1h");
    let other = succeeds(&world, "reserve seats --permits 1/3 --for 1h");
    for inner in [format!("--token {other}"), "--permits 1/3".into()] {
        assert_eq!(
            world.run(&["seats", "--token", &permit], &format!("$LH run seats {inner} true")).end().code(),
            0
        );
    }
    assert_eq!(ran(&world, "reserve -n seats --permits 2/3 --for 1h").code(), 75);

    let printed = succeeds(&world, "reserve gpu --one-of a,b --for 1h");
    let (member, token) = printed.split_once(' ').unwrap();
    let next = json(&world, "reserve gpu --one-of a,b --for 1h");
    assert_eq!((member, &next["member"], &next["name"]), ("a", &"b".into(), &"gpu/b".into()));
    assert_ends(ran(&world, "reserve -n gpu --one-of a,b --for 1h"), 75, "every member");
    assert_ends(ran(&world, &format!("release gpu --token {token}")), 64, "belongs to `gpu/a`");
    succeeds(&world, &format!("release gpu/a --token {token}"));
}

#[test]
fn until_is_in_the_hosts_zone_unless_it_names_one() {
    let world = World::new();
    let day = (jiff::Timestamp::from_microsecond(BootClock.wall_micros().cast_signed()).unwrap()
        + jiff::SignedDuration::from_hours(48))
    .strftime("%F")
    .to_string();
    let mut command = world.leasehold(&["reserve", "staging", "--json", "--until", &format!("{day} 17:00")]);
    command.env("TZ", "JST-9");
    let reserved: Value = serde_json::from_str(&Running::start(command).end().out).unwrap();
    assert_eq!(reserved["until"], format!("{day}T08:00:00Z"));
    for (name, zone) in [
        ("a", "[Asia/Tokyo]"),
        ("b", "+09:00[Asia/Tokyo]"),
        ("c", "+09:00"),
        ("d", "+09:00[!Asia/Tokyo]"),
        ("e", "+09:00[+09:00]"),
    ] {
        assert_eq!(
            json(&world, &format!("reserve {name} --until '{day} 17:00{zone}'"))["until"],
            reserved["until"]
        );
    }
    assert!(json(&world, "show staging")["holders"][0]["ttl_left_ms"].as_u64() > Some(24 * 3_600_000));
}

#[test]
fn bad_input_is_refused_before_anything_is_reserved() {
    let world = World::new();
    for (line, words) in [
        ("reserve staging", "--for"),
        ("reserve staging --for 0", "use more than 0s"),
        ("reserve staging --for 32d", "use at most"),
        ("reserve staging --until 2999-01-01", "use at most"),
        ("reserve staging --until 0:00", "has passed"),
        ("reserve staging --until teatime", "expected a time such as 17:00"),
        ("reserve staging --until '17:00[Mars/Olympus]'", "the zone `Mars/Olympus` is unknown"),
        ("reserve staging --until '2999-01-01 17:00+01:00[Asia/Tokyo]'", "expected a time"),
        ("reserve staging --for 1h --owner-id ''", "the id is empty"),
        ("release staging --owner-id 7 --token 1", "cannot be used with"),
        ("release staging --token ''", "the token is empty"),
        ("extend staging --for 1h --token ''", "the token is empty"),
        ("run staging --token '' true", "the token is empty"),
        ("release staging --token 'a 12'", "without a pool's member"),
        ("run staging --token 1 --once-per 1d true", "a job needs a lock of its own"),
    ] {
        assert_ends(ran(&world, line), 64, words);
    }
    let unnamed = |line: &str| -> Ended {
        let mut command = world.leasehold(&line.split(' ').collect::<Vec<_>>());
        command.env_remove("LEASEHOLD_ENGINE");
        Running::start(command).end()
    };
    for line in
        ["reserve m --for 1h", "extend m --for 1h --token 1", "release m --token 1", "run m --token 1 true"]
    {
        assert_ends(unnamed(line), 64, "a reservation needs a named engine");
    }
    assert!(is_free(&world));
    succeeds(&world, "reserve staging --for 31d");
}

#[test]
fn a_busy_message_explains_a_minimum_hold() {
    let world = World::new();
    succeeds(&world, "run staging --at-least 5h --payload 'customer demo' true");
    let busy = ran(&world, "run -n staging true");
    assert!(busy.err.contains("\"customer demo\""), "{busy:?}");
    assert_ends(busy, 75, "(minimum hold until ");
}
