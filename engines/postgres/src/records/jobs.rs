//! Job records, each in a [reserved] row.

use std::sync::Arc;

use leasehold_core::ListingHandle;
use leasehold_core::Name;
use leasehold_core::engine::{Durability, Query};
use leasehold_core::job::{Call, JobStore, Records};

use crate::queue::Inner;
use crate::records::reserved;
use crate::wire::listing::end_of;

const OPERATION: &str = "job";
const PREFIX: &str = "job:";

/// The maximum number of records on a page, which bounds the size of a reply.
const PAGE_MAX: usize = 256;

pub(crate) struct Jobs {
    pub(crate) inner: Arc<Inner>,
    pub(crate) durability: Durability,
}

fn key(name: &str) -> String {
    format!("{PREFIX}{name}")
}

impl JobStore for Jobs {
    fn read<'a>(&'a self, name: &'a Name) -> Call<'a, Option<String>> {
        Box::pin(async move {
            let rows = reserved::query(&self.inner, OPERATION, |checked| {
                reserved::read(checked, &key(name.as_str()))
            });
            Ok(reserved::value(&rows.await?))
        })
    }

    fn swap<'a>(&'a self, name: &'a Name, expected: Option<&'a str>, new: Option<&'a str>) -> Call<'a, bool> {
        Box::pin(async move {
            let rows = reserved::query(&self.inner, OPERATION, |checked| {
                reserved::swap(checked, &key(name.as_str()), expected, new)
            });
            Ok(!rows.await?.is_empty())
        })
    }

    fn list<'a>(&'a self, query: &'a Query, _: Option<&'a ListingHandle>) -> Call<'a, Records> {
        Box::pin(async move {
            // No name contains NUL, so nothing matches. The prefix must not be sent, because a statement cannot contain NUL
            // either.
            if query.prefix.contains('\0') {
                return Ok(Records::default());
            }
            let query = Query { limit: query.limit.min(PAGE_MAX), ..query.clone() };
            let prefix = reserved::name(&key(&query.prefix));
            // Before PostgreSQL 15, `starts_with` would not end the scan of the index. The key always has an end.
            let end = reserved::name(&end_of(&key(&query.prefix)).unwrap_or_default());
            let after = reserved::name(&key(query.after.as_ref().map_or("", Name::as_str)));
            let rows = reserved::query(&self.inner, OPERATION, |checked| {
                format!(
                    "SELECT name, payload FROM {} WHERE name >= {prefix} AND name < {end} AND name > {after}
                      ORDER BY name LIMIT {}",
                    checked.claims,
                    query.limit + 1
                )
            });
            let records = rows.await?.into_iter().filter_map(|row| {
                let name = Name::new(row.text("name")?.split_once(PREFIX)?.1).ok()?;
                Some((name, row.text("payload")?.to_owned()))
            });
            Ok(Records::page(&query, records))
        })
    }

    fn warning<'a>(&'a self, _name: &'a Name) -> Call<'a, Option<String>> {
        let warning = match self.durability {
            Durability::Volatile => Some(
                "a crash of the database can lose job records, so a job can run again; set `fsync = on`, and keep the table \
                 `leasehold_claim` logged",
            ),
            Durability::AsyncReplicated => Some(
                "a failover of the database can lose the latest job records, so a job can run again; set \
                 `synchronous_standby_names`",
            ),
            _ => None,
        };
        Box::pin(std::future::ready(Ok(warning.map(str::to_owned))))
    }
}
