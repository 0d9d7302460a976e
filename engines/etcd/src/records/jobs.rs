//! Job records: a key without a lease for each job.

use leasehold_core::job::{Call, JobStore, Records};
use leasehold_core::{ListingHandle, Name, Query, Result};

use super::setting;
use crate::connection::client::SharedConnection;
use crate::schema::keys::Span;
use crate::wire::messages::RangeRequest;

const OPERATION: &str = "job";
/// The most job records in a page. The size is limited because etcd builds the whole reply in memory.
const PAGE_MAX: usize = 250;
/// The most keys in a reply that has no values.
const KEYS_MAX: usize = 16_384;

impl JobStore for SharedConnection {
    fn read<'a>(&'a self, name: &'a Name) -> Call<'a, Option<String>> {
        Box::pin(async move { setting::read(self, OPERATION, &self.keys.job(name.as_str())).await })
    }

    fn swap<'a>(&'a self, name: &'a Name, expected: Option<&'a str>, new: Option<&'a str>) -> Call<'a, bool> {
        Box::pin(async move {
            let previous =
                setting::swap(self, OPERATION, &self.keys.job(name.as_str()), expected, new).await?;
            Ok(previous.as_deref() == expected)
        })
    }

    /// etcd counts all keys of a range, whatever the request's limit. So a listing reads the names first, and then ends the range
    /// of each page at the page's last name.
    fn list<'a>(&'a self, query: &'a Query, handle: Option<&'a ListingHandle>) -> Call<'a, Records> {
        Box::pin(async move {
            let query = Query { limit: query.limit.min(PAGE_MAX), ..query.clone() };
            let last = match handle {
                Some(_) => Records::kept_page(handle, &query, all_names(self, &query.prefix)).await?.next,
                None => None,
            };
            let page = range(self, &query, last.as_ref(), false).await?;
            Ok(Records { next: page.next.or(last), ..page })
        })
    }

    leasehold_core::without!(warning);
}

async fn all_names(connection: &SharedConnection, prefix: &str) -> Result<Vec<(Name, String)>> {
    let (mut query, mut all) =
        (Query { prefix: prefix.to_owned(), after: None, limit: KEYS_MAX }, Vec::new());
    loop {
        let Records { records, next, .. } = range(connection, &query, None, true).await?;
        all.extend(records);
        let Some(next) = next else { return Ok(all) };
        query.after = Some(next);
    }
}

/// The records that match `query`, up to and including the name `last`. With `keys_only`, their texts are empty.
async fn range(
    connection: &SharedConnection,
    query: &Query,
    last: Option<&Name>,
    keys_only: bool,
) -> Result<Records> {
    let keys = &connection.keys;
    let (Span { from, to }, start) = (Span::of(keys.job(&query.prefix)), keys.job(""));
    let successor = |name: &Name| keys.job(&format!("{name}\0")).into_bytes();
    let key = from.max(query.after.as_ref().map(successor).unwrap_or_default());
    let range_end = last.map_or(to, successor);
    if key >= range_end || query.limit == 0 {
        return Ok(Records::default());
    }
    let request =
        RangeRequest { key, range_end, limit: query.limit as i64, keys_only, ..RangeRequest::default() };
    let answer = connection.call(OPERATION, request).await?;
    let records = answer.kvs.iter().filter_map(|kv| {
        let name = Name::new(str::from_utf8(&kv.key).ok()?.strip_prefix(&start)?).ok()?;
        Some((name, String::from_utf8_lossy(&kv.value).into_owned()))
    });
    let records: Vec<_> = records.collect();
    let next = records.last().filter(|_| answer.more).map(|(name, _)| name.clone());
    Ok(Records { records, next, incomplete: None })
}
