//! `--verbose` and `RUST_LOG`.

use std::io::{PipeReader, PipeWriter, Write};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::signal::Signal;

use crate::support::{Running, World, heard};

#[test]
fn the_log_has_the_engine_the_token_renewals_and_the_cause_of_a_loss() {
    let world = World::new();
    let (mut steps, _never) = (world.fifo("steps"), world.fifo("never"));
    let mut running =
        world.run(&["-v", "--ttl", "8", "demo"], "echo $LEASEHOLD_TOKEN > steps; read go < never");
    let token = steps.line();
    let log = running.says("renewed `demo`");
    for part in [
        &format!("engine sqlite at {} (from LEASEHOLD_ENGINE)", world.path("locks.db").display()),
        &format!("acquired `demo` with token {token}"),
        "TTL 8 s, grace period 2 s",
    ] {
        assert!(log.contains(part), "{part}: {log}");
    }
    assert_eq!(world.ran(&["unlock", "--force", "demo"]).code(), 0);
    let ended = running.end();
    assert!(ended.code() == 76 && ended.err.contains("was lost and the command was stopped: "), "{ended:?}");
}

#[test]
fn rust_log_turns_it_on_and_quiet_turns_it_off() {
    let world = World::new();
    for (value, flag, logs) in [("trace", "-x", true), ("my_job=trace", "-x", false), ("trace", "-qv", false)]
    {
        let mut command = world.leasehold(&["run", flag, "demo", "true"]);
        command.env("RUST_LOG", value);
        let log = Running::start(command).end().err;
        assert_eq!((log.contains("released `demo`"), log.is_empty()), (logs, !logs), "{value}: {log}");
    }
}

fn full_pipe() -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = std::io::pipe().unwrap();
    fcntl(&writer, FcntlArg::F_SETPIPE_SZ(4096)).unwrap();
    fcntl(&writer, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).unwrap();
    while writer.write(&[0; 4096]).is_ok() {}
    fcntl(&writer, FcntlArg::F_SETFL(OFlag::empty())).unwrap();
    (reader, writer)
}

#[test]
fn a_full_stderr_does_not_block_the_run() {
    let world = World::new();
    let (_reader, writer) = full_pipe();
    let mut command = world.leasehold(&["run", "-v", "demo", "./missing"]);
    command.stderr(writer);
    assert_eq!(Running::start(command).end().code(), 127);
}

#[test]
#[ignore = "needs redis"]
fn a_full_stderr_blocks_neither_the_campaign_nor_signals_and_its_lines_come_later() {
    // The second stack size is too large for any thread to start.
    for stack in ["2000000", "1152921504606846976"] {
        let (world, server) = (World::new(), leasehold_testkit::redis::Redis::start().unwrap());
        let ((mut reader, writer), mut steps) = (full_pipe(), world.fifo("steps"));
        let mut command = world.leasehold(&["elect", "e", "--address", "a", "-c", "echo in > steps; exit 7"]);
        command
            .env("LEASEHOLD_ENGINE", server.url())
            .env("RUST_MIN_STACK", stack)
            .stderr(writer.try_clone().unwrap());
        let running = Running::start(command);
        assert_eq!([steps.line(), steps.line()], ["in", "in"]);
        assert_eq!(fcntl(&writer, FcntlArg::F_GETFL).unwrap() & OFlag::O_NONBLOCK.bits(), 0);
        let log = heard(&mut reader, "standing again in 500 ms");
        assert!(log.contains("standing again in 250 ms\nleasehold: leading `e`"), "{log}");
        running.signal(Signal::SIGTERM);
        assert!(matches!(running.end().code(), 7 | 143));
    }
}

#[test]
fn a_follower_whose_output_is_full_ends_on_a_signal() {
    let world = World::new();
    let (_reader, writer) = full_pipe();
    let mut command = world.leasehold(&["leader", "e", "-v", "--follow", "--json"]);
    command.stdout(writer);
    let mut running = Running::start(command);
    running.says("engine sqlite");
    running.signal(Signal::SIGTERM);
    assert_eq!(running.end().code(), 143);
}
