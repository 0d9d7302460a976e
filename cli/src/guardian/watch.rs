//! The guardian's loop, which supervises the command and then its *leftovers*: the descendants that outlive it.

use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::time::Duration;

use leasehold_core::clock::BootClock;
use leasehold_core::{Clock, Moment};
use nix::sys::signal::Signal as NixSignal;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};

use super::events::Events;
use super::process::{Denied, Session, named};
use super::relay::{Reach, Relay};
use super::schedule::{Order, Schedule};
use super::{Ending, Incoming, Leftovers, Message, News, RESCAN, Reaped, Report, Task, helpers, reap, tree};
use crate::exit::LOST;
use crate::output::{error, warning_even_if_quiet};
use crate::signals::{STOPS, listed};

/// How long leftovers get to finish before they are all sent SIGTERM. A logger, for example, may still have lines in its pipe.
const LINGER: Duration = Duration::from_secs(1);
/// How long a process may take to detach, or to die of a signal from the command, before it counts as work that is left.
const SETTLE: Duration = Duration::from_millis(400);
/// How long a process may take to shut down after a SIGTERM from the command, and exit with 143.
const SHUTDOWN: Duration = Duration::from_secs(5);
/// How often leftovers are scanned after [`SETTLE`], because no event shows that one has detached.
const POLL: Duration = Duration::from_millis(100);
const KILLED: Ending = Ending::Killed(NixSignal::SIGKILL as u8);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// The command has not been reaped, so its id is still its own.
    Running(Pid),
    /// The command has succeeded, and its leftovers are part of the work. They are named at this time, unless they have been.
    Awaiting { name_at: Option<Moment> },
    /// The leftovers are stopped at this time.
    Lingering { until: Moment },
    /// The leftovers are being stopped.
    Stopping,
    /// The command has succeeded, and its leftovers keep running without the lock.
    Leaving,
    /// Only processes that may stay are left, but an inner run among them is still part of the work.
    Parts,
}

/// The state of the supervision of one command.
pub(super) struct Guardian {
    stage: Stage,
    /// The result of the run.
    ending: Ending,
    /// When the command exited.
    exited_at: Moment,
    /// The leftovers that have only served the command, and so cannot fail the run.
    helpers: HashSet<Pid>,
    leftovers: Leftovers,
    /// See [`Task::has_parts`].
    has_parts: bool,
    /// Whether detached processes are left running. That ends as soon as anything stops the command.
    spares_detached: bool,
    /// See [`Task::next_run`].
    next_run: Moment,
    schedule: Schedule,
    relay: Relay,
    /// The processes that have had a signal to stop. Some programs skip their cleanup after a second one.
    asked: HashSet<Pid>,
    denied: Denied,
    /// The pipe from `leasehold`; `None` once `leasehold` has closed it.
    news: Option<File>,
    incoming: Incoming,
    reports: File,
    events: Events,
}

impl Guardian {
    pub(super) fn new(
        task: &Task,
        command: Pid,
        schedule: Schedule,
        events: Events,
        (news, reports): (File, File),
    ) -> Self {
        Self {
            stage: Stage::Running(command),
            ending: KILLED,
            exited_at: Moment::NEVER,
            helpers: HashSet::new(),
            leftovers: task.leftovers,
            has_parts: task.has_parts,
            spares_detached: task.leftovers != Leftovers::Stop,
            next_run: task.next_run.map_or(Moment::NEVER, Moment::from_nanos),
            schedule,
            relay: Relay::start(task.group),
            asked: HashSet::new(),
            denied: Denied::default(),
            news: Some(news),
            incoming: Incoming::default(),
            reports,
            events,
        }
    }

    pub(super) fn watch(mut self) -> io::Result<()> {
        self.report(Report::Started);
        while !(self.reap()? || self.is_over()? && self.are_parts_over()?) {
            self.pass_on_signals()?;
            self.attend_to_leftovers()?;
            self.follow_schedule()?;
            self.wait()?;
        }
        if let Some(report) = self.relay.unreported_stop() {
            self.report(report);
        }
        self.report(Report::Ended(self.ending));
        Ok(())
    }

    /// Reaps the children that have exited. Returns `true` if no process of the tree is left.
    fn reap(&mut self) -> io::Result<bool> {
        let (first, mut has_zombies) = (self.events.first_exited()?, false);
        loop {
            // The session, the name and the signals of a process can be read only until it is reaped.
            let exited = tree::exited_child();
            if exited.is_ok_and(|pid| pid.is_some() && pid == self.relay.witness()) {
                self.relay.end_witness();
                continue;
            }
            let is_awaited = matches!(self.stage, Stage::Awaiting { .. });
            let leftover = exited.ok().flatten().filter(|&pid| {
                is_awaited && Session::of(pid) != Session::Led && !helpers::shuns_interrupt(pid)
            });
            let leftover = leftover.map(|pid| named(&[pid]));
            let reaped = if exited == Ok(None) { Reaped::Nothing } else { reap(exited.ok().flatten())? };
            match reaped {
                Reaped::Child(pid, ending) if self.stage == Stage::Running(pid) => {
                    // The kernel passes on the children that the command never reaped before it reports the command's own exit.
                    has_zombies = first.is_some_and(|first| first != pid);
                    self.command_ended(ending)?;
                }
                Reaped::Child(pid, _) if self.relay.witness() == Some(pid) => self.relay.forget_witness(),
                // A helper, or a process that ended before the command, is no work, unless a shell could not start it.
                Reaped::Child(pid, ending)
                    if (self.helpers.remove(&pid) || has_zombies)
                        && !matches!(ending, Ending::Exited(126 | 127)) => {}
                Reaped::Child(_, ending) => {
                    leftover.map_or(Ok(()), |name| self.leftover_ended(&name, ending))?
                }
                Reaped::Nothing => return Ok(false),
                Reaped::NoneLeft => return Ok(!tree::has_orphans()?),
            }
        }
    }

    /// Whether nothing is left to wait for, although this process has children.
    fn is_over(&mut self) -> io::Result<bool> {
        if self.stage == Stage::Leaving {
            return Ok(true);
        }
        if matches!(self.stage, Stage::Running(_) | Stage::Parts) || !self.remaining()?.is_empty() {
            return Ok(false);
        }
        self.relay.end_witness();
        // One scan proves nothing, because it misses a process whose parent exits meanwhile.
        if self.spares_detached { Ok(self.remaining()?.is_empty()) } else { self.reap() }
    }

    /// Whether the processes that would stay cannot include an inner run. Otherwise asks `leasehold` to wait for those.
    fn are_parts_over(&mut self) -> io::Result<bool> {
        self.relay.end_witness();
        if !std::mem::take(&mut self.has_parts) || self.reap()? {
            return Ok(true);
        }
        self.stage = Stage::Parts;
        self.report(Report::Detached);
        Ok(false)
    }

    /// The processes that must be gone before the lock is released.
    fn remaining(&self) -> io::Result<Vec<Pid>> {
        let (mut all, is_spared) = (tree::descendants()?, self.spared()?);
        all.retain(|&pid| !is_spared(pid));
        Ok(all)
    }

    /// Returns a function that says whether a process is neither awaited nor stopped.
    fn spared(&self) -> io::Result<impl Fn(Pid) -> bool + use<>> {
        let (witness, spares) = (self.relay.witness(), self.spares_detached);
        let has_succeeded = matches!(self.stage, Stage::Awaiting { .. });
        let is_detached = move |pid| match Session::of(pid) {
            Session::Ours => false,
            Session::Led => true,
            // After a failure, the next holder repeats the work, so what may be work must not go on beside it.
            Session::Leaderless => has_succeeded && !helpers::is_background_work(pid),
        };
        let helpers =
            if spares { helpers::of_detached(&tree::descendants()?, is_detached) } else { HashSet::new() };
        Ok(move |pid| witness == Some(pid) || spares && (is_detached(pid) || helpers.contains(&pid)))
    }

    fn command_ended(&mut self, ending: Ending) -> io::Result<()> {
        self.notice_stop()?;
        if matches!(ending, Ending::Killed(_)) {
            self.spares_detached = false;
        }
        let now = BootClock.now();
        self.stage = match ending {
            _ if self.schedule.is_stopping() => Stage::Stopping,
            _ if !self.spares_detached => Stage::Lingering { until: now + LINGER },
            Ending::Exited(0) if self.leftovers == Leftovers::Leave => Stage::Leaving,
            Ending::Exited(0) => Stage::Awaiting { name_at: Some(now + SETTLE) },
            _ => Stage::Lingering { until: now + SETTLE },
        };
        (self.ending, self.next_run) = (ending, self.next_run.max(now + LINGER));
        if matches!(self.stage, Stage::Awaiting { .. }) {
            (self.exited_at, self.helpers) = (now, helpers::of_command(&tree::descendants()?));
        }
        self.report(Report::Exited);
        Ok(())
    }

    /// Makes the first failure of a leftover the result of the run.
    fn leftover_ended(&mut self, name: &str, ending: Ending) -> io::Result<()> {
        self.notice_stop()?;
        let Stage::Awaiting { name_at } = self.stage else { return Ok(()) };
        // A command may end a process with `kill` as it exits. SIGPIPE means that the process's reader needs no more.
        let is = |signal: NixSignal| {
            [Ending::Killed(signal as u8), Ending::Exited(128 | signal as u8)].contains(&ending)
        };
        let is_dismissed = is(NixSignal::SIGPIPE)
            || name_at.is_some()
                && [NixSignal::SIGHUP, NixSignal::SIGTERM, NixSignal::SIGKILL].into_iter().any(is)
            || ending == Ending::Exited(128 | NixSignal::SIGTERM as u8)
                && BootClock.now().since(self.exited_at) < SHUTDOWN;
        if ending != Ending::Exited(0) && !is_dismissed {
            error(format_args!("{name}, which the command left running, {ending}"));
            if self.ending == Ending::Exited(0) {
                self.ending = ending;
            }
        }
        Ok(())
    }

    fn pass_on_signals(&mut self) -> io::Result<()> {
        while let Some((came, reach)) = self.relay.due(BootClock.now()) {
            if let Some(signal) = came.signal().filter(|signal| STOPS.contains(signal)) {
                self.stopped_by(signal, reach)?;
            }
            if let Stage::Running(command) = self.stage
                && !came.from_terminal
                && !self.relay.includes(reach, command)
                && let Some(signal) = Signal::from_named_raw(came.number.into())
                && kill_process(command, signal) == Err(Errno::PERM)
            {
                self.deny(&[command]);
            }
        }
        Ok(())
    }

    /// Handles a stop signal to the group, of which a process can die before `leasehold` has reported it.
    fn notice_stop(&mut self) -> io::Result<()> {
        STOPS.into_iter().try_for_each(|signal| match self.relay.reach(signal) {
            Reach::Leasehold => Ok(()),
            reach => self.stopped_by(signal, reach),
        })
    }

    fn stopped_by(&mut self, signal: NixSignal, reach: Reach) -> io::Result<()> {
        for pid in tree::descendants()? {
            // A shell makes its background processes ignore SIGINT and SIGQUIT, so those still need SIGTERM.
            let heeds =
                || listed(pid.as_raw_pid(), "SigIgn:", &[signal]).is_ok_and(|set| !set.contains(signal));
            if self.relay.includes(reach, pid) && heeds() {
                self.asked.insert(pid);
            }
        }
        if matches!(self.stage, Stage::Awaiting { .. } | Stage::Parts) {
            (self.stage, self.ending) =
                (Stage::Lingering { until: Moment::BOOT }, Ending::Killed(signal as u8));
        }
        self.spare_nothing()
    }

    /// Includes the detached processes in the stop that is in progress, or in a later one.
    fn spare_nothing(&mut self) -> io::Result<()> {
        let has_spared = std::mem::take(&mut self.spares_detached);
        if has_spared && self.stage == Stage::Stopping { self.terminate() } else { Ok(()) }
    }

    fn attend_to_leftovers(&mut self) -> io::Result<()> {
        if matches!(self.stage, Stage::Awaiting { .. }) && self.end_orphaned_sleeps()? {
            return Ok(());
        }
        let now = BootClock.now();
        match self.stage {
            Stage::Awaiting { name_at: Some(time) } if now >= time => {
                let remaining = self.remaining()?;
                if !remaining.is_empty() {
                    self.stage = Stage::Awaiting { name_at: None };
                    warning_even_if_quiet(format_args!(
                        "the command has exited and left {} running; waiting under the lock. To let such processes \
                         run on without the lock, pass `--close`; to stop them, pass `--stop-leftovers`",
                        named(&remaining)
                    ));
                }
                return Ok(());
            }
            Stage::Awaiting { .. } if now >= self.next_run => {
                let remaining = self.remaining()?;
                if remaining.is_empty() {
                    return Ok(());
                }
                error(format_args!(
                    "the job's next occurrence is due, so this run has failed; sending SIGTERM to {}, which the command left running",
                    named(&remaining)
                ));
                self.ending = Ending::Exited(LOST);
            }
            Stage::Lingering { until } if now >= until => self.report(Report::LeftBehind),
            _ => return Ok(()),
        }
        self.stage = Stage::Stopping;
        self.schedule.stop();
        Ok(())
    }

    /// Kills each `sleep` that a watchdog or a timer has left, because it does no work. Returns whether there was one.
    fn end_orphaned_sleeps(&mut self) -> io::Result<bool> {
        let mut sleeps = self.remaining()?;
        sleeps.retain(|&pid| helpers::is_orphaned_sleep(pid) && kill_process(pid, Signal::KILL).is_ok());
        self.helpers.extend(&sleeps);
        Ok(!sleeps.is_empty())
    }

    /// Sends the signals that the schedule requires now.
    fn follow_schedule(&mut self) -> io::Result<()> {
        let is_terminating = self.schedule.due(BootClock.now()) == Some(Order::Terminate);
        if self.stage != Stage::Stopping && (is_terminating || self.schedule.killing()) {
            self.interrupt(is_terminating);
        }
        if is_terminating {
            self.terminate()?;
        }
        if self.schedule.killing() {
            self.signal(Signal::KILL, |_| true)?;
        }
        Ok(())
    }

    /// Prepares a stop that the lock requires.
    fn interrupt(&mut self, has_grace: bool) {
        self.spares_detached = false;
        if has_grace {
            let is_finished = matches!(self.stage, Stage::Lingering { .. });
            self.report(if is_finished { Report::LeftBehind } else { Report::Stopping });
        }
        match self.stage {
            // An earlier signal may not have meant a stop to this command.
            Stage::Running(_) => self.asked.clear(),
            Stage::Awaiting { .. } | Stage::Parts => (self.stage, self.ending) = (Stage::Stopping, KILLED),
            _ => self.stage = Stage::Stopping,
        }
    }

    fn terminate(&mut self) -> io::Result<()> {
        let mut asked = std::mem::take(&mut self.asked);
        self.signal(Signal::TERM, |pid| asked.insert(pid))?;
        self.asked = asked;
        // A suspended process would not handle SIGTERM until it is resumed.
        self.signal(Signal::CONT, |_| true)
    }

    /// Signals those of the [remaining](Self::remaining) processes that `select` accepts.
    fn signal(&mut self, signal: Signal, mut select: impl FnMut(Pid) -> bool) -> io::Result<()> {
        let is_spared = self.spared()?;
        let denied = tree::signal_all(signal, |pid| !is_spared(pid) && select(pid))?;
        self.deny(&denied);
        Ok(())
    }

    fn deny(&mut self, processes: &[Pid]) {
        if self.denied.warn(processes) {
            self.report(Report::Denied);
        }
    }

    /// Waits for the next event and handles it.
    fn wait(&mut self) -> io::Result<()> {
        let now = BootClock.now();
        let scan = match self.stage {
            Stage::Awaiting { name_at: None } => now + POLL,
            Stage::Running(_) | Stage::Parts => Moment::NEVER,
            _ if self.spares_detached => now + RESCAN,
            Stage::Lingering { until } => until,
            _ => Moment::NEVER,
        };
        let wake = self.schedule.next().unwrap_or(now + RESCAN).min(scan).min(self.relay.next());
        if self.events.wait(wake, self.news.as_ref())? {
            self.listen()?;
        }
        Ok(())
    }

    fn listen(&mut self) -> io::Result<()> {
        let Some(news) = &mut self.news else { return Ok(()) };
        if !self.incoming.fill(news)? {
            self.news = None;
            self.obey(News::Kill)?;
        }
        while let Some(news) = self.incoming.next()? {
            self.obey(news)?;
        }
        Ok(())
    }

    fn obey(&mut self, news: News) -> io::Result<()> {
        match news {
            News::Deadline(deadline) => self.schedule.renew(deadline),
            News::Signal(came) => self.relay.hold(came, BootClock.now()),
            News::Stop => self.schedule.stop(),
            News::PartsOver if self.stage == Stage::Parts && self.spares_detached => {
                self.stage = Stage::Leaving
            }
            News::PartsOver => {}
            News::Protected(until) => self.schedule.protect(until),
            News::Lost => {
                self.schedule.lose(BootClock.now());
                self.spare_nothing()?;
            }
            News::Kill => {
                self.schedule.kill();
                self.spares_detached = false;
            }
        }
        Ok(())
    }

    fn report(&mut self, report: Report) {
        // If `leasehold` has exited, the report has no reader. The guardian's work does not depend on that.
        let _ = report.send(&mut self.reports);
    }
}
