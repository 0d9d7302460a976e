//! Commands that exit with 0 after a signal.

use std::fs;
use std::os::unix::process::ExitStatusExt;

use leasehold_testkit::events::until;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

use super::{Gated, assert_ends, ran, runs_in};
use crate::support::Running;

/// It polls, because a shell can miss a signal just before a blocking call.
const SCRIPT: &str =
    "ulimit -c 0; trap 'exit 0' TERM INT QUIT USR1; echo in > steps; while :; do sleep 0.02; done";

/// Returns once the command handles signals.
fn start(gated: &mut Gated, options: &[&str]) -> Running {
    let options = [&["-q", "job", "--once-for", "k", "--metrics-file", "job.prom"], options].concat();
    let running = gated.world.run(&options, SCRIPT);
    assert_eq!(gated.steps.line(), "in");
    running
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn a_stopped_run_for_a_key_is_a_failed_attempt_and_exits_as_stopped() {
    let mut gated = Gated::new();
    for signal in [Signal::SIGTERM, Signal::SIGINT, Signal::SIGQUIT] {
        for is_for_group in [false, true] {
            let running = start(&mut gated, &[]);
            if is_for_group {
                killpg(running.pid(), signal).unwrap();
            } else {
                running.signal(signal);
            }
            let ended = running.end();
            assert_eq!(ended.status.signal().unwrap_or_else(|| ended.code() - 128), signal as i32);
            assert!(ended.err.contains(&format!("was stopped by {signal}")), "{ended:?}");
        }
    }
    let world = &gated.world;
    let run = &runs_in(&ran(world, "history job --json"))[0];
    assert!(run["outcome"] == "failed" && run["stopped"] == true, "{run}");
    assert_eq!(ran(world, "history job").out.matches("stopped").count(), 6);
    let is_success = |line: &str| line.starts_with("leasehold_run_last_success") && !line.ends_with(" 0");
    assert!(!world.read("job.prom").lines().any(is_success));
    assert_ends(ran(world, "run job --once-for k --attempts 6 true"), 64, "(stopped)");
    assert_ends(
        ran(world, "run -q job --once-for k --at-most-once false"),
        64,
        "has not succeeded (stopped)",
    );
}

#[test]
fn a_stopped_run_for_a_period_keeps_its_exit_code() {
    let mut gated = Gated::new();
    let running = gated.world.run(&["job", "--once-per", "1d"], SCRIPT);
    assert_eq!(gated.steps.line(), "in");
    running.signal(Signal::SIGTERM);
    assert_ends(running.end(), 0, "was stopped by SIGTERM");
}

fn children(parent: Pid) -> Vec<Pid> {
    let list = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).unwrap();
    list.split_whitespace().map(|child| Pid::from_raw(child.parse().unwrap())).collect()
}

/// GitLab signals the newest process first, and waits for each to exit. Other tools begin with the parents.
#[tokio::test]
async fn a_stop_counts_although_the_command_exits_before_leasehold_gets_the_signal() {
    for begins_with_witness in [true, false] {
        let mut gated = Gated::new();
        let running = gated.world.run(&["job", "--once-for", "k"], SCRIPT);
        assert_eq!(gated.steps.line(), "in");
        let guardian = children(running.pid())[0];
        until("the witness runs", async || children(guardian).len() == 2).await;
        let [command, witness] = children(guardian).try_into().unwrap();
        if begins_with_witness {
            kill(witness, Signal::SIGTERM).unwrap();
            until("the witness is gone", async || kill(witness, None).is_err()).await;
        } else {
            kill(guardian, Signal::SIGTERM).unwrap();
        }
        kill(command, Signal::SIGTERM).unwrap();
        if begins_with_witness {
            until("the guardian is gone", async || kill(guardian, None).is_err()).await;
            running.signal(Signal::SIGTERM);
        }
        assert_ends(running.end(), 143, "was stopped by SIGTERM");
        assert_eq!(ran(&gated.world, "run job --once-for k echo again").out, "again\n");
    }
}

/// `pkill cat` anywhere on the host does that.
#[tokio::test]
async fn a_signal_to_the_witness_alone_does_not_repeat_finished_work() {
    for limit in [&[][..], &["--at-most", "10s", "--grace", "3s"]] {
        let mut gated = Gated::new();
        let script = "echo in > steps; until [ -e go ]; do sleep 0.02; done";
        let running = gated.world.run(&[&["job", "--once-for", "k"], limit].concat(), script);
        assert_eq!(gated.steps.line(), "in");
        let guardian = children(running.pid())[0];
        until("the witness runs", async || children(guardian).len() == 2).await;
        let witness = children(guardian)[1];
        kill(witness, Signal::SIGTERM).unwrap();
        until("the witness is gone", async || kill(witness, None).is_err()).await;
        fs::write(gated.world.path("go"), "").unwrap();
        assert_eq!(running.end().code(), 0);
        assert_ends(ran(&gated.world, "run job --once-for k false"), 0, "was already run");
    }
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn a_run_succeeds_after_another_signal_or_if_it_finishes_on_a_stop() {
    for (signal, options) in [(Signal::SIGUSR1, &[][..]), (Signal::SIGTERM, &["--finishes-on-stop"])] {
        let mut gated = Gated::new();
        let running = start(&mut gated, options);
        running.signal(signal);
        assert_eq!(running.end().err, "");
        assert_ends(ran(&gated.world, "run job --once-for k false"), 0, "was already run");
    }
}

#[test]
fn the_variable_declares_that_jobs_finish_and_leaves_other_runs_alone() {
    let mut gated = Gated::new();
    let start = |value, arguments: &[&str]| {
        let mut command = gated.world.leasehold(&["run", "job"]);
        command.args(arguments).env("LEASEHOLD_FINISHES_ON_STOP", value);
        Running::start(command)
    };
    for (value, is_stopped) in [("0", true), ("1", false)] {
        let running = start(value, &["--once-for", "k", "--", "sh", "-c", SCRIPT]);
        assert_eq!(gated.steps.line(), "in");
        running.signal(Signal::SIGTERM);
        assert_eq!(running.end().err.contains("was stopped by"), is_stopped);
    }
    assert_ends(start("", &["--once-for", "k", "false"]).end(), 0, "was already run");
    assert_ends(start("maybe", &["--record", "true"]).end(), 64, "must be `1`, `true`, `0` or `false`");
    assert_ends(start("1", &["true"]).end(), 0, "");
}
