//! Finds out which processes have received a signal that `leasehold` has received, so that none gets it twice.
//!
//! A signal does not show whether it was sent to one process or to many. So the command has a sibling in its process group, the
//! *witness*. A signal that is pending there was sent to the group, or to every process of a service. The witness blocks all signals
//! but SIGTERM, because a CI runner that signals one process after the other waits for each to exit. SIGTERM stays pending until the
//! witness is reaped.
//!
//! The witness runs `cat` and not this program, so that a signal to all processes called `leasehold` misses it, as it misses the
//! command. Without a witness, as on macOS, a signal counts as sent to `leasehold` alone, unless a terminal sent it.

use std::collections::VecDeque;
use std::ffi::CStr;
use std::fs::File;
use std::io::{self, PipeWriter};
use std::os::fd::AsRawFd;
use std::time::Duration;

use leasehold_core::Moment;
use nix::spawn::{PosixSpawnAttr, PosixSpawnFileActions, PosixSpawnFlags, posix_spawnp};
use nix::sys::signal::{SigSet, Signal};
use rustix::process::{Pid, WaitOptions, getpid, kill_process, waitpid};

use super::{Report, process};
use crate::signals::{Came, FORWARDED, STOPS, listed};

/// How long a signal is held back. systemd and `timeout` first signal `leasehold`, and only then the other processes. Copies of a
/// signal that arrive within this time count as one.
const DELAY: Duration = Duration::from_millis(100);

/// The processes that a signal was sent to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Reach {
    Leasehold,
    /// The process group of `leasehold`.
    Group,
    /// Every process, whatever its group.
    All,
}

/// The signals that are held back, and the witness.
pub(super) struct Relay {
    /// See [`Task::group`](super::Task::group).
    group: i32,
    /// The witness, and the pipe whose closing ends it.
    witness: Option<(Pid, PipeWriter)>,
    /// The signals that earlier witnesses have received, and that `leasehold` has yet to report.
    witnessed: SigSet,
    held: VecDeque<(Came, Moment)>,
}

impl Relay {
    /// Starts the witness. Call it after the command has started, or a signal could reach only the witness, and be lost.
    pub(super) fn start(group: i32) -> Self {
        Self { group, witness: start_witness(group), witnessed: SigSet::empty(), held: VecDeque::new() }
    }

    pub(super) fn witness(&self) -> Option<Pid> {
        self.witness.as_ref().map(|(pid, _)| *pid)
    }

    /// Forgets a witness that the caller has reaped without reading its signals.
    pub(super) fn forget_witness(&mut self) {
        self.witness = None;
    }

    /// Kills and reaps the witness.
    pub(super) fn end_witness(&mut self) {
        self.replace_witness(None);
    }

    fn replace_witness(&mut self, new: Option<(Pid, PipeWriter)>) {
        self.witnessed = self.witnessed | self.pending();
        if let Some((old, _input)) = std::mem::replace(&mut self.witness, new) {
            let ended = kill_process(old, rustix::process::Signal::KILL)
                .and_then(|()| waitpid(Some(old), WaitOptions::empty()));
            // SIGTERM is no longer pending if it came while the witness was starting or suspended.
            if matches!(ended, Ok(Some((_, status))) if status.terminating_signal() == Some(Signal::SIGTERM as i32))
            {
                self.witnessed.add(Signal::SIGTERM);
            }
        }
    }

    fn pending(&self) -> SigSet {
        self.witness().map_or_else(SigSet::empty, pending)
    }

    /// Holds back a signal that `leasehold` has received.
    pub(super) fn hold(&mut self, came: Came, now: Moment) {
        if !self.held.iter().any(|(held, _)| *held == came) {
            self.held.push_back((came, now + DELAY));
        }
    }

    /// When the next signal is [due](Self::due).
    pub(super) fn next(&self) -> Moment {
        self.held.front().map_or(Moment::NEVER, |(_, due)| *due)
    }

    /// Returns a signal that has been held back for long enough.
    pub(super) fn due(&mut self, now: Moment) -> Option<(Came, Reach)> {
        let (came, _) = if self.next() <= now { self.held.pop_front()? } else { return None };
        let signal = came.signal()?;
        // Another process cannot clear a pending signal, so the next signal needs a new witness.
        if self.witness.is_none() || self.pending().contains(signal) {
            self.replace_witness(start_witness(self.group));
        }
        let reach = if came.from_terminal { Reach::Group } else { self.reach(signal) };
        self.witnessed.remove(signal);
        if pending(getpid()).contains(signal) {
            let _ = SigSet::from(signal).wait();
        }
        Some((came, reach))
    }

    /// Which processes the signal has reached, as far as that is known now. `leasehold` may not have reported it yet.
    pub(super) fn reach(&self, signal: Signal) -> Reach {
        if !(self.witnessed | self.pending()).contains(signal) {
            Reach::Leasehold
        } else if self.group != 0 && pending(getpid()).contains(signal) {
            Reach::All
        } else {
            Reach::Group
        }
    }

    /// Ends the witness, and reports a stop signal that has reached it or the guardian, and that `leasehold` has not reported.
    pub(super) fn unreported_stop(&mut self) -> Option<Report> {
        self.end_witness();
        let stop_in = |signals: SigSet| STOPS.into_iter().find(|&signal| signals.contains(signal));
        let own = stop_in(pending(getpid())).map(|signal| Report::Signalled(signal as u8));
        own.or(stop_in(self.witnessed).map(|_| Report::Witnessed))
    }

    /// Whether a signal of this reach was sent to the process.
    pub(super) fn includes(&self, reach: Reach, process: Pid) -> bool {
        reach == Reach::All || reach == Reach::Group && process::group(process) == Some(self.group)
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.end_witness();
    }
}

/// The witness exits when the guardian's end of its input closes.
fn start_witness(group: i32) -> Option<(Pid, PipeWriter)> {
    let programs: &[&CStr] = if cfg!(target_os = "linux") { &[c"/bin/cat", c"cat"] } else { &[] };
    let ((input, pipe), null) = (io::pipe().ok()?, File::options().write(true).open("/dev/null").ok()?);
    let mut files = PosixSpawnFileActions::init().ok()?;
    for (from, to) in [(input.as_raw_fd(), 0), (null.as_raw_fd(), 1), (null.as_raw_fd(), 2)] {
        files.add_dup2(from, to).ok()?;
    }
    // `Command` would pass on the guardian's own mask, which must keep blocking SIGTERM.
    let (mut options, mut mask) = (PosixSpawnAttr::init().ok()?, SigSet::all());
    mask.remove(Signal::SIGTERM);
    let mut flags = PosixSpawnFlags::POSIX_SPAWN_SETSIGMASK;
    flags.set(PosixSpawnFlags::POSIX_SPAWN_SETPGROUP, group != 0);
    options.set_flags(flags).ok()?;
    options.set_sigmask(&mask).ok()?;
    options.set_pgroup(nix::unistd::Pid::from_raw(group)).ok()?;
    let spawn = |&program: &&CStr| posix_spawnp::<_, &CStr>(program, &files, &options, &[program], &[]).ok();
    Some((Pid::from_raw(programs.iter().find_map(spawn)?.as_raw())?, pipe))
}

/// A blocked signal is pending even if it is ignored, but `leasehold` never reports such a signal.
fn pending(process: Pid) -> SigSet {
    let list = |field| listed(process.as_raw_pid(), field, &FORWARDED).unwrap_or_else(|_| SigSet::empty());
    let pending = list("ShdPnd:");
    pending.iter().filter(|&signal| !list("SigIgn:").contains(signal)).collect()
}
