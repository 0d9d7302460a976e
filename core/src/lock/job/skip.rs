//! Decides whether a call that did not run its work must warn. ADR 45 gives the reasons.

use super::attempt::{Attempt, CHECK_TIMEOUT, POLL_INTERVAL};
use super::calendar::{Calendar, timestamp};
use super::companion;
use super::history::Run;
use super::schedule::Schedule;
use crate::client::ancestors::is_ancestor;
use crate::engine::Query;
use crate::error::Result;
use crate::escape::printable;
use crate::{Lease, Name, Token};

pub(super) const LIKELY_CAUSE: &str = "the scheduler probably has another time zone (TZ, CRON_TZ, /etc/localtime) or reads the days \
    differently; give the job that zone (`--timezone`) and those days";
const RETRY: &str = "call it again, or let it wait longer for the lock";

tokio::task_local! {
    /// The lock name and token of each job run whose work encloses the current code. They reveal a job that is called from its
    /// own work.
    static ENCLOSING: Vec<(Name, Token)>;
}

/// Calls `work`, and marks it as part of the job run that has this lease, so that a nested call of the same job warns. It is
/// public for the blocking API.
#[doc(hidden)]
pub fn within_run<T>(lease: &Lease, work: impl FnOnce() -> T) -> T {
    let mut holds = ENCLOSING.try_with(Vec::clone).unwrap_or_default();
    holds.push((lease.name().clone(), lease.peek_token()));
    ENCLOSING.sync_scope(holds, work)
}

impl Attempt {
    /// The warning, if any, for a call that did not run its work. `run` is the run that caused the skip, or `None` if
    /// the lock stayed busy. [`Job::run`](super::Job::run) reports it as a [warning](crate::warnings).
    ///
    /// There is no warning if the same work is done or in progress elsewhere, unless this is the occurrence's first skipped call
    /// [long after its scheduled time](super::Job::polling). It waits at most 4 s for the engine.
    ///
    /// # Cancel safety
    /// If the future is dropped, the occurrence's warning about a late call may be lost.
    pub async fn skip_warning(&self, run: Option<&Run>) -> Option<String> {
        let cause = match run {
            Some(run) => self.in_time(self.unfinished_cause(run)).await.flatten(),
            None => Some(self.busy_cause().await?),
        };
        let Some(cause) = cause else { return self.late_warning().await };
        let key = self.job.schedule.key().map(|key| format!(" for `{key}`")).unwrap_or_default();
        Some(format!("the job `{}`{key} was skipped, and its work is not done: {cause}", self.job.name))
    }

    async fn in_time<T>(&self, request: impl Future<Output = Result<T>>) -> Option<T> {
        let clock = self.job.client.clock();
        clock.in_time(clock.now() + CHECK_TIMEOUT, Box::pin(request)).await?.ok()
    }

    /// Explains the skip if the lock's holder, given by `owner` and `token`, is an enclosing run or an ancestor process.
    fn nested_cause(&self, owner: &str, token: Token) -> Option<String> {
        let cause = if ENCLOSING.try_with(|holds| holds.contains(&(self.job.name.clone(), token))) == Ok(true)
        {
            "this call runs inside the lock's holder".to_owned()
        } else {
            is_ancestor(owner).then(|| format!("its lock is held by {owner}, an ancestor of this process"))?
        };
        Some(format!("{cause}; remove one of the two calls, or give the inner one another name"))
    }

    /// Explains why `run`, which belongs to the same occurrence, does not complete the caller's work. Returns `None` if that
    /// run has succeeded or is still running, or if it has no recorded end and may be retried.
    async fn unfinished_cause(&self, run: &Run) -> Result<Option<String>> {
        let mut end = run.end();
        if end.is_none() {
            if let Some(cause) = self.nested_cause(run.owner(), run.token()) {
                return Ok(Some(cause));
            }
            if !self.is_final(run) || self.job.is_running(run).await? {
                return Ok(None);
            }
            // Read the history again, because the run may have recorded its end just before it released the lock.
            end = self
                .job
                .history()
                .await?
                .runs()
                .iter()
                .rfind(|later| later.token() == run.token())
                .and_then(Run::end);
        }
        let end = match end {
            Some(end) if end.is_success() => return Ok(None),
            Some(end) => end.to_string(),
            None => "no end recorded".to_owned(),
        };
        Ok(Some(format!(
            "its only attempt, by {}, has not succeeded ({end}); check what that run has left undone",
            run.owner()
        )))
    }

    /// Explains what keeps the lock busy. `None` if the holder is doing the same work.
    async fn busy_cause(&self) -> Option<String> {
        let (job, clock) = (&self.job, self.job.client.clock());
        let mut cause = "its lock was held for another purpose".to_owned();
        let lookup = async {
            loop {
                let queue = job.client.inspect(Query::exactly(&job.name)).await?.queue(&job.name);
                let holder = queue.iter().flat_map(|queue| &queue.claims).find(|claim| claim.token.is_some());
                if let Some(cause) = holder
                    .filter(|claim| !claim.revoked)
                    .and_then(|claim| self.nested_cause(&claim.meta.owner, claim.token?))
                {
                    return Ok(Some(cause));
                }
                let history = job.history().await?;
                let is_concurrent = |run: &&Run| {
                    let ended = run.0.start_ms.saturating_add(run.0.duration_ms.unwrap_or(0));
                    queue.as_ref().is_some_and(|queue| run.holds(queue))
                        || holder.is_none() && ended >= self.called_ms
                };
                if let Some(run) = history.runs().last().filter(is_concurrent) {
                    let what = match run.end() {
                        Some(end) if !end.is_success() => "the minimum hold of a failed attempt",
                        _ if !job.is_scheduled() => return Ok(None),
                        Some(_) => "the minimum hold of an earlier run",
                        None => "a run for another occurrence or key",
                    };
                    return Ok(Some(format!("its lock was kept by {what} ({}); {RETRY}", run.owner())));
                }
                if let Some(claim) = holder {
                    cause =
                        format!("its lock was held for another purpose by {}", printable(&claim.meta.owner));
                }
                // For a scheduled job, `taken_by` has already waited for the holder to record its start. For any other job,
                // keep polling for that here.
                if job.is_scheduled() {
                    return Ok(Some(format!("{cause}; {RETRY}")));
                }
                clock.sleep_until(clock.now() + POLL_INTERVAL).await;
            }
        };
        self.in_time(lookup).await.unwrap_or_else(|| Some(format!("{cause}; {RETRY}")))
    }

    /// The scheduled time of this call, if that was so long ago that a scheduler with the same calendar would not call now.
    pub(super) fn late_for(&self, calendar: &Calendar) -> Option<u64> {
        let slot = calendar.slot(self.called_ms)?;
        (!self.job.is_polling && self.called_ms >= slot.latest_start()).then_some(slot.due)
    }

    /// Records in the job's companion record that this call emits the warning about a late call for the scheduled time `due`.
    /// Returns false if another call has already done so.
    async fn claim_warning(&self, due: u64) -> Result<bool> {
        let (client, name) = (&self.job.client, companion::name_of(&self.job.name));
        let store = client.job_store()?;
        loop {
            let old = client.call("job", store.read(&name)).await?;
            let Some(new) = old.as_deref().and_then(|old| companion::with_warning(old, due)) else {
                return Ok(true);
            };
            let is_first = old.as_ref() != Some(&new);
            if !is_first || client.call("job", store.swap(&name, old.as_deref(), Some(&new))).await? {
                return Ok(is_first);
            }
            client.clock().sleep_until(client.clock().now() + POLL_INTERVAL).await;
        }
    }

    async fn late_warning(&self) -> Option<String> {
        let Schedule::Calendar(calendar) = &self.job.schedule else { return None };
        let due = self.late_for(calendar)?;
        self.in_time(self.claim_warning(due)).await.unwrap_or(true).then(|| {
            let cause = calendar.ambiguity(due, false).unwrap_or_else(|| LIKELY_CAUSE.to_owned());
            format!(
                "the job `{}` was skipped at {}, long after its scheduled time {} ({calendar}): {cause}; if such calls are intended, set the \
                 option `polling` (`--polling`)",
                self.job.name,
                timestamp(self.called_ms),
                timestamp(due)
            )
        })
    }
}
