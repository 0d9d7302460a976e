//! The lock space's setting, and the compare-and-set that it shares with job records. Each is an attribute of a reserved item.

use leasehold_core::Result;
use leasehold_core::engine::Swap;
use leasehold_core::kit::retry::Attempts;
use serde_json::{Value, json};

use crate::config::Layout;
use crate::connection::{Answer, Http};
use crate::item::{Update, maybe, text};
use crate::wire::Table;
use crate::{aws, error};

/// A text that never expires.
pub(crate) struct Cell<'a> {
    pub(crate) http: &'a Http,
    pub(crate) table: &'a Table,
    /// It begins with a control character. No lock's name has one, and listings of locks skip such keys.
    pub(crate) key: &'a str,
    pub(crate) attribute: &'static str,
}

/// Applies `change` and returns the value.
pub(crate) async fn setting(http: &Http, table: &Table, change: Option<Swap>) -> Result<Option<String>> {
    let cell = Cell { http, table, key: "\u{1}setting", attribute: "setting" };
    if let Some(Swap { expected, new }) = change {
        match cell.swap(expected.as_deref(), Some(&new)).await? {
            Answer::Done(_) => return Ok(Some(new)),
            Answer::ConditionFailed(Some(item)) => return cell.value(&item),
            // Some compatible servers do not return the item.
            Answer::ConditionFailed(None) => {}
        }
    }
    cell.read().await
}

impl Cell<'_> {
    pub(crate) async fn read(&self) -> Result<Option<String>> {
        let answer = self.http.ask("GetItem", &self.table.get(self.key)).await?;
        answer.get("Item").map_or(Ok(None), |item| self.value(item))
    }

    fn value(&self, item: &Value) -> Result<Option<String>> {
        maybe(item, self.attribute, |item, attribute| text(item, attribute).map(Some))
            .map_err(|why| error::not_ours(self.attribute, &self.key.replace('\u{1}', "\\u0001"), why))
    }

    /// Replaces the value if it is `expected`. The item stays when its value is removed, because locking needs no `DeleteItem`.
    pub(crate) async fn swap(&self, expected: Option<&str>, new: Option<&str>) -> Result<Answer> {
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
            // Other clients that scan the table see a released lock that never expires.
            aws::tell(&mut update, attribute, None);
        }
        let request = update.request(&table.name, table.key(key), "NONE");
        http.ask_if(&Attempts::default(), "UpdateItem", &request).await
    }
}
