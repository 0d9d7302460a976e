//! `--check`, `--survive-reload`, and a standby whose command is missing.

use std::fs;

use leasehold_testkit::events::until;
use nix::sys::signal::Signal;

use super::{SERVE, elect, term};
use crate::support::{Running, World};

#[test]
fn a_leader_whose_check_keeps_failing_resigns() {
    let world = World::new();
    let mut steps = world.fifo("steps");
    let mut a = elect(&world, &["--check", "exit 3", "--check-interval", "200ms"], "a", SERVE);
    steps.line();
    let _b = elect(&world, &[], "b", SERVE);
    a.says("(failure 3 of 3); stopping the command and resigning");
    let said = a.says("standing again");
    assert!(!said.contains("lost") && !said.contains("renewed"), "{said}");
    while !steps.line().starts_with("b ") {}
}

#[tokio::test]
async fn a_hanging_check_is_killed_with_all_that_it_started() {
    let world = World::new();
    let mut checks = world.fifo("checks");
    let check = "trap '' TERM; setsid sleep 600 & echo $! $$ $PPID > checks; wait";
    let mut a = elect(&world, &["--check", check, "--check-interval", "1s"], "a", "exec sleep 600");
    let (timed_out, interrupted) = (checks.line(), checks.line());
    a.says("the check timed out (failure 1 of 3)");
    // A zombie would still be listed.
    let is_gone = |pid: &str| !fs::exists(format!("/proc/{pid}")).unwrap();
    until("the first check is gone", async || timed_out.split(' ').all(is_gone)).await;
    a.signal(Signal::SIGTERM);
    assert_eq!(a.end().code(), 143);
    until("the second check is gone", async || interrupted.split(' ').take(2).all(is_gone)).await;
}

#[test]
fn reload_signals_end_a_standby_only_by_default() {
    let world = World::new();
    let mut steps = world.fifo("steps");
    let a = elect(&world, &["--survive-reload"], "a", SERVE);
    term(&steps.line(), "a");
    let [mut b, mut c] = [(&["--survive-reload"][..], "b"), (&[], "c")]
        .map(|(options, address)| elect(&world, options, address, SERVE));
    b.says("`a` leads `e`");
    c.says("`a` leads `e`");
    c.signal(Signal::SIGHUP);
    assert_eq!(c.end().code(), 129);
    for signal in [Signal::SIGHUP, Signal::SIGUSR1, Signal::SIGUSR2] {
        b.signal(signal);
    }
    // The signal terminates the leader's command, which does not end its campaign either.
    a.signal(Signal::SIGHUP);
    term(&steps.line(), "b");
    b.signal(Signal::SIGTERM);
    assert_eq!(b.end().code(), 143);
    term(&steps.line(), "a");
}

#[test]
fn a_standby_warns_of_a_command_that_it_could_not_start() {
    let world = World::new();
    let mut steps = world.fifo("steps");
    let _a = elect(&world, &[], "a", SERVE);
    steps.line();
    fs::write(world.path("plain"), "").unwrap();
    for (program, words) in
        [("./missing", "`./missing` was not found"), ("./plain", "`./plain` is not executable")]
    {
        Running::start(world.leasehold(&["elect", "e", "--address", "b", program])).says(words);
    }
}

#[test]
fn a_command_that_outlasts_a_stop_signal_is_reported_and_may_finish() {
    let world = World::new();
    let mut steps = world.fifo("steps");
    let mut a =
        elect(&world, &[], "a", "trap '' TERM; echo > steps; until [ -e drained ]; do sleep 0.1; done");
    steps.line();
    a.signal(Signal::SIGTERM);
    a.says("the command is still running");
    fs::write(world.path("drained"), "").unwrap();
    assert_eq!(a.end().code(), 0);
}
