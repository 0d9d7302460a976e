//! Job records: a key without a session for each job.

use leasehold_core::engine::Durability;
use leasehold_core::job::{Call, JobStore, Records};
use leasehold_core::{ListingHandle, Name, Query};

use crate::queue::state::Inner;

const OPERATION: &str = "job";
/// The most records in a page, which bounds its memory.
const PAGE_MAX: usize = 1000;

impl JobStore for Inner {
    fn read<'a>(&'a self, name: &'a Name) -> Call<'a, Option<String>> {
        Box::pin(async move {
            Ok(self.read_text(OPERATION, &self.keys.jobs().lock(name)).await?.map(|(record, _)| record))
        })
    }

    fn swap<'a>(&'a self, name: &'a Name, expected: Option<&'a str>, new: Option<&'a str>) -> Call<'a, bool> {
        Box::pin(async move {
            let previous = self.swap_text(OPERATION, &self.keys.jobs().lock(name), expected, new).await?;
            Ok(previous.as_deref() == expected)
        })
    }

    fn list<'a>(&'a self, query: &'a Query, handle: Option<&'a ListingHandle>) -> Call<'a, Records> {
        Box::pin(async move {
            let (keys, query) =
                (self.keys.jobs(), Query { limit: query.limit.min(PAGE_MAX), ..query.clone() });
            let all_keys = async {
                let all = self.all_keys(&keys, &query.prefix).await?;
                Ok(all.into_iter().filter_map(|key| Some((keys.name(&key)?, key))).collect())
            };
            let Records { records: named, next, .. } = Records::kept_page(handle, &query, all_keys).await?;
            let entries = self.entries(OPERATION, named.iter().map(|(_, key)| key.clone()).collect()).await?;
            let records = named.into_iter().filter_map(|(name, key)| Some((name, entries.get(&key)?.text())));
            Ok(Records { records: records.collect(), next, incomplete: None })
        })
    }

    fn warning<'a>(&'a self, _name: &'a Name) -> Call<'a, Option<String>> {
        let warning = "Consul is in `-dev` mode and loses its job records when it stops, so a job can run again; run it with `-data-dir`";
        Box::pin(std::future::ready(Ok(
            (self.info.durability == Durability::Volatile).then(|| warning.to_owned())
        )))
    }
}
