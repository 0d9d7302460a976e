//! The documented command lines still work: subcommands, flags, environment variables, URLs, exit codes, JSON keys, the
//! configuration file and metrics.
//!
//! A failure means that a user's script breaks. Change a test only together with an upgrade step in the changelog. See
//! `dev/compat/README.md`.

mod config;
mod environment;
mod exit_codes;
mod flags;
mod json;
#[cfg(all(feature = "metrics", feature = "server"))]
mod metrics;
#[cfg(feature = "default")]
mod urls;

use std::process::Command;

use serde_json::Value;

use crate::support::{Ended, Fifo, Running, World};

/// Runs a command that must succeed.
#[track_caller]
fn succeed(command: Command) -> Ended {
    let shown = format!("{command:?}");
    let ended = Running::start(command).end();
    assert_eq!(ended.code(), 0, "{shown}: {ended:?}");
    ended
}

/// Runs `leasehold` with the words of `line`. It must succeed; returns its stdout.
#[track_caller]
fn stdout(world: &World, line: &str) -> String {
    succeed(world.leasehold(&words(line))).out
}

#[track_caller]
fn json(world: &World, line: &str) -> Value {
    let out = stdout(world, line);
    serde_json::from_str(&out).unwrap_or_else(|e| panic!("`leasehold {line}` printed no JSON: {e}: {out}"))
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// A `leasehold run` or `elect` that holds a lock until it is dropped or [finished](Holder::finish). Its command ignores SIGTERM.
struct Holder {
    process: Running,
    token: u64,
    gate: Fifo,
}

impl Holder {
    /// Returns once the lock is held. `label` must be unique in the test, and `options` includes the name of the lock.
    fn start(world: &World, label: &str, options: &str) -> Self {
        Self::of(world, label, &format!("run {options}"))
    }

    /// The same for a `line` that includes the subcommand.
    fn of(world: &World, label: &str, line: &str) -> Self {
        let (mut token, gate) = (world.fifo(&format!("{label}.token")), world.fifo(&format!("{label}.gate")));
        let script = format!("trap '' TERM; echo $LEASEHOLD_TOKEN > {label}.token; read go < {label}.gate");
        let process =
            Running::start(world.leasehold(&[words(line), vec!["--", "sh", "-c", &script]].concat()));
        Self { process, token: token.line().parse().unwrap(), gate }
    }

    fn finish(self) -> Ended {
        self.gate.say("go");
        self.process.end()
    }
}
