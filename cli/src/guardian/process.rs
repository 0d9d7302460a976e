//! What the guardian needs to know and to say about single processes.

use std::collections::HashSet;

use nix::unistd::{getpgid, getsid};
use rustix::process::Pid;

use super::tree;
use crate::output::{printable, warning_even_if_quiet};

/// How many processes a message names.
const NAMED_MAX: usize = 10;

/// The session of a process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Session {
    /// That of this process.
    Ours,
    /// Another one, whose leader still exists, as that of most daemons does.
    Led,
    /// Another one, whose leader has exited. It has a daemon that has forked twice, or what the script of `su -c` has left.
    Leaderless,
}

impl Session {
    pub(super) fn of(process: Pid) -> Self {
        match getsid(Some(for_nix(process))).ok().filter(|&session| getsid(None) != Ok(session)) {
            None => Self::Ours,
            Some(leader) if getsid(Some(leader)).is_ok() => Self::Led,
            Some(_) => Self::Leaderless,
        }
    }
}

/// The id of the process's group. It is 0 if the group's leader is outside this PID namespace.
pub(super) fn group(process: Pid) -> Option<i32> {
    getpgid(Some(for_nix(process))).ok().map(nix::unistd::Pid::as_raw)
}

fn for_nix(process: Pid) -> nix::unistd::Pid {
    nix::unistd::Pid::from_raw(process.as_raw_pid())
}

/// Names processes in a message, as in "process 4711 (`backup`)".
pub(super) fn named(processes: &[Pid]) -> String {
    let one = |&process: &Pid| {
        let name = tree::name(process).map(|name| format!(" (`{}`)", printable(&name)));
        format!("{}{}", process.as_raw_pid(), name.unwrap_or_default())
    };
    let list = processes.iter().take(NAMED_MAX).map(one).collect::<Vec<_>>().join(", ");
    match processes.len() {
        1 => format!("process {list}"),
        ..=NAMED_MAX => format!("processes {list}"),
        count => format!("processes {list} and {} more", count - NAMED_MAX),
    }
}

/// The processes that this process was not permitted to signal.
#[derive(Debug, Default)]
pub(crate) struct Denied(HashSet<Pid>);

impl Denied {
    /// Warns of these processes, and returns whether it did. It stays silent while a process of an earlier warning is among
    /// them, because a script keeps starting new ones.
    pub(crate) fn warn(&mut self, processes: &[Pid]) -> bool {
        let is_new = !processes.is_empty() && !processes.iter().any(|process| self.0.contains(process));
        if is_new {
            self.0.extend(processes);
            warning_even_if_quiet(format_args!(
                "cannot signal {} of another user, whose work may go on after the lock has ended; waiting until it exits. \
                 To avoid this, run leasehold as that user",
                named(processes)
            ));
        }
        is_new
    }
}
