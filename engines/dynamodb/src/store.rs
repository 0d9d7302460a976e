//! The table as a store of records: one item for each lock.

use std::time::Duration;

use leasehold_core::engine::Swap;
use leasehold_core::examine::Finding;
use leasehold_core::kit::record::{Read, Record, ServerClock, Store, StoredClaim, Write, Written};
use leasehold_core::{Claim, Error, Meta, Name, Query, Result, Token};
use serde_json::Value;

use crate::config::{Config, Layout};
use crate::connection::{Http, Reply};
use crate::item::{ForeignVersion, Item};
use crate::wire::Table;
use crate::{doctor, error, setting, size};

#[derive(Debug)]
pub(crate) struct TableStore {
    pub(crate) http: Http,
    pub(crate) table: Table,
    pub(crate) config: Config,
}

impl TableStore {
    /// The time since 1970 on the local wall clock.
    fn wall(&self) -> Duration {
        Duration::from_micros(self.http.env.clock.wall_micros())
    }

    fn decode(&self, operation: &'static str, name: &Name, value: &Value) -> Result<Item> {
        self.table.read(value).map_err(|why| error::not_a_lock(operation, name.as_str(), why))
    }

    /// Visits the items of all pages of a `Scan`.
    pub(crate) async fn scan(
        &self,
        mut request: Value,
        mut visit: impl FnMut(&Value) -> Result<()>,
    ) -> Result<()> {
        let incomplete = || error::malformed("look", "a page of the scan is incomplete");
        loop {
            let mut response = self.http.send("Scan", &request).await?;
            let items = response["Items"].as_array().ok_or_else(incomplete)?;
            if response.get("Count").is_some_and(|count| *count != items.len()) {
                return Err(incomplete());
            }
            items.iter().try_for_each(&mut visit)?;
            request["ExclusiveStartKey"] = match response["LastEvaluatedKey"].take() {
                Value::Null => return Ok(()),
                Value::Object(key) if key.is_empty() => return Ok(()),
                key @ Value::Object(_) => key,
                _ => return Err(incomplete()),
            };
        }
    }

    /// Sends an `UpdateItem`. If it succeeds, the item is `to`.
    async fn update(
        &self,
        write: Write<'_>,
        request: &Value,
        to: Item,
    ) -> Result<Written<Option<ForeignVersion>>> {
        match self.http.send_if(write.attempts, "UpdateItem", request).await? {
            Reply::Done(_) => Ok(Written::Done(to)),
            Reply::ConditionFailed(current) => {
                let current = current.map(|item| self.decode(write.operation, write.name, &item));
                current.transpose().map(Written::Conflict)
            }
        }
    }
}

impl Store for TableStore {
    type Version = Option<ForeignVersion>;

    async fn read(&self, Read { name, operation, .. }: Read<'_>) -> Result<Item> {
        let response = self.http.send("GetItem", &self.table.get(name.as_str())).await?;
        response.get("Item").map_or_else(|| Ok(Item::default()), |item| self.decode(operation, name, item))
    }

    async fn swap(&self, write: Write<'_>, from: &Item, to: Record) -> Result<Written<Self::Version>> {
        // Keep the foreign version for as long as the foreign client holds the lock, so that its attributes are not
        // overwritten.
        let version = from.version.clone().filter(|_| to.claims.first().is_some_and(StoredClaim::is_foreign));
        let to = Item { record: to, version };
        let request = self.table.change(write.name, from, &to, self.wall());
        self.update(write, &request, to).await
    }

    async fn enter(&self, write: Write<'_>, mut to: Record) -> Result<Option<Written<Self::Version>>> {
        let Some(token) = Token::new(self.token_floor(0).saturating_add(1)) else { return Ok(None) };
        (to.token, to.claims[0].token) = (token.get(), Some(token));
        let request = self.table.enter(write.name, &to, self.wall());
        self.update(write, &request, Item { record: to, version: None }).await.map(Some)
    }

    /// Scans the whole table, because it has neither an order nor an index by which to find a prefix.
    async fn list(&self, query: &Query) -> Result<Vec<(Name, Record)>> {
        let mut records = Vec::new();
        let visit = |item: &Value| {
            let name = self.table.name_of(item).map_err(|why| error::malformed("look", why))?;
            if let Some(name) = name.filter(|name| Some(name) > query.after.as_ref()) {
                let record = self.decode("look", &name, item)?.record;
                records.push((name, record));
            }
            Ok(())
        };
        self.scan(self.table.scan(&query.prefix), visit).await?;
        Ok(records)
    }

    fn fits<'a>(&self, name: &Name, claims: impl Iterator<Item = &'a Meta>) -> bool {
        size::fits(self.table.layout, name, claims)
    }

    fn too_large(&self, claim: &Claim) -> Error {
        error::too_large(claim.meta.owner.len())
    }

    /// Tokens follow the clock, so they keep rising after an item is deleted or restored.
    fn token_floor(&self, last: u64) -> u64 {
        let (env, wall) = (&self.http.env, self.http.env.clock.wall_micros());
        // With `layout=aws`, a foreign client removes the token at each of its holds. Those can be shorter than the whole seconds
        // of the server's clock, so only the local clock can order the tokens around them.
        let clock = self.server_clock().filter(|_| self.table.layout == Layout::Own);
        last.max(clock.map_or(wall, |clock| clock.token_floor(wall, env.now())))
    }

    fn server_clock(&self) -> Option<ServerClock> {
        self.http.client.server_clock()
    }

    async fn setting(&self, change: Option<Swap>) -> Result<Option<String>> {
        setting::setting(&self.http, &self.table, change).await
    }

    async fn examine(&self) -> Result<Vec<Finding>> {
        doctor::all(&self.http, &self.config, &self.table).await
    }
}
