//! The stored format of stores that keep JSON texts under restricted keys, such as S3 and Kubernetes. It needs the feature `http`.
//!
//! A lock's record is stored as one JSON *document*, under the lock's [`key()`]. Each job record and the setting are documents
//! too; see [`Texts`]. Every document contains its format version, its original name, and a random revision, so that no two
//! writes store the same bytes.

mod key;
mod texts;

use std::sync::Arc;
use std::time::Duration;

pub use key::{Kind, key};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
pub use texts::{Cells, Texts};

use super::{Record, StoredClaim};
use crate::claim::CAPACITY_MAX;
use crate::{Error, ErrorKind, Meta, Name, Result, Token};

/// The format version.
const FORMAT: u32 = 1;
/// Upper bounds of the bytes of a document and of a claim, apart from the name, the owner and the payload. A claim has
/// `released` or `margin`, but never both.
const DOCUMENT_BYTES: usize = 160;
const CLAIM_BYTES: usize = 272;

#[derive(Serialize, Deserialize)]
struct Lock {
    leasehold: u32,
    name: String,
    revision: String,
    token: u64,
    capacity: u32,
    claims: Vec<Claim>,
}

#[derive(Serialize, Deserialize)]
struct Claim {
    id: String,
    weight: u32,
    beat: u64,
    life_ms: u64,
    since_ms: u64,
    owner: Arc<str>,
    #[serde(default, skip_serializing_if = "is_default")]
    payload: Option<Arc<str>>,
    #[serde(default, skip_serializing_if = "is_default")]
    token: Option<u64>,
    #[serde(default, skip_serializing_if = "is_default")]
    at_least_ms: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    revoked: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    released: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    seen: Option<u64>,
    #[serde(default, skip_serializing_if = "is_default")]
    margin: Option<u32>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The document of a lock. It leaves out a [foreign](StoredClaim::foreign) holder.
pub fn encode(name: &Name, record: &Record) -> String {
    let millis = |span: Duration| u64::try_from(span.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
    let claims = record.claims.iter().filter(|claim| !claim.is_foreign()).map(|claim| Claim {
        id: claim.id.to_string(),
        weight: claim.weight,
        beat: claim.beat,
        life_ms: millis(claim.life),
        since_ms: claim.since,
        owner: claim.meta.owner.clone(),
        payload: claim.meta.payload.clone(),
        token: claim.token.map(Token::get),
        at_least_ms: millis(claim.at_least),
        revoked: claim.revoked,
        released: claim.released,
        seen: claim.seen,
        margin: claim.margin,
    });
    to_json(&Lock {
        leasehold: FORMAT,
        name: name.to_string(),
        revision: record.revision.clone(),
        token: record.token,
        capacity: record.capacity,
        claims: claims.collect(),
    })
}

/// Reads the document of a lock that is stored under `key`.
///
/// # Errors
/// `Corrupt` if `text` is not the document of a lock with this key, and `Unsupported` if a newer version of leasehold wrote
/// it. The caller should add the document's location to the error.
pub fn decode(operation: &'static str, key: &str, text: &[u8]) -> Result<(Name, Record)> {
    let Lock { name, revision, token, capacity, claims, .. } = from_json(operation, text)?;
    let name = checked_name(operation, Kind::Lock, key, &name)?;
    let claims: Option<Vec<_>> = claims.into_iter().map(|claim| stored(claim, capacity, token)).collect();
    let claims = claims.filter(|_| token == 0 || Token::new(token).is_some());
    let claims = claims.ok_or_else(|| corrupt(operation, "a value is out of range"))?;
    Ok((name, Record { revision, token, capacity, claims }))
}

fn stored(claim: Claim, capacity: u32, last_token: u64) -> Option<StoredClaim> {
    let token = match claim.token {
        Some(token) => Some(Token::new(token).filter(|_| token <= last_token)?),
        None => None,
    };
    let is_valid =
        (1..=capacity).contains(&claim.weight) && capacity <= CAPACITY_MAX && claim.beat < u64::MAX;
    let stored = StoredClaim {
        id: claim.id.parse().ok()?,
        weight: claim.weight,
        beat: claim.beat,
        life: Duration::from_millis(claim.life_ms),
        at_least: Duration::from_millis(claim.at_least_ms),
        token,
        revoked: claim.revoked,
        released: claim.released && claim.revoked,
        margin: claim.margin,
        since: claim.since_ms,
        seen: claim.seen,
        meta: Meta { owner: claim.owner, payload: claim.payload },
    };
    (is_valid && !stored.is_foreign()).then_some(stored)
}

/// An upper bound of the bytes of a lock's document with these claims, for [`Store::fits`](super::Store::fits).
pub fn size<'a>(name: &Name, claims: impl Iterator<Item = &'a Meta>) -> usize {
    let claims = claims.map(|meta| CLAIM_BYTES + to_json(&(&meta.owner, &meta.payload)).len());
    DOCUMENT_BYTES + to_json(&name.as_str()).len() + claims.sum::<usize>()
}

fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("texts and numbers can always be serialized")
}

fn from_json<T: DeserializeOwned>(operation: &'static str, text: &[u8]) -> Result<T> {
    #[derive(Deserialize)]
    struct Header {
        leasehold: u32,
    }
    // Report only the position, because the parser's own message could quote another program's data.
    let unreadable = |why: serde_json::Error| {
        corrupt(operation, &format!("it cannot be read at line {}, column {}", why.line(), why.column()))
    };
    match serde_json::from_slice(text).map_err(unreadable)? {
        Header { leasehold: FORMAT } => serde_json::from_slice(text).map_err(unreadable),
        Header { leasehold } => {
            let message = format!(
                "the record has format {leasehold}, and this release reads format {FORMAT}; upgrade leasehold"
            );
            Err(Error::new(ErrorKind::Unsupported, operation, message))
        }
    }
}

/// Checks that the name in a document maps to the key under which it is stored. A copy under another key is not a lock.
fn checked_name(operation: &'static str, kind: Kind, key: &str, name: &str) -> Result<Name> {
    let name = Name::new(name).ok().filter(|name| self::key(kind, name) == key);
    name.ok_or_else(|| corrupt(operation, "it belongs to another name"))
}

fn corrupt(operation: &'static str, why: &str) -> Error {
    let message = format!(
        "the stored record is damaged or is not leasehold's ({why}); delete it once nothing uses the name, or use another name"
    );
    Error::new(ErrorKind::Corrupt, operation, message)
}

#[cfg(test)]
mod tests;
