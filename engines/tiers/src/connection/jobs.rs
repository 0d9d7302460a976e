//! Reads and writes the job records on one engine as they are stored, including *tombstones*, the records that stand for removed
//! ones.

use std::sync::Arc;

use leasehold_core::job::{JobStore, Records, unsupported};
use leasehold_core::{ErrorKind, ListingHandle, Name, Query, Result};

use crate::connection::tier::Tier;

impl Tier {
    pub(crate) async fn has_jobs(&self) -> Result<bool> {
        Ok(self.connect().await?.engine.jobs().is_some())
    }

    pub(crate) async fn job_store(&self) -> Result<Arc<dyn JobStore>> {
        let engine = &self.connect().await?.engine;
        engine.jobs().ok_or_else(|| self.label(unsupported(engine.info())))
    }

    pub(crate) async fn read_job(&self, name: &Name) -> Result<Option<String>> {
        self.job_store().await?.read(name).await.map_err(|error| self.label(error))
    }

    pub(crate) async fn swap_job(
        &self,
        name: &Name,
        expected: Option<&str>,
        new: Option<&str>,
    ) -> Result<bool> {
        self.job_store().await?.swap(name, expected, new).await.map_err(|error| self.label(error))
    }

    /// Lists the engine's job records, or returns an empty page if the engine does not support them. A lock service reveals that
    /// only by answering the request with `Unsupported`. `handle` is `None` for a page that belongs to no longer listing.
    pub(crate) async fn list_jobs(&self, query: &Query, handle: Option<&ListingHandle>) -> Result<Records> {
        let Some(store) = self.connect().await?.engine.jobs() else { return Ok(Records::default()) };
        match store.list(query, handle).await {
            Err(error) if error.kind() == ErrorKind::Unsupported => Ok(Records::default()),
            page => page.map_err(|error| self.label(error)),
        }
    }
}
