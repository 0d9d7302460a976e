//! What `--quiet` leaves out.

use std::fs::File;

use leasehold_testkit::consul::Consul;
use nix::pty::openpty;

use crate::support::{Running, World, heard};

/// A server that is alone is worth a warning, but not a mail from cron each minute.
#[test]
#[ignore = "needs consul"]
fn warnings() {
    let (world, server) = (World::new(), Consul::start().unwrap());
    let url = server.url();
    let ran = |options: &[&str]| {
        let ended = world.ran(&[&["run", "--engine", &url], options, &["demo", "--", "true"]].concat());
        (ended.code(), ended.err.split_once(": ").map(|(kind, _)| kind.to_owned()))
    };
    assert_eq!(ran(&[]), (0, Some("warning".to_owned())));
    assert_eq!(ran(&["-q"]), (0, None));
    assert_eq!(ran(&["-q", "--ttl", "1s"]), (64, Some("error".to_owned())));
}

#[test]
fn what_a_terminal_sees_of_a_wait() {
    let world = World::new();
    let (mut steps, gate) = (world.fifo("steps"), world.fifo("gate"));
    let holder = world.run(&["demo"], "echo in > steps; read go < gate");
    assert_eq!(steps.line(), "in");
    let terminal = openpty(None, None).unwrap();
    let mut command = world.leasehold(&["run", "--quiet", "--wait", "2s", "demo", "--", "true"]);
    command.env_remove("NO_COLOR").env("TERM", "xterm").stderr(terminal.slave);
    let waiter = Running::start(command);
    let said = heard(&mut File::from(terminal.master), "`demo` is busy");
    assert!(!said.contains("waiting"), "{said}");
    assert_eq!(waiter.end().code(), 75);
    gate.say("go");
    assert_eq!(holder.end().code(), 0);
}
