//! Job records: a key without a lease for each job.

use leasehold_core::job::{Call, JobStore, Records};
use leasehold_core::{Name, Query};

use super::setting;
use crate::connection::client::SharedConnection;
use crate::schema::keys::Span;
use crate::wire::messages::RangeRequest;

const OPERATION: &str = "job";
/// The most job records in a page. The size is limited because etcd builds the whole reply in memory.
const PAGE_MAX: usize = 250;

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

    fn list<'a>(&'a self, query: &'a Query) -> Call<'a, Records> {
        Box::pin(async move {
            let (Span { from, to }, start) = (Span::of(self.keys.job(&query.prefix)), self.keys.job(""));
            let after = query.after.as_ref().map(|after| self.keys.job(&format!("{after}\0")).into_bytes());
            let key = from.max(after.unwrap_or_default());
            if key >= to || query.limit == 0 {
                return Ok(Records::default());
            }
            let limit = query.limit.min(PAGE_MAX) as i64;
            let request = RangeRequest { key, range_end: to, limit, ..RangeRequest::default() };
            let answer = self.call(OPERATION, request).await?;
            let records = answer.kvs.iter().filter_map(|kv| {
                let name = Name::new(str::from_utf8(&kv.key).ok()?.strip_prefix(&start)?).ok()?;
                Some((name, String::from_utf8_lossy(&kv.value).into_owned()))
            });
            let records: Vec<_> = records.collect();
            let next = records.last().filter(|_| answer.more).map(|(name, _)| name.clone());
            Ok(Records { records, next })
        })
    }
}
