//! Builds the requests that read and change queues, and decodes keys into contenders.
//!
//! etcd applies each transaction atomically. A parameter `created` is the create revision of `key`. Comparing it makes
//! a delayed or repeated transaction harmless to a later claim that reuses the key.

pub(crate) mod messages;

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::claim::{CAPACITY_MAX, Claim, ClaimId, Meta};
use leasehold_core::kit::ordered::store::Contender;
use leasehold_core::{Error, ErrorKind, Name, Result, Token};
use serde::{Deserialize, Serialize};

use self::messages::{
    Compare, DeleteRangeRequest, KeyValue, PutRequest, RangeRequest, RangeResponse, Request, RequestOp,
    Response, Target, TxnRequest, TxnResponse,
};
use crate::schema::keys::{KeyKind, Span, contender_id};

const ASCENDING: i32 = 1;
const DESCENDING: i32 = 2;
const BY_CREATE_REVISION: i32 = 2;
const EQUAL: i32 = 0;
const GREATER: i32 = 1;
const LESS: i32 = 2;
const CREATE_REVISION: i32 = 1;
const CHANGE_REVISION: i32 = 2;
const VALUE: i32 = 3;

/// The JSON value of a contender's key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    weight: u32,
    pub(crate) capacity: u32,
    ttl_ms: u64,
    since_us: u64,
    owner: Arc<str>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    payload: Option<Arc<str>>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) revoked: bool,
    /// The claim's id, if the key is reused and therefore named after an earlier claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    claim: Option<String>,
}

impl Record {
    pub(crate) fn of(claim: &Claim, reused_by: Option<ClaimId>, session: Duration, now_us: u64) -> Self {
        Self {
            weight: claim.weight,
            capacity: claim.capacity,
            ttl_ms: u64::try_from(session.as_millis()).unwrap_or(u64::MAX),
            since_us: now_us,
            owner: Arc::clone(&claim.meta.owner),
            payload: claim.meta.payload.clone(),
            revoked: false,
            claim: reused_by.map(|claim| claim.to_string()),
        }
    }

    pub(crate) fn read(value: &[u8]) -> Option<Self> {
        serde_json::from_slice(value).ok()
    }

    pub(crate) fn reused_by(&self) -> Option<ClaimId> {
        self.claim.as_deref()?.parse().ok()
    }

    pub(crate) fn write(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers and texts make JSON")
    }
}

/// Reads a whole queue, head first.
pub(crate) fn queue(span: Span) -> RangeRequest {
    RangeRequest {
        key: span.from,
        range_end: span.to,
        sort_order: ASCENDING,
        sort_target: BY_CREATE_REVISION,
        ..RangeRequest::default()
    }
}

/// Reads the head of a queue.
pub(crate) fn first(span: Span) -> RangeRequest {
    RangeRequest { limit: 1, ..queue(span) }
}

/// Reads a single key.
pub(crate) fn one(key: &str) -> RangeRequest {
    RangeRequest { key: key.into(), ..RangeRequest::default() }
}

pub(crate) fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// Creates a contender's key, and reads the last `limit` keys of the queue in reverse order; 0 reads all. If the key
/// exists, the transaction does nothing, so a retry is idempotent. That rare branch omits the read, because etcd writes
/// both branches to the Raft log on every join.
pub(crate) fn enter(key: &str, value: Vec<u8>, lease: i64, span: Span, limit: i64) -> TxnRequest {
    let tail = RangeRequest { sort_order: DESCENDING, limit, ..queue(span) };
    let put = PutRequest { key: key.into(), value, lease, ..PutRequest::default() };
    TxnRequest {
        compare: vec![created_at(key, 0)],
        success: vec![op(Request::Put(put)), op(Request::Range(tail))],
        failure: Vec::new(),
    }
}

/// Puts a contender if the queue is empty, and reads the whole queue backwards in either case.
pub(crate) fn enter_if_empty(key: &str, value: Vec<u8>, lease: i64, span: Span) -> TxnRequest {
    let queue = RangeRequest { sort_order: DESCENDING, ..queue(span.clone()) };
    TxnRequest {
        compare: vec![all_created_at(span.clone(), 0)],
        failure: vec![op(Request::Range(queue))],
        ..enter(key, value, lease, span, 0)
    }
}

fn delete(key: &str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key.into() }
}

/// Deletes a contender. If `first` is given, also runs that read of the queue's new head, even if the contender was
/// already gone.
pub(crate) fn exit(key: &str, created: i64, first: Option<RangeRequest>) -> TxnRequest {
    let read_head = first.map(|first| op(Request::Range(first)));
    TxnRequest {
        compare: vec![created_at(key, created)],
        success: [op(Request::Delete(delete(key)))].into_iter().chain(read_head.clone()).collect(),
        failure: read_head.into_iter().collect(),
    }
}

/// Deletes a contender if any key of its queue is older. If it deletes nothing, it reads the head of the queue.
pub(crate) fn exit_unless_first(key: &str, created: i64, span: Span) -> TxnRequest {
    TxnRequest {
        compare: vec![Compare { result: GREATER, ..all_created_at(span.clone(), created - 1) }],
        success: vec![op(Request::Range(first(span.clone())))],
        failure: vec![op(Request::Txn(exit_behind(key, created, [], first(span))))],
    }
}

/// Deletes a contender if all `blockers` are still ahead of it. If it deletes nothing, it reads `otherwise`.
pub(crate) fn exit_behind<'a>(
    key: &str,
    created: i64,
    blockers: impl IntoIterator<Item = &'a str>,
    otherwise: RangeRequest,
) -> TxnRequest {
    let mut txn = TxnRequest { failure: vec![op(Request::Range(otherwise))], ..exit(key, created, None) };
    for blocker in blockers {
        // The blocker's key must exist and be older than `key`. If it is newer, a later claim has reused it.
        txn.compare.push(Compare { result: GREATER, ..created_at(blocker, 0) });
        txn.compare.push(Compare { result: LESS, ..created_at(blocker, created) });
    }
    txn
}

/// Deletes the head of a queue, and records the deleted key in the session's marker. The marker proves to the next
/// contender that no claim is ahead of it.
pub(crate) fn exit_head(key: &str, created: i64, marker: &str, lease: i64) -> TxnRequest {
    let value = marker_value(key.as_bytes(), created);
    let mut txn = exit(key, created, None);
    txn.success.push(op(Request::Put(PutRequest {
        key: marker.into(),
        value,
        lease,
        ..PutRequest::default()
    })));
    txn
}

/// The value by which a marker names a contender. It includes the create revision, because keys are reused.
pub(crate) fn marker_value(key: &[u8], created: i64) -> Vec<u8> {
    [key, format!(" {created}").as_bytes()].concat()
}

/// Reads single keys at one revision, from the member's own data.
pub(crate) fn several(keys: &[&str]) -> TxnRequest {
    let read = |key: &&str| op(Request::Range(RangeRequest { serializable: true, ..one(key) }));
    TxnRequest { success: keys.iter().map(read).collect(), ..TxnRequest::default() }
}

/// Deletes a contender, and notifies its session.
pub(crate) fn evict(key: &str, created: i64, notification: &str, lease: i64) -> TxnRequest {
    TxnRequest {
        compare: vec![created_at(key, created)],
        success: vec![op(Request::Delete(delete(key))), notify(notification, lease)],
        failure: Vec::new(),
    }
}

/// Replaces a contender's value if it was last modified at the revision `modified`, and notifies its session. The key
/// keeps its lease and create revision, and so its position and token.
pub(crate) fn change(key: &str, modified: i64, value: Vec<u8>, notification: &str, lease: i64) -> TxnRequest {
    let put = PutRequest { key: key.into(), value, ignore_lease: true, ..PutRequest::default() };
    TxnRequest {
        compare: vec![compare(key, CHANGE_REVISION, Target::Changed(modified))],
        success: vec![op(Request::Put(put)), notify(notification, lease)],
        failure: Vec::new(),
    }
}

/// Rewrites a contender's key with the same value, which triggers the watches on it.
pub(crate) fn touch(key: &str, created: i64) -> TxnRequest {
    let put = PutRequest { key: key.into(), ignore_value: true, ignore_lease: true, ..PutRequest::default() };
    TxnRequest {
        compare: vec![created_at(key, created)],
        success: vec![op(Request::Put(put))],
        failure: Vec::new(),
    }
}

/// Writes or deletes a key that has the expected value, and otherwise reads it. Comparing the value of a missing key
/// always fails, so `expected: None` compares the create revision instead.
pub(crate) fn swap(key: &str, expected: Option<&str>, new: Option<&str>) -> TxnRequest {
    let compare = match expected {
        None => created_at(key, 0),
        Some(value) => compare(key, VALUE, Target::Value(value.into())),
    };
    let change = match new {
        Some(value) => {
            Request::Put(PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() })
        }
        None => Request::Delete(delete(key)),
    };
    TxnRequest {
        compare: vec![compare],
        success: vec![op(change)],
        failure: vec![op(Request::Range(one(key)))],
    }
}

fn notify(notification: &str, lease: i64) -> RequestOp {
    op(Request::Put(PutRequest { key: notification.into(), lease, ..PutRequest::default() }))
}

/// The condition that `key` was created at `revision`. With 0, that it does not exist.
fn created_at(key: &str, revision: i64) -> Compare {
    compare(key, CREATE_REVISION, Target::Created(revision))
}

/// The condition that all keys in `span` were created at `revision`. With 0, that there are none.
fn all_created_at(span: Span, revision: i64) -> Compare {
    Compare { key: span.from, range_end: span.to, ..created_at("", revision) }
}

fn compare(key: &str, target: i32, to: Target) -> Compare {
    Compare { result: EQUAL, target, key: key.into(), to: Some(to), range_end: Vec::new() }
}

/// The result of a transaction's last operation, if that is a read.
pub(crate) fn last_read(txn: TxnResponse) -> Option<RangeResponse> {
    match txn.responses.into_iter().next_back()?.response? {
        Response::Range(read) => Some(read),
        Response::Txn(nested) => last_read(nested),
        Response::Put(_) | Response::Delete(_) => None,
    }
}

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
