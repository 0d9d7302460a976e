//! The engine's side of jobs: a text for each name, changed by compare-and-set.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};

use futures_util::future::{BoxFuture, ready};

use crate::engine::{EngineInfo, ListingHandle, Query};
use crate::error::{Error, ErrorKind, Result};
use crate::listing::kept::kept;
use crate::name::Name;
use crate::sync::Unpoisoned;

/// The longest job record, in bytes of UTF-8.
pub const RECORD_BYTES_MAX: usize = 48 * 1024;

/// A request to a [`JobStore`].
pub type Call<'a, T> = BoxFuture<'a, Result<T>>;

/// Stores a *job record* for each name; see [`Engine::jobs`](crate::Engine::jobs). The engine does not interpret a record.
///
/// # To ensure correctness
/// 1. A record is 1 to [`RECORD_BYTES_MAX`] bytes of UTF-8 without control characters. It never expires, and is as durable as the
///    engine's tokens.
/// 2. `read` and `swap` are linearizable. Names and records are compared byte by byte.
/// 3. Records are separate from locks: they block no claim and appear in no `inspect`. They are in the same namespace as the
///    locks, so another prefix or schema has other records.
/// 4. A read creates nothing. Every request ends within a timeout.
///
/// # Cancel safety
/// The futures may be dropped at any point. A swap may still be applied afterwards.
pub trait JobStore: Send + Sync {
    /// The record of this name.
    fn read<'a>(&'a self, name: &'a Name) -> Call<'a, Option<String>>;

    /// Replaces the record if it is `expected`, and returns whether it was. `None` stands for no record, so this also creates
    /// and deletes. A store that repeats a request may return `false` for a swap that it has applied; the caller then reads the
    /// record to find out.
    fn swap<'a>(&'a self, name: &'a Name, expected: Option<&'a str>, new: Option<&'a str>) -> Call<'a, bool>;

    /// One page of the records that match `query`.
    ///
    /// `handle` stands for a listing of several pages. A store that must read all names to find a page keeps them there. The
    /// listing must have every record that exists from before its first page until after its last. It may show a record as it
    /// was when the listing began.
    fn list<'a>(&'a self, query: &'a Query, handle: Option<&'a ListingHandle>) -> Call<'a, Records>;

    /// A warning with its remedy, if the server is set up so that it can lose this name's record.
    fn warning<'a>(&'a self, name: &'a Name) -> Call<'a, Option<String>>;
}

/// A page of job records.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Records {
    /// The records, in the byte order of their names.
    pub records: Vec<(Name, String)>,
    /// Where the next page starts; `None` if this was the last.
    pub next: Option<Name>,
    /// Why the listing may lack a record that has existed throughout, with the remedy. `None` if it lacks none.
    pub incomplete: Option<&'static str>,
}

impl Records {
    /// The page for `query`, from records in any order. They must include the first `query.limit + 1` matches.
    pub fn page(query: &Query, records: impl IntoIterator<Item = (Name, String)>) -> Self {
        let matches =
            |name: &Name| name.as_str().starts_with(&query.prefix) && Some(name) > query.after.as_ref();
        let mut records: Vec<_> = records.into_iter().filter(|(name, _)| matches(name)).collect();
        records.sort_unstable();
        let has_more = records.len() > query.limit;
        records.truncate(query.limit);
        let next = records.last().filter(|_| has_more).map(|(name, _)| name.clone());
        Self { records, next, incomplete: None }
    }

    /// The page for `query`, from the records that `handle` has kept, or else from `read_all`. That must return all matching
    /// records, in any order. A store can return empty texts, and then read those of the page. Not part of the stable API.
    ///
    /// # Errors
    /// That of `read_all`.
    ///
    /// # Cancel safety
    /// As `read_all`.
    #[doc(hidden)]
    pub async fn kept_page(
        handle: Option<&ListingHandle>,
        query: &Query,
        read_all: impl Future<Output = Result<Vec<(Name, String)>>>,
    ) -> Result<Self> {
        let Some(handle) = handle else { return Ok(Self::page(query, read_all.await?)) };
        let scan =
            async { Ok(Self::page(&Query { limit: usize::MAX, ..query.clone() }, read_all.await?).records) };
        Ok(Self::page(query, kept(handle, &LISTING_KEY, query, query.limit, scan).await?))
    }
}

/// The key under which a store keeps a value in a [`ListingHandle`]. A store that lists several others gives each its own
/// handle. Not part of the stable API.
#[doc(hidden)]
pub static LISTING_KEY: LazyLock<Arc<()>> = LazyLock::new(Arc::default);

/// The error for an engine without a [`JobStore`].
pub fn unsupported(info: &EngineInfo) -> Error {
    let message = format!(
        "the engine `{}` cannot store job records; use one with durable storage, such as `sqlite:`, `postgres://`, `mysql://` or \
         `redis://`",
        info.engine
    );
    Error::new(ErrorKind::Unsupported, "job", message)
}

/// Job records in the memory of this process.
#[derive(Debug, Default)]
pub struct MemoryJobs(Mutex<BTreeMap<Name, String>>);

impl MemoryJobs {
    fn records(&self) -> MutexGuard<'_, BTreeMap<Name, String>> {
        self.0.lock().unpoisoned()
    }
}

impl JobStore for MemoryJobs {
    fn read<'a>(&'a self, name: &'a Name) -> Call<'a, Option<String>> {
        Box::pin(ready(Ok(self.records().get(name).cloned())))
    }

    fn swap<'a>(&'a self, name: &'a Name, expected: Option<&'a str>, new: Option<&'a str>) -> Call<'a, bool> {
        let mut records = self.records();
        let is_expected = records.get(name).map(String::as_str) == expected;
        if is_expected {
            match new {
                Some(new) => records.insert(name.clone(), new.to_owned()),
                None => records.remove(name),
            };
        }
        Box::pin(ready(Ok(is_expected)))
    }

    fn list<'a>(&'a self, query: &'a Query, _: Option<&'a ListingHandle>) -> Call<'a, Records> {
        // The name at which the page starts. A prefix that is not a valid name is empty, or matches nothing.
        let start = query.after.clone().max(Name::new(&query.prefix).ok());
        let records = self.records();
        let rest = start.map_or_else(|| records.range::<Name, _>(..), |start| records.range(start..));
        // Take two more than the limit: `after` itself, and one that shows whether there is another page.
        let first = rest.take(query.limit.saturating_add(2)).map(|(name, text)| (name.clone(), text.clone()));
        Box::pin(ready(Ok(Records::page(query, first))))
    }

    fn warning<'a>(&'a self, _name: &'a Name) -> Call<'a, Option<String>> {
        let warning = "the engine `memory` loses its job records when its process ends, so a job can run again; use `sqlite:` or a server";
        Box::pin(ready(Ok(Some(warning.to_owned()))))
    }
}
