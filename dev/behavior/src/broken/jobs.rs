//! Faults of job records.

use std::time::Duration;

use leasehold::clock::BootClock;
use leasehold::job::Records;
use leasehold::{Clock, Name, Result};
use leasehold_core::claim::{Claim, ClaimId, Leave, Meta};
use leasehold_core::engine::Query;

use super::{Fault, Inner};

/// Writes `new` whatever the record is.
async fn overwrite(to: &Inner, name: &Name, new: Option<&str>) -> Result<bool> {
    let store = to.jobs();
    while !store.swap(name, store.read(name).await?.as_deref(), new).await? {}
    Ok(true)
}

/// A deletion is applied whatever record it expected.
#[derive(Debug, Default)]
pub(crate) struct DeletesAnyRecord;

impl Fault for DeletesAnyRecord {
    async fn swap_job(
        &self,
        to: &Inner,
        name: &Name,
        expected: Option<&str>,
        new: Option<&str>,
    ) -> Result<bool> {
        if new.is_none() { overwrite(to, name, new).await } else { to.jobs().swap(name, expected, new).await }
    }
}

/// A creation replaces an existing record.
#[derive(Debug, Default)]
pub(crate) struct CreatesTwice;

impl Fault for CreatesTwice {
    async fn swap_job(
        &self,
        to: &Inner,
        name: &Name,
        expected: Option<&str>,
        new: Option<&str>,
    ) -> Result<bool> {
        if expected.is_none() {
            overwrite(to, name, new).await
        } else {
            to.jobs().swap(name, expected, new).await
        }
    }
}

/// The comparison and the write are two steps.
#[derive(Debug, Default)]
pub(crate) struct NotAtomic;

impl Fault for NotAtomic {
    async fn swap_job(
        &self,
        to: &Inner,
        name: &Name,
        expected: Option<&str>,
        new: Option<&str>,
    ) -> Result<bool> {
        if to.jobs().read(name).await?.as_deref() != expected {
            return Ok(false);
        }
        BootClock.sleep_until(BootClock.now() + Duration::from_millis(50)).await;
        overwrite(to, name, new).await
    }
}

/// Only the start of a long record is stored.
#[derive(Debug, Default)]
pub(crate) struct Truncates;

impl Fault for Truncates {
    async fn swap_job(
        &self,
        to: &Inner,
        name: &Name,
        expected: Option<&str>,
        new: Option<&str>,
    ) -> Result<bool> {
        to.jobs().swap(name, expected, new.map(|new| &new[..new.floor_char_boundary(32 * 1024)])).await
    }
}

/// Names that differ in trailing spaces share a record, as under a SQL collation.
#[derive(Debug, Default)]
pub(crate) struct IgnoresPadding;

impl Fault for IgnoresPadding {
    async fn read_job(&self, to: &Inner, name: &Name) -> Result<Option<String>> {
        to.jobs().read(&Name::new(name.as_str().trim_end())?).await
    }

    async fn swap_job(
        &self,
        to: &Inner,
        name: &Name,
        expected: Option<&str>,
        new: Option<&str>,
    ) -> Result<bool> {
        to.jobs().swap(&Name::new(name.as_str().trim_end())?, expected, new).await
    }
}

/// A listing ends with its first page.
#[derive(Debug, Default)]
pub(crate) struct OnePage;

impl Fault for OnePage {
    async fn list_jobs(&self, to: &Inner, query: &Query) -> Result<Records> {
        Ok(Records { next: None, ..to.jobs().list(query, None).await? })
    }
}

/// `%` at the end of a prefix is a wildcard, as in `LIKE`.
#[derive(Debug, Default)]
pub(crate) struct PrefixIsPattern;

impl Fault for PrefixIsPattern {
    async fn list_jobs(&self, to: &Inner, query: &Query) -> Result<Records> {
        to.jobs()
            .list(&Query { prefix: query.prefix.trim_end_matches('%').to_owned(), ..query.clone() }, None)
            .await
    }
}

/// A record holds the lock of its name.
#[derive(Debug, Default)]
pub(crate) struct HoldsTheLock;

impl Fault for HoldsTheLock {
    async fn swap_job(
        &self,
        to: &Inner,
        name: &Name,
        expected: Option<&str>,
        new: Option<&str>,
    ) -> Result<bool> {
        let claim = Claim {
            name: name.clone(),
            id: ClaimId(1),
            capacity: 1,
            weight: 1,
            ttl: Duration::from_secs(60),
            at_least: Duration::ZERO,
            raise: None,
            meta: Meta::default(),
        };
        to.join(claim).await?;
        to.jobs().swap(name, expected, new).await
    }
}

/// A record is removed with the lock of its name.
#[derive(Debug, Default)]
pub(crate) struct EndsWithTheLock;

impl Fault for EndsWithTheLock {
    async fn leave(&self, to: &Inner, ask: Leave) -> Result<()> {
        overwrite(to, &ask.claim.name, None).await?;
        to.leave(ask).await
    }
}
