//! `leasehold run`'s side of the guardian: starts it, sends it each new deadline and each signal, and learns how the command
//! ended.
//!
//! The guardian ends the command without help from this process. This process steps in only if the guardian itself is killed
//! or suspended, and then kills the command itself.

use std::io;
use std::os::unix::process::CommandExt;
use std::pin::pin;
use std::process::Child;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::{FutureExt, Stream, StreamExt};
use leasehold::{Clock, Lease, Moment};
use leasehold_core::mark::{Mark, Marks};
use nix::sys::signal::Signal;
use rustix::process::Pid;
use tokio::net::unix::pipe::{Receiver, Sender};

use super::job_args::JobPlan;
use super::launch::{Launch, Launched, NoWait};
use super::loss::Protection;
use super::plan::Plan;
use super::session::Session;
use super::timing::Timing;
use super::{loss, program, under};
use crate::exit::{End, Failure, INTERNAL, LOST};
use crate::guardian::{
    Bystanders, Denied, Ending, Incoming, LOST_GRACE, LeftOpen, MARGIN, Message, News, RESCAN, Report,
};
use crate::history::now;
use crate::output::{error, note, span};
use crate::signals::Signals;

/// How long before the deadline this process kills the command if the guardian has not done so.
const TAKE_OVER: Duration = Duration::from_millis(25);
/// How often the list of bystanders (descendants that the command did not start) is refreshed, if there are any.
const RELIST: Duration = Duration::from_millis(200);
/// How long a stop may take from the command's exit to this process, if a CI runner signals one process after the other.
const STOP_DELAY_MAX: Duration = Duration::from_secs(10);

/// Replaces the claim that the command was stopped or killed, if one of its processes could not be signalled.
const DENIED: &str = "while a process was running that leasehold may not signal";

/// A command under a lock, and its guardian.
pub(super) struct Guarded<'a> {
    lease: &'a Lease,
    clock: &'a dyn Clock,
    plan: &'a Plan,
    /// When the lock was acquired, as this process measured it.
    began: Moment,
    guardian: Child,
    /// The processes that are spared if this process must kill the command.
    bystanders: Bystanders,
    news: Sender,
    news_end: io::PipeReader,
    reports: Receiver,
    incoming: Incoming,
    /// The latest deadline that was sent to the guardian.
    told: Moment,
    /// The latest deadline that the guardian has certainly read from its pipe.
    known: Moment,
    lost: bool,
    /// Whether the caller has asked for the command to be stopped.
    dismissed: bool,
    /// Whether the guardian waits for [`News::PartsOver`].
    awaits_parts: bool,
    /// See [`Session::running`].
    running: &'a AtomicBool,
    /// Whether the command was stopped before it finished.
    stopped: bool,
    /// The renewal error at the time when the command was told to stop. It is saved because a renewal that succeeds during the
    /// grace period clears the lease's own error.
    stop_cause: Option<String>,
    /// A stop signal that the guardian has seen, and that this process may not have received.
    signalled: Option<u8>,
    /// Whether only the witness has seen a stop signal.
    is_witnessed: bool,
    /// Whether a warning has named a process that could not be signalled.
    is_denied: bool,
    /// Whether a failure to kill the command has been reported.
    kill_failed: bool,
    /// Whether the command was ever started, as far as this process knows.
    pub(super) ran: bool,
    /// Whether all of the command's processes have exited, or the command never started.
    over: bool,
}

impl<'a> Guarded<'a> {
    /// Starts the guardian, which starts the command.
    pub(super) fn start(lease: &'a Lease, began: Moment, session: &'a Session) -> Result<Self, Failure> {
        let Session { client, plan, .. } = session;
        let failed = Failure::internal::<io::Error>;
        let told = lease.deadline();
        // A lifeline is an open file by which an engine knows that this client is alive. The guardian, the command and its
        // descendants inherit these files, so such an engine treats the holder as dead only when all of them have exited.
        let lifelines: io::Result<Vec<_>> = client.lifelines().into_iter().map(LeftOpen::copy).collect();
        let _lifelines = lifelines.map_err(failed("the engine's lifeline"))?;
        let bystanders = Bystanders::list(None).map_err(failed("listing child processes"))?;
        let group = nix::unistd::getpgrp().as_raw();
        let Timing { grace, margin, .. } = plan.timing;
        let next_run = plan.job.as_ref().and_then(JobPlan::next_run);
        let next_run =
            next_run.map(|time| client.clock().now() + time.duration_since(now()).unwrap_or_default());
        let (words, leftovers) = (&plan.command.words(), plan.leftovers);
        let has_parts = session.under.get().is_some_and(|under| under.outer.get().is_none());
        let launch = Launch { words, deadline: told, grace, margin, group, leftovers, has_parts, next_run };
        let Launched { guardian, news, news_end, reports } = launch.spawn(plan, lease, |guardian| {
            if group != 0 {
                guardian.process_group(0);
            }
        })?;
        Ok(Self {
            lease,
            clock: &**client.clock(),
            plan,
            began,
            guardian,
            bystanders,
            news,
            news_end,
            reports,
            incoming: Incoming::default(),
            told,
            known: told,
            lost: false,
            dismissed: false,
            awaits_parts: false,
            running: &session.running,
            stopped: false,
            stop_cause: None,
            signalled: None,
            is_witnessed: false,
            is_denied: false,
            kill_failed: false,
            ran: true,
            over: false,
        })
    }

    /// Waits until all of the command's processes have exited, and returns how the command ended. The command is stopped
    /// when `stop` resolves.
    pub(super) async fn see_to_its_end(
        &mut self,
        session: &Session,
        stop: impl Future<Output = ()>,
    ) -> Result<End, Failure> {
        let lease = self.lease;
        // Ask the engine while the command is being stopped, because a revoked claim may expire during the grace period.
        let first = lease.lost().then(|()| loss::protection(session, lease)).shared();
        let protection =
            loss::follow_protection(session, lease, first.clone()).map(|protection| match protection {
                Protection::Revoked => News::Protected(Moment::NEVER),
                Protection::Paused(until) => News::Protected(until),
                Protection::Nothing => News::Lost,
            });
        let outcome = self.watch(session, stop, protection).await?;
        if self.plan.job.is_some() {
            self.signalled.into_iter().for_each(|number| session.signals.note(number));
            if self.is_witnessed && !self.stopped && matches!(outcome, Outcome::Ended(Ending::Exited(0))) {
                self.await_stop(&session.signals).await;
            }
        }
        let when = match outcome {
            Outcome::NotStarted(errno) => {
                let error = io::Error::from_raw_os_error(errno);
                return Err(program::not_started(&self.plan.command.words(), &error));
            }
            Outcome::TooLate => "before the command was started",
            Outcome::Ended(_) if self.stopped => "and the command was stopped",
            // If the lease has ended and the command died of SIGKILL, the next arms treat that as a lost lock, because a
            // guardian that wakes up after the deadline, or is told to kill, sends SIGKILL without reporting `Stopping`.
            Outcome::Ended(ending) if lease.is_valid() || ending != Ending::Killed(Signal::SIGKILL as u8) => {
                return Ok(ending.into());
            }
            Outcome::TakenOver if self.has_time_left() => {
                let when = if self.is_denied { DENIED } else { "and the command was killed" };
                let message = format!("the guardian of the command died or was stopped, {when}");
                return Err(Failure::new(INTERNAL, message));
            }
            Outcome::Ended(_) | Outcome::TakenOver => "and the command was killed",
        };
        let when = if self.is_denied { DENIED } else { when };
        let is_revoked = !lease.is_valid() && first.await == Some(Protection::Revoked);
        if self.at_most_is_over() && !is_revoked {
            let message = format!("`{}` reached its `--at-most` limit {when}", self.plan.name);
            return Err(Failure {
                marks: Marks::default().with(Mark::TimeLimit),
                ..Failure::new(LOST, message)
            });
        }
        let cleared = self.stop_cause.as_deref().filter(|_| lease.renewal_error().is_none());
        let revoked = if session.under.get().is_some() { loss::RELEASED } else { loss::REVOKED };
        Err(loss::lost(lease, when, is_revoked.then_some(revoked).or(cleared)))
    }

    /// Gives a stop time to reach this process, but not so long that the lock reaches its `--at-most` limit.
    async fn await_stop(&self, signals: &Signals) {
        let limit =
            self.plan.times.at_most.map_or(Moment::NEVER, |most| self.began + most - self.plan.timing.grace);
        let stop = async { while signals.stop().is_none() && signals.next().await.is_ok() {} };
        self.clock.in_time(limit.min(self.clock.now() + STOP_DELAY_MAX), stop).await;
    }

    /// Passes deadlines and signals on to the guardian until all of the command's processes have exited. `protection`
    /// yields what the engine shows of a lock after its loss.
    async fn watch(
        &mut self,
        session: &Session,
        stop: impl Future<Output = ()>,
        protection: impl Stream<Item = News>,
    ) -> Result<Outcome, Failure> {
        let (mut stop, mut protection) = (pin!(stop), pin!(protection.fuse()));
        let (signals, mut parts) = (&session.signals, pin!(under::await_parts(session)));
        loop {
            self.bystanders.update(Pid::from_child(&self.guardian));
            tokio::select! {
                biased;
                ready = self.reports.readable() => {
                    ready.map_err(Failure::internal("pipe"))?;
                    match self.read_reports()? {
                        Heard::Nothing => {}
                        Heard::End(outcome) => return Ok(outcome),
                        Heard::Gone => break,
                    }
                }
                () = self.clock.sleep_until(self.known - TAKE_OVER) => {
                    // If this process was suspended, reports from the guardian may be waiting too. Yield, so that the
                    // runtime sees them.
                    tokio::task::yield_now().await;
                    match self.read_reports()? {
                        Heard::End(outcome) => return Ok(outcome),
                        Heard::Nothing if self.knows_more() => {}
                        Heard::Nothing | Heard::Gone => break,
                    }
                }
                () = self.lease.lost(), if !self.lost => self.lose(),
                Some(news) = protection.next(), if self.lost => self.tell(news),
                () = self.lease.renewed(self.told), if !self.lost => {
                    self.knows_more();
                    self.told = self.lease.deadline();
                    self.tell(News::Deadline(self.told));
                }
                came = signals.next() => self.tell(News::Signal(came.map_err(Failure::internal("signals"))?)),
                () = &mut parts, if self.awaits_parts => {
                    self.awaits_parts = false;
                    self.tell(News::PartsOver);
                }
                () = &mut stop, if !self.dismissed => {
                    self.dismissed = true;
                    self.tell(News::Stop);
                }
                () = self.clock.sleep_until(self.clock.now() + RELIST), if !self.bystanders.is_empty() => {}
            }
        }
        self.take_over().await;
        Ok(Outcome::TakenOver)
    }

    fn tell(&self, news: News) {
        // The pipe is full only if the guardian is suspended. It then needs no messages, and this process takes over at the
        // last deadline that the guardian has read.
        let _ = self.news.try_write(&news.bytes());
    }

    /// Checks whether the guardian has read every message. Returns `true` if it has, and has thereby learned of a later
    /// deadline.
    fn knows_more(&mut self) -> bool {
        let has_read = rustix::io::ioctl_fionread(&self.news_end).is_ok_and(|unread| unread == 0);
        has_read && std::mem::replace(&mut self.known, self.told) < self.told
    }

    fn lose(&mut self) {
        self.lost = true;
        self.tell(if self.plan.command.kill_on_loss { News::Kill } else { News::Lost });
    }

    /// Reads and handles the guardian's reports.
    fn read_reports(&mut self) -> Result<Heard, Failure> {
        let open = self.incoming.fill(&mut NoWait(&self.reports)).map_err(Failure::internal("guardian"))?;
        while let Some(report) = self.incoming.next().map_err(Failure::internal("guardian"))? {
            self.ran = !matches!(report, Report::NotStarted(_) | Report::TooLate);
            if report != Report::Denied {
                self.running.store(report == Report::Started, Relaxed);
            }
            let outcome = match report {
                Report::Started | Report::Exited => continue,
                Report::Stopping if self.dismissed && !self.lost => continue,
                Report::Stopping => {
                    self.stopping();
                    continue;
                }
                Report::Signalled(number) => {
                    self.signalled = Some(number);
                    continue;
                }
                Report::Witnessed => {
                    self.is_witnessed = true;
                    continue;
                }
                Report::Detached => {
                    self.awaits_parts = true;
                    continue;
                }
                Report::Denied => {
                    self.is_denied = true;
                    continue;
                }
                Report::LeftBehind => {
                    note("the command has exited and left processes running; terminating them");
                    continue;
                }
                Report::NotStarted(errno) => Outcome::NotStarted(errno),
                Report::TooLate => Outcome::TooLate,
                Report::Ended(ending) => Outcome::Ended(ending),
            };
            self.over = true;
            // The guardian exits after its last report.
            let _ = self.guardian.wait();
            return Ok(Heard::End(outcome));
        }
        Ok(if open { Heard::Nothing } else { Heard::Gone })
    }

    fn stopping(&mut self) {
        self.stopped = true;
        self.stop_cause = self.lease.renewal_error().map(|error| error.report());
        let why = if self.at_most_is_over() {
            format!("`--at-most` of {} is about to expire", span(self.plan.times.at_most.unwrap_or_default()))
        } else if self.lost {
            format!("`{}` was lost", self.plan.name)
        } else {
            format!("`{}` could not be renewed in time", self.plan.name)
        };
        let grace = self.plan.timing.grace;
        let within = if self.lost && grace > LOST_GRACE {
            format!("{}, or within {} if the lock is only revoked or paused", span(LOST_GRACE), span(grace))
        } else {
            span(grace).to_string()
        };
        note(format_args!("{why}; sending SIGTERM to the command, and SIGKILL within {within}"));
    }

    /// Whether the lock cannot be renewed any further because it has reached its `--at-most` limit.
    fn at_most_is_over(&self) -> bool {
        let end = |most| self.began + most;
        self.plan.times.at_most.is_some_and(|most| self.told + MARGIN >= end(most))
    }

    /// Whether the lease is valid and the command's grace period was not yet due to start. `TAKE_OVER` is added as slack,
    /// because the last renewal may have moved the deadline by a few milliseconds.
    fn has_time_left(&self) -> bool {
        self.lease.is_valid() && self.clock.now() + TAKE_OVER + self.plan.timing.grace < self.told
    }

    /// Kills the command in place of a guardian that is dead or suspended. As long as a process cannot be killed, the lock
    /// is still renewed.
    async fn take_over(&mut self) {
        self.bystanders.update(Pid::from_child(&self.guardian));
        while !self.kill_all() {
            self.clock.sleep_until(self.clock.now() + RESCAN).await;
        }
    }

    /// Sends SIGKILL to the guardian, the command and its descendants. Returns whether none of them was left.
    fn kill_all(&mut self) -> bool {
        self.running.store(false, Relaxed);
        match self.bystanders.kill_others() {
            Ok(None) => self.over = true,
            Ok(Some(denied)) => self.is_denied = self.is_denied || Denied::default().warn(&denied),
            Err(_) if self.kill_failed => {}
            Err(e) => {
                self.kill_failed = true;
                error(format_args!("the command could not be killed: {e}; retrying"));
            }
        }
        self.over
    }
}

/// How it came about that none of the command's processes is left.
enum Outcome {
    /// The command could not be started, for this reason (`errno`).
    NotStarted(i32),
    /// The deadline came before the command could be started.
    TooLate,
    Ended(Ending),
    /// This process killed the command, because the guardian was dead or suspended.
    TakenOver,
}

/// What the guardian has reported.
enum Heard {
    Nothing,
    End(Outcome),
    /// The guardian has died.
    Gone,
}

impl Drop for Guarded<'_> {
    /// Ensures that, after any failure, the lock is released only when all of the command's processes have exited.
    fn drop(&mut self) {
        while !self.over && !self.kill_all() {
            std::thread::sleep(RESCAN);
        }
    }
}
