//! `leasehold run` as a job. An occurrence is one time, period or key for which the job should run. A call skips an occurrence
//! that is settled (needs no further run), and otherwise records the start and the end of its own run.

use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::pin;
use std::time::{Duration, SystemTime};

use leasehold::job::{self, Attempt, Begin, Run, Started};
use leasehold::{ErrorKind, Job, Lease};
use leasehold_core::mark::Mark;
use nix::sys::signal::Signal;

use super::hold::{self, Hold};
use super::job_args::JobPlan;
use super::session::Session;
use super::{nested, program, refused};
use crate::exit::{End, Failure, INTERNAL, LOST, UNAVAILABLE};
use crate::history::{failure, now, timestamp};
use crate::output::{is_quiet, note, one_line, printable, warning, warning_even_if_quiet};
use crate::signals::Either;

/// The timeout of a request that only supplies details for a message.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a write to the job's record may still take after a signal has arrived.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(2);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// Runs the command under the lock, unless its occurrence is settled.
pub(super) async fn run(session: &Session, plan: &JobPlan) -> Result<End, Failure> {
    let call = Call::new(session, plan)?;
    let hold = match session.or_signal(call.acquire()).await? {
        Either::Done(Ok(Continue(hold))) => hold,
        Either::Done(Ok(Break(end))) => return Ok(end),
        Either::Done(Err(failure)) => return Err(failure),
        Either::Interrupted(signal) => return Ok(End::Signal(signal)),
    };
    let (lease, began) = (hold.lease(), session.client.clock().now());
    let (begin, signal) = despite_signal(session, call.begin(lease)).await;
    let interrupted = signal.map(|signal| Ok(End::Signal(signal)));
    let started = match begin {
        Ok(Begin::Started(started)) => started,
        Ok(Begin::Skipped(run)) => {
            lease.disown();
            drop(hold);
            return Ok(call.skip(&run).await);
        }
        Err(failure) => {
            lease.disown();
            return interrupted.unwrap_or(Err(failure));
        }
    };
    started.warnings().iter().for_each(|text| warning_even_if_quiet(printable(text)));
    let end = match interrupted {
        Some(end) => end,
        None => tokio::join!(hold::execute(session, lease, began), call.warn()).0,
    };
    let was_cut_short = end.as_ref().is_err_and(|failure| failure.marks.has(Mark::TimeLimit));
    let limit = if was_cut_short { session.plan.times.at_most } else { lease.reached_limit() };
    let stop = call.record_end(started.time_limit(limit), &end).await;
    // For a key, exit code 0 promises that the work is done.
    let end =
        stop.filter(|_| plan.args.once_for.is_some()).map_or(end, |signal| Ok(End::Signal(signal as u8)));
    if let Some(time) = next_success(plan, session.client.clock().now().since(began)) {
        crate::metrics::expect_next_success(time);
    }
    hold::release(session, hold, end).await
}

/// The time by which the next run should have succeeded, given how long this run `took`. It is exported as a metric. With
/// `None`, the Prometheus alert for an overdue job uses its default of one day.
fn next_success(plan: &JobPlan, took: Duration) -> Option<SystemTime> {
    match &plan.calendar {
        Some(calendar) => Some(calendar.next_after(plan.scheduled()?.max(now()))? + took),
        None => plan.args.once_per.filter(|period| *period > DAY).map(|period| now() + period * 3 / 2),
    }
}

/// One call of a job.
struct Call<'a> {
    session: &'a Session,
    job: Job,
    attempt: Attempt,
    plan: &'a JobPlan,
}

impl<'a> Call<'a> {
    fn new(session: &'a Session, plan: &'a JobPlan) -> Result<Self, Failure> {
        let JobPlan { args, calendar, called } = plan;
        let job = session.client.job(session.plan.name.as_str())?;
        let job = match (calendar, args.once_per, &args.once_for) {
            (Some(calendar), ..) => job.schedule(calendar.clone().called_by_cron()),
            (_, Some(period), _) => job.once_per(period),
            (.., Some(key)) => job.once_for(key),
            _ => job,
        };
        let job = if let Some(limit) = args.attempts { job.attempts(limit) } else { job };
        let job = if args.at_most_once { job.at_most_once() } else { job };
        let job = if args.polling { job.polling() } else { job };
        let attempt = job.attempt()?.called_at(*called).needing_success();
        Ok(Self { session, job, attempt, plan })
    }

    /// Acquires the lock, unless the occurrence is settled first or the lock stays busy.
    async fn acquire(&self) -> Result<ControlFlow<End, Hold>, Failure> {
        let on_busy = async |busy| {
            // The caller of a job with a key may depend on its work, so a run in progress counts only if it asks to skip.
            let may_skip = self.plan.args.once_for.is_none() || self.session.plan.conflict_exit_code == 0;
            Ok(
                match self
                    .attempt
                    .taken_by()
                    .await
                    .map_err(failure)?
                    .filter(|run| may_skip || run.is_success())
                {
                    Some(run) => self.skip(&run).await,
                    None => {
                        // Warn only with `--conflict-exit-code 0`. With any other code, a busy lock is reported as an error anyway.
                        if self.session.plan.conflict_exit_code == 0 {
                            self.warn_of_skip(None).await;
                        }
                        refused::busy(self.session, busy).await
                    }
                },
            )
        };
        match self.attempt.unless_settled(hold::acquire(self.session, on_busy)).await.map_err(failure)? {
            Continue(acquired) => acquired,
            Break(run) => {
                // With at-most-once, the unfinished run may be an ancestor of this process. Report that as a nested run
                // instead of skipping.
                if run.end().is_none()
                    && let Some(end) = nested::refuse(self.session).await
                {
                    return Ok(Break(end));
                }
                Ok(Break(self.skip(&run).await))
            }
        }
    }

    /// Reports the earlier run that makes this call unnecessary.
    async fn skip(&self, run: &Run) -> End {
        let clock = self.session.client.clock();
        let is_running = !is_quiet()
            && matches!(
                clock.in_time(clock.now() + LOOKUP_TIMEOUT, self.job.is_running(run)).await,
                Some(Ok(true))
            );
        let (owner, time) = (printable(run.owner()), timestamp(run.started()));
        let what = match run.end() {
            _ if run.is_success() => format!("was already run by {owner} at {time}"),
            None if is_running => format!("is being run by {owner} since {time}"),
            None => format!("was already started by {owner} at {time}"),
            Some(end) => format!("was already started by {owner} at {time} ({end}), and runs at most once"),
        };
        let key = run.key().map(|key| format!(" for `{}`", printable(key))).unwrap_or_default();
        note(format_args!("`{}`{key} {what}; skipping", self.session.plan.name));
        self.warn_of_skip(Some(run)).await;
        End::Skipped(0)
    }

    async fn warn_of_skip(&self, run: Option<&Run>) {
        if let Some(text) = self.attempt.skip_warning(run).await {
            warning_even_if_quiet(printable(&text));
        }
    }

    /// Records the start. If the number of attempts is limited, a command that cannot be started must not use one up. If it
    /// is not limited, that failure is recorded in the history.
    async fn begin(&self, lease: &Lease) -> Result<Begin, Failure> {
        let args = &self.plan.args;
        if (args.at_most_once || args.attempts.is_some())
            && let Err(not_started) = program::check(&self.session.plan.command.words())
        {
            return self.attempt.settled_by().await.ok().flatten().map(Begin::Skipped).ok_or(not_started);
        }
        self.attempt.begin(lease).await.map_err(|error| {
            // The job can refuse a call for its attempts, its schedule or its key before the lock is acquired too. Add no prefix
            // to such a refusal, so that it has the same message in both cases.
            let can_refuse = args.attempts.is_some() || args.schedule.is_some() || args.once_for.is_some();
            if error.kind() == ErrorKind::Refused && can_refuse {
                return failure(error);
            }
            let Failure { code, message, .. } = failure(error);
            Failure::new(
                code,
                format!("the command was not run, because its start cannot be recorded: {message}"),
            )
        })
    }

    /// Warns if the server can lose the job's record. If the server does not answer that question, the job still runs.
    async fn warn(&self) {
        let clock = self.session.client.clock();
        if let Some(Ok(Some(text))) = clock.in_time(clock.now() + LOOKUP_TIMEOUT, self.job.warning()).await {
            warning(printable(&text));
        }
    }

    /// Records how the run ended, and warns if that fails. At this point, neither such a failure nor a signal changes the exit
    /// code. Returns the stop signal because of which exit code 0 did not count.
    async fn record_end(&self, started: Started, end: &Result<End, Failure>) -> Option<Signal> {
        let end = match end {
            Ok(End::Signal(signal)) => job::End::Signal((*signal).into()),
            Err(Failure { code: LOST, .. }) => job::End::LockLost,
            Err(Failure { code: INTERNAL, .. }) => job::End::Failed,
            Ok(End::Code(code) | End::Skipped(code)) | Err(Failure { code, .. }) => {
                job::End::Exit((*code).into())
            }
        };
        let stop =
            self.session.signals.stop().filter(|_| end.is_success() && !self.plan.args.finishes_on_stop);
        let end = match stop {
            Some(signal) => {
                warning_even_if_quiet(format_args!(
                    "`{}` was stopped by {signal}, so this run counts as a failed attempt; if the command exits with 0 only when its \
                     work is finished, pass `--finishes-on-stop` or set LEASEHOLD_FINISHES_ON_STOP=1",
                    self.session.plan.name
                ));
                crate::metrics::note_stop();
                job::End::Stopped
            }
            None => end,
        };
        let finish = async { started.finish(end).await.map_err(failure) };
        let (Err(Failure { message: cause, .. }), _) = despite_signal(self.session, finish).await else {
            return stop;
        };
        let text = format!("the end of this run of `{}` ({end}) was not recorded", self.session.plan.name);
        if end.is_success() && !self.plan.args.at_most_once {
            warning_even_if_quiet(format_args!("{text}, so the job may run again: {}", one_line(&cause)));
        } else {
            warning(format_args!("{text}: {}", one_line(&cause)));
        }
        stop
    }
}

/// Awaits a change of the record. After a signal that ends the process, it waits for [`SIGNAL_TIMEOUT`] at most, and also
/// returns that signal. Giving up at once would leave the run's end unrecorded after Ctrl-C, because this process may read
/// the signal only after the command has died of it.
async fn despite_signal<T>(
    session: &Session,
    change: impl Future<Output = Result<T, Failure>>,
) -> (Result<T, Failure>, Option<u8>) {
    let (clock, mut change) = (session.client.clock(), pin!(change));
    match session.or_signal(&mut change).await {
        Ok(Either::Done(result)) => (result, None),
        Ok(Either::Interrupted(signal)) => {
            let result = clock.in_time(clock.now() + SIGNAL_TIMEOUT, change).await;
            let unanswered = || Err(Failure::new(UNAVAILABLE, "a signal arrived before the engine answered"));
            (result.unwrap_or_else(unanswered), Some(signal))
        }
        Err(failure) => (Err(failure), None),
    }
}
