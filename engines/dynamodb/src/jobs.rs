//! Job records: a reserved item for each job.

use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_core::engine::Durability;
use leasehold_core::job::{Call, JobStore, Records};
use leasehold_core::kit::record::RecordEngine;
use leasehold_core::{Engine, ListingHandle, Name, Query, Result};
use serde_json::{Value, json};

use crate::connection::Reply;
use crate::setting::Cell;
use crate::store::TableStore;

/// The prefix of a job's key. The job's name follows it.
const KEY: &str = "\u{1}job:";
const ATTRIBUTE: &str = "job";

pub(crate) struct Jobs(pub(crate) Arc<RecordEngine<TableStore>>);

impl Jobs {
    fn cell<'a>(&'a self, key: &'a str) -> Cell<'a> {
        Cell { http: &self.0.store().http, table: &self.0.store().table, key, attribute: ATTRIBUTE }
    }
}

impl Jobs {
    /// The first `count` records that match `query`. It scans the whole table, because a table has no order.
    async fn scan(&self, query: &Query, count: usize) -> Result<Vec<(Name, String)>> {
        let (store, mut first) = (self.0.store(), BTreeMap::new());
        let request = json!({
            "TableName": store.table.name,
            "ConsistentRead": true,
            "FilterExpression": "begins_with(#key, :prefix)",
            "ExpressionAttributeNames": { "#key": store.table.hash },
            "ExpressionAttributeValues": { ":prefix": { "S": format!("{KEY}{}", query.prefix) } },
        });
        let visit = |item: &Value| {
            if let Some(name) = item[&store.table.hash]["S"].as_str().and_then(|key| key.strip_prefix(KEY))
                && let Ok(name) = Name::new(name)
                && Some(&name) > query.after.as_ref()
                && let Some(record) = item[ATTRIBUTE]["S"].as_str()
            {
                first.insert(name, record.to_owned());
                if first.len() > count {
                    first.pop_last();
                }
            }
            Ok(())
        };
        store.scan(request, visit).await?;
        Ok(first.into_iter().collect())
    }
}

impl JobStore for Jobs {
    fn read<'a>(&'a self, name: &'a Name) -> Call<'a, Option<String>> {
        Box::pin(async move { self.cell(&format!("{KEY}{name}")).read().await })
    }

    fn swap<'a>(&'a self, name: &'a Name, expected: Option<&'a str>, new: Option<&'a str>) -> Call<'a, bool> {
        Box::pin(async move {
            if expected == new {
                return Ok(self.read(name).await?.as_deref() == expected);
            }
            Ok(matches!(self.cell(&format!("{KEY}{name}")).swap(expected, new).await?, Reply::Done(_)))
        })
    }

    fn list<'a>(&'a self, query: &'a Query, handle: Option<&'a ListingHandle>) -> Call<'a, Records> {
        let count = if handle.is_some() { usize::MAX } else { query.limit.saturating_add(1) };
        Box::pin(Records::kept_page(handle, query, self.scan(query, count)))
    }

    fn warning<'a>(&'a self, _name: &'a Name) -> Call<'a, Option<String>> {
        let warning = "the table may be replicated with eventual consistency, so a job can run again in another region; use one region or \
                       strong consistency, and allow dynamodb:DescribeTable";
        let can_lose = self.0.info().durability < Durability::Consensus;
        Box::pin(std::future::ready(Ok(can_lose.then(|| warning.to_owned()))))
    }
}
