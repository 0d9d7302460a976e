//! Job records, each in a [reserved row](crate::records::reserved) whose `owner` is the job's name.

use std::sync::Arc;

use leasehold_core::engine::Query;
use leasehold_core::job::{Call, JobStore, Records};
use leasehold_core::kit::Work;
use leasehold_core::kit::batcher::Batcher;
use leasehold_core::{ListingHandle, Name, Result};
use ring::digest::{SHA256, digest};

use crate::queue::state::Inner;
use crate::records::reserved::{self, Access, Reserved};
use crate::session::sql::hex;

/// The prefix of each job's key. It is not valid UTF-8, so no lock has such a name. It sorts after all lock names, because
/// the sweep reads only the table's first rows, and job records must not crowd out the locks there.
const PREFIX: &[u8] = b"\xffjob:";
/// The most keys that one request of a listing covers. It keeps the request short, because it shares a connection with locks.
const NAMES_MAX: usize = 5000;
/// The most records in one page. From 1,000 keys on, MariaDB turns an `IN` list into a temporary table.
const KEYS_MAX: usize = 512;
/// The most records in one batch of reads.
const READS_MAX: usize = 16;

/// The key of a job's row. The name is hashed, because a name of the maximum length would leave no room for the prefix.
fn key(name: &Name) -> Vec<u8> {
    [PREFIX, digest(&SHA256, name.as_str().as_bytes()).as_ref()].concat()
}

pub(crate) struct Jobs {
    inner: Arc<Inner>,
    /// Batches concurrent reads, each submitted as one query, into one request, because a connection cannot pipeline
    /// requests.
    reads: Batcher<String, Result<Option<String>>>,
}

impl Jobs {
    pub(crate) fn new(inner: Arc<Inner>) -> Self {
        let (reader, runtime) = (Arc::clone(&inner), inner.context.runtime.clone());
        let read = move |queries: Vec<String>| -> Work<Vec<_>> {
            let inner = Arc::clone(&reader);
            Box::pin(async move {
                match reserved::request(&inner, "job", Access::Read, &queries.join(";")).await {
                    Ok(records) => records.into_iter().map(Ok).collect(),
                    Err(error) => vec![Err(error); queries.len()],
                }
            })
        };
        Self { inner, reads: Batcher::new(READS_MAX, read, move |rest| drop(runtime.spawn(rest))) }
    }

    /// The keys are hashes, so any page must scan all of them. A handle keeps all names for the later pages.
    async fn page(&self, query: &Query, handle: Option<&ListingHandle>) -> Result<Records> {
        let query = Query { limit: query.limit.min(KEYS_MAX), ..query.clone() };
        // A part can have more than `NAMES_MAX` keys, if a job is added after its last key was chosen.
        let count = if handle.is_some() { usize::MAX } else { query.limit + 1 };
        let names = Records::kept_page(handle, &query, self.names(&query, count)).await?;
        if names.records.is_empty() {
            return Ok(names);
        }
        let keys: Vec<_> = names.records.iter().map(|(name, _)| format!("x'{}'", hex(key(name)))).collect();
        let select = format!(
            "SELECT CAST(LEFT(owner, 255) AS BINARY), CAST(payload AS BINARY)
                   FROM leasehold_claim FORCE INDEX (PRIMARY) WHERE name IN ({})",
            keys.join(",")
        );
        let rows: Vec<(String, String)> =
            reserved::request(&self.inner, "job", Access::Read, &select).await?;
        let records = rows.into_iter().filter_map(|(name, record)| Some((Name::new(&name).ok()?, record)));
        Ok(Records { next: names.next, ..Records::page(&query, records) })
    }

    /// The first `count` names that match `query` in each part of the keys, each with an empty text.
    async fn names(&self, query: &Query, count: usize) -> Result<Vec<(Name, String)>> {
        let (prefix, above) = (&query.prefix, hex(query.after.as_ref().map_or("", Name::as_str)));
        let (mut all, mut after, end) = (Vec::new(), PREFIX.to_vec(), [PREFIX, &[0xff; 33]].concat());
        while after != end {
            let (keys, end) =
                (format!("leasehold_claim FORCE INDEX (PRIMARY) WHERE name > x'{}'", hex(&after)), hex(&end));
            // The part's last key is found first, so that it bounds the rows that the filter examines. It is also the last row.
            let select = format!(
                "SET @leasehold_last = x'{end}';
                 SELECT name INTO @leasehold_last FROM {keys} AND name < x'{end}' ORDER BY name LIMIT 1 OFFSET {};
                 SELECT CAST(LEFT(owner, 255) AS BINARY) AS job FROM {keys} AND name <= @leasehold_last
                 HAVING LEFT(job, {}) = x'{}' AND job > x'{above}' ORDER BY job LIMIT {count};
                 SELECT @leasehold_last",
                NAMES_MAX - 1,
                prefix.len(),
                hex(prefix),
            );
            let mut rows: Vec<Vec<u8>> = reserved::request(&self.inner, "job", Access::Read, &select).await?;
            let Some(last) = rows.pop() else { break };
            all.extend(
                rows.iter()
                    .filter_map(|name| Some((Name::new(str::from_utf8(name).ok()?).ok()?, String::new()))),
            );
            after = last;
        }
        Ok(all)
    }
}

impl JobStore for Jobs {
    fn read<'a>(&'a self, name: &'a Name) -> Call<'a, Option<String>> {
        Box::pin(async move {
            let select = Reserved { key: &key(name), label: name.as_str() }.select();
            // Wrap the query in a subquery, so that it returns exactly one row even if the record is missing.
            let record = self.reads.submit(format!("SELECT ({select})"), 1);
            // Yield once, so that the caller's other concurrent reads can join this batch.
            tokio::task::yield_now().await;
            record.await
        })
    }

    fn swap<'a>(&'a self, name: &'a Name, expected: Option<&'a str>, new: Option<&'a str>) -> Call<'a, bool> {
        Box::pin(async move {
            let row = Reserved { key: &key(name), label: name.as_str() };
            let write = match (expected, new) {
                (None, Some(new)) => row.insert(new),
                (Some(expected), new) if new != Some(expected) => row.replace(expected, new),
                // The swap would change nothing, so just read and compare. A write could not report success here, because
                // the server counts only the rows that change.
                _ => return Ok(self.read(name).await?.as_deref() == expected),
            };
            let statements = format!("{write}; SELECT ROW_COUNT()");
            Ok(reserved::request::<i64>(&self.inner, "job", Access::Write(row.key), &statements).await?
                == [1])
        })
    }

    fn list<'a>(&'a self, query: &'a Query, handle: Option<&'a ListingHandle>) -> Call<'a, Records> {
        Box::pin(self.page(query, handle))
    }

    leasehold_core::without!(warning);
}
