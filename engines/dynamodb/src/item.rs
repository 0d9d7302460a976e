//! The attributes of a lock's item: how they are decoded and encoded, and the builder of the updates that write them.
//!
//! | attribute | type | meaning |
//! |---|---|---|
//! | `lock_name` | S | the key |
//! | `revision` | S | a random value that every change replaces; the next change is conditional on it |
//! | `token` | N | no issued token is above it; it follows the clock, and stays while the lock is free |
//! | `capacity` | N | the lock's capacity; absent when the queue is empty |
//! | `claims` | L | the queue, with one map for each claim; absent when it is empty |
//! | `forget_after` | N | only with the option `forget`: when DynamoDB may delete the item, in seconds since 1970 |
//!
//! With `layout=aws`, an item also has the attributes that [`aws`](crate::aws) describes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::kit::record::{Record, StoredClaim, Versioned};
use leasehold_core::{Meta, Token};
use serde_json::{Map, Value, json};

/// A placeholder for a claim's token, which stands for the item's `token` attribute. Clients of 0.9 store it when they enter
/// an empty queue. The next change of the item replaces it with the number.
const LAST: &str = "last";

/// A lock's item. Its `version` is set if a foreign client (see [`aws`](crate::aws)) holds the lock or held it last.
pub(crate) type Item = Versioned<Option<ForeignVersion>>;

/// The version that a foreign client has written into an item, and the attribute that holds it.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct ForeignVersion {
    pub(crate) attribute: &'static str,
    pub(crate) version: String,
}

pub(crate) fn text(value: &Value, key: &str) -> Result<String, String> {
    value[key]["S"].as_str().map(str::to_owned).ok_or_else(|| format!("its `{key}` is not a string"))
}

pub(crate) fn number(value: &Value, key: &'static str) -> Result<u64, String> {
    let digits = value[key]["N"].as_str().and_then(|digits| digits.parse().ok());
    digits.ok_or_else(|| format!("its `{key}` is not a number"))
}

/// Reads an attribute with `read`, or returns the default if the attribute is missing.
pub(crate) fn optional<T: Default>(
    value: &Value,
    key: &'static str,
    read: impl Fn(&Value, &'static str) -> Result<T, String>,
) -> Result<T, String> {
    if value.get(key).is_some() { read(value, key) } else { Ok(T::default()) }
}

fn number_u32(value: &Value, key: &'static str) -> Result<u32, String> {
    number(value, key)?.try_into().map_err(|_| format!("its `{key}` is too large"))
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// Decodes leasehold's attributes of an item.
pub(crate) fn decode(value: &Value, revision: String) -> Result<Record, String> {
    let token = optional(value, "token", number)?;
    let claims = match value.get("claims") {
        None => Vec::new(),
        Some(claims) => {
            let claims = claims["L"].as_array().ok_or("its `claims` are not a list")?;
            claims.iter().map(|claim| decode_claim(&claim["M"], token)).collect::<Result<_, _>>()?
        }
    };
    let capacity = optional(value, "capacity", number_u32)?;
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
    let revoked = value.get("revoked").is_some();
    Ok(StoredClaim {
        id: text(value, "id")?.parse().map_err(|_| "a claim's id is invalid")?,
        weight: number_u32(value, "weight")?,
        beat: number(value, "beat")?,
        life: Duration::from_millis(number(value, "life_ms")?),
        at_least: Duration::from_millis(optional(value, "at_least_ms", number)?),
        token,
        revoked,
        released: revoked && value["released"]["BOOL"] == true,
        margin: number_u32(value, "margin_s").ok(),
        since: number(value, "since_ms")?,
        seen: number(value, "seen_s").ok(),
        meta: Meta { owner: Arc::from(text(value, "owner")?), payload: payload.map(Arc::from) },
    })
}

pub(crate) fn encode_claim(claim: &StoredClaim) -> Value {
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
    if let Some(token) = claim.token {
        map.insert("token".into(), number(token.get()));
    }
    if let Some(seen) = claim.seen {
        map.insert("seen_s".into(), number(seen));
    }
    if let Some(margin) = claim.margin {
        map.insert("margin_s".into(), number(margin.into()));
    }
    if claim.revoked {
        map.insert("revoked".into(), json!({ "BOOL": true }));
    }
    if claim.released {
        map.insert("released".into(), json!({ "BOOL": true }));
    }
    if let Some(payload) = &claim.meta.payload {
        map.insert("payload".into(), json!({ "S": &**payload }));
    }
    json!({ "M": map })
}

/// A builder for an `UpdateItem` request.
#[derive(Default)]
pub(crate) struct Update {
    /// The write succeeds only if all of these conditions hold.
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

    pub(crate) fn set(&mut self, attribute: &'static str, to: &str) {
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

    pub(crate) fn request(self, table: &str, key: Value, returns: &str) -> Value {
        let clauses =
            [("SET", &self.set), ("REMOVE", &self.remove)].into_iter().filter(|(_, all)| !all.is_empty());
        let expression =
            clauses.map(|(verb, all)| format!("{verb} {}", all.join(", "))).collect::<Vec<_>>().join(" ");
        json!({
            "TableName": table,
            "Key": key,
            "UpdateExpression": expression,
            "ConditionExpression": self.conditions.join(" AND "),
            "ExpressionAttributeNames": self.names,
            "ExpressionAttributeValues": self.values,
            "ReturnValues": returns,
            "ReturnValuesOnConditionCheckFailure": "ALL_OLD",
        })
    }
}
