//! The guardian: the parent of the command that runs under a lock.
//!
//! The guardian is a small process with no async runtime and no engine, so that little can delay it.
//! `leasehold run` sends it each new deadline, and it ends the command before the latest deadline that it has received. It
//! knows nothing about locks. If `leasehold` is suspended, no new deadline arrives, so the guardian ends the command before
//! the last one. If `leasehold` is killed, the pipe closes, and the guardian kills the command at once.
//!
//! The guardian has its own process group and blocks every signal that can be blocked, so a signal that is meant for the
//! command (from a key press, or a `kill` of the whole group) cannot kill the guardian.
//!
//! [`watch`] is its loop, [`schedule`] times a stop, and [`relay`] decides which signals the command still needs.

mod children;
#[cfg_attr(target_os = "linux", path = "linux/events.rs")]
#[cfg_attr(target_os = "macos", path = "macos/events.rs")]
mod events;
mod helpers;
mod inherited;
// The macOS module uses only `ps`, so its tests run on Linux too.
#[cfg(all(test, target_os = "linux"))]
#[path = "macos/tree.rs"]
#[expect(dead_code)]
mod macos_tree;
mod process;
mod relay;
mod schedule;
#[cfg_attr(target_os = "linux", path = "linux/tree.rs")]
#[cfg_attr(target_os = "macos", path = "macos/tree.rs")]
mod tree;
mod watch;
mod wire;

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::RawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use leasehold_core::clock::BootClock;
use leasehold_core::{Clock, Moment};
use nix::sys::signal::{SigSet, SigmaskHow, Signal as NixSignal};
use rustix::io::Errno;
use rustix::process::Pid;

pub(crate) use children::{Reaped, reap};
pub(crate) use inherited::LeftOpen;
pub(crate) use process::Denied;
pub(crate) use schedule::{LOST_GRACE, MARGIN};
pub(crate) use tree::{Bystanders, adopt_orphans};
pub(crate) use wire::{Ending, Incoming, Message, News, Report};

use events::Events;
use schedule::Schedule;
use watch::Guardian;

/// How often to rescan for surviving processes while killing. The exit of a direct child wakes the guardian at once.
pub(crate) const RESCAN: Duration = Duration::from_millis(10);

/// What happens to the processes that outlive a successful command.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
#[value(rename_all = "verbatim")]
pub(crate) enum Leftovers {
    /// They are part of the work, unless they have detached.
    Await,
    /// All of them are stopped.
    Stop,
    /// All of them keep running without the lock.
    Leave,
}

/// What `leasehold run` tells its guardian when it starts it.
#[derive(Debug, clap::Args)]
pub(crate) struct Task {
    // `news` and `reports` are inherited file descriptors. The guardian reads the messages of `leasehold` from the first,
    // and writes its reports to the second.
    /// The number of the pipe with our news.
    #[arg(long)]
    pub(crate) news: RawFd,
    /// The number of the pipe for our reports.
    #[arg(long)]
    pub(crate) reports: RawFd,
    /// The first deadline, in nanoseconds since boot.
    #[arg(long)]
    pub(crate) deadline: u64,
    // The command joins this process group. With 0 it stays in the guardian's group. `leasehold run` passes its own group,
    // whose id reads as 0 if the group's leader is outside this PID namespace. The health check of `elect` always passes 0.
    /// The process group of `leasehold`, for the command; 0 if it is not to be seen from here.
    #[arg(long)]
    pub(crate) group: i32,
    // The grace period: the time between SIGTERM and SIGKILL, in milliseconds.
    /// How long the command gets to end in order.
    #[arg(long)]
    pub(crate) grace_ms: u64,
    /// How long before the deadline the grace period ends.
    #[arg(long)]
    pub(crate) margin_ms: u64,
    /// What happens to the processes that the command leaves running.
    #[arg(long)]
    pub(crate) leftovers: Leftovers,
    /// Whether a process that is left may be an inner run under the same reservation, which only `leasehold` can find out.
    #[arg(long)]
    pub(crate) has_parts: bool,
    /// When the job's next occurrence is due, in nanoseconds since boot.
    #[arg(long)]
    pub(crate) next_run: Option<u64>,
    /// The command.
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
}

/// Starts the command and supervises it until it has exited, with all its descendants that may not outlive the lock.
pub(crate) fn guard(task: &Task) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    nix::sys::prctl::set_name(c"leasehold-guard")?;
    let mask = block_signals()?;
    adopt_orphans()?;
    let news = inherited::reader(task.news)?;
    let mut reports = inherited::writer(task.reports)?;
    let events = Events::new()?;
    let (grace, margin) = (Duration::from_millis(task.grace_ms), Duration::from_millis(task.margin_ms));
    let schedule = Schedule::new(Moment::from_nanos(task.deadline), grace, margin);
    if schedule.next().is_none_or(|soft| soft <= BootClock.now()) {
        return Report::TooLate.send(&mut reports);
    }
    let command = match start(task, mask) {
        Ok(command) => command,
        Err(e) => return Report::NotStarted(e.raw_os_error().unwrap_or(0)).send(&mut reports),
    };
    let watched = Guardian::new(task, command, schedule, events, (news, reports)).watch();
    if watched.is_err() {
        // After any failure, kill the command, because it must not keep running unsupervised.
        let mut denied = Denied::default();
        while let Some(others) = Bystanders::default().kill_others()? {
            denied.warn(&others);
            std::thread::sleep(RESCAN);
        }
    }
    watched
}

/// Blocks every signal, and returns the signal mask for the command: the inherited mask, without the signals that
/// `leasehold` blocked for its own use.
fn block_signals() -> io::Result<SigSet> {
    let mut mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_SETMASK)?;
    for signal in crate::signals::FORWARDED {
        mask.remove(signal);
    }
    mask.remove(NixSignal::SIGCHLD);
    Ok(mask)
}

/// Starts the command in the process group of `leasehold`, where its terminal expects it.
fn start(task: &Task, mask: SigSet) -> io::Result<Pid> {
    let Some((program, arguments)) = task.command.split_first() else {
        return Err(io::ErrorKind::NotFound.into());
    };
    let spawn = |mut command: Command| {
        command.args(arguments);
        if task.group != 0 {
            command.process_group(task.group);
        }
        command.spawn()
    };
    // The child inherits the signal mask, so set the command's mask during the spawn. It is safe if a signal kills the
    // guardian meanwhile: `leasehold` notices that, and kills the remaining processes.
    mask.thread_set_mask()?;
    let child = match spawn(Command::new(program)) {
        Err(e) if e.raw_os_error() == Some(Errno::NOEXEC.raw_os_error()) => {
            by_shell(program).map_or(Err(e), spawn)
        }
        child => child,
    };
    SigSet::all().thread_set_mask()?;
    Ok(Pid::from_child(&child?))
}

/// Runs a script without a `#!` line through the shell, as `flock`, `timeout` and the shell itself do.
fn by_shell(program: &OsStr) -> Option<Command> {
    let path =
        if program.as_bytes().contains(&b'/') { program.into() } else { which::which(program).ok()? };
    let mut start = [0; 128];
    let count = File::open(&path).and_then(|mut file| file.read(&mut start)).ok()?;
    let mut shell = Command::new("/bin/sh");
    shell.arg(path);
    // A NUL byte means that the file is not a script, but for example a binary for another architecture.
    (!start[..count].contains(&0)).then_some(shell)
}
