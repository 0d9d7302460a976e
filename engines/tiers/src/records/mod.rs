//! Job records. Each is stored on the engine that holds the job's lock. During a move,
//! [`Transfer`](crate::moving::jobs::Transfer) copies them to the new engine.
//!
//! A move leaves copies of the records on the old engine. So if a name has moved, removing its record stores a *tombstone*
//! instead. Later moves copy the tombstone like any record, so an old copy cannot come back. This module hides tombstones from
//! its callers.

use futures_util::future::try_join_all;
use leasehold_core::job::{Call, JobStore, Records};
use leasehold_core::{ListingHandle, Name, Query, Result};

use crate::connection::tier::Tier;
use crate::queue::Dispatcher;
use crate::routing::home::Home;
use crate::routing::sources::{Listed, Sources};
use crate::schema::tombstone::{is_tombstone, tombstone};

impl JobStore for Dispatcher {
    fn read<'a>(&'a self, name: &'a Name) -> Call<'a, Option<String>> {
        Box::pin(async move {
            let stored = read(self.checked_home(name).await?, name).await?;
            Ok(stored.filter(|record| !is_tombstone(record)))
        })
    }

    fn swap<'a>(&'a self, name: &'a Name, expected: Option<&'a str>, new: Option<&'a str>) -> Call<'a, bool> {
        Box::pin(async move {
            let home = self.checked_home(name).await?;
            let (tier, transfer) = (&home.tiers[0], home.transfer());
            let stored = if expected.is_none() { read(home, name).await? } else { None };
            if stored.as_deref().is_some_and(|record| !is_tombstone(record)) {
                return Ok(false);
            }
            let marker = match (expected, new) {
                (None, None) => return Ok(true),
                (_, None) if transfer.is_some() || tier.read_record().await?.has_moved(name) => {
                    Some(tombstone(&tier.host().env))
                }
                _ => None,
            };
            let (expected, new) = (expected.or(stored.as_deref()), new.or(marker.as_deref()));
            match transfer {
                Some(transfer) => transfer.swap(name, expected, new).await,
                None => tier.swap_job(name, expected, new).await,
            }
        })
    }

    fn list<'a>(&'a self, query: &'a Query, handle: Option<&'a ListingHandle>) -> Call<'a, Records> {
        Box::pin(self.list_jobs(query, handle))
    }

    fn warning<'a>(&'a self, name: &'a Name) -> Call<'a, Option<String>> {
        Box::pin(async move {
            let tier = engine_of(self.checked_home(name).await?).await?;
            let warning = tier.job_store().await?.warning(name).await.map_err(|error| tier.label(error))?;
            Ok(warning.map(|warning| format!("{}: {warning}", tier.name())))
        })
    }
}

async fn read(home: &Home, name: &Name) -> Result<Option<String>> {
    match home.transfer() {
        Some(transfer) => transfer.read(name).await,
        None => home.tiers[0].read_job(name).await,
    }
}

/// The engine that currently stores this home's job records.
async fn engine_of(home: &Home) -> Result<&Tier> {
    match home.transfer() {
        Some(transfer) => transfer.engine().await,
        None => Ok(&home.tiers[0]),
    }
}

/// Runs the checks of the home's route, unless its engine does not support job records.
async fn check(home: &Home) -> Result<()> {
    if home.transfer().is_none() && !home.tiers[0].has_jobs().await? {
        return Ok(());
    }
    home.check().await?;
    home.make_current().await
}

impl Dispatcher {
    /// Returns one page of job records, merged from all engines that may have matching names. Fails if any of those engines
    /// fails.
    async fn list_jobs(&self, query: &Query, handle: Option<&ListingHandle>) -> Result<Records> {
        let homes = self.table.homes_below(&query.prefix);
        let checks: Vec<_> = homes.iter().copied().map(check).collect();
        try_join_all(checks).await?;
        let sources = Sources::find(Listed::Jobs, &homes, handle).await?;
        let pages: Vec<_> = sources.iter().map(|(tier, handle)| tier.list_jobs(query, handle)).collect();
        let pages = try_join_all(pages).await?;
        // The merged page ends at the lowest name at which an engine's page ends, because that engine's later names have not
        // been read.
        let end = pages.iter().filter_map(|page| page.next.clone()).min();
        let incomplete = pages.iter().find_map(|page| page.incomplete);
        let is_source = |name: &Name, tier: &Tier| {
            self.table.home(name).is_ok_and(|home| {
                sources.is_source(home, tier) && home.admit(name, self.table.all_tiers()).is_ok()
            })
        };
        let mut records = Vec::new();
        for (page, (tier, _)) in pages.into_iter().zip(sources.iter()) {
            records.extend(page.records.into_iter().filter(|(name, record)| {
                end.as_ref().is_none_or(|end| name <= end) && !is_tombstone(record) && is_source(name, tier)
            }));
        }
        let Records { records, next, .. } = Records::page(query, records);
        Ok(Records { records, next: next.or(end), incomplete })
    }
}

#[cfg(test)]
mod faults;
#[cfg(test)]
mod tests;
