//! Moves job records. A record is on the old engine until the cut-over, and on the new one after it.
//!
//! The cut-over marks the old engine as retired, copies its job records, and then marks the new engine as done. A client reads
//! those two marks after each of its requests to the old engine:
//!
//! - If neither is set, the copying has not begun, and will include the client's change.
//! - If only the first is set, the copying may have missed the change, so the client copies that job record itself.
//! - If the second is set, the request came too late, and its result does not count.

use futures_util::future::try_join_all;
use leasehold_core::{Engine, Error, ErrorKind, ListingHandle, Name, Outcome, Query, Result};

use crate::config::shard;
use crate::connection::tier::Tier;
use crate::moving::plan::{Plan, names};
use crate::schema::entry::{Entry, State};
use crate::schema::tombstone::is_tombstone;

const PAGE_SIZE: usize = 1000;
/// How many records a cut-over copies at a time.
const COPIES_AT_ONCE: usize = 8;

/// Reads and writes job records while they move from the engine `old` to the engine `new`.
#[derive(Clone, Copy)]
pub(crate) struct Transfer<'a> {
    pub(crate) plan: &'a Plan,
    pub(crate) old: &'a Tier,
    pub(crate) new: &'a Tier,
}

impl<'a> Transfer<'a> {
    /// The engine that currently has the valid job records.
    pub(crate) async fn engine(self) -> Result<&'a Tier> {
        let Self { plan, old, new } = self;
        Ok(if plan.is_cut_over(new).await? || !old.has_jobs().await? { new } else { old })
    }

    pub(crate) async fn read(self, name: &Name) -> Result<Option<String>> {
        if self.may_be_on_old(name).await? {
            let record = self.old.read_job(name).await?;
            // A read calls `confirm` too, to make sure that the record survives the cut-over. A writer whose swap had an unknown
            // outcome reads the record to learn that outcome, and relies on what it finds.
            match self.confirm(name).await {
                Ok(false) => {}
                // If the engine denies `confirm` the write of its copy, this client's login is read-only. The caller then cannot
                // be such a writer, so it gets the record anyway.
                Err(error) if error.kind() != ErrorKind::Denied => return Err(error),
                Ok(true) | Err(_) => return Ok(record),
            }
        }
        let record = self.new.read_job(name).await?;
        if record.is_none()
            && self.new.record().await?.is_done_by_first_release(self.plan)
            && self.old.has_jobs().await?
        {
            self.copy(name).await?;
            return self.new.read_job(name).await;
        }
        Ok(record)
    }

    pub(crate) async fn swap(self, name: &Name, expected: Option<&str>, new: Option<&str>) -> Result<bool> {
        if !self.may_be_on_old(name).await? {
            return self.new.swap_job(name, expected, new).await;
        }
        if !self.old.swap_job(name, expected, new).await? {
            return Ok(false);
        }
        if self.confirm(name).await.map_err(|error| error.with_outcome(Outcome::Unknown))? {
            return Ok(true);
        }
        let message = "the route was cut over while the job's record was being changed; retry";
        Err(Error::new(ErrorKind::Unavailable, "job", message).with_outcome(Outcome::Unknown))
    }

    /// Whether the job record may still be on the old engine, according to the new engine's cached move record. If the old
    /// engine does not support job records, they are on the new engine from the start.
    async fn may_be_on_old(self, name: &Name) -> Result<bool> {
        Ok(!self.new.record().await?.has_arrived(name, self.plan) && self.old.has_jobs().await?)
    }

    /// Makes sure that the job record that is now on the old engine survives the cut-over, by copying it if the cut-over may
    /// have begun. Returns false if the cut-over is already done, so that the old engine's record no longer counts.
    async fn confirm(self, name: &Name) -> Result<bool> {
        // The job record must be copied if the old engine is marked as `Retired`, because the cut-over has then begun. In two
        // other cases, the cut-over may have begun without that mark. An old shard that is also a new one is never retired: it is
        // marked as pending and then as done, possibly before the other shards. And a lock service cannot store any mark.
        let setting = self.old.read_record().await?;
        if matches!(setting.latest(name).and_then(Entry::status), Some(State::Retired | State::Pending))
            || setting.has_arrived(name, self.plan)
            || !self.old.can_store()
        {
            return self.copy(name).await;
        }
        Ok(!self.new.read_record().await?.has_arrived(name, self.plan))
    }

    /// Copies one job record to the new engine. Returns false if the cut-over is already done.
    ///
    /// The order of the three reads keeps a delayed copy from overwriting a later record. The original is read after the
    /// existing copy, so it is at least as recent. The move record is read last, so it proves that the existing copy is from
    /// before the cut-over.
    async fn copy(self, name: &Name) -> Result<bool> {
        loop {
            let copy = self.new.read_job(name).await?;
            let original = self.old.read_job(name).await?;
            let setting = self.new.read_record().await?;
            let in_time = !setting.has_arrived(name, self.plan);
            let is_due = in_time || copy.is_none() && setting.is_done_by_first_release(self.plan);
            if !is_due
                || original.is_none()
                || original == copy
                || self.new.swap_job(name, copy.as_deref(), original.as_deref()).await?
            {
                return Ok(in_time);
            }
        }
    }
}

/// A job record that the cut-over must copy.
struct JobToCopy<'a> {
    transfer: Transfer<'a>,
    name: Name,
    is_tombstone: bool,
}

impl Plan {
    /// Fails if a job record would have to move to one of these new engines, and that engine does not support job records.
    pub(super) async fn check_jobs(&self, targets: &[&Tier]) -> Result<()> {
        let without: Vec<_> = targets.iter().copied().filter(|new| new.jobs().is_none()).collect();
        let Some(job) = self.moving_jobs(&without).await?.into_iter().find(|job| !job.is_tombstone) else {
            return Ok(());
        };
        let why = format!(
            "has the job `{}`, whose record the new engine cannot store; choose another engine, or remove the route's job records with \
             `leasehold history --forget`",
            job.name
        );
        Err(self.refusal(ErrorKind::Unsupported, job.transfer.new, &why))
    }

    /// Copies the route's job records to these new engines.
    pub(super) async fn copy_jobs(&self, mut targets: Vec<&Tier>) -> Result<()> {
        targets.retain(|new| new.jobs().is_some());
        for some in self.moving_jobs(&targets).await?.chunks(COPIES_AT_ONCE) {
            let copies: Vec<_> = some.iter().map(|job| job.transfer.copy(&job.name)).collect();
            try_join_all(copies).await?;
        }
        Ok(())
    }

    async fn moving_jobs<'a>(&'a self, targets: &[&'a Tier]) -> Result<Vec<JobToCopy<'a>>> {
        let (from, to, mut jobs) = (names(&self.from), names(&self.to), Vec::new());
        if targets.is_empty() {
            return Ok(jobs);
        }
        for old in &self.from {
            let mut query =
                Query { prefix: self.scope.pattern.prefix().to_owned(), after: None, limit: PAGE_SIZE };
            let handle = ListingHandle::new();
            loop {
                let page = old.list_jobs(&query, Some(&handle)).await?;
                self.require_complete(old, page.incomplete)?;
                for (name, record) in page.records {
                    let is_shard =
                        |all: &[String], tier: &Tier| shard(all, name.primary()) == Some(&**tier.name());
                    // A record whose name hashes to another old shard is a stale copy from an earlier move, so it is skipped.
                    if self.scope.matches(&name)
                        && is_shard(&from, old)
                        && let Some(new) =
                            targets.iter().find(|new| is_shard(&to, new) && !old.is_known_same(new))
                    {
                        let transfer = Transfer { plan: self, old, new };
                        jobs.push(JobToCopy { transfer, name, is_tombstone: is_tombstone(&record) });
                    }
                }
                query.after = page.next;
                if query.after.is_none() {
                    break;
                }
            }
        }
        Ok(jobs)
    }
}
