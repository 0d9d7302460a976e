//! The guardian: the parent of the command that runs under a lock.
//!
//! The guardian is a small process with one thread, no async runtime and no engine, so that little can delay it.
//! `leasehold run` sends it each new deadline, and it ends the command before the latest deadline that it has received. It
//! knows nothing about locks. If `leasehold` is suspended, no new deadline arrives, so the guardian ends the command before
//! the last one. If `leasehold` is killed, the pipe closes, and the guardian kills the command at once.
//!
//! The guardian has its own process group and blocks every signal that can be blocked, so a signal that is meant for the
//! command (from a key press, or a `kill` of the whole group) cannot kill the guardian.

mod children;
#[cfg_attr(target_os = "linux", path = "linux/events.rs")]
#[cfg_attr(target_os = "macos", path = "macos/events.rs")]
mod events;
mod inherited;
// The macOS module uses only `ps`, so its tests run on Linux too.
#[cfg(all(test, target_os = "linux"))]
#[path = "macos/tree.rs"]
#[expect(dead_code)]
mod macos_tree;
mod schedule;
#[cfg_attr(target_os = "linux", path = "linux/tree.rs")]
#[cfg_attr(target_os = "macos", path = "macos/tree.rs")]
mod tree;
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
use rustix::process::{Pid, Signal, kill_process};

pub(crate) use children::{Reaped, reap};
pub(crate) use inherited::LeftOpen;
pub(crate) use schedule::MARGIN;
pub(crate) use tree::{Bystanders, adopt_orphans};
pub(crate) use wire::{Ending, Incoming, Message, News, Report};

use events::Events;
use schedule::{Order, Schedule};

/// How often to rescan for surviving processes while killing. The exit of a direct child wakes the guardian at once.
pub(crate) const RESCAN: Duration = Duration::from_millis(10);
/// After the command has exited, how long the processes that it left running get to finish before they are sent SIGTERM. A
/// logger, for example, may still have lines in its pipe.
const LINGER: Duration = Duration::from_secs(1);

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
    /// The command.
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
}

/// Starts the command and supervises it until it and all its descendants have exited.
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
    let watched = Guardian {
        command: Some(command),
        ending: None,
        schedule,
        news: Some(news),
        incoming: Incoming::default(),
        reports,
        events,
    }
    .watch();
    if watched.is_err() {
        // After any failure, kill the command, because it must not keep running unsupervised.
        while !Bystanders::default().kill_others()? {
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

/// The state of the supervision of one command.
struct Guardian {
    /// The command's process id. It is `None` once the command has been reaped, because the id may then be reused.
    command: Option<Pid>,
    ending: Option<Ending>,
    schedule: Schedule,
    /// The pipe from `leasehold`; `None` once `leasehold` has closed it.
    news: Option<File>,
    incoming: Incoming,
    reports: File,
    events: Events,
}

impl Guardian {
    fn watch(mut self) -> io::Result<()> {
        self.report(Report::Started);
        loop {
            if self.reap()? {
                let ending = self.ending.unwrap_or(Ending::Killed(NixSignal::SIGKILL as u8));
                self.report(Report::Ended(ending));
                return Ok(());
            }
            self.act()?;
            self.wait()?;
        }
    }

    /// Reaps the children that have exited. Returns `true` if no process of the tree is left.
    fn reap(&mut self) -> io::Result<bool> {
        loop {
            match reap()? {
                Reaped::Child(pid, ending) if self.command == Some(pid) => {
                    self.command = None;
                    self.ending = Some(ending);
                    self.report(Report::Exited);
                    self.schedule.stop_by(BootClock.now() + LINGER);
                }
                Reaped::Child(..) => {}
                Reaped::Nothing => return Ok(false),
                Reaped::NoneLeft => return Ok(!tree::has_orphans()?),
            }
        }
    }

    /// Sends the signals that the schedule requires now.
    fn act(&mut self) -> io::Result<()> {
        if self.schedule.due(BootClock.now()) == Some(Order::Terminate) {
            self.report(if self.command.is_some() { Report::Stopping } else { Report::LeftBehind });
            tree::signal_all(Signal::TERM)?;
            // A suspended process would not handle SIGTERM until it is resumed.
            tree::signal_all(Signal::CONT)?;
        }
        if self.schedule.killing() {
            tree::signal_all(Signal::KILL)?;
        }
        Ok(())
    }

    /// Waits for the next event and handles it.
    fn wait(&mut self) -> io::Result<()> {
        let wake = self.schedule.next().unwrap_or_else(|| BootClock.now() + RESCAN);
        if self.events.wait(wake, self.news.as_ref())? {
            self.listen()?;
        }
        Ok(())
    }

    fn listen(&mut self) -> io::Result<()> {
        let Some(news) = &mut self.news else { return Ok(()) };
        if !self.incoming.fill(news)? {
            self.news = None;
            self.schedule.kill();
        }
        while let Some(news) = self.incoming.next()? {
            match news {
                News::Deadline(deadline) => self.schedule.renew(deadline),
                News::Stop => self.schedule.stop_by(Moment::BOOT),
                News::Kill => self.schedule.kill(),
                News::Signal(number) => self.pass_on(number),
            }
        }
        Ok(())
    }

    fn pass_on(&self, number: u8) {
        if let (Some(command), Some(signal)) = (self.command, Signal::from_named_raw(number.into())) {
            // This fails if the command has exited or now belongs to another user, and then nothing more can be done.
            let _ = kill_process(command, signal);
        }
    }

    fn report(&mut self, report: Report) {
        // If `leasehold` has exited, the report has no reader. The guardian's work does not depend on that.
        let _ = report.send(&mut self.reports);
    }
}
