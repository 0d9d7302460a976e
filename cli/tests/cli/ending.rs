//! A command is ended before anybody else can hold its lock, whatever happens to whom.

use std::fs;
use std::os::unix::process::CommandExt;
use std::process::Command;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::support::{Running, World};

/// The shortest TTL for a grace of one second.
const SHORT: [&str; 4] = ["--ttl", "4s", "--grace", "1s"];

/// What a command does that never ends.
const FOR_EVER: &str = "while :; do sleep 0.1; done";

/// A command that takes a kernel lock, which whatever it starts inherits, and starts a daemon that nobody
/// would think of: another session, an orphan, deaf to signals. Then it does what `then` says.
fn with_a_deaf_daemon(then: &str) -> String {
    format!(
        "exec 9> held; flock 9
        setsid sh -c 'trap \"\" TERM HUP INT; (echo there > steps; {FOR_EVER}) &' & wait
        {then}"
    )
}

/// A command that says whether anything of the one before is left.
const LOOK_AROUND: &str =
    "exec 8> held; if flock -n 8; then echo alone > steps; else echo together > steps; fi";

#[test]
fn kill_9_of_leasehold_ends_the_whole_tree() {
    let world = World::new();
    let mut steps = world.fifo("steps");
    // An hour: nobody can have waited for the TTL.
    let script = with_a_deaf_daemon(&format!("echo in > steps; {FOR_EVER}"));
    let running = world.run(&["--ttl", "1h", "demo"], &script);
    assert_eq!(steps.two(), ["in", "there"]);
    let next = world.run(&["demo"], LOOK_AROUND);
    running.signal(Signal::SIGKILL);
    assert_eq!(steps.line(), "alone");
    assert_eq!(next.end().code(), 0);
}

#[test]
fn kill_9_of_the_guardian_ends_the_whole_tree() {
    let world = World::new();
    let (mut steps, gate) = (world.fifo("steps"), world.fifo("gate"));
    // The command's parent is the guardian.
    let script = with_a_deaf_daemon(&format!("read go < gate; kill -9 $PPID; {FOR_EVER}"));
    let running = world.run(&["demo"], &script);
    assert_eq!(steps.line(), "there");
    gate.say("go");
    let ended = running.end();
    world.redacted().bind(|| insta::assert_snapshot!(ended.all()));
    let next = world.run(&["--no-wait", "demo"], LOOK_AROUND);
    assert_eq!(steps.line(), "alone");
    assert_eq!(next.end().code(), 0);
}

/// Replaces a shell that runs `prelude` first with `leasehold`.
fn exec_after(world: &World, prelude: &str, arguments: &[&str]) -> Running {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("{prelude}\nexec \"$@\""), "-", env!("CARGO_BIN_EXE_leasehold")]);
    world.at_home(shell.args(arguments).process_group(0));
    Running::start(shell)
}

#[test]
fn processes_that_the_command_did_not_start_are_neither_killed_nor_awaited() {
    // The guardian is dead, or is stopped until `--at-most` is over.
    for (signal, at_most, code) in [("KILL", "1h", 70), ("STOP", "3s", 76)] {
        let world = World::new();
        let (mut steps, ask) = (world.fifo("steps"), world.fifo("ask"));
        let (gate, go) = (world.fifo("gate"), world.fifo("go"));
        // A line passes through a grandchild, a child, and an orphan that `leasehold` adopts. They end when the test closes `ask`.
        let prelude = "mkfifo one two
            (exec 2> /dev/null; cat < ask > one & exec cat < one > two) &
            (exec 2> /dev/null; cat < two > steps & read go < gate) &
            read go < go";
        let script = with_a_deaf_daemon(&format!("read go < go; kill -{signal} $PPID; {FOR_EVER}"));
        let running = exec_after(&world, prelude, &["run", "--at-most", at_most, "demo", "-c", &script]);
        ask.say("ready");
        assert_eq!(steps.line(), "ready");
        go.say("go");
        assert_eq!(steps.line(), "there");
        gate.say("go");
        go.say("go");
        assert_eq!(running.end().code(), code);
        ask.say("alive");
        assert_eq!(steps.line(), "alive");
        assert_eq!(world.run(&["demo"], LOOK_AROUND).end().code(), 0);
        assert_eq!(steps.line(), "alone");
    }
}

#[test]
fn kill_on_loss_skips_the_grace_period() {
    let world = World::new();
    let mut steps = world.fifo("steps");
    let script = with_a_deaf_daemon(&format!("trap 'touch term' TERM; echo in > steps; {FOR_EVER}"));
    let running = world.run(&["--kill-on-loss", "--ttl", "6s", "demo"], &script);
    assert_eq!(steps.two(), ["in", "there"]);
    assert_eq!(world.ran(&["unlock", "--force", "demo"]).code(), 0);
    let ended = running.end();
    assert!(ended.code() == 76 && ended.err.contains("was lost and the command was killed: "), "{ended:?}");
    assert!(!world.path("term").exists());
    assert_eq!(world.run(&["demo"], LOOK_AROUND).end().code(), 0);
    assert_eq!(steps.line(), "alone");
}

/// What a command does that needs four seconds to stop. With a TTL of 12 s, its grace period is five.
const SLOW_TO_STOP: &str =
    "trap 'trap \"\" TERM; sleep 4; touch clean; exit' TERM; echo in > steps; while :; do sleep 0.1; done";

#[test]
#[ignore = "needs postgres"]
fn the_end_of_a_postgres_session_leaves_no_grace_period() {
    for subcommand in [&["run", "demo"][..], &["elect", "demo", "--address", "a"]] {
        let (world, server) = (World::new(), leasehold_testkit::postgres::Postgres::start().unwrap());
        let (mut steps, url) =
            (world.fifo("steps"), server.url().replacen("postgres:", "postgres+advisory:", 1));
        let script = format!("trap '' TERM; echo in > steps; {FOR_EVER}");
        let mut running = Running::start(world.leasehold(
            &[subcommand, &["--ttl", "1h", "--grace", "10m"], &["--engine", &url, "-c", &script]].concat(),
        ));
        assert_eq!(steps.line(), "in");
        drop(server);
        running.says("`demo` was lost and the command was stopped");
    }
}

#[test]
#[ignore = "long: over 10 s"]
fn a_removed_claim_leaves_no_grace_period_even_after_a_revocation() {
    for is_revoked_first in [false, true] {
        let world = World::new();
        let mut steps = world.fifo("steps");
        let script = with_a_deaf_daemon(SLOW_TO_STOP);
        let mut running = world.run(&["--ttl", "12s", "demo"], &script);
        assert_eq!(steps.two(), ["in", "there"]);
        if is_revoked_first {
            assert_eq!(world.ran(&["unlock", "demo"]).code(), 0);
            running.says("sending SIGTERM");
        }
        assert_eq!(world.ran(&["unlock", "--force", "demo"]).code(), 0);
        assert_eq!(running.end().code(), 76);
        assert!(!world.path("clean").exists());
        assert_eq!(world.run(&["demo"], LOOK_AROUND).end().code(), 0);
        assert_eq!(steps.line(), "alone");
    }
}

#[test]
fn a_revoked_holder_may_use_its_whole_grace_period() {
    let world = World::new();
    let mut steps = world.fifo("steps");
    let running = world.run(&["--ttl", "12s", "demo"], SLOW_TO_STOP);
    assert_eq!(steps.line(), "in");
    assert_eq!(world.ran(&["unlock", "demo"]).code(), 0);
    assert_eq!(running.end().code(), 76);
    assert!(world.path("clean").exists());
}

#[test]
fn a_successor_with_the_same_owner_label_does_not_hide_a_loss() {
    let world = World::new();
    let (mut steps, gate) = (world.fifo("steps"), world.fifo("gate"));
    let running = world.run(&["--ttl", "1h", "demo"], "echo in > steps; read go < gate");
    assert_eq!(steps.line(), "in");
    // Makes the claim that of a successor whose label is the same.
    let database = rusqlite::Connection::open(world.path("locks.db")).unwrap();
    let replace = "UPDATE claim SET id = randomblob(16), token = token + 1";
    assert_eq!(database.execute(replace, []).unwrap(), 1);
    gate.say("go");
    let ended = running.end();
    assert!(ended.code() == 76 && ended.err.contains("removed before its lease ended"), "{ended:?}");
}

#[test]
fn a_command_that_outlives_both_keeps_the_next_out() {
    let world = World::new();
    let (mut steps, gate) = (world.fifo("steps"), world.fifo("gate"));
    let script = with_a_deaf_daemon("echo $PPID > steps; read go < gate; touch over");
    let script = script.replace(FOR_EVER, "until [ -e over ]; do sleep 0.1; done");
    let running = world.run(&["--ttl", "1h", "demo"], &script);
    let [guardian, _there] = steps.two();
    // Stopped first, so that it cannot do the guardian's work.
    running.signal(Signal::SIGSTOP);
    kill(Pid::from_raw(guardian.parse().unwrap()), Signal::SIGKILL).unwrap();
    running.signal(Signal::SIGKILL);
    let mut next = world.run(&["demo"], LOOK_AROUND);
    next.says("waiting for `demo`, held by ");
    gate.say("go");
    assert_eq!(steps.line(), "alone");
    assert_eq!(next.end().code(), 0);
}

#[test]
fn a_stopped_leasehold_loses_the_command_then_the_lock() {
    let world = World::new();
    let mut steps = world.fifo("steps");
    let script = with_a_deaf_daemon(&format!("trap 'echo term > steps' TERM; echo in > steps; {FOR_EVER}"));
    let running = world.run(&[&SHORT[..], &["demo"]].concat(), &script);
    assert_eq!(steps.two(), ["in", "there"]);
    running.signal(Signal::SIGSTOP);
    let next = world.run(&["demo"], LOOK_AROUND);
    assert_eq!(
        [steps.line(), steps.line()],
        ["term", "alone"],
        "it is asked, then killed, then the next begins"
    );
    assert_eq!(next.end().code(), 0);
    running.signal(Signal::SIGCONT);
    let ended = running.end();
    world.redacted().bind(|| insta::assert_snapshot!(ended.all()));
}

#[test]
#[ignore = "long: over 10 s"]
fn a_stopped_guardian_is_replaced() {
    // Where the lock is renewed for ever, too: for so long that a machine which stands still for a moment does not lose it.
    for (options, code) in [(&["--ttl", "4s", "--at-most", "3s"][..], 76), (&["--ttl", "12s"], 70)] {
        let world = World::new();
        let mut steps = world.fifo("steps");
        let script = with_a_deaf_daemon(&format!("trap '' TERM; kill -STOP $PPID; {FOR_EVER}"));
        let running = world.run(&[options, &["--grace", "1s", "demo"]].concat(), &script);
        assert_eq!(steps.line(), "there");
        let next = world.run(&["demo"], LOOK_AROUND);
        assert_eq!(steps.line(), "alone");
        assert_eq!(next.end().code(), 0);
        let ended = running.end();
        assert_eq!(ended.code(), code, "{ended:?}");
    }
}

#[test]
fn at_most_ends_the_command() {
    let world = World::new();
    let mut steps = world.fifo("steps");
    let script = "exec 2>/dev/null; trap 'echo term > steps; exit 5' TERM; while :; do sleep 0.1; done";
    let running = world.run(&[&SHORT[..], &["--at-most", "3s", "demo"]].concat(), script);
    assert_eq!(steps.line(), "term");
    let ended = running.end();
    world.redacted().bind(|| insta::assert_snapshot!(ended.all()));
}

#[test]
fn what_a_command_leaves_behind_ends_before_the_lock_is_free() {
    let world = World::new();
    let (mut steps, gate) = (world.fifo("steps"), world.fifo("gate"));
    let script = with_a_deaf_daemon("read go < gate; exit 3");
    let running = world.run(&["--stop-leftovers", "--grace", "1500ms", "demo"], &script);
    assert_eq!(steps.line(), "there");
    let mut next = world.run(&["demo"], LOOK_AROUND);
    next.says("waiting for");
    gate.say("go");
    assert_eq!(steps.line(), "alone");
    let ended = running.end();
    world.redacted().bind(|| insta::assert_snapshot!(ended.all()));
    assert_eq!(next.end().code(), 0);
}

#[test]
fn a_hand_over_lasts_as_long_as_any_hold() {
    // What is left of a waiting claim's life is less than the grace: the command must not be ended for that.
    let world = World::new();
    let (mut steps, gate) = (world.fifo("steps"), world.fifo("gate"));
    let first = world.run(&["demo"], "echo first > steps; read go < gate");
    assert_eq!(steps.line(), "first");
    let script = "trap 'echo ended > steps' TERM; echo second > steps; read go < gate; echo went on > steps";
    let mut second = world.run(&["--grace", "10s", "--ttl", "1m", "demo"], script);
    second.says("waiting for");
    gate.say("go");
    assert_eq!(steps.line(), "second");
    gate.say("go");
    assert_eq!(steps.line(), "went on");
    assert_eq!((first.end().code(), second.end().code()), (0, 0));
}

#[test]
fn a_revoked_holder_has_its_grace_before_the_next_begins() {
    let world = World::new();
    let mut steps = world.fifo("steps");
    let script = with_a_deaf_daemon(&format!("trap 'echo term > steps' TERM; echo in > steps; {FOR_EVER}"));
    let running = world.run(&[&SHORT[..], &["demo"]].concat(), &script);
    assert_eq!(steps.two(), ["in", "there"]);
    let next = world.run(&["demo"], LOOK_AROUND);
    let unlocked = world.ran(&["unlock", "demo"]);
    assert_eq!(unlocked.code(), 0, "{unlocked:?}");
    assert_eq!([steps.line(), steps.line()], ["term", "alone"]);
    let ended = running.end();
    world.redacted().bind(|| insta::assert_snapshot!(ended.all()));
    assert_eq!(next.end().code(), 0);
}

#[test]
fn force_hands_over_at_once_and_says_what_that_means() {
    let world = World::new();
    let (mut steps, gate) = (world.fifo("steps"), world.fifo("gate"));
    let running = world.run(&["--ttl", "1h", "demo"], "echo $LEASEHOLD_TOKEN > steps; read go < gate");
    let token: u64 = steps.line().parse().unwrap();
    let unlocked = world.ran(&["unlock", "--force", "--json", "demo"]);
    let said: serde_json::Value = serde_json::from_str(&unlocked.out).unwrap();
    assert_eq!(said["ended"][0]["token"], token);
    assert_eq!(said["ended"][0]["raise_to"], token + 1);
    let believes = said["ended"][0]["believes_ms"].as_u64().unwrap();
    assert!((1..=3_600_000).contains(&believes), "{believes}");
    world.redacted().bind(|| insta::assert_snapshot!(unlocked.out));
    let next = world.ran(&["run", "--no-wait", "demo", "--", "sh", "-c", "echo $LEASEHOLD_TOKEN"]);
    assert!(next.out.trim().parse::<u64>().unwrap() > token, "{next:?}");
    // Its next renewal is far away.
    gate.say("go");
    let ended = running.end();
    assert_eq!(ended.code(), 76);
    assert!(ended.err.starts_with("error: `demo` was lost before the command exited: "), "{ended:?}");
}

#[test]
fn who_is_done_before_a_revoked_lock_is_over_has_lost_nothing() {
    let world = World::new();
    let (mut steps, gate) = (world.fifo("steps"), world.fifo("gate"));
    let running = world.run(&["--ttl", "1h", "demo"], "echo in > steps; read go < gate");
    assert_eq!(steps.line(), "in");
    assert_eq!(world.ran(&["unlock", "demo"]).code(), 0);
    gate.say("go");
    let ended = running.end();
    assert_eq!((ended.code(), ended.err.as_str()), (0, ""));
}

#[test]
fn unlock_of_a_free_lock_is_no_error() {
    let world = World::new();
    let said = world.ran(&["unlock", "demo"]).all();
    let forced = world.ran(&["unlock", "demo", "--force", "--json"]).all();
    world.redacted().bind(|| insta::assert_snapshot!(format!("{said}{forced}")));
}

#[test]
fn a_logger_gets_a_moment_to_finish() {
    let world = World::new();
    // The logger sees the end of its input only when the command has exited. A stalled machine may still make it too late.
    let script =
        "mkfifo lines; (lines=$(cat lines); sleep 0.1; echo $lines > log) & echo the reason > lines; exit 3";
    let ended = world.run(&["demo"], script).end();
    let outcome = (world.read("log") == "the reason\n", ended.err.contains("left processes running"));
    assert!(outcome.0 || outcome.1, "the line was lost without a word: {ended:?}");
    assert_eq!(ended.code(), 3);
}

#[test]
#[ignore = "needs redis"]
fn a_lost_lock_is_reported_with_the_engines_error() {
    let (world, server) = (World::new(), leasehold_testkit::redis::Redis::start().unwrap());
    let (mut steps, url, address) = (world.fifo("steps"), server.url(), server.addr().to_string());
    let script = format!("echo in > steps; {FOR_EVER}");
    let running = world.run(&["--engine", &url, "--ttl", "6s", "--grace", "100ms", "demo"], &script);
    assert_eq!(steps.line(), "in");
    drop(server);
    let ended = running.end();
    let error = ended.err.lines().find(|line| line.starts_with("error: `demo` was lost"));
    assert!(ended.code() == 76 && error.is_some_and(|line| line.contains(&address)), "{ended:?}");
}

#[test]
#[ignore = "long: needs user namespaces"]
fn a_full_disk_is_named_on_sqlite() {
    for fill in ["cat /dev/zero > disk/fill", "for i in $(seq 30); do touch disk/$i; done"] {
        let world = World::new();
        let script = format!(
            "mkdir disk; mount -t tmpfs -o size=1m,nr_inodes=30 none disk; export LEASEHOLD_ENGINE=sqlite:disk/locks.db
            \"$0\" run job true || exit; {fill} 2> /dev/null; \"$0\" doctor; exec \"$0\" run -n job true"
        );
        let mut unshare = Command::new("unshare");
        world.at_home(unshare.args(["-Urm", "sh", "-c", &script, env!("CARGO_BIN_EXE_leasehold")]));
        let ended = Running::start(unshare).end();
        let is_named = |text: &String| text.contains("the disk of the database is full");
        assert!(ended.code() == 69 && is_named(&ended.out) && is_named(&ended.err), "{ended:?}");
    }
}

#[test]
#[ignore = "long: needs user namespaces"]
fn as_process_1_it_reaps_orphans_and_passes_on_signals_and_the_exit_code() {
    let world = World::new();
    let (mut steps, gate) = (world.fifo("steps"), world.fifo("gate"));
    let script = format!(
        "trap 'exit 7' TERM; echo in > steps; read orphan < gate
        while [ -e /proc/$orphan ]; do sleep 0.05; done; echo reaped > steps; {FOR_EVER}"
    );
    let mut unshare = Command::new("unshare");
    unshare.args(["-Urpf", "--mount-proc", "--kill-child", env!("CARGO_BIN_EXE_leasehold")]);
    world.at_home(unshare.args(["run", "demo", "--", "sh", "-c", &script]));
    let running = Running::start(unshare);
    assert_eq!(steps.line(), "in");
    let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", running.pid())).unwrap();
    let init = children.trim();
    // As `docker exec` does.
    let mut exec = Command::new("nsenter");
    exec.args(["-t", init, "-U", "-p", "--preserve-credentials", "sh", "-c", "sleep 0.1 & echo $!"]);
    let orphan = String::from_utf8(exec.output().unwrap().stdout).unwrap();
    gate.say(&orphan.trim().parse::<u32>().unwrap().to_string());
    assert_eq!(steps.line(), "reaped");
    kill(Pid::from_raw(init.parse().unwrap()), Signal::SIGTERM).unwrap();
    assert_eq!(running.end().code(), 7);
}
