//! Job records. Each is stored on the engine that holds the job's lock. During a move,
//! [`Transfer`](crate::moving::jobs::Transfer) copies them to the new engine.
//!
//! A move leaves copies of the records on the old engine. So if a name has moved, removing its record stores a *tombstone*
//! instead. Later moves copy the tombstone like any record, so an old copy cannot come back. This module hides tombstones from
//! its callers.

use std::sync::Arc;

use futures_util::future::try_join_all;
use leasehold_core::job::{Call, JobStore, LISTING_KEY, Records};
use leasehold_core::{ListingHandle, Name, Query, Result};

use crate::connection::tier::Tier;
use crate::queue::Dispatcher;
use crate::routing::home::Home;
use crate::schema::scope::may_start_with;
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

/// Returns the engine from which to list this home's job records. The result is `None` if that engine does not support job
/// records, and an error if the route fails its checks.
async fn source_of(home: &Home) -> Result<Option<(&Home, &Tier)>> {
    if home.transfer().is_none() && !home.tiers[0].has_jobs().await? {
        return Ok(None);
    }
    home.check().await?;
    home.make_current().await?;
    Ok(Some((home, engine_of(home).await?)))
}

/// What one listing keeps between its pages.
#[derive(Clone)]
struct Listing {
    /// The name of the engine from which each home is listed.
    sources: Vec<Arc<str>>,
    /// A handle for each engine that is among the sources.
    handles: Vec<ListingHandle>,
}

impl Listing {
    /// The listing that `handle` has kept. After a cut-over it is a new one, because what the new engine has kept lacks the
    /// records that were copied to it.
    fn of(handle: &ListingHandle, sources: &[(&Home, &Tier)], tiers: usize) -> Self {
        let sources: Vec<_> = sources.iter().map(|(_, tier)| Arc::clone(tier.name())).collect();
        match handle.recall::<_, Self>(&LISTING_KEY) {
            Some(kept) if kept.sources == sources => Arc::unwrap_or_clone(kept),
            _ => Self { sources, handles: (0..tiers).map(|_| ListingHandle::new()).collect() },
        }
    }

    fn keep_in(self, handle: &ListingHandle) {
        let bytes = self.handles.iter().map(ListingHandle::bytes).sum();
        handle.keep(&LISTING_KEY, self, bytes);
    }
}

impl Dispatcher {
    /// Returns one page of job records, merged from all engines that may have matching names. Fails if any of those engines
    /// fails.
    async fn list_jobs(&self, query: &Query, handle: Option<&ListingHandle>) -> Result<Records> {
        let mut sources = Vec::new();
        for home in self.table.homes().filter(|home| may_start_with(home.scope(), &query.prefix)) {
            sources.push(source_of(home));
        }
        let sources: Vec<_> = try_join_all(sources).await?.into_iter().flatten().collect();
        let mut tiers = Vec::new();
        for tier in self.table.all_tiers() {
            if sources.iter().any(|(_, source)| source.is(tier)) {
                tiers.push(tier);
            }
        }
        let listing = handle.map(|handle| Listing::of(handle, &sources, tiers.len()));
        let handle_of = |nth: usize| listing.as_ref().and_then(|listing| listing.handles.get(nth));
        let pages: Vec<_> =
            tiers.iter().enumerate().map(|(nth, tier)| tier.list_jobs(query, handle_of(nth))).collect();
        let pages = try_join_all(pages).await?;
        if let Some((listing, handle)) = listing.zip(handle) {
            listing.keep_in(handle);
        }
        // The merged page ends at the lowest name at which an engine's page ends, because that engine's later names have not
        // been read.
        let end = pages.iter().filter_map(|page| page.next.clone()).min();
        let incomplete = pages.iter().find_map(|page| page.incomplete);
        let is_source = |name: &Name, tier: &Tier| {
            self.table.home(name).is_ok_and(|home| {
                sources.iter().any(|(other, source)| std::ptr::eq(&**home, *other) && source.is(tier))
                    && home.admit(name, self.table.all_tiers()).is_ok()
            })
        };
        let mut records = Vec::new();
        for (page, tier) in pages.into_iter().zip(tiers) {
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
