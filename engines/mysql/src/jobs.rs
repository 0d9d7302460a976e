//! Job records, each in a [reserved row](crate::reserved) whose `owner` is the job's name.

use leasehold_core::Name;
use leasehold_core::engine::Query;
use leasehold_core::job::{Call, JobStore, Records};
use ring::digest::{SHA256, digest};

use crate::engine::Inner;
use crate::reserved::{self, Access, Reserved};
use crate::wire::hex;

/// Begins each key. It is not UTF-8, so no lock has such a name. It sorts last, because cleanup reads only the table's first rows.
const PREFIX: &[u8] = b"\xffjob:";
/// The most records in one page.
const PAGE_MAX: usize = 1024;

/// The name is hashed, because the longest would leave no room for the prefix.
fn key(name: &Name) -> Vec<u8> {
    [PREFIX, digest(&SHA256, name.as_str().as_bytes()).as_ref()].concat()
}

impl JobStore for Inner {
    fn read<'a>(&'a self, name: &'a Name) -> Call<'a, Option<String>> {
        Box::pin(async move {
            let select = Reserved { key: &key(name), label: name.as_str() }.select();
            Ok(reserved::request(self, "job", Access::Read, &select).await?.pop())
        })
    }

    fn swap<'a>(&'a self, name: &'a Name, expected: Option<&'a str>, new: Option<&'a str>) -> Call<'a, bool> {
        Box::pin(async move {
            let row = Reserved { key: &key(name), label: name.as_str() };
            let write = match (expected, new) {
                (None, Some(new)) => row.insert(new),
                (Some(expected), new) if new != Some(expected) => row.replace(expected, new),
                // The server counts only rows that change.
                _ => return Ok(self.read(name).await?.as_deref() == expected),
            };
            let statements = format!("{write}; SELECT ROW_COUNT()");
            Ok(reserved::request::<i64>(self, "job", Access::Write, &statements).await? == [1])
        })
    }

    fn list<'a>(&'a self, query: &'a Query) -> Call<'a, Records> {
        Box::pin(async move {
            let query = Query { limit: query.limit.min(PAGE_MAX), ..query.clone() };
            let after = query.after.as_ref().map_or("", Name::as_str);
            // The names are sorted without their records, which could exceed the sort buffer.
            let select = format!(
                "SELECT p.job, CAST(c.payload AS BINARY)
                   FROM (SELECT name, CAST(LEFT(owner, 255) AS BINARY) AS job FROM leasehold_claim
                          WHERE name > x'{keys}' AND name < x'{keys}{highest}'
                         HAVING LEFT(job, {}) = x'{}' AND job > x'{}' ORDER BY job LIMIT {}) p
                   JOIN leasehold_claim c FORCE INDEX (PRIMARY) ON c.name = p.name",
                query.prefix.len(),
                hex(&query.prefix),
                hex(after),
                query.limit + 1,
                keys = hex(PREFIX),
                highest = hex([0xff; 33]),
            );
            let rows: Vec<(String, String)> = reserved::request(self, "job", Access::Read, &select).await?;
            let records =
                rows.into_iter().filter_map(|(name, record)| Some((Name::new(&name).ok()?, record)));
            Ok(Records::page(&query, records))
        })
    }
}
