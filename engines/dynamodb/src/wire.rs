//! The item of a lock and the requests about it, as DynamoDB has them.
//!
//! | attribute | type | what |
//! |---|---|---|
//! | `lock_name` | S | the key |
//! | `revision` | S | random, another one with every change: the condition of the next |
//! | `token` | N | the last token; stays when nobody holds |
//! | `capacity` | N | of the resource, while somebody stands in its queue |
//! | `claims` | L | the queue: a map a claim; absent when it is empty |
//! | `forget_after` | N | where the URL says `forget`: when DynamoDB may delete the item, in seconds since 1970 |
//!
//! With `layout=aws` also those of [`aws`].

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::kit::record::{Record, StoredClaim, Versioned};
use leasehold_core::{Meta, Name, Token};
use serde_json::{Map, Value, json};

use crate::aws::{self, Other};
use crate::config::Layout;

/// The key of a table of ours.
pub(crate) const KEY: &str = "lock_name";
/// The attribute by which DynamoDB deletes what has not been used for long.
pub(crate) const FORGET: &str = "forget_after";

/// The token of a claim that came to an empty queue without a look at it: that of the whole item, which is the last one
/// until somebody else changes the item and writes it out.
const LAST: &str = "last";

/// A lock's item. Its version is set if another program's client wrote it last.
pub(crate) type Item = Versioned<Option<Other>>;

pub(crate) fn text(value: &Value, key: &str) -> Result<String, String> {
    value[key]["S"].as_str().map(str::to_owned).ok_or_else(|| format!("its `{key}` is not a string"))
}

pub(crate) fn number(value: &Value, key: &'static str) -> Result<u64, String> {
    let digits = value[key]["N"].as_str().and_then(|digits| digits.parse().ok());
    digits.ok_or_else(|| format!("its `{key}` is not a number"))
}

/// An attribute that may be missing.
pub(crate) fn maybe<T: Default>(
    value: &Value,
    key: &'static str,
    read: impl Fn(&Value, &'static str) -> Result<T, String>,
) -> Result<T, String> {
    if value.get(key).is_some() { read(value, key) } else { Ok(T::default()) }
}

fn small(value: &Value, key: &'static str) -> Result<u32, String> {
    number(value, key)?.try_into().map_err(|_| format!("its `{key}` is too large"))
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// Decodes leasehold's attributes of an item.
pub(crate) fn decode(value: &Value, revision: String) -> Result<Record, String> {
    let token = maybe(value, "token", number)?;
    let claims = match value.get("claims") {
        None => Vec::new(),
        Some(claims) => {
            let claims = claims["L"].as_array().ok_or("its `claims` are not a list")?;
            claims.iter().map(|claim| decode_claim(&claim["M"], token)).collect::<Result<_, _>>()?
        }
    };
    let capacity = maybe(value, "capacity", small)?;
    Ok(Record { revision, token, capacity, claims })
}

fn decode_claim(value: &Value, last: u64) -> Result<StoredClaim, String> {
    let token = match value.get("token") {
        None => None,
        Some(token) if token["S"] == LAST => Some(last),
        Some(_) => Some(number(value, "token")?),
    };
    let token = token.map(|token| Token::new(token).ok_or("a claim's token is too large")).transpose()?;
    let payload = value.get("payload").map(|_| text(value, "payload")).transpose()?;
    let claim = StoredClaim {
        id: text(value, "id")?.parse().map_err(|_| "a claim's id is invalid")?,
        weight: small(value, "weight")?,
        beat: number(value, "beat")?,
        life: Duration::from_millis(number(value, "life_ms")?),
        at_least: Duration::from_millis(maybe(value, "at_least_ms", number)?),
        token,
        revoked: value.get("revoked").is_some(),
        since: number(value, "since_ms")?,
        seen: number(value, "seen_s").ok(),
        meta: Meta { owner: Arc::from(text(value, "owner")?), payload: payload.map(Arc::from) },
    };
    Ok(claim.with_released(value["released"]["BOOL"] == true))
}

/// `token` replaces the claim's own.
fn encode_claim(claim: &StoredClaim, token: Option<Value>) -> Value {
    let mut map = Map::new();
    let number = |n: u64| json!({ "N": n.to_string() });
    map.insert("id".into(), json!({ "S": claim.id.to_string() }));
    map.insert("weight".into(), number(claim.weight.into()));
    map.insert("beat".into(), number(claim.beat));
    map.insert("life_ms".into(), number(millis(claim.life)));
    map.insert("since_ms".into(), number(claim.since));
    map.insert("owner".into(), json!({ "S": &*claim.meta.owner }));
    if !claim.at_least.is_zero() {
        map.insert("at_least_ms".into(), number(millis(claim.at_least)));
    }
    if let Some(token) = token.or_else(|| Some(number(claim.token?.get()))) {
        map.insert("token".into(), token);
    }
    if let Some(seen) = claim.seen {
        map.insert("seen_s".into(), number(seen));
    }
    if claim.revoked {
        map.insert("revoked".into(), json!({ "BOOL": true }));
    }
    if claim.is_released() {
        map.insert("released".into(), json!({ "BOOL": true }));
    }
    if let Some(payload) = &claim.meta.payload {
        map.insert("payload".into(), json!({ "S": &**payload }));
    }
    json!({ "M": map })
}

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
    fn key(&self, name: &str) -> Value {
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
        update.request(self, name.as_str(), "UPDATED_NEW")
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
        update.request(self, name.as_str(), "NONE")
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

/// An `UpdateItem` in the making.
#[derive(Default)]
pub(crate) struct Update {
    /// All of these.
    conditions: Vec<String>,
    set: Vec<String>,
    remove: Vec<String>,
    names: HashMap<String, String>,
    values: Map<String, Value>,
}

impl Update {
    pub(crate) fn only_if(&mut self, condition: String) {
        self.conditions.push(condition);
    }

    pub(crate) fn name(&mut self, attribute: &'static str) {
        self.name_as(attribute, attribute);
    }

    pub(crate) fn name_as(&mut self, placeholder: &str, attribute: &str) {
        self.names.insert(format!("#{placeholder}"), attribute.to_owned());
    }

    pub(crate) fn value(&mut self, placeholder: &str, value: Value) {
        self.values.insert(format!(":{placeholder}"), value);
    }

    fn set(&mut self, attribute: &'static str, to: &str) {
        self.name(attribute);
        self.set.push(format!("#{attribute} = {to}"));
    }

    pub(crate) fn put(&mut self, attribute: &'static str, value: Value) {
        self.set(attribute, &format!(":{attribute}"));
        self.value(attribute, value);
    }

    pub(crate) fn remove(&mut self, attribute: &'static str) {
        self.name(attribute);
        self.remove.push(format!("#{attribute}"));
    }

    pub(crate) fn request(self, table: &Table, key: &str, returns: &str) -> Value {
        let clauses =
            [("SET", &self.set), ("REMOVE", &self.remove)].into_iter().filter(|(_, all)| !all.is_empty());
        let expression =
            clauses.map(|(verb, all)| format!("{verb} {}", all.join(", "))).collect::<Vec<_>>().join(" ");
        json!({
            "TableName": table.name,
            "Key": table.key(key),
            "UpdateExpression": expression,
            "ConditionExpression": self.conditions.join(" AND "),
            "ExpressionAttributeNames": self.names,
            "ExpressionAttributeValues": self.values,
            "ReturnValues": returns,
            "ReturnValuesOnConditionCheckFailure": "ALL_OLD",
        })
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::ClaimId;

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
