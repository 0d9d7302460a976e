//! One call of a job, in steps: check the record, record the start under the lock, record the end.

use std::mem::take;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use super::calendar::{Calendar, timestamp};
use super::companion::StoredCalendar;
use super::format::Unknown;
use super::history::{End, History, RUNS_KEPT, Run, StoredRun, exception_label, owner_label, to_millis};
use super::records::{Change, Scope, Seen, Texts};
use super::schedule::{Occurrence, Schedule};
use super::skip::LIKELY_CAUSE;
use super::{Job, phase};
use crate::clock::Moment;
use crate::error::{Error, ErrorKind, Result};
use crate::lock::Lease;
use crate::sync::Unpoisoned;
use crate::util::backoff::Backoff;

/// The timeout for the reads that a caller makes without holding the job's lock, such as checking whether the job has already
/// run.
pub(super) const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a caller that found the lock busy reads the record, until the holder has recorded its start.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The pauses between two reads of the job's record while a caller waits for the lock.
const WAITER_POLLS: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(30));
/// Two runs count as equally late if their delays differ by less than this.
const DELAY_SPREAD_MS: u64 = 5 * 60_000;

/// One call of a [`Job`], for callers that take the lock themselves. [`Job::run`] shows the order of the steps. Take the
/// lock with [`take_over_dead`](crate::Mutex::take_over_dead).
///
/// The occurrence of the schedule that the call belongs to depends on when the `Attempt` was created, and not on how long the
/// caller then waits for the lock.
#[derive(Clone, Debug)]
pub struct Attempt {
    pub(super) job: Job,
    pub(super) called_ms: u64,
    /// See [`Attempt::needing_success`].
    needs_success: bool,
    /// What the latest check has read.
    seen: Arc<Mutex<Option<Seen>>>,
}

/// The result of [`Attempt::begin`].
#[derive(Debug)]
#[must_use]
pub enum Begin {
    /// The start is recorded. Do the work, and then record its end.
    Started(Started),
    /// The given earlier run has settled the occurrence, so the work must not run again. Release the lock.
    Skipped(Run),
}

/// A run whose start is recorded. If it is dropped, the run stays without an end, as if its host had died.
#[derive(Debug)]
#[must_use = "without a recorded end, the next caller runs the job again"]
pub struct Started {
    job: Box<Job>,
    run: Run,
    /// The text of the job's main record once this start was recorded.
    record: Option<String>,
    /// Its text before that.
    before: Option<String>,
    since: Moment,
    warnings: Vec<String>,
    exception: Option<String>,
    time_limit: Option<Duration>,
}

impl Attempt {
    pub(super) fn new(job: Job) -> Self {
        Self { called_ms: job.now_ms(), job, needs_success: false, seen: Arc::default() }
    }

    /// Sets when the call was made, such as the start of a process that had to connect first.
    #[must_use]
    pub fn called_at(mut self, time: SystemTime) -> Self {
        self.called_ms = to_millis(time);
        self
    }

    /// Declares that the caller cannot tell one skip from another. If the job has a key, only a success then settles it: the call
    /// waits for an at-most-once run that is in progress, and is refused after one that has failed. Not part of the stable API.
    #[doc(hidden)]
    #[must_use]
    pub fn needing_success(mut self) -> Self {
        self.needs_success = self.job.schedule.key().is_some();
        self
    }

    /// Returns a final run that is over, unless the caller needs a success and it is none.
    fn accept(&self, run: Run) -> Result<Run> {
        if run.is_success() || !self.needs_success {
            return Ok(run);
        }
        let message = format!(
            "the run for `{}` by {} has not succeeded ({}), and at-most-once allows no second start; check what it has left undone, \
             and complete that by hand or under a new key",
            run.key().unwrap_or_default(),
            run.owner(),
            run.result(false)
        );
        Err(Error::new(ErrorKind::Refused, "job", message).with("job", &self.job.name))
    }

    /// [Accepts](Self::accept) a final run. Returns `None` if the caller needs a success, and that run may still bring it.
    async fn conclude(&self, run: Run, deadline: Moment) -> Result<Option<Run>> {
        if !self.needs_success || run.end().is_some() {
            return self.accept(run).map(Some);
        }
        if !matches!(
            self.job.client.clock().in_time(deadline, self.job.is_running(&run)).await,
            Some(Ok(false))
        ) {
            return Ok(None);
        }
        // Read the record again, because the run may have recorded its end just before it released the lock.
        let same = self.peek(deadline).await?.filter(|later| later.token() == run.token());
        same.map(|run| self.accept(run)).transpose()
    }

    /// Whether no other run of the same occurrence may follow this one.
    pub(super) fn is_final(&self, run: &Run) -> bool {
        run.is_success() || run.0.at_most_once || self.job.at_most_once
    }

    fn occurrence(&self, history: &History) -> Result<Occurrence> {
        let job = &self.job;
        if let Schedule::Calendar(calendar) = &job.schedule
            && let Some(message) =
                self.late_for(calendar).and_then(|_| calendar.crontab_conflict(self.called_ms))
        {
            return Err(Error::new(ErrorKind::Refused, "job", message).with("job", &job.name));
        }
        job.schedule
            .occurrence(history, self.called_ms, job.now_ms())
            .map_err(|error| error.with("job", &job.name))
    }

    /// Fails if an occurrence that still needs a run may no longer be started, because another time zone has settled it, a
    /// later occurrence has started, or its attempts are used up.
    fn check_start(&self, occurrence: &Occurrence) -> Result<()> {
        let message = match (occurrence, self.job.attempts) {
            (
                Occurrence { in_other_zone: Some((run, message)), starts, starts_in_other_zones, .. },
                limit,
            ) if self.is_final(run) || limit.is_some_and(|limit| starts + starts_in_other_zones >= limit) => {
                message.clone()
            }
            (Occurrence { due_ms: Some(due), overtaken_by: Some(later), .. }, _) => format!(
                "this call is for {}, but the run for {} has already started; {}",
                timestamp(*due),
                timestamp(*later),
                if self.job.now_ms() < *later {
                    "if the call has not waited that long, correct the clock that is wrong"
                } else {
                    "the call has waited past that time, and earlier times are not made up"
                }
            ),
            (Occurrence { run: Some(last), starts, .. }, Some(limit)) if *starts >= limit => format!(
                "this occurrence has used {starts} of {limit} attempts without success, the last by {} ({}); repair the job, and call it with more attempts",
                last.owner(),
                last.result(false)
            ),
            _ => return Ok(()),
        };
        Err(Error::new(ErrorKind::Refused, "job", message).with("job", &self.job.name))
    }

    async fn latest_run(&self, texts: Texts) -> Result<Option<Run>> {
        let mut history = texts.parse(&self.job.name)?;
        let index = Box::pin(self.job.recall(&mut history)).await?;
        *self.seen.lock().unpoisoned() = Some(Seen { companion: texts.companion, index });
        let occurrence = self.occurrence(&history)?;
        // Check whether another start is allowed only if the latest run has ended without settling the occurrence, because
        // a run without an end may still succeed.
        if occurrence.run.as_ref().is_some_and(|run| run.end().is_some() && !self.is_final(run)) {
            self.check_start(&occurrence)?;
        }
        Ok(occurrence.run)
    }

    /// Reads the latest run of this call's occurrence. Returns `None` if there is none, after a transient error, or if the
    /// engine does not answer by `deadline`.
    async fn peek(&self, deadline: Moment) -> Result<Option<Run>> {
        let job = &self.job;
        let read = job.client.call("job", async {
            match self.latest_run(job.read_together().await?).await {
                // Read again, this time the companion record before the main record. If the companion was read later, it can
                // count an attempt whose success the main record does not show yet.
                Err(_) => self.latest_run(job.read().await?).await,
                run => run,
            }
        });
        match job.client.clock().in_time(deadline, read).await {
            Some(Ok(run)) => Ok(run),
            Some(Err(error)) if !error.is_transient() => Err(error),
            _ => Ok(None),
        }
    }

    /// Returns the run that has settled this occurrence, so that it needs no further run, if there is one. If the engine does
    /// not answer within 2 s, this returns `None` and not an error, because [`begin`](Self::begin) makes the final decision.
    ///
    /// # Errors
    /// As [`Job::history`], and [`Refused`](ErrorKind::Refused) if the last run is dated more than a period ahead of this clock,
    /// if the occurrence has used up its [attempts](Job::attempts), or if the call shows that its [`Calendar`] needs a zone.
    ///
    /// # Cancel safety
    /// This method only reads, so it is safe to cancel.
    pub async fn settled_by(&self) -> Result<Option<Run>> {
        let deadline = self.job.client.clock().now() + CHECK_TIMEOUT;
        match self.peek(deadline).await?.filter(|run| self.is_final(run)) {
            Some(run) => Box::pin(self.conclude(run, deadline)).await,
            None => Ok(None),
        }
    }

    /// Awaits `acquire`, which takes the job's lock, unless a run [settles](Self::settled_by) this occurrence first. It
    /// reads the record before the wait and every 2 to 30 s during it, because a minimum hold or another key's run can keep
    /// the lock for a long time.
    ///
    /// # Errors
    /// As [`settled_by`](Self::settled_by), before `acquire` is polled.
    ///
    /// # Cancel safety
    /// As `acquire`.
    pub async fn unless_settled<T>(&self, acquire: impl Future<Output = T>) -> Result<ControlFlow<Run, T>> {
        if let Some(run) = self.settled_by().await? {
            return Ok(ControlFlow::Break(run));
        }
        let (clock, mut backoff) = (self.job.client.clock(), WAITER_POLLS);
        let settled = async {
            loop {
                clock.sleep_until(clock.now() + backoff.next_delay()).await;
                // Errors are ignored here, because `begin` reports any that persists.
                if let Ok(Some(run)) = self.settled_by().await {
                    return run;
                }
            }
        };
        Ok(tokio::select! {
            biased;
            acquired = acquire => ControlFlow::Continue(acquired),
            run = settled, if self.job.is_scheduled() => ControlFlow::Break(run),
        })
    }

    /// Call this after finding the lock busy. It returns the run that has settled this occurrence or is working on it. Waits up
    /// to 2 s for the holder to record its start. `None` means that the lock is held for something else, such as an earlier
    /// occurrence.
    ///
    /// # Errors
    /// As [`settled_by`](Self::settled_by).
    ///
    /// # Cancel safety
    /// This method only reads, so it is safe to cancel.
    pub async fn taken_by(&self) -> Result<Option<Run>> {
        let clock = self.job.client.clock();
        let deadline = clock.now() + CHECK_TIMEOUT;
        let mut not_running = None;
        while clock.now() < deadline && self.job.is_scheduled() {
            if let Some(run) = self.peek(deadline).await? {
                if self.is_final(&run) {
                    return Ok(Box::pin(self.conclude(run.clone(), deadline)).await?.or(Some(run)));
                }
                // Listing the lock can fail, and the deadline often cuts the last listing off. A run without an end then
                // counts as running, unless an earlier listing has shown that it is not.
                let is_running =
                    clock.in_time(deadline, self.job.is_running(&run)).await.and_then(Result::ok);
                if is_running.unwrap_or(not_running != Some(run.token())) {
                    return Ok(Some(run));
                }
                not_running = Some(run.token());
            }
            clock.sleep_until(clock.now() + POLL_INTERVAL).await;
        }
        Ok(None)
    }

    /// Records the start of a run, unless the occurrence is settled. The caller must hold an exclusive lock on the job's
    /// name. If the call is skipped or fails here, the lock's [minimum hold](Job::at_least) does not apply.
    ///
    /// # Errors
    /// As [`settled_by`](Self::settled_by); [`Lost`](ErrorKind::Lost) if the lease has ended; [`Refused`](ErrorKind::Refused) if
    /// the record has a higher token or a later scheduled time; and the engine's error, after retries for 10 s. Do not do the work then. If the outcome is
    /// unknown, the start may be recorded.
    ///
    /// # Cancel safety
    /// If the future is dropped, the start may or may not be recorded.
    pub async fn begin(&self, lease: &Lease) -> Result<Begin> {
        let begin = self.record_start(lease).await;
        if !matches!(begin, Ok(Begin::Started(_))) {
            lease.disown();
        }
        begin
    }

    async fn record_start(&self, lease: &Lease) -> Result<Begin> {
        let job = &self.job;
        if *lease.name() != job.name {
            let message = format!("the lease is on `{}`; a job needs the lock of its own name", lease.name());
            return Err(Error::new(ErrorKind::InvalidInput, "job", message).with("job", &job.name));
        }
        // Use the same start time in every retry, so that an earlier write with an unknown outcome is recognized if it
        // arrives late.
        let (start_ms, mut written, mut warnings) = (job.now_ms(), None, Vec::new());
        let seen = self.seen.lock().unpoisoned().take();
        let begin = job.update(Scope::Start(lease, seen), |texts| {
            lease.check()?;
            let mut history = texts.parse(&job.name)?;
            let last = history.runs().last();
            if let Some((run, before)) = written.take().filter(|(run, _)| Some(run) == last) {
                return Ok(Change::Keep(self.started(run, before, texts, &warnings)));
            }
            let occurrence = self.occurrence(&history)?;
            if let Some(run) = occurrence.run.as_ref().filter(|run| self.is_final(run)) {
                return Ok(Change::Keep(Begin::Skipped(self.accept(run.clone())?)));
            }
            if let Some(later) = last.filter(|run| run.token() > lease.peek_token()) {
                return Err(fenced_out(lease, later.token().get(), later.owner()));
            }
            self.check_start(&occurrence)?;
            let run = self.new_run(lease, start_ms, &occurrence);
            // Keep the warnings from earlier rounds of this update, because a retry may find the companion record already
            // changed, and would not produce them again.
            for warning in [
                self.note_schedule(&mut history, &occurrence),
                self.note_ambiguity(&mut history),
                self.loss_of_keys(&history),
            ] {
                warnings.extend(warning.filter(|warning| !warnings.contains(warning)));
            }
            history.companion.make_room(job.schedule.key(), &history.runs);
            written = Some((run.clone(), texts.main.clone()));
            let records = self.records(history, &run);
            let started = self.started(run, texts.main.clone(), &records, &warnings);
            Ok(Change::Write(records, started))
        });
        let begin = begin.await?;
        lease.check().map(|()| begin)
    }

    /// Records the caller's schedule in the history. Returns a warning if this call can cause work to be repeated or
    /// skipped.
    fn note_schedule(&self, history: &mut History, occurrence: &Occurrence) -> Option<String> {
        match &self.job.schedule {
            Schedule::Calendar(calendar) => self.note_calendar(history, calendar, occurrence.due_ms?),
            Schedule::Period(_) => {
                history.companion.calendar = None;
                let until = occurrence.until_ms.filter(|_| occurrence.run.is_none())?;
                let replaced = phase::replaced_call(history, occurrence.period_ms?, self.called_ms, until)?;
                Some(format!(
                    "this run of `{}` replaces the next one, expected at about {}: calls before {} will be skipped once it has succeeded; \
                     use `--schedule` to follow the calendar, or `--record` for an extra run",
                    self.job.name,
                    timestamp(replaced),
                    timestamp(until)
                ))
            }
            Schedule::Always | Schedule::Key(_) => None,
        }
    }

    fn note_calendar(&self, history: &mut History, calendar: &Calendar, due_ms: u64) -> Option<String> {
        let (expression, zone) = (calendar.expression().to_owned(), calendar.zone().to_owned());
        let stored = &mut history.companion.calendar;
        if stored.as_ref().is_some_and(|old| old.expression == expression && old.zone == zone) {
            return None;
        }
        let new = StoredCalendar { expression, zone, since_ms: due_ms, ..StoredCalendar::default() };
        let old = stored.replace(new)?;
        // Another spelling of the same times needs no warning.
        let last = history.last_scheduled().filter(|last| calendar.own_slot(last).is_none())?;
        Some(format!(
            "the schedule of `{}` is {calendar} here, but was `{}` in {} for {}; while hosts disagree, the job runs at the times of both",
            self.job.name,
            old.expression,
            old.zone,
            last.owner()
        ))
    }

    /// Returns a warning, once for each stored calendar, if the external scheduler may interpret the calendar differently.
    fn note_ambiguity(&self, history: &mut History) -> Option<String> {
        let Schedule::Calendar(calendar) = &self.job.schedule else { return None };
        history.companion.calendar.as_ref().filter(|stored| !stored.has_warned)?;
        let cause = calendar
            .ambiguity(self.called_ms, self.job.is_polling)
            .or_else(|| self.steady_delay(history, calendar))
            .or_else(|| calendar.left_out_days(history.last_scheduled()?, self.called_ms))?;
        history.companion.calendar.as_mut()?.has_warned = true;
        Some(format!(
            "the schedule {calendar} of `{}` may differ from its scheduler's: {cause}",
            self.job.name
        ))
    }

    /// Detects a scheduler in another time zone, which can start every run late without causing any skip. The symptom is
    /// that two occurrences have the same delay.
    fn steady_delay(&self, history: &History, calendar: &Calendar) -> Option<String> {
        let delay = self.called_ms - self.late_for(calendar)?;
        let is_alike = |run: &Run| {
            run.0.due_ms.is_some_and(|due| {
                due < self.called_ms - delay && run.0.start_ms.abs_diff(due + delay) < DELAY_SPREAD_MS
            })
        };
        (delay > 2 * DELAY_SPREAD_MS && history.runs().iter().any(is_alike))
            .then(|| format!("its runs start {} min late; {LIKELY_CAUSE}", delay / 60_000))
    }

    /// Returns a warning if the archive is gone. Refusing would stop the job for every new key too.
    fn loss_of_keys(&self, history: &History) -> Option<String> {
        history.companion.has_lost_archive.then(|| {
            format!(
                "the records with the older keys of `{}` are gone, so those keys can run again; check whether the server has lost data",
                self.job.name
            )
        })
    }

    /// The records to write for the start of `run`. A job gets a companion record only once it has something to store that
    /// the main record cannot hold.
    fn records(&self, mut history: History, run: &Run) -> Texts {
        history.push(run.clone());
        let has_many_keys =
            history.runs().len() >= RUNS_KEPT && history.runs().iter().any(|run| run.key().is_some());
        let is_needed = history.companion.is_stored()
            || history.companion.calendar.is_some()
            || self.job.attempts.is_some()
            || has_many_keys;
        let companion = is_needed.then(|| take(&mut *history.companion).into_record(run));
        Texts::new(Some(history.into_record()), companion)
    }

    fn new_run(&self, lease: &Lease, start_ms: u64, occurrence: &Occurrence) -> Run {
        let job = &self.job;
        Run(Box::new(StoredRun {
            owner: owner_label(job.client.owner()),
            token: lease.peek_token(),
            start_ms,
            duration_ms: None,
            end: None,
            key: job.schedule.key().map(str::to_owned),
            period_ms: occurrence.period_ms,
            until_ms: occurrence.until_ms,
            at_most_once: job.at_most_once,
            due_ms: occurrence.due_ms,
            local: occurrence.local.clone(),
            stopped: false,
            exception: None,
            time_limit_ms: None,
            unknown: Unknown::default(),
        }))
    }

    fn started(&self, run: Run, before: Option<String>, records: &Texts, warnings: &[String]) -> Begin {
        Begin::Started(Started {
            job: Box::new(self.job.clone()),
            run,
            record: records.main.clone(),
            before,
            since: self.job.client.clock().now(),
            warnings: warnings.to_vec(),
            exception: None,
            time_limit: None,
        })
    }
}

pub(super) fn fenced_out(lease: &Lease, token: u64, owner: &str) -> Error {
    let message = format!(
        "the job's record has the token {token}, above this hold's {}: {owner} has taken the lock over, or the engine's tokens have gone back; \
         after `leasehold move`, keep using its configuration file; otherwise, if this repeats, remove the record with `leasehold history --forget`",
        lease.peek_token()
    );
    Error::new(ErrorKind::Refused, "job", message).with("job", lease.name())
}

impl Started {
    /// The time that this run is for, if the job has a [schedule](Job::schedule).
    pub fn scheduled(&self) -> Option<SystemTime> {
        self.run.scheduled()
    }

    /// The warnings about this start. There is one if the start changes the stored schedule or takes the place of the next regular
    /// run, or if the schedule is ambiguous. [`Job::run`] reports them as [warnings](crate::warnings).
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Takes back the start of a run whose work has not begun, so that it does not count as an attempt. Call it before releasing the
    /// lock. Not part of the stable API.
    #[doc(hidden)]
    pub async fn withdraw(self) -> Result<()> {
        let Self { job, record, before, .. } = self;
        // The companion stays, as after a crash between the two writes of a start. It does not count this run yet.
        let change = |texts: &Texts| {
            let restored = Texts::new(before.clone(), None);
            Ok(if texts.main == record { Change::Write(restored, ()) } else { Change::Keep(()) })
        };
        job.update(Scope::Main(record.clone()), change).await
    }

    /// Sets the type of the exception that the work has raised. It is recorded if the run ends as [`End::Failed`].
    pub fn exception(mut self, type_name: Option<&str>) -> Self {
        self.exception = type_name.filter(|name| !name.is_empty()).map(exception_label);
        self
    }

    /// Sets the [maximum hold that the work has reached](Lease::reached_limit). It is recorded if the run ends as [`End::LockLost`].
    pub fn time_limit(mut self, limit: Option<Duration>) -> Self {
        self.time_limit = limit;
        self
    }

    /// Records how the run ended. Call it before releasing the lock, or the next caller may run the job again.
    ///
    /// # Errors
    /// [`Lost`](ErrorKind::Lost) if a later run has started or the record was removed, and the engine's error, after retries for
    /// 10 s.
    ///
    /// # Cancel safety
    /// If the future is dropped, the end may or may not be recorded.
    pub async fn finish(self, end: End) -> Result<()> {
        let Self { job, run, record, since, exception, time_limit, .. } = self;
        let duration_ms = Some(job.client.clock().now().since(since).as_millis() as u64);
        let exception = exception.filter(|_| end == End::Failed);
        let time_limit_ms = time_limit.filter(|_| end == End::LockLost).map(|limit| limit.as_millis() as u64);
        let stopped = end == End::Stopped;
        let end = Some(if stopped { End::Failed } else { end });
        let ended = Run(Box::new(StoredRun {
            duration_ms,
            end,
            stopped,
            exception,
            time_limit_ms,
            ..(*run.0).clone()
        }));
        let change = |texts: &Texts| {
            let mut history = texts.parse(&job.name)?;
            if history.runs().contains(&ended) {
                return Ok(Change::Keep(()));
            }
            let Some(last) = history.runs.last_mut().filter(|last| **last == run) else {
                let message = "a later run has started, or the job's record was removed";
                return Err(Error::new(ErrorKind::Lost, "job", message).with("job", &job.name));
            };
            *last.0 = StoredRun { unknown: take(&mut last.0.unknown), ..(*ended.0).clone() };
            Ok(Change::Write(Texts::new(Some(history.into_record()), None), ()))
        };
        job.update(Scope::Main(record), change).await
    }
}
