//! The lock space's setting: a reserved item of the table.

use leasehold_core::Result;
use leasehold_core::engine::Swap;
use leasehold_core::kit::retry::Attempts;
use serde_json::{Value, json};

use crate::aws;
use crate::config::Layout;
use crate::connection::Answer;
use crate::error;
use crate::store::TableStore;
use crate::wire::{Table, Update, text};

/// No lock has a name with a control character, and listings skip such keys.
const KEY: &str = "\u{1}setting";
const VALUE: &str = "setting";

/// Applies `change` and returns the value.
pub(crate) async fn swap(store: &TableStore, change: Option<&Swap>) -> Result<Option<String>> {
    let TableStore { http, table, .. } = store;
    if let Some(change) = change {
        match http.ask_if(&Attempts::default(), "UpdateItem", &update(table, change)).await? {
            Answer::Done(_) => return Ok(Some(change.new.clone())),
            Answer::ConditionFailed(Some(item)) => return value(&item),
            // Some compatible servers do not return the item.
            Answer::ConditionFailed(None) => {}
        }
    }
    let answer = http.ask("GetItem", &table.get(KEY)).await?;
    answer.get("Item").map_or(Ok(None), value)
}

fn value(item: &Value) -> Result<Option<String>> {
    text(item, VALUE).map(Some).map_err(|why| error::not_ours("setting", "\\u0001setting", why))
}

fn update(table: &Table, Swap { expected, new }: &Swap) -> Value {
    let mut update = Update::default();
    match expected {
        None => update.only_if(format!("attribute_not_exists(#{VALUE})")),
        Some(expected) => {
            update.value("expected", json!({ "S": expected }));
            update.only_if(format!("#{VALUE} = :expected"));
        }
    }
    update.put(VALUE, json!({ "S": new }));
    if table.layout == Layout::Aws {
        // Other clients that scan the table see a released lock that never expires.
        aws::tell(&mut update, VALUE, None);
    }
    update.request(table, KEY, "NONE")
}
