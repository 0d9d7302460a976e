//! The state of jobs, for the metrics and the dashboard.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use leasehold::job::{self, History, Outlook, Run};
use leasehold::{Moment, Name};
use leasehold_core::kit::listing::census::find;
use leasehold_core::sync::Unpoisoned;

use super::snapshot::{Cache, Snapshot};

/// What is known about the jobs under some prefixes: the latest scan, and the records that have been read since.
pub(crate) struct JobRecords {
    /// Spaces the scans out, and has the error of the latest one.
    pub(crate) scans: Cache<()>,
    /// Held by the task that checks whether runs have ended.
    pub(crate) checking: Arc<tokio::sync::Mutex<()>>,
    jobs: Mutex<Jobs>,
}

#[derive(Clone)]
pub(crate) struct Jobs {
    pub(crate) by_name: BTreeMap<Name, Arc<Job>>,
    /// When the scan began.
    pub(crate) scanned: Moment,
    /// Whether jobs may be missing, because the scan stopped at its limit or the engine reported it as incomplete.
    pub(crate) truncated: bool,
}

#[derive(Clone)]
pub(crate) struct Job {
    pub(crate) name: Name,
    /// The latest run; `None` if the job's record cannot be read.
    pub(crate) last: Option<Run>,
    /// Whether the last run has no end, and is not known to have died.
    pub(crate) is_running: bool,
    /// When the job's lock was last read to decide that.
    pub(crate) checked: Moment,
    /// How many runs the record has, and how many of them have not succeeded.
    pub(crate) runs_kept: usize,
    pub(crate) without_success: usize,
    /// The owners of the recorded runs.
    pub(crate) owners: BTreeSet<Box<str>>,
    pub(crate) period: Option<Duration>,
    /// When the last successful run ended, as a time since the Unix epoch.
    pub(crate) succeeded: Option<Duration>,
    pub(crate) outlook: Option<Outlook>,
    /// When the oldest recorded run started, as a time since the Unix epoch.
    first_started: Duration,
    /// Whether neither of the two runs before the last one succeeded.
    keeps_failing: bool,
}

/// The reasons why a job needs an operator's attention.
#[derive(Clone, Copy)]
pub(crate) struct Trouble {
    pub(crate) overdue: bool,
    /// Whether the last run has failed or died. While a run is in progress, this is true only if neither of the two runs before
    /// it succeeded.
    pub(crate) failed: bool,
}

impl Trouble {
    pub(crate) fn any(self) -> bool {
        self.overdue || self.failed
    }
}

impl JobRecords {
    pub(crate) fn new(now: Moment) -> Self {
        let jobs = Mutex::new(Jobs { by_name: BTreeMap::new(), scanned: now, truncated: false });
        Self { scans: Cache::new(), checking: Arc::default(), jobs }
    }

    pub(crate) fn jobs(&self) -> Jobs {
        self.jobs.lock().unpoisoned().clone()
    }

    /// Replaces all jobs with the result of a scan.
    pub(crate) fn replace(&self, found: Vec<Job>, scanned: Moment, truncated: bool) {
        let mut jobs = self.jobs.lock().unpoisoned();
        let by_name = found.into_iter().map(|job| (job.name.clone(), job.after(&jobs))).collect();
        *jobs = Jobs { by_name, scanned, truncated };
    }

    /// Replaces one job with what has just been read. A job without runs has no record any more.
    pub(crate) fn update(&self, job: Job) {
        let mut jobs = self.jobs.lock().unpoisoned();
        let job = job.after(&jobs);
        match job.last {
            Some(_) => jobs.by_name.insert(job.name.clone(), job),
            None => jobs.by_name.remove(&job.name),
        };
    }

    /// The jobs about which `locks` raises a [doubt](Job::is_in_doubt).
    pub(crate) fn in_doubt(&self, locks: &Snapshot) -> Vec<Arc<Job>> {
        self.jobs.lock().unpoisoned().by_name.values().filter(|job| job.is_in_doubt(locks)).cloned().collect()
    }
}

impl Jobs {
    /// The jobs in the order of their names.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Job> {
        self.by_name.values().map(|job| &**job)
    }

    pub(crate) fn get(&self, name: &Name) -> Option<&Job> {
        self.by_name.get(name).map(|job| &**job)
    }
}

impl Job {
    pub(crate) fn new(name: Name, history: &History, now: Duration) -> Self {
        Self {
            name,
            last: history.runs().last().cloned(),
            is_running: history.runs().last().is_some_and(|run| run.end().is_none()),
            checked: Moment::BOOT,
            runs_kept: history.runs().len(),
            without_success: history.runs().iter().filter(|run| !run.is_success()).count(),
            owners: history.runs().iter().map(|run| run.owner().into()).collect(),
            period: history.last_scheduled().and_then(Run::period),
            succeeded: history
                .last_success()
                .map(|run| started(run).saturating_add(run.duration().unwrap_or_default())),
            first_started: history.runs().first().map(started).unwrap_or_default(),
            keeps_failing: matches!(history.runs(), [.., one, other, _] if !one.is_success() && !other.is_success()),
            outlook: history.outlook(SystemTime::UNIX_EPOCH + now),
        }
    }

    /// Keeps what a later check has found out about the same run, so that a dead run is not checked again after each scan.
    fn after(mut self, known: &Jobs) -> Arc<Self> {
        if let Some(known) =
            known.get(&self.name).filter(|known| known.last == self.last && known.checked > self.checked)
        {
            (self.is_running, self.checked) = (known.is_running, known.checked);
        }
        Arc::new(self)
    }

    /// Whether `locks` contradicts [`is_running`](Self::is_running). That proves nothing, because the record and the locks were read
    /// at different times: the run may have started after the one, or ended after the other.
    fn is_in_doubt(&self, locks: &Snapshot) -> bool {
        let Some(run) = self.last.as_ref().filter(|run| run.end().is_none()) else { return false };
        let is_covered = !locks.truncated || locks.queues.last().is_some_and(|last| last.name >= self.name);
        let holds = find(&locks.queues, &self.name).is_some_and(|queue| run.holds(queue));
        is_covered && locks.began > self.checked && holds != self.is_running
    }

    pub(crate) fn trouble(&self, now: Duration) -> Trouble {
        let lacks_success = self.last.as_ref().is_some_and(|run| !run.is_success());
        Trouble {
            overdue: self.is_overdue(now),
            failed: lacks_success && (!self.is_running || self.keeps_failing),
        }
    }

    /// Whether the job has only a period, has never succeeded, and has existed for too short a time to have missed a period.
    pub(crate) fn is_new(&self, now: Duration) -> bool {
        let is_young = |period: Duration| now.abs_diff(self.first_started) <= period.saturating_mul(3) / 2;
        self.outlook.is_none() && self.succeeded.is_none() && self.period.is_some_and(is_young)
    }

    /// Whether the job is behind its calendar schedule or, if it has none, has not succeeded for one and a half periods. If the
    /// job's first run has not ended yet, those periods count from the start of that run.
    ///
    /// A job is also overdue if its record cannot be read, or if its last run is dated more than a period in the future, because
    /// such a job does not run at all.
    fn is_overdue(&self, now: Duration) -> bool {
        let Some(last) = &self.last else { return true };
        if last.period().is_some_and(|period| started(last).saturating_sub(now) > period.max(job::EARLY_MAX))
        {
            return true;
        }
        if let Some(outlook) = &self.outlook {
            return outlook.is_overdue(self.is_running);
        }
        let first_start = (self.runs_kept == 1 && last.end().is_none()).then(|| started(last));
        let since = self.succeeded.or(first_start).unwrap_or_default();
        self.period.is_some_and(|period| now.saturating_sub(since) > period.saturating_mul(3) / 2)
    }
}

/// When a run started, as a time since the Unix epoch.
pub(crate) fn started(run: &Run) -> Duration {
    run.started().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}
