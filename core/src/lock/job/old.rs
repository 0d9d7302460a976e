//! Finds and removes the records of jobs that have not run for a long time, and the old keys of other jobs.
//! ADR 84 gives the reasons for its conditions.

use std::collections::HashSet;
use std::time::{Duration, SystemTime};

use super::Job;
use super::companion::{self, Key, hash};
use super::history::{History, Run, from_millis, to_millis};
use super::records::{self, Change, Scope, Texts};
use crate::IfFree;
use crate::client::Client;
use crate::engine::{ListingHandle, Query};
use crate::error::{ErrorKind, Result};
use crate::listing::warn_if_incomplete;
use crate::lock::Lease;
use crate::name::Name;

/// How many records one request lists.
const PAGE_SIZE: usize = 1000;

/// A job that [`Client::old_jobs`] has listed, with the records that it had then. Not part of the stable API.
#[doc(hidden)]
#[derive(Debug)]
pub struct OldJob {
    /// The job's name.
    pub name: Name,
    /// When its last run ended, or started if it has no recorded end.
    pub last_run: SystemTime,
    /// Whether the job stays, and can only lose its [old keys](Client::old_keys).
    pub is_in_use: bool,
    /// A key is old if its last run ended by this time.
    cutoff_ms: u64,
    listed: Texts,
}

impl Client {
    /// Lists the jobs under `prefix` whose last run is at least `age` old, and whose period or scheduled time has passed.
    /// It also lists the jobs [in use](OldJob::is_in_use) that may have keys of that age.
    /// The result has an error in place of each job whose record cannot be read. Not part of the stable API.
    ///
    /// # Errors
    /// As [`jobs`](Self::jobs) and [`inspect`](Self::inspect).
    ///
    /// # Cancel safety
    /// This method only reads, so it is safe to cancel.
    #[doc(hidden)]
    pub async fn old_jobs(&self, prefix: &Name, age: Duration) -> Result<Vec<Result<OldJob>>> {
        let now = from_millis(self.clock().wall_micros() / 1000);
        let cutoff_ms = now.checked_sub(age).map_or(0, to_millis);
        let mut query = Query { prefix: prefix.to_string(), after: None, limit: PAGE_SIZE };
        let (store, handle, mut found) = (self.job_store()?, ListingHandle::new(), Vec::new());
        loop {
            let records::Page { jobs, next, incomplete } =
                self.call("job", records::page(&*store, &query, Some(&handle))).await?;
            warn_if_incomplete(incomplete, Some(&handle));
            for (name, listed) in jobs {
                match listed.parse(&name) {
                    Ok(history) => {
                        let Some(last) = history.runs().last() else { continue };
                        // This looks at every run, because the hosts' clocks may have dated them out of order.
                        let last_run = from_millis(history.runs().iter().map(ended_ms).max().unwrap_or(0));
                        let is_in_use = now.duration_since(last_run).ok().is_none_or(|since| since < age)
                            || history.runs().iter().any(|run| from_millis(occurrence_end_ms(run)) > now)
                            || self.job(name.as_str())?.is_running(last).await?;
                        if !is_in_use
                            || history.companion.needs_archive()
                            || !history.old_keys(cutoff_ms).is_empty()
                        {
                            let listed = if is_in_use { Texts::default() } else { listed };
                            found.push(Ok(OldJob { name, last_run, is_in_use, cutoff_ms, listed }));
                        }
                    }
                    Err(error) => found.push(Err(error)),
                }
            }
            let Some(next) = next else { return Ok(found) };
            query.after = Some(next);
        }
    }

    /// Removes the job's records while holding its lock, and returns true. Returns false if the lock is busy or a record has
    /// changed since the listing. Not part of the stable API.
    ///
    /// # Errors
    /// As [`Mutex::try_lock`](crate::Mutex::try_lock) and [`Job::forget`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the records may or may not be removed.
    #[doc(hidden)]
    pub async fn forget_old_job(&self, old: &OldJob) -> Result<bool> {
        let guard = match self.mutex(old.name.as_str())?.try_lock().await.if_free() {
            Ok(Some(guard)) => guard,
            Ok(None) => return Ok(false),
            // The name is in use as another kind of lock.
            Err(error) if error.kind() == ErrorKind::Refused => return Ok(false),
            Err(error) => return Err(error),
        };
        let removed = self.job(old.name.as_str())?.forget_if_unchanged(&old.listed, &guard).await;
        // The result does not depend on the release, and the driver retries a release that fails.
        drop(guard.release().await);
        removed
    }

    /// Counts the job's old keys, and forgets them if `removes` is set. It does not need the job's lock. Not part of the stable API.
    ///
    /// # Errors
    /// As [`Job::history`].
    ///
    /// # Cancel safety
    /// If the future is dropped, some of the keys may be forgotten.
    #[doc(hidden)]
    pub async fn old_keys(&self, old: &OldJob, removes: bool) -> Result<usize> {
        let (job, mut found) = (self.job(old.name.as_str())?, HashSet::new());
        let history = job.update(Scope::Both, |texts| {
            let history = texts.parse(&job.name)?;
            let keys = history.old_keys(old.cutoff_ms);
            found.extend(keys.iter().copied());
            let Some(main) = texts.main.as_deref().filter(|_| removes && !keys.is_empty()) else {
                return Ok(Change::Keep(history));
            };
            // The runs stay without their keys, because they may be the job's last success, or settle its period.
            let mut stored = History::parse(&job.name, main)?;
            for run in &mut stored.runs {
                run.0.key.take_if(|key| keys.contains(&hash(key)));
            }
            let companion = texts.companion.as_deref().and_then(|text| companion::without_keys(text, &keys));
            Ok(Change::Write(Texts::new(Some(stored.into_record()), companion), history))
        });
        let companion = history.await?.companion;
        if companion.needs_archive() {
            let kept: HashSet<_> =
                companion.keys.iter().map(|key| key.hash).filter(|hash| !found.contains(hash)).collect();
            let is_old = |key: &Key| key.start_secs * 1000 <= old.cutoff_ms && !kept.contains(&key.hash);
            job.sift_archive(&companion, is_old, removes, &mut found).await?;
        }
        Ok(found.len())
    }
}

impl History {
    /// The hashes of the keys whose last run ended by `cutoff_ms`. The key of the job's last run is never among them, because that
    /// run may still be in progress.
    fn old_keys(&self, cutoff_ms: u64) -> HashSet<u64> {
        let summaries = self.companion.keys.iter().map(|key| (key.hash, key.start_secs * 1000 <= cutoff_ms));
        let runs = self.runs.iter().rev().enumerate();
        let runs =
            runs.filter_map(|(age, run)| Some((hash(run.key()?), age > 0 && ended_ms(run) <= cutoff_ms)));
        let (old, recent): (Vec<_>, Vec<_>) = summaries.chain(runs).partition(|(_, is_old)| *is_old);
        let recent: HashSet<_> = recent.into_iter().map(|(hash, _)| hash).collect();
        old.into_iter().map(|(hash, _)| hash).filter(|hash| !recent.contains(hash)).collect()
    }
}

impl Job {
    async fn forget_if_unchanged(&self, listed: &Texts, lease: &Lease) -> Result<bool> {
        // The archive goes first, so that the job is still listed after an interruption.
        if listed.parse(&self.name)?.companion.needs_archive() {
            if self.retry(|| self.read()).await?.main != listed.main {
                return Ok(false);
            }
            self.remove_archive().await?;
        }
        // A single record needs no read, because its compare-and-set detects a change. Two records are both compared first, so
        // that a job whose main record has changed keeps its companion.
        let scope = if listed.companion.is_some() { Scope::Both } else { Scope::Main(listed.main.clone()) };
        let mut has_tried = false;
        self.update(scope, |stored| {
            // An earlier attempt with an unknown outcome may have removed the companion, or both records.
            let is_unchanged = stored.main == listed.main
                && (stored.companion == listed.companion || has_tried && stored.companion.is_none());
            if !is_unchanged {
                return Ok(Change::Keep(has_tried && stored.main.is_none()));
            }
            lease.check()?;
            has_tried = true;
            Ok(Change::Write(Texts::default(), true))
        })
        .await
    }
}

/// When the run ended, or started if it has no recorded end.
fn ended_ms(run: &Run) -> u64 {
    run.0.start_ms.saturating_add(run.0.duration_ms.unwrap_or(0))
}

/// The next scheduled time after the run's, or the end of its period. 0 for a run with neither.
fn occurrence_end_ms(run: &Run) -> u64 {
    let Some(period) = run.0.period_ms else { return 0 };
    run.0.due_ms.unwrap_or(run.0.start_ms).saturating_add(period).max(run.0.until_ms.unwrap_or(0))
}
