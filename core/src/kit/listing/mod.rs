//! What the engines share to list many locks in linear time. It is not part of the stable API.
//!
//! Most engines build a page in two steps: they find the page's names ([`page_names`]), and then read those locks. If the server
//! cannot return names in order, the engine scans it once for each listing, and keeps the result in the [`ListingHandle`]: only
//! the names ([`kept_names`]), or the whole queues if the scan returns them anyway ([`kept_page`]).
//!
//! The scan begins no earlier than the listing's first page, so it finds every lock that is held throughout the listing.
//!
//! [`await_listing`] is for callers. It tells a slow or failed listing from an engine that is down.

pub mod census;
mod patience;
#[cfg(test)]
mod tests;

use std::any::Any;
use std::sync::Arc;

pub use patience::{await_listing, explain_listing};

pub use crate::listing::warn_if_incomplete;

use crate::engine::{ListingHandle, Page, Query};
use crate::error::Result;
use crate::listing::kept::{cut, kept};
use crate::name::Name;

/// Returns the names of a page of at most `limit` locks, and the page's `next`.
///
/// `find` must yield the matching names in order: all of them, or more than `limit`. It is not polled if the query asks for
/// [one lock](Query::first).
///
/// # Errors
/// The error of `find`.
pub async fn page_names(
    query: &Query,
    limit: usize,
    find: impl Future<Output = Result<Vec<Name>>>,
) -> Result<(Vec<Name>, Option<Name>)> {
    match query.first() {
        Some(name) => Ok((vec![name.clone()], Some(name))),
        None => Ok(cut(find.await?, limit)),
    }
}

/// Finds, in order, the first `count` valid names of a table, or all if there are fewer. `read` must yield in order the first
/// `count` stored names above its argument, which is `None` at the start.
///
/// Another program's lock can have an invalid name. It is skipped, so one read may not find enough names.
///
/// # Errors
/// The error of `read`.
pub async fn valid_names<T: AsRef<[u8]>, F: Future<Output = Result<Vec<T>>>>(
    count: usize,
    read: impl Fn(Option<T>) -> F,
) -> Result<Vec<Name>> {
    let (mut names, mut after) = (Vec::new(), None);
    loop {
        let mut found = read(after).await?;
        names.extend(found.iter().filter_map(|name| Name::new(str::from_utf8(name.as_ref()).ok()?).ok()));
        if found.len() < count || names.len() >= count {
            return Ok(names);
        }
        after = found.pop();
    }
}

/// Like [`page_names`], for a `scan` that yields all matching names in order. It is polled only if `handle` does not have them.
///
/// # Errors
/// The error of `scan`.
pub async fn kept_names<E: Any + Send + Sync>(
    handle: &ListingHandle,
    engine: &Arc<E>,
    query: &Query,
    limit: usize,
    scan: impl Future<Output = Result<Vec<Name>>>,
) -> Result<(Vec<Name>, Option<Name>)> {
    page_names(query, limit, kept(handle, engine, query, limit, scan)).await
}

/// A page of an engine that reads all queues for any page. `read` must return as many queues as its query allows.
///
/// # Errors
/// The error of `read`.
pub async fn kept_page<E: Any + Send + Sync, F: Future<Output = Result<Page>>>(
    handle: Option<&ListingHandle>,
    engine: &Arc<E>,
    query: Query,
    read: impl FnOnce(Query) -> F,
) -> Result<Page> {
    let Some(handle) = handle.filter(|_| query.first().is_none()) else { return read(query).await };
    let scan = async { Ok(read(Query { limit: usize::MAX, ..query.clone() }).await?.queues) };
    let (queues, next) = cut(kept(handle, engine, &query, query.limit, scan).await?, query.limit);
    Ok(Page { queues, next, incomplete: None })
}
