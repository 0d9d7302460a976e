//! Job records and the setting, as documents that are changed by compare-and-set.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::key::SETTING;
use super::{FORMAT, Kind, checked_name, from_json, key, to_json};
use crate::engine::Swap;
use crate::job::{Call, JobStore, Records};
use crate::kit::retry::Attempts;
use crate::{Env, Error, ErrorKind, ListingHandle, Name, Outcome, Query, Result};

/// How many times a write is attempted if it keeps conflicting although the document has not changed.
const WRITES_MAX: u32 = 8;

/// Texts by key, with linearizable reads and conditional writes. Every request must end within a timeout.
///
/// # Cancel safety
/// The futures may be dropped at any point. A write may still be applied afterwards.
pub trait Texts: Send + Sync + 'static {
    /// The version that a conditional write must name, such as an ETag.
    type Version: Send + Sync;

    /// The text under a key, and its version.
    fn get(
        &self,
        kind: Kind,
        key: &str,
    ) -> impl Future<Output = Result<Option<(Vec<u8>, Self::Version)>>> + Send;

    /// Replaces the text that has `version`, or creates the text if `version` is `None`. Returns `false` if the condition
    /// failed, perhaps because an earlier attempt of the same write had succeeded.
    fn put(
        &self,
        kind: Kind,
        key: &str,
        version: Option<Self::Version>,
        text: String,
        attempts: &Attempts,
    ) -> impl Future<Output = Result<bool>> + Send;

    /// The keys and texts of all jobs, in any order.
    fn jobs(&self) -> impl Future<Output = Result<Vec<(String, Vec<u8>)>>> + Send;

    /// As [`JobStore::warning`].
    fn job_warning(&self) -> Option<String> {
        None
    }
}

#[derive(Serialize, Deserialize)]
struct Cell {
    leasehold: u32,
    name: String,
    revision: String,
    /// `None` after a deletion. The document itself is kept, so that clients need no permission to delete.
    value: Option<String>,
}

/// The job records and the setting of a store.
#[derive(Debug)]
pub struct Cells<T> {
    texts: Arc<T>,
    env: Env,
}

impl<T: Texts> Cells<T> {
    /// Stores job records and the setting in `texts`.
    pub fn new(texts: Arc<T>, env: Env) -> Self {
        Self { texts, env }
    }

    /// As [`Engine::setting`](crate::Engine::setting).
    ///
    /// # Errors
    /// The store's errors, and those of [`decode`](super::decode).
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may still be applied.
    pub async fn setting(&self, change: Option<Swap>) -> Result<Option<String>> {
        let name = Name::new(SETTING)?;
        if let Some(Swap { expected, new }) = change
            && self.swap_value(Kind::Setting, &name, expected.as_deref(), Some(&new)).await?
        {
            return Ok(Some(new));
        }
        self.value(Kind::Setting, &name).await
    }

    async fn get(&self, kind: Kind, name: &Name) -> Result<Option<(Cell, T::Version)>> {
        let key = key(kind, name);
        let Some((text, version)) = self.texts.get(kind, &key).await? else { return Ok(None) };
        Ok(Some((decode(kind, &key, &text)?.1, version)))
    }

    async fn value(&self, kind: Kind, name: &Name) -> Result<Option<String>> {
        Ok(self.get(kind, name).await?.and_then(|(cell, _)| cell.value))
    }

    async fn swap_value(
        &self,
        kind: Kind,
        name: &Name,
        expected: Option<&str>,
        new: Option<&str>,
    ) -> Result<bool> {
        let (before, mut version) = self.get(kind, name).await?.unzip();
        let value = before.as_ref().and_then(|cell| cell.value.as_deref());
        if value != expected || expected == new {
            return Ok(value == expected);
        }
        let (revision, attempts) = (format!("{:032x}", self.env.rng.next()), Attempts::default());
        let cell =
            Cell { leasehold: FORMAT, name: name.to_string(), revision, value: new.map(str::to_owned) };
        for _ in 0..WRITES_MAX {
            let written = self.texts.put(kind, &key(kind, name), version, to_json(&cell), &attempts).await;
            if written.map_err(|error| attempts.with_outcome(error))? {
                return Ok(true);
            }
            let current = self.get(kind, name).await.map_err(|error| error.with_outcome(Outcome::Unknown))?;
            let revision = current.as_ref().map(|(current, _)| &current.revision);
            if revision != before.as_ref().map(|before| &before.revision) {
                return Ok(revision == Some(&cell.revision));
            }
            version = current.map(|(_, version)| version);
        }
        let message =
            "the store refused every conditional write although the record had not changed; try again";
        Err(attempts.with_outcome(Error::new(ErrorKind::Unavailable, operation(kind), message)))
    }
}

fn operation(kind: Kind) -> &'static str {
    if kind == Kind::Job { "job" } else { "setting" }
}

fn decode(kind: Kind, key: &str, text: &[u8]) -> Result<(Name, Cell)> {
    let decoded = from_json(operation(kind), text)
        .and_then(|cell: Cell| Ok((checked_name(operation(kind), kind, key, &cell.name)?, cell)));
    decoded.map_err(|error| error.with("key", key))
}

impl<T: Texts> JobStore for Cells<T> {
    fn read<'a>(&'a self, name: &'a Name) -> Call<'a, Option<String>> {
        Box::pin(self.value(Kind::Job, name))
    }

    fn swap<'a>(&'a self, name: &'a Name, expected: Option<&'a str>, new: Option<&'a str>) -> Call<'a, bool> {
        Box::pin(self.swap_value(Kind::Job, name, expected, new))
    }

    /// Keys are not in the order of names, so the first page reads all jobs.
    fn list<'a>(&'a self, query: &'a Query, handle: Option<&'a ListingHandle>) -> Call<'a, Records> {
        Box::pin(Records::kept_page(handle, query, async move {
            let mut records = Vec::new();
            for (key, text) in self.texts.jobs().await? {
                let (name, cell) = decode(Kind::Job, &key, &text)?;
                records.extend(cell.value.map(|value| (name, value)));
            }
            Ok(records)
        }))
    }

    fn warning<'a>(&'a self, _name: &'a Name) -> Call<'a, Option<String>> {
        Box::pin(std::future::ready(Ok(self.texts.job_warning())))
    }
}
