//! Builds the requests that read, change and scan the items of locks.

use std::time::Duration;

use leasehold_core::Name;
use leasehold_core::kit::record::Record;
use serde_json::{Value, json};

use crate::aws;
use crate::config::Layout;
use crate::item::{Item, Update, decode, encode_claim, text};

/// The partition key of a table with leasehold's own layout.
pub(crate) const KEY: &str = "lock_name";
/// The attribute that DynamoDB's Time to Live reads, to delete items that have not been used for a long time.
pub(crate) const FORGET: &str = "forget_after";

/// The value of the sort key, in a table that has one. It is python-dynamodb-lock's default.
const SORT_KEY: &str = "-";

/// What is needed to build requests for one table: its name, its keys and the layout of its items.
#[derive(Debug)]
pub(crate) struct Table {
    pub(crate) name: String,
    /// The name of the partition key.
    pub(crate) hash: String,
    /// The name of the sort key. Only a foreign client's table can have one.
    pub(crate) range: Option<String>,
    pub(crate) layout: Layout,
    /// How long after its last write DynamoDB may delete an item.
    pub(crate) forget: Option<Duration>,
}

impl Table {
    pub(crate) fn key(&self, name: &str) -> Value {
        let mut key = json!({ &self.hash: { "S": name } });
        if let Some(range) = &self.range {
            key[range] = json!({ "S": SORT_KEY });
        }
        key
    }

    /// The name of the lock that an item belongs to. Returns `None` if the item's key is not a valid lock name, or if its
    /// sort key is not the one that leasehold uses.
    pub(crate) fn name_of(&self, value: &Value) -> Result<Option<Name>, String> {
        let ours = self.range.as_ref().is_none_or(|range| value[range]["S"] == SORT_KEY);
        Ok(Name::new(&text(value, &self.hash)?).ok().filter(|_| ours))
    }

    /// Decodes an item that DynamoDB has returned.
    pub(crate) fn read(&self, value: &Value) -> Result<Item, String> {
        match self.layout {
            Layout::Own => Ok(Item { record: decode(value, text(value, "revision")?)?, version: None }),
            Layout::Aws => aws::read(value),
        }
    }

    pub(crate) fn get(&self, key: &str) -> Value {
        json!({ "TableName": self.name, "Key": self.key(key), "ConsistentRead": true })
    }

    /// The request that adds the first claim to an empty queue, without reading the item first. Its condition also fails
    /// unless the claim's token is above the item's, because an update expression cannot compute a maximum.
    pub(crate) fn enter(&self, name: &Name, to: &Record, wall: Duration) -> Value {
        let (revision, claim) = (&to.revision, &to.claims[0]);
        let mut update = Update::default();
        update.only_if("attribute_not_exists(#claims)".into());
        update.only_if("(attribute_not_exists(#token) OR #token < :token)".into());
        update.put("token", json!({ "N": to.token.to_string() }));
        update.put("revision", json!({ "S": revision }));
        update.put("capacity", json!({ "N": to.capacity.to_string() }));
        update.put("claims", json!({ "L": [encode_claim(claim)] }));
        if self.layout == Layout::Aws {
            aws::require_free(&mut update, &self.hash);
            aws::set_holder(&mut update, revision, Some((&claim.meta, claim.life)));
        }
        self.set_forget(&mut update, wall);
        update.request(&self.name, self.key(name.as_str()), "NONE")
    }

    /// The request that changes the item from `from` to `to`. Its condition fails if the item has changed since `from` was
    /// read.
    pub(crate) fn change(&self, name: &Name, from: &Item, to: &Item, wall: Duration) -> Value {
        let mut update = Update::default();
        match from.record.revision.as_str() {
            "" => update.only_if("attribute_not_exists(#revision)".into()),
            seen => {
                update.value("seen", json!({ "S": seen }));
                update.only_if("#revision = :seen".into());
            }
        }
        if self.layout == Layout::Aws {
            aws::require_unchanged(&mut update, from, &self.hash);
            aws::set_observed(&mut update, to);
            // While a foreign client holds the lock, write only the queue, and leave that client's attributes alone.
            if to.version.is_none() {
                aws::set_holder(&mut update, &to.record.revision, aws::holder_of(&to.record.claims));
            }
        }
        let to = &to.record;
        update.put("revision", json!({ "S": to.revision }));
        update.put("token", json!({ "N": to.token.to_string() }));
        // Never lower the token. The revision alone does not ensure that: an earlier release's delayed `enter` can bring
        // back an old revision, and a delayed change that expects this revision would then write its old token.
        update.only_if("(attribute_not_exists(#token) OR #token <= :token)".into());
        let ours = to.claims.iter().filter(|claim| !claim.is_foreign());
        let claims: Vec<Value> = ours.map(encode_claim).collect();
        if claims.is_empty() {
            update.remove("claims");
            update.remove("capacity");
        } else {
            update.put("capacity", json!({ "N": to.capacity.to_string() }));
            update.put("claims", json!({ "L": claims }));
        }
        self.set_forget(&mut update, wall);
        update.request(&self.name, self.key(name.as_str()), "NONE")
    }

    fn set_forget(&self, update: &mut Update, wall: Duration) {
        match self.forget {
            Some(forget) => update.put(FORGET, json!({ "N": (wall + forget).as_secs().to_string() })),
            // Remove any deletion time that a client with `forget` has set. This client does not postpone it, so DynamoDB
            // could delete the item while the lock is held.
            None => update.remove(FORGET),
        }
    }

    /// A scan for the locks that have claims and whose names have this prefix.
    pub(crate) fn scan(&self, prefix: &str) -> Value {
        let mut scan = json!({
            "TableName": self.name,
            "ConsistentRead": true,
            "ExpressionAttributeNames": { "#claims": "claims" },
        });
        let filter = match self.layout {
            Layout::Own => "attribute_exists(#claims)",
            Layout::Aws => {
                scan["ExpressionAttributeNames"]["#released"] = json!(aws::RELEASED);
                scan["ExpressionAttributeValues"][":released"] = json!({ "S": "1" });
                "(attribute_exists(#claims) OR NOT #released = :released)"
            }
        };
        scan["FilterExpression"] = json!(filter);
        if !prefix.is_empty() {
            scan["FilterExpression"] = json!(format!("{filter} AND begins_with(#key, :prefix)"));
            scan["ExpressionAttributeNames"]["#key"] = json!(self.hash);
            scan["ExpressionAttributeValues"][":prefix"] = json!({ "S": prefix });
        }
        scan
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::kit::record::StoredClaim;
    use leasehold_core::{ClaimId, Meta, Token};

    use super::*;

    #[test]
    fn an_item_decodes_to_what_was_encoded() {
        let table =
            Table { name: "locks".into(), hash: KEY.into(), range: None, layout: Layout::Own, forget: None };
        let claim = |id: u128, token: u32| StoredClaim {
            id: ClaimId(id),
            weight: 3,
            beat: 7,
            life: Duration::from_millis(1500),
            at_least: Duration::from_secs(u64::from(token)),
            token: Token::new(token.into()),
            revoked: token == 2,
            released: token == 2,
            margin: (token != 2).then_some(300),
            since: 12,
            seen: (token == 2).then_some(13),
            meta: Meta { owner: "me".into(), payload: (token == 2).then(|| "x".into()) },
        };
        let record = Record {
            revision: "r".into(),
            token: 2,
            capacity: 5,
            claims: [(1u128, 2u32), (2, 0)].map(|(id, token)| claim(id, token)).into(),
        };
        let item = Item { record, version: None };
        let request = table.change(&Name::new("n").unwrap(), &Item::default(), &item, Duration::ZERO);
        let values = request["ExpressionAttributeValues"].as_object().unwrap();
        let stored = values.iter().map(|(key, value)| (key[1..].to_owned(), value.clone())).collect();
        assert_eq!(table.read(&Value::Object(stored)).unwrap(), item);
    }

    #[test]
    fn decoding_a_malformed_item_fails() {
        let table =
            Table { name: "locks".into(), hash: KEY.into(), range: None, layout: Layout::Own, forget: None };
        for item in [
            json!({}),
            json!({ "revision": { "N": "1" } }),
            json!({ "revision": { "S": "r" }, "claims": { "S": "none" } }),
            json!({ "revision": { "S": "r" }, "claims": { "L": [{ "M": { "id": { "S": "x" } } }] } }),
        ] {
            table.read(&item).unwrap_err();
        }
    }
}
