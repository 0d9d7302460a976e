//! The lock space's setting, and the compare-and-set that it shares with job records. Each is an attribute of a reserved item.

use leasehold_core::Result;
use leasehold_core::engine::Swap;
use leasehold_core::kit::retry::Attempts;
use serde_json::{Value, json};

use crate::config::Layout;
use crate::connection::{Http, Reply};
use crate::item::{Update, optional, text};
use crate::wire::Table;
use crate::{aws, error};

/// One string attribute of a reserved item, which never expires and is changed by compare-and-set.
pub(crate) struct Cell<'a> {
    pub(crate) http: &'a Http,
    pub(crate) table: &'a Table,
    /// The item's key. It begins with a control character, which no lock name contains, so listings of locks skip it.
    pub(crate) key: &'a str,
    pub(crate) attribute: &'static str,
}

/// Applies `change` and returns the value.
pub(crate) async fn setting(http: &Http, table: &Table, change: Option<Swap>) -> Result<Option<String>> {
    let cell = Cell { http, table, key: "\u{1}setting", attribute: "setting" };
    if let Some(Swap { expected, new }) = change {
        match cell.swap(expected.as_deref(), Some(&new)).await? {
            Reply::Done(_) => return Ok(Some(new)),
            Reply::ConditionFailed(Some(item)) => return cell.value(&item),
            // Some compatible servers do not return the item.
            Reply::ConditionFailed(None) => {}
        }
    }
    cell.read().await
}

impl Cell<'_> {
    pub(crate) async fn read(&self) -> Result<Option<String>> {
        let answer = self.http.send("GetItem", &self.table.get(self.key)).await?;
        answer.get("Item").map_or(Ok(None), |item| self.value(item))
    }

    fn value(&self, item: &Value) -> Result<Option<String>> {
        optional(item, self.attribute, |item, attribute| text(item, attribute).map(Some))
            .map_err(|why| error::not_a_lock(self.attribute, &self.key.replace('\u{1}', "\\u0001"), why))
    }

    /// Replaces the value if it is `expected`. Removing the value leaves the item in place, so that leasehold needs no
    /// permission for `DeleteItem`.
    pub(crate) async fn swap(&self, expected: Option<&str>, new: Option<&str>) -> Result<Reply> {
        let Self { http, table, key, attribute } = *self;
        let mut update = Update::default();
        match expected {
            None => update.only_if(format!("attribute_not_exists(#{attribute})")),
            Some(expected) => {
                update.value("expected", json!({ "S": expected }));
                update.only_if(format!("#{attribute} = :expected"));
            }
        }
        match new {
            Some(new) => update.put(attribute, json!({ "S": new })),
            None => update.remove(attribute),
        }
        if table.layout == Layout::Aws {
            // Make the item look like a released lock that never expires, for foreign clients that scan the table.
            aws::set_holder(&mut update, attribute, None);
        }
        let request = update.request(&table.name, table.key(key), "NONE");
        http.send_if(&Attempts::default(), "UpdateItem", &request).await
    }
}
