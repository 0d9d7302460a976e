//! Tells background work from *helpers*: processes that only serve another process through a pipe, as ssh's proxy command and a
//! shell's process substitution do, and other harmless leftovers. Without `/proc`, no process is a helper.

use std::collections::HashSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use nix::sys::signal::Signal;
use rustix::process::{Pid, getpid};

use crate::signals::listed;

/// The helpers of detached processes among `all`.
pub(super) fn of_detached(all: &[Pid], is_detached: impl Fn(Pid) -> bool) -> HashSet<Pid> {
    with_their_helpers(all.iter().copied().filter(|&process| is_detached(process)).collect(), all)
}

/// Whether the process shows a sign of background work that a daemon lacks: it ignores the two signals that a shell's `&` makes it
/// ignore, or it still has the standard output or error of `leasehold`.
pub(super) fn is_background_work(process: Pid) -> bool {
    let streams = |process| {
        let targets = ["fd/1", "fd/2"].into_iter().filter_map(|file| fs::read_link(path(process, file)).ok());
        targets.filter(|target| target != Path::new("/dev/null")).collect::<HashSet<_>>()
    };
    ignores(process, Signal::SIGINT) && ignores(process, Signal::SIGQUIT) && !ignores_interrupt(getpid())
        || !streams(process).is_disjoint(&streams(getpid()))
}

/// The helpers of a command that has just exited, among its leftovers. A leftover that has exited too no longer shows its input, so
/// it counts as a helper unless a shell has started it in the background.
pub(super) fn of_command(leftovers: &[Pid]) -> HashSet<Pid> {
    let fed: HashSet<_> = leftovers.iter().flat_map(|&process| outputs(process)).collect();
    let is_helper = |&process: &Pid| {
        // The command line is also empty for a moment during `exec`.
        let has_exited = || {
            fs::read(path(process, "cmdline")).is_ok_and(|words| words.is_empty())
                && fs::read_link(path(process, "exe")).is_err()
        };
        input(process).map_or_else(has_exited, |pipe| !fed.contains(&pipe))
            && (!ignores_interrupt(process) || ignores_interrupt(getpid()))
    };
    with_their_helpers(leftovers.iter().copied().filter(is_helper).collect(), leftovers)
}

/// Whether the process has chosen to ignore only SIGINT, as Python's resource tracker does. A shell's `&` makes it ignore SIGQUIT too.
/// A handler for SIGQUIT, which Go and Java install, hides whether that has happened.
pub(super) fn shuns_interrupt(process: Pid) -> bool {
    let has_default = |field| {
        listed(process.as_raw_pid(), field, &[Signal::SIGQUIT])
            .is_ok_and(|set| !set.contains(Signal::SIGQUIT))
    };
    ignores_interrupt(process)
        && !ignores_interrupt(getpid())
        && ["SigIgn:", "SigCgt:"].into_iter().all(has_default)
}

/// Whether the process is a `sleep` whose parent has exited, so that no script can go on after it. It is then a child of this process.
pub(super) fn is_orphaned_sleep(process: Pid) -> bool {
    let read =
        |file| String::from_utf8_lossy(&fs::read(path(process, file)).unwrap_or_default()).into_owned();
    // The process's name would also match a script that is called `sleep`.
    read("cmdline").split('\0').next().is_some_and(|program| Path::new(program).ends_with("sleep"))
        && read("status").contains(&format!("\nPPid:\t{}\n", getpid().as_raw_pid()))
}

/// Adds those of `all` whose input one of `served` writes, directly or through others.
fn with_their_helpers(mut served: Vec<Pid>, all: &[Pid]) -> HashSet<Pid> {
    let others = all.iter().filter(|process| !served.contains(process));
    let mut readers: Vec<_> = others.filter_map(|&process| Some((process, input(process)?))).collect();
    let mut next = 0;
    while next < served.len() && !readers.is_empty() {
        let pipes = outputs(served[next]);
        served.extend(readers.extract_if(.., |(_, pipe)| pipes.contains(pipe)).map(|(process, _)| process));
        next += 1;
    }
    served.into_iter().collect()
}

/// A shell makes its background processes ignore SIGINT.
fn ignores_interrupt(process: Pid) -> bool {
    ignores(process, Signal::SIGINT)
}

fn ignores(process: Pid, signal: Signal) -> bool {
    listed(process.as_raw_pid(), "SigIgn:", &[signal]).is_ok_and(|set| set.contains(signal))
}

/// The pipe that is the process's standard input, unless that is the input of `leasehold` itself.
fn input(process: Pid) -> Option<PathBuf> {
    let target = |process| fs::read_link(path(process, "fd/0")).ok();
    target(process)
        .filter(|it| it.to_string_lossy().starts_with("pipe:") && target(getpid()).as_ref() != Some(it))
}

/// The files and pipes that the process can write. A descriptor's link has the permissions with which it was opened.
fn outputs(process: Pid) -> Vec<PathBuf> {
    let links = fs::read_dir(path(process, "fd")).into_iter().flatten().flatten();
    let writable = links.filter(|link| link.metadata().is_ok_and(|it| it.permissions().mode() & 0o200 != 0));
    writable.filter_map(|link| fs::read_link(link.path()).ok()).collect()
}

fn path(process: Pid, file: &str) -> String {
    format!("/proc/{}/{file}", process.as_raw_pid())
}
