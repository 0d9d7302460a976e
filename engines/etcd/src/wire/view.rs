//! Decodes the keys that a read returned into the contenders of a queue.

use std::time::Duration;

use leasehold_core::claim::{CAPACITY_MAX, Meta};
use leasehold_core::kit::ordered::store::Contender;
use leasehold_core::{Error, ErrorKind, Name, Result, Token};

use super::messages::KeyValue;
use crate::schema::keys::{KeyKind, contender_id};
use crate::schema::record::Record;

/// Decodes the keys under a lock's prefix, `start`. An unrecognized key is an error, because skipping it could overlook
/// a holder.
pub(crate) fn contenders(name: &Name, start: &str, kvs: &[KeyValue]) -> Result<Vec<Contender>> {
    kvs.iter().map(|kv| contender(start, kv).ok_or_else(|| not_a_lock_entry(name, start, kv))).collect()
}

/// Like [`contenders`], for inspection. An unrecognized key is listed as a foreign contender, because an error would
/// hide the valid contenders. If none are valid, the error is returned.
pub(crate) fn inspected(name: &Name, start: &str, kvs: &[KeyValue]) -> Result<Vec<Contender>> {
    if kvs.iter().all(|kv| contender(start, kv).is_none()) {
        return contenders(name, start, kvs);
    }
    let unrelated = |kv: &KeyValue| {
        let key = String::from_utf8_lossy(&kv.key);
        let owner = format!("key `{key}`, which is not a lock entry ({})", defect(start, kv));
        foreign(&key, None, owner)
    };
    Ok(kvs.iter().map(|kv| contender(start, kv).unwrap_or_else(|| unrelated(kv))).collect())
}

/// Placeholders for contenders that were counted but not read. They count as exclusive, so they block all behind them.
pub(crate) fn unread(count: usize) -> Vec<Contender> {
    if count == 0 { Vec::new() } else { vec![foreign("", None, String::new()); count] }
}

/// A contender of unknown weight, such as a foreign client's. It counts as exclusive.
fn foreign(key: &str, token: Option<Token>, owner: String) -> Contender {
    Contender {
        key: key.into(),
        id: None,
        capacity: CAPACITY_MAX,
        weight: CAPACITY_MAX,
        token,
        ttl: None,
        since: None,
        revoked: false,
        meta: Meta { owner: owner.into(), payload: None },
    }
}

/// Parses a key under the lock prefix `start`. `None` unless its name contains the id of the lease that it is attached
/// to.
fn key_of<'a>(start: &str, kv: &'a KeyValue) -> Option<(&'a str, KeyKind)> {
    let key = std::str::from_utf8(&kv.key).ok()?;
    let kind = KeyKind::read(key.strip_prefix(start)?)?;
    (kind.lease() == kv.lease).then_some((key, kind))
}

fn contender(start: &str, kv: &KeyValue) -> Option<Contender> {
    let (key, kind) = key_of(start, kv)?;
    let token = Some(Token::new(u64::try_from(kv.create_revision).ok()?)?);
    let KeyKind::Claim(_, first) = kind else {
        return Some(foreign(key, token, format!("another client (key `{key}`)")));
    };
    let record = Record::read(&kv.value)?;
    let reused_by = record.reused_by();
    Some(Contender {
        key: contender_id(key, reused_by),
        id: Some(reused_by.unwrap_or(first)),
        capacity: record.capacity,
        weight: record.weight,
        token,
        ttl: Some(Duration::from_millis(record.ttl_ms)),
        since: Some(record.since_us),
        revoked: record.revoked,
        meta: Meta { owner: record.owner, payload: record.payload },
    })
}

/// Why a key is not a contender.
fn defect(start: &str, kv: &KeyValue) -> &'static str {
    match key_of(start, kv) {
        _ if kv.lease == 0 => "it has no lease",
        None => "it is not named after its lease",
        Some(_) => "its value is not a claim's record",
    }
}

fn not_a_lock_entry(name: &Name, start: &str, kv: &KeyValue) -> Error {
    let key = String::from_utf8_lossy(&kv.key);
    let why = defect(start, kv);
    Error::new(
        ErrorKind::Refused,
        "lock",
        format!(
            "key `{key}` is under the prefix of lock `{name}` but is not a lock entry ({why}), and was left unchanged; \
             choose another lock name, or another `prefix` in the engine URL"
        ),
    )
}
