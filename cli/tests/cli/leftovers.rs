//! Processes that outlive the command of `run`.

use std::os::unix::process::CommandExt;
use std::process::Command;

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

use crate::jobs::{assert_ends, ran};
use crate::support::{Fifo, Running, World};

const WAITING: &str = "pass `--close`; to stop them, pass `--stop-leftovers`";

/// Starts work that never ends by itself.
const WORK: &str = "head -n 1 gate & echo $! > work";

/// Starts a daemon that answers a line on `ask` with `alive`, and waits until it has detached.
const DAEMON: &str = "mkfifo up
    setsid sh -c 'exec 3< ask; echo $$ > daemon; echo > up; read line <&3 && echo alive > steps' > /dev/null 2>&1 &
    read line < up";

struct Scene {
    steps: Fifo,
    gate: Fifo,
    ask: Fifo,
    world: World,
}

impl Scene {
    fn new() -> Self {
        let world = World::new();
        Self { steps: world.fifo("steps"), gate: world.fifo("gate"), ask: world.fifo("ask"), world }
    }

    /// Runs `script` after [`DAEMON`].
    fn run(&self, options: &str, script: &str) -> Running {
        self.world.run(&options.split(' ').collect::<Vec<_>>(), &format!("{DAEMON}\n{script}"))
    }

    fn assert_daemon_runs(&mut self) {
        assert!(!self.is_gone("daemon"));
        self.ask.say("there?");
        assert_eq!(self.steps.line(), "alive");
    }

    /// The process whose id a script has written to this file.
    fn pid(&self, file: &str) -> Pid {
        Pid::from_raw(self.world.read(file).trim().parse().unwrap())
    }

    fn is_gone(&self, file: &str) -> bool {
        kill(self.pid(file), None).is_err()
    }

    fn is_free(&self) -> bool {
        self.world.ran(&["run", "-n", "demo", "true"]).code() == 0
    }
}

#[test]
fn a_daemon_keeps_running_and_does_not_keep_the_lock() {
    for code in [0, 3] {
        let mut scene = Scene::new();
        let ended = scene.run("demo", &format!("exit {code}")).end();
        assert_eq!((ended.code(), &*ended.err), (code, ""));
        assert!(scene.is_free());
        scene.assert_daemon_runs();
    }
}

#[test]
fn background_work_is_named_and_finishes_under_the_lock() {
    let mut scene = Scene::new();
    let mut running = scene.run("-q --once-for k demo", "head -n 1 gate > done & echo $! > work");
    let said = running.says(WAITING);
    assert!(said.contains(&format!("left process {} (`", scene.pid("work"))), "{said}");
    assert!(!scene.is_free());
    scene.gate.say("whole");
    assert_eq!((running.end().code(), &*scene.world.read("done")), (0, "whole\n"));
    assert_ends(ran(&scene.world, "run --once-for k demo false"), 0, "was already run");
    scene.assert_daemon_runs();
}

#[test]
fn the_wait_for_a_process_ends_when_it_detaches() {
    let mut scene = Scene::new();
    let script =
        "(read go < gate; exec setsid sh -c 'read line && echo alive > steps' < ask) > /dev/null 2>&1 &
        echo $! > daemon";
    let mut running = scene.world.run(&["demo"], script);
    running.says(WAITING);
    scene.gate.say("go");
    assert_eq!(running.end().code(), 0);
    scene.assert_daemon_runs();
}

#[test]
fn failed_background_work_fails_the_run_and_leaves_the_job_due() {
    for (end, code, words) in [("exit 3", 3, "exited with code 3"), ("kill $$", 143, "by signal 15")] {
        let scene = Scene::new();
        let script = format!("sh -c 'read go < gate; {end}' &");
        let mut running = scene.world.run(&["-q", "--once-for", "k", "demo"], &script);
        running.says(WAITING);
        scene.gate.say("go");
        assert_ends(running.end(), code, words);
        assert_eq!(ran(&scene.world, "run --once-for k demo echo again").out, "again\n");
    }
}

#[test]
fn only_work_that_is_left_can_fail_the_run() {
    let scene = Scene::new();
    // A helper that the command kills, an orphan that fails while the command runs, and a daemon that fails.
    let script = "sleep 600 & helper=$!
        (sh -c 'echo $$ > orphan; exit 3' &)
        until [ -s orphan ] && [ ! -e /proc/$(cat orphan) ]; do sleep 0.02; done
        kill $helper; wait $helper; head -n 1 gate > /dev/null &";
    let mut running = scene.run("demo", script);
    running.says(WAITING);
    kill(scene.pid("daemon"), Signal::SIGKILL).unwrap();
    while !scene.is_gone("daemon") {
        std::thread::yield_now();
    }
    scene.gate.say("go");
    let ended = running.end();
    assert_eq!(ended.code(), 0, "{ended:?}");
}

#[test]
fn a_helper_of_the_command_is_awaited_but_cannot_fail_the_run() {
    for (script, code) in [
        // The command waits for its helper to start, because a new process does not have the pipe as its input yet.
        ("exec 3> >(echo > steps; read -u 4 go 4< gate; exit 255); read up < steps", 0),
        ("read line < <(echo a; read go < gate; exec yes)", 0),
        // The reader of a pipeline in the background is work, also if it does not ignore SIGINT.
        (
            "head -n 1 gate | env --default-signal=INT sh -c 'echo > steps; read go; exit 3' & read up < steps",
            3,
        ),
    ] {
        let scene = Scene::new();
        let mut running = Running::start(scene.world.leasehold(&["run", "demo", "bash", "-c", script]));
        running.says(WAITING);
        scene.gate.say("go");
        assert_eq!(running.end().code(), code, "{script}");
    }
}

#[test]
fn only_a_process_that_has_chosen_to_ignore_sigint_cannot_fail_the_run() {
    for (inherited, traps, code) in [
        ("--default-signal", "trap \"\" INT", 0),
        ("--default-signal", "trap \"\" INT QUIT", 3),
        ("--default-signal", "trap \"\" INT; trap : QUIT", 3),
        ("--ignore-signal=INT", "trap \"\" INT", 3),
    ] {
        let scene = Scene::new();
        let script = format!("env --default-signal sh -c '{traps}; read go < gate; exit 3' &");
        let mut command = Command::new("env");
        scene.world.at_home(command.args([
            inherited,
            env!("CARGO_BIN_EXE_leasehold"),
            "run",
            "demo",
            "-c",
            &script,
        ]));
        let mut running = Running::start(command);
        running.says(WAITING);
        scene.gate.say("go");
        assert_eq!(running.end().code(), code, "{inherited}: {traps}");
    }
}

#[test]
fn the_orphaned_sleep_of_a_watchdog_is_killed_and_the_job_is_done() {
    let mut scene = Scene::new();
    let script = "(trap '' TERM; sleep 600 & echo $! > work; echo > steps; wait; kill $$) & read up < steps; kill -9 $!";
    assert_eq!(scene.run("--once-for k demo", script).end().code(), 0);
    assert!(scene.is_gone("work"));
    assert_ends(ran(&scene.world, "run --once-for k demo false"), 0, "was already run");
    scene.assert_daemon_runs();
}

#[test]
fn a_sleep_before_more_work_and_a_script_of_that_name_are_awaited() {
    for script in [
        "(sleep 2 && read go < gate && exit 3) &",
        "echo '#!/bin/sh\nread go < gate; exit 3' > sleep; chmod +x sleep; ./sleep &",
    ] {
        let scene = Scene::new();
        let mut running = scene.world.run(&["demo"], script);
        running.says(WAITING);
        scene.gate.say("go");
        assert_ends(running.end(), 3, "exited with code 3");
    }
}

#[test]
fn close_ends_the_lock_after_a_success_and_stops_work_after_a_failure() {
    let server = "sh -c 'read line < ask && echo alive > steps' > /dev/null 2>&1 & echo $! > daemon";
    let mut scene = Scene::new();
    assert_eq!(
        scene.world.run(&["-o", "--once-for", "k", "demo"], server).end().all(),
        "exit code 0\n--- stdout\n--- stderr\n"
    );
    assert!(scene.is_free());
    assert_ends(ran(&scene.world, "run --once-for k demo false"), 0, "was already run");
    scene.assert_daemon_runs();

    assert_ends(
        scene.world.run(&["--close", "demo"], &format!("{server}; exit 3")).end(),
        3,
        "left processes running",
    );
    assert!(scene.is_gone("daemon"));
    for flag in ["--daemon", "--stop-leftovers"] {
        assert_ends(ran(&scene.world, &format!("run -o {flag} demo true")), 64, "cannot be used with");
    }
}

/// A shared ssh connection through a jump host has this shape.
#[test]
fn the_helper_of_a_daemon_keeps_running() {
    for code in [0, 3] {
        let mut scene = Scene::new();
        let script = format!(
            "exec > /dev/null 2>&1; mkfifo up
            setsid sh -c 'echo $$ > daemon; exec 3< ask; echo > up; head -n 1 <&3' | cat | sh -c 'read line && echo alive > steps' &
            read line < up; exit {code}"
        );
        let ended = scene.world.run(&["demo"], &script).end();
        assert_eq!(ended.code(), code, "{ended:?}");
        scene.assert_daemon_runs();
    }
}

#[test]
fn an_ignored_signal_to_the_group_stops_nothing() {
    let mut scene = Scene::new();
    let script = "until [ $(wc -w < /proc/$PPID/task/$PPID/children) = 2 ]; do sleep 0.02; done
        echo in > steps; read go < ask; head -n 1 gate > done &";
    let mut command = Command::new("env");
    scene.world.at_home(command.args([
        "--ignore-signal=INT",
        env!("CARGO_BIN_EXE_leasehold"),
        "run",
        "demo",
        "-c",
        script,
    ]));
    command.process_group(0);
    let mut running = Running::start(command);
    assert_eq!(scene.steps.line(), "in");
    killpg(running.pid(), Signal::SIGINT).unwrap();
    scene.ask.say("go");
    running.says(WAITING);
    scene.gate.say("whole");
    assert_eq!((running.end().code(), &*scene.world.read("done")), (0, "whole\n"));
}

#[test]
fn after_a_failure_background_work_is_stopped_but_a_daemon_is_not() {
    let mut scene = Scene::new();
    let running = scene.run("--grace 100ms demo", "trap '' TERM; sleep 600 & echo $! > work; exit 3");
    assert_ends(running.end(), 3, "left processes running");
    assert!(scene.is_gone("work"));
    scene.assert_daemon_runs();
}

/// Like `su -c`, this runs a script in a new session and waits for it.
fn in_new_session(script: &str) -> String {
    format!("exec setsid --fork --wait sh -c '{script}'")
}

#[test]
fn background_work_of_a_script_in_its_own_session_finishes_under_the_lock() {
    for work in ["env --default-signal head -n 1 gate > done &", "head -n 1 gate > done 2>&1 &"] {
        let mut scene = Scene::new();
        let mut command = Command::new("env");
        let script = format!("{DAEMON}\n{}", in_new_session(work));
        let run = ["--default-signal", env!("CARGO_BIN_EXE_leasehold"), "run", "demo", "-c", &script];
        scene.world.at_home(command.args(run));
        let mut running = Running::start(command);
        running.says(WAITING);
        assert!(!scene.is_free());
        scene.gate.say("whole");
        assert_eq!((running.end().code(), &*scene.world.read("done")), (0, "whole\n"));
        scene.assert_daemon_runs();
    }
}

#[test]
fn a_failure_stops_the_work_of_a_script_in_its_own_session() {
    for (end, code) in [("exit 3", 3), ("kill -9 $PPID; wait", 137)] {
        let scene = Scene::new();
        let script = format!("exec > log 2>&1; sleep 600 & echo $! > work; {end}");
        assert_ends(scene.run("demo", &in_new_session(&script)).end(), code, "left processes running");
        assert!(scene.is_gone("work"));
    }
}

#[test]
fn a_daemon_that_forks_twice_keeps_running() {
    let mut scene = Scene::new();
    let daemon =
        "env --default-signal sh -c \"read line < ask && echo alive > steps\" > log 2>&1 & echo $! > daemon";
    assert_eq!(scene.world.run(&["demo"], &in_new_session(daemon)).end().code(), 0);
    scene.assert_daemon_runs();
}

#[test]
fn the_flag_and_a_daemons_run_stop_everything() {
    for flag in ["--stop-leftovers", "--daemon"] {
        let scene = Scene::new();
        let running = scene.run(&format!("{flag} demo"), WORK);
        assert_ends(running.end(), 0, "left processes running");
        assert!(scene.is_gone("work") && scene.is_gone("daemon"));
    }
}

#[test]
fn a_stop_signal_to_the_command_stops_everything() {
    for send in [kill::<Signal>, killpg::<Signal>] {
        let mut scene = Scene::new();
        // Only a witness that has started sees a signal to the group before the command exits.
        let script = "until grep -qx cat $(printf '/proc/%s/comm ' $(cat /proc/$PPID/task/$PPID/children)); do sleep 0.02; done
            sleep 600 & echo $! > work; trap 'exit 0' TERM; echo in > steps; while :; do sleep 0.02; done";
        let running = scene.run("demo", script);
        assert_eq!(scene.steps.line(), "in");
        send(running.pid(), Signal::SIGTERM).unwrap();
        assert_eq!(running.end().code(), 0);
        assert!(scene.is_gone("work") && scene.is_gone("daemon"));
    }
}

#[test]
fn a_stop_signal_during_the_wait_stops_everything_and_is_no_success() {
    for send in [kill::<Signal>, killpg::<Signal>] {
        let scene = Scene::new();
        let mut running = scene.run("--once-for k --finishes-on-stop demo", WORK);
        running.says(WAITING);
        send(running.pid(), Signal::SIGTERM).unwrap();
        assert_eq!(running.end().code(), 143);
        assert!(scene.is_gone("work") && scene.is_gone("daemon"));
        assert_eq!(ran(&scene.world, "run --once-for k demo echo again").out, "again\n");
    }
}

#[test]
fn a_loss_or_the_time_limit_during_the_wait_stops_everything() {
    for (options, words) in [
        ("--at-most 4s demo", "reached its `--at-most` limit and the command was stopped"),
        ("--ttl 6s demo", "was lost and the command was stopped"),
        ("--ttl 6s --kill-on-loss demo", "was lost and the command was killed"),
    ] {
        let scene = Scene::new();
        let mut running = scene.run(options, WORK);
        if options.starts_with("--ttl") {
            running.says(WAITING);
            assert_eq!(ran(&scene.world, "unlock --force demo").code(), 0);
        }
        assert_ends(running.end(), 76, words);
        assert!(scene.is_gone("work") && scene.is_gone("daemon"));
    }
}

#[test]
fn the_next_occurrence_of_a_job_ends_the_wait() {
    for job in [&["--once-per", "1s"][..], &["--schedule", "* * * * * *", "--timezone", "UTC"]] {
        let mut scene = Scene::new();
        let script = format!("{DAEMON}\n{WORK}");
        let ended = scene.world.run(&[job, &["-q", "demo"]].concat(), &script).end();
        assert_ends(ended, 76, "the job's next occurrence is due");
        assert!(scene.is_gone("work") && scene.is_free());
        assert!(ran(&scene.world, "history demo").out.contains("exit 76"));
        scene.assert_daemon_runs();
    }
}

#[test]
#[ignore = "long: needs root"]
fn a_process_that_cannot_be_signalled_is_named_and_not_called_killed() {
    let mut scene = Scene::new();
    let script = "setpriv --reuid=65534 sleep 600 & echo $! > work; echo in > steps; wait";
    // Without this capability, root may signal only its own processes.
    let mut command = Command::new("setpriv");
    command.args(["--bounding-set=-kill", "--inh-caps=-kill", env!("CARGO_BIN_EXE_leasehold")]);
    scene.world.at_home(command.args(["run", "-q", "--at-most", "3s", "demo", "-c", script]));
    let mut running = Running::start(command);
    assert_eq!(scene.steps.line(), "in");
    running.says(&format!("cannot signal process {} (`sleep`)", scene.pid("work")));
    assert_eq!(ran(&scene.world, "run demo true").code(), 0);
    kill(scene.pid("work"), Signal::SIGKILL).unwrap();
    assert_ends(running.end(), 76, "limit while a process was running that leasehold may not signal");
}
