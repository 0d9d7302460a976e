//! One call of a job, in steps: check the record, record the start under the lock, record the end.

use std::ops::ControlFlow;
use std::time::{Duration, SystemTime};

use super::history::{End, Run, StoredRun, owner_label};
use super::{Change, Job};
use crate::clock::Moment;
use crate::error::{Error, ErrorKind, Result};
use crate::lock::Lease;
use crate::util::backoff::Backoff;

/// How long the checks without the lock may take.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a caller that found the lock busy reads the record, until the holder has recorded its start.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The pauses between the reads of a caller that waits for the lock.
const WAITER_POLLS: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(30));

/// One call of a [`Job`], for callers that take the lock themselves. [`Job::run`] shows the order of the steps. Take the
/// lock with [`take_over_dead`](crate::Mutex::take_over_dead).
///
/// Its occurrence depends on when it was created, and not on how long it then waits for the lock.
#[derive(Clone, Debug)]
pub struct Attempt {
    job: Job,
    called_ms: u64,
}

/// The result of [`Attempt::begin`].
#[derive(Debug)]
#[must_use]
pub enum Begin {
    /// The start is recorded. Do the work, and then record its end.
    Started(Started),
    /// This run has settled the occurrence. Release the lock.
    Skipped(Run),
}

/// A run whose start is recorded. If it is dropped, the run stays without an end, as if its host had died.
#[derive(Debug)]
#[must_use = "without a recorded end, the next caller runs the job again"]
pub struct Started {
    job: Box<Job>,
    run: Run,
    since: Moment,
}

impl Attempt {
    pub(super) fn new(job: Job) -> Self {
        Self { called_ms: job.now_ms(), job }
    }

    /// Sets when the call was made, such as the start of a process that had to connect first.
    #[must_use]
    pub fn called_at(mut self, time: SystemTime) -> Self {
        self.called_ms = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        self
    }

    /// Whether no other run of the same occurrence may follow this one.
    fn is_final(&self, run: &Run) -> bool {
        run.is_success() || run.0.at_most_once || self.job.at_most_once
    }

    /// The latest run of this call's occurrence; `None` also if the engine does not answer by `deadline`.
    async fn peek(&self, deadline: Moment) -> Result<Option<Run>> {
        let job = &self.job;
        match job.client.clock().in_time(deadline, job.history()).await {
            Some(Ok(history)) => {
                let occurrence = job.schedule.occurrence(&history, self.called_ms, job.now_ms());
                Ok(occurrence.map_err(|error| error.with("job", &job.name))?.run.cloned())
            }
            Some(Err(error)) if !error.is_transient() => Err(error),
            _ => Ok(None),
        }
    }

    /// The run that has settled this occurrence, if there is one. An engine that does not answer within 2 s
    /// is no error here, because [`begin`](Self::begin) decides.
    ///
    /// # Errors
    /// As [`Job::history`], and [`Refused`](ErrorKind::Refused) if the last run is dated more than a period ahead of this clock.
    ///
    /// # Cancel safety
    /// This method only reads, so it is safe to cancel.
    pub async fn settled_by(&self) -> Result<Option<Run>> {
        let run = self.peek(self.job.client.clock().now() + CHECK_TIMEOUT).await?;
        Ok(run.filter(|run| self.is_final(run)))
    }

    /// Awaits `acquire`, which takes the job's lock, unless a run [settles](Self::settled_by) this occurrence first. It reads the
    /// record before, and every 2 to 30 s meanwhile, because a minimum hold or another key's run can keep the lock for long.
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
                // `begin` reports an error that lasts.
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

    /// After finding the lock busy: the run that has settled this occurrence or is working on it. Waits up to 2 s for the holder to
    /// record its start. `None` means that the lock is held for something else, such as an earlier occurrence.
    ///
    /// # Errors
    /// As [`settled_by`](Self::settled_by).
    ///
    /// # Cancel safety
    /// This method only reads, so it is safe to cancel.
    pub async fn taken_by(&self) -> Result<Option<Run>> {
        let clock = self.job.client.clock();
        let deadline = clock.now() + CHECK_TIMEOUT;
        while clock.now() < deadline && self.job.is_scheduled() {
            // If the lock cannot be listed, a run without an end counts as running.
            if let Some(run) = self.peek(deadline).await?
                && (self.is_final(&run)
                    || !matches!(clock.in_time(deadline, self.job.is_running(&run)).await, Some(Ok(false))))
            {
                return Ok(Some(run));
            }
            clock.sleep_until(clock.now() + POLL_INTERVAL).await;
        }
        Ok(None)
    }

    /// Under an exclusive lock on the job's name: records the start, unless the occurrence is settled. A skipped call gets no
    /// [minimum hold](Job::at_least), and neither does one that fails here.
    ///
    /// # Errors
    /// As [`settled_by`](Self::settled_by); [`Lost`](ErrorKind::Lost) if the lease has ended; [`Refused`](ErrorKind::Refused) if
    /// the record has a higher token; and the engine's error, after retries for 10 s. Do not do the work then. If the outcome is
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
        // An earlier write with an unknown outcome may still arrive, so every write has the same start time.
        let (start_ms, mut written) = (job.now_ms(), None);
        let begin = job.update(|record| {
            lease.check()?;
            let mut history = job.parse(record)?;
            let last = history.runs().last();
            if let Some(run) = written.take().filter(|run| Some(run) == last) {
                return Ok(Change::Keep(self.started(run)));
            }
            let occurrence = job.schedule.occurrence(&history, self.called_ms, job.now_ms());
            let occurrence = occurrence.map_err(|error| error.with("job", &job.name))?;
            if let Some(run) = occurrence.run.filter(|run| self.is_final(run)) {
                return Ok(Change::Keep(Begin::Skipped(run.clone())));
            }
            if let Some(later) = last.filter(|run| run.token() > lease.peek_token()) {
                return Err(fenced_out(lease, later));
            }
            let run = self.new_run(lease, start_ms, occurrence.until_ms);
            history.push(run.clone());
            written = Some(run.clone());
            Ok(Change::Write(Some(history.to_record()), self.started(run)))
        });
        let begin = begin.await?;
        lease.check().map(|()| begin)
    }

    fn new_run(&self, lease: &Lease, start_ms: u64, until_ms: Option<u64>) -> Run {
        let job = &self.job;
        Run(Box::new(StoredRun {
            owner: owner_label(job.client.owner()),
            token: lease.peek_token(),
            start_ms,
            duration_ms: None,
            end: None,
            key: job.schedule.key().map(str::to_owned),
            period_ms: job.schedule.period_ms(),
            until_ms,
            at_most_once: job.at_most_once,
        }))
    }

    fn started(&self, run: Run) -> Begin {
        Begin::Started(Started { job: Box::new(self.job.clone()), run, since: self.job.client.clock().now() })
    }
}

fn fenced_out(lease: &Lease, later: &Run) -> Error {
    let message = format!(
        "the job's record has the token {}, above this hold's {}: {} has taken the lock over, or the engine's tokens have gone back; \
         if this repeats, remove the record with `leasehold history --forget`",
        later.token(),
        lease.peek_token(),
        later.owner()
    );
    Error::new(ErrorKind::Refused, "job", message).with("job", lease.name())
}

impl Started {
    /// Records how the run ended. Call it before releasing the lock, or the next caller may run the job again.
    ///
    /// # Errors
    /// [`Lost`](ErrorKind::Lost) if a later run has started or the record was removed, and the engine's error, after retries for
    /// 10 s.
    ///
    /// # Cancel safety
    /// If the future is dropped, the end may or may not be recorded.
    pub async fn finish(self, end: End) -> Result<()> {
        let Self { job, run, since } = self;
        let duration_ms = Some(job.client.clock().now().since(since).as_millis() as u64);
        let ended = Run(Box::new(StoredRun { duration_ms, end: Some(end), ..(*run.0).clone() }));
        let change = |record: Option<&str>| {
            let mut history = job.parse(record)?;
            if history.runs().contains(&ended) {
                return Ok(Change::Keep(()));
            }
            let Some(last) = history.runs.last_mut().filter(|last| **last == run) else {
                let message = "a later run has started, or the job's record was removed";
                return Err(Error::new(ErrorKind::Lost, "job", message).with("job", &job.name));
            };
            *last = ended.clone();
            Ok(Change::Write(Some(history.to_record()), ()))
        };
        job.update(change).await
    }
}
