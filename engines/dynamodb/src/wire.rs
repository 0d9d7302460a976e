//! Builds the requests that read, change and scan the items of locks.

use std::time::Duration;

use leasehold_core::kit::record::Record;
use leasehold_core::{Name, Token};
use serde_json::{Value, json};

use crate::aws;
use crate::config::Layout;
use crate::item::{Item, LAST, Update, decode, encode_claim, number, text};

/// The key of a table of ours.
pub(crate) const KEY: &str = "lock_name";
/// The attribute by which DynamoDB deletes what has not been used for long.
pub(crate) const FORGET: &str = "forget_after";

/// The second key of locks in a table that has one; python-dynamodb-lock has it so if nothing is said.
const NO_SORT: &str = "-";

/// What requests are about.
#[derive(Debug)]
pub(crate) struct Table {
    pub(crate) name: String,
    /// The attribute of the key.
    pub(crate) hash: String,
    /// That of the second one, in tables of other clients.
    pub(crate) range: Option<String>,
    pub(crate) layout: Layout,
    /// After how long without use an item may be deleted.
    pub(crate) forget: Option<Duration>,
}

impl Table {
    pub(crate) fn key(&self, name: &str) -> Value {
        let mut key = json!({ &self.hash: { "S": name } });
        if let Some(range) = &self.range {
            key[range] = json!({ "S": NO_SORT });
        }
        key
    }

    /// The name of the lock whose item this is; `None` if it is none that we could have.
    pub(crate) fn name_of(&self, value: &Value) -> Result<Option<Name>, String> {
        let ours = self.range.as_ref().is_none_or(|range| value[range]["S"] == NO_SORT);
        Ok(Name::new(&text(value, &self.hash)?).ok().filter(|_| ours))
    }

    /// Reads what DynamoDB has.
    pub(crate) fn read(&self, value: &Value) -> Result<Item, String> {
        match self.layout {
            Layout::Own => Ok(Item { record: decode(value, text(value, "revision")?)?, version: None }),
            Layout::Aws => aws::read(value),
        }
    }

    /// The last token of an item, or what comes before the first one. Other clients take tokens away with the items
    /// that they replace: what follows is above them as far as wall clocks go.
    pub(crate) fn last(&self, token: u64, wall: Duration) -> u64 {
        match self.layout {
            Layout::Aws if token == 0 => u64::try_from(wall.as_micros()).unwrap_or(0),
            _ => token,
        }
    }

    pub(crate) fn get(&self, key: &str) -> Value {
        json!({ "TableName": self.name, "Key": self.key(key), "ConsistentRead": true })
    }

    /// Puts the first claim into a queue that is empty, whatever the last token was, and says which one this is.
    pub(crate) fn enter(&self, name: &Name, to: &Record, wall: Duration) -> Value {
        let (revision, claim) = (&to.revision, &to.claims[0]);
        let mut update = Update::default();
        update.only_if("attribute_not_exists(#claims)".into());
        update.set("token", "if_not_exists(#token, :last) + :one");
        update.value("last", json!({ "N": self.last(0, wall).to_string() }));
        update.value("one", json!({ "N": "1" }));
        update.put("revision", json!({ "S": revision }));
        update.put("capacity", json!({ "N": to.capacity.to_string() }));
        update.put("claims", json!({ "L": [encode_claim(claim, Some(json!({ "S": LAST })))] }));
        if self.layout == Layout::Aws {
            aws::free(&mut update, &self.hash);
            aws::tell(&mut update, revision, Some((&claim.meta, claim.life)));
        }
        self.remember(&mut update, wall);
        update.request(&self.name, self.key(name.as_str()), "UPDATED_NEW")
    }

    /// The token that [`enter`](Self::enter) gave.
    pub(crate) fn entered(answer: &Value) -> Result<Token, String> {
        Token::new(number(&answer["Attributes"], "token")?).ok_or_else(|| "its token is too large".into())
    }

    /// Makes one state into another, unless it is a third meanwhile.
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
            aws::unchanged(&mut update, from, &self.hash);
            aws::observe(&mut update, to);
            // In another client's item only the queue is ours.
            if to.version.is_none() {
                aws::tell(&mut update, &to.record.revision, aws::holder_of(&to.record.claims));
            }
        }
        let to = &to.record;
        update.put("revision", json!({ "S": to.revision }));
        update.put("token", json!({ "N": to.token.to_string() }));
        // Of two requests that are done late the first may bring back the revision that the second expects.
        update.only_if("(attribute_not_exists(#token) OR #token <= :token)".into());
        let ours = to.claims.iter().filter(|claim| !claim.is_foreign());
        let claims: Vec<Value> = ours.map(|claim| encode_claim(claim, None)).collect();
        if claims.is_empty() {
            update.remove("claims");
            update.remove("capacity");
        } else {
            update.put("capacity", json!({ "N": to.capacity.to_string() }));
            update.put("claims", json!({ "L": claims }));
        }
        self.remember(&mut update, wall);
        update.request(&self.name, self.key(name.as_str()), "NONE")
    }

    fn remember(&self, update: &mut Update, wall: Duration) {
        match self.forget {
            Some(forget) => update.put(FORGET, json!({ "N": (wall + forget).as_secs().to_string() })),
            // Another client's date would come while we hold, for we do not put it off.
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
    use leasehold_core::{ClaimId, Meta};

    use super::*;

    #[test]
    fn an_item_is_read_as_it_was_written() {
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
            since: 12,
            seen: (token == 2).then_some(13),
            meta: Meta { owner: "me".into(), payload: (token == 2).then(|| "x".into()) },
        };
        let record = Record {
            revision: "r".into(),
            token: 2,
            capacity: 5,
            claims: [(1u128, 2u32), (2, 0)].map(|(id, token)| claim(id, token).with_released(true)).into(),
        };
        let item = Item { record, version: None };
        let request = table.change(&Name::new("n").unwrap(), &Item::default(), &item, Duration::ZERO);
        let values = request["ExpressionAttributeValues"].as_object().unwrap();
        let stored = values.iter().map(|(key, value)| (key[1..].to_owned(), value.clone())).collect();
        assert_eq!(table.read(&Value::Object(stored)).unwrap(), item);
    }

    #[test]
    fn what_is_not_ours_is_told() {
        let table =
            Table { name: "locks".into(), hash: KEY.into(), range: None, layout: Layout::Own, forget: None };
        for odd in [
            json!({}),
            json!({ "revision": { "N": "1" } }),
            json!({ "revision": { "S": "r" }, "claims": { "S": "none" } }),
            json!({ "revision": { "S": "r" }, "claims": { "L": [{ "M": { "id": { "S": "x" } } }] } }),
        ] {
            table.read(&odd).unwrap_err();
        }
    }
}
