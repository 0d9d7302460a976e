//! What is asked of etcd and what it answers, about lines and contenders.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::claim::{CAPACITY_MAX, Claim, ClaimId, Meta};
use leasehold_core::kit::ordered::store::Contender;
use leasehold_core::{Error, ErrorKind, Name, Result, Token};
use serde::{Deserialize, Serialize};

use crate::keys::{KeyKind, Span, called};
use crate::messages::{
    Compare, DeleteRangeRequest, KeyValue, PutRequest, RangeRequest, RangeResponse, Request, RequestOp,
    Response, Target, TxnRequest, TxnResponse,
};

const ASCENDING: i32 = 1;
const DESCENDING: i32 = 2;
const BY_CREATE_REVISION: i32 = 2;
const EQUAL: i32 = 0;
const GREATER: i32 = 1;
const LESS: i32 = 2;
const CREATE_REVISION: i32 = 1;
const CHANGE_REVISION: i32 = 2;
const VALUE: i32 = 3;

/// What a contender of ours says of itself: the value of its key.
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
    /// Its claim, if that has the key from an earlier one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    claim: Option<String>,
}

impl Record {
    pub(crate) fn of(claim: &Claim, heir: Option<ClaimId>, session: Duration, now_us: u64) -> Self {
        Self {
            weight: claim.weight,
            capacity: claim.capacity,
            ttl_ms: u64::try_from(session.as_millis()).unwrap_or(u64::MAX),
            since_us: now_us,
            owner: Arc::clone(&claim.meta.owner),
            payload: claim.meta.payload.clone(),
            revoked: false,
            claim: heir.map(|claim| claim.to_string()),
        }
    }

    pub(crate) fn read(value: &[u8]) -> Option<Self> {
        serde_json::from_slice(value).ok()
    }

    /// Its claim, if that has the key from an earlier one.
    pub(crate) fn heir(&self) -> Option<ClaimId> {
        self.claim.as_deref()?.parse().ok()
    }

    pub(crate) fn write(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers and texts make JSON")
    }
}

/// The whole line at these keys, the first first.
pub(crate) fn line(span: Span) -> RangeRequest {
    RangeRequest {
        key: span.from,
        range_end: span.to,
        sort_order: ASCENDING,
        sort_target: BY_CREATE_REVISION,
        ..RangeRequest::default()
    }
}

/// Who is first at these keys.
pub(crate) fn first(span: Span) -> RangeRequest {
    RangeRequest { limit: 1, ..line(span) }
}

/// Just this key.
pub(crate) fn one(key: &str) -> RangeRequest {
    RangeRequest { key: key.into(), ..RangeRequest::default() }
}

pub(crate) fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// Puts a contender if it is not there, and reads the last `limit` keys of the queue backwards; 0 reads all. The servers write down
/// both branches, so the rare one is empty.
pub(crate) fn enter(key: &str, value: Vec<u8>, lease: i64, span: Span, limit: i64) -> TxnRequest {
    let tail = RangeRequest { sort_order: DESCENDING, limit, ..line(span) };
    let put = PutRequest { key: key.into(), value, lease, ..PutRequest::default() };
    TxnRequest {
        compare: vec![created(key, 0)],
        success: vec![op(Request::Put(put)), op(Request::Range(tail))],
        failure: Vec::new(),
    }
}

/// Puts a contender if the queue is empty, and reads the whole queue backwards in either case.
pub(crate) fn enter_if_empty(key: &str, value: Vec<u8>, lease: i64, span: Span) -> TxnRequest {
    let queue = RangeRequest { sort_order: DESCENDING, ..line(span.clone()) };
    TxnRequest {
        compare: vec![all_created(span.clone(), 0)],
        failure: vec![op(Request::Range(queue))],
        ..enter(key, value, lease, span, 0)
    }
}

fn delete(key: &str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key.into() }
}

/// Deletes a contender that was made at this revision, and tells who is first then, if that is asked. Should it come late,
/// it does nothing to whoever has the key then.
pub(crate) fn exit(key: &str, made: i64, first: Option<RangeRequest>) -> TxnRequest {
    let tell = first.map(|first| op(Request::Range(first)));
    TxnRequest {
        compare: vec![created(key, made)],
        success: [op(Request::Delete(delete(key)))].into_iter().chain(tell.clone()).collect(),
        failure: tell.into_iter().collect(),
    }
}

/// Deletes a contender if any key of its queue is older. If it deletes nothing, it reads the head of the queue.
pub(crate) fn exit_unless_first(key: &str, made: i64, span: Span) -> TxnRequest {
    TxnRequest {
        compare: vec![Compare { result: GREATER, ..all_created(span.clone(), made - 1) }],
        success: vec![op(Request::Range(first(span.clone())))],
        failure: vec![op(Request::Txn(exit_behind(key, made, [], first(span))))],
    }
}

/// Deletes a contender if all `blockers` are still ahead of it. If it deletes nothing, it reads `otherwise`.
pub(crate) fn exit_behind<'a>(
    key: &str,
    made: i64,
    blockers: impl IntoIterator<Item = &'a str>,
    otherwise: RangeRequest,
) -> TxnRequest {
    let mut txn = TxnRequest { failure: vec![op(Request::Range(otherwise))], ..exit(key, made, None) };
    for blocker in blockers {
        // A key that exists may have been reused by a later claim.
        txn.compare.push(Compare { result: GREATER, ..created(blocker, 0) });
        txn.compare.push(Compare { result: LESS, ..created(blocker, made) });
    }
    txn
}

/// Deletes the head of a queue, and names it in its session's marker. That proves to its successor that no claim is ahead.
pub(crate) fn exit_head(key: &str, made: i64, marker: &str, lease: i64) -> TxnRequest {
    let value = marker_value(key.as_bytes(), made);
    let mut txn = exit(key, made, None);
    txn.success.push(op(Request::Put(PutRequest {
        key: marker.into(),
        value,
        lease,
        ..PutRequest::default()
    })));
    txn
}

/// How a marker names a contender. A key is reused, so it needs its create revision.
pub(crate) fn marker_value(key: &[u8], made: i64) -> Vec<u8> {
    [key, format!(" {made}").as_bytes()].concat()
}

/// Reads single keys at one revision, from the member's own data.
pub(crate) fn several(keys: &[&str]) -> TxnRequest {
    let read = |key: &&str| op(Request::Range(RangeRequest { serializable: true, ..one(key) }));
    TxnRequest { success: keys.iter().map(read).collect(), ..TxnRequest::default() }
}

/// Deletes a contender that was made at this revision, and rings a bell of its session.
pub(crate) fn evict(key: &str, made: i64, bell: &str, lease: i64) -> TxnRequest {
    TxnRequest {
        compare: vec![created(key, made)],
        success: vec![op(Request::Delete(delete(key))), ring(bell, lease)],
        failure: Vec::new(),
    }
}

/// Changes the value of a contender that has not been changed since, and rings a bell of its session.
pub(crate) fn change(key: &str, was: i64, value: Vec<u8>, bell: &str, lease: i64) -> TxnRequest {
    let put = PutRequest { key: key.into(), value, ignore_lease: true, ..PutRequest::default() };
    TxnRequest {
        compare: vec![compare(key, CHANGE_REVISION, Target::Changed(was))],
        success: vec![op(Request::Put(put)), ring(bell, lease)],
        failure: Vec::new(),
    }
}

/// Writes a contender that was made at this revision once more, as it is: that is an event for whoever watches it.
pub(crate) fn touch(key: &str, made: i64) -> TxnRequest {
    let put = PutRequest { key: key.into(), ignore_value: true, ignore_lease: true, ..PutRequest::default() };
    TxnRequest {
        compare: vec![created(key, made)],
        success: vec![op(Request::Put(put))],
        failure: Vec::new(),
    }
}

/// Writes or deletes a key that has the expected value, and otherwise reads it. A comparison of values fails for a missing key.
pub(crate) fn swap(key: &str, expected: Option<&str>, new: Option<&str>) -> TxnRequest {
    let compare = match expected {
        None => created(key, 0),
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

fn ring(bell: &str, lease: i64) -> RequestOp {
    op(Request::Put(PutRequest { key: bell.into(), lease, ..PutRequest::default() }))
}

/// Whether this key was made at this revision; at 0, whether it is not there.
fn created(key: &str, revision: i64) -> Compare {
    compare(key, CREATE_REVISION, Target::Created(revision))
}

/// Whether all of these keys were made at this revision; at 0, whether there are none.
fn all_created(span: Span, revision: i64) -> Compare {
    Compare { key: span.from, range_end: span.to, ..created("", revision) }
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

/// Who stands at a lock, from the keys that begin with `start`.
pub(crate) fn contenders(name: &Name, start: &str, kvs: &[KeyValue]) -> Result<Vec<Contender>> {
    kvs.iter().map(|kv| contender(start, kv).ok_or_else(|| odd(name, kv))).collect()
}

/// The same for inspection. Beside real contenders, a key that is none is listed too, so that it does not hide them.
pub(crate) fn inspected(name: &Name, start: &str, kvs: &[KeyValue]) -> Result<Vec<Contender>> {
    if kvs.iter().all(|kv| contender(start, kv).is_none()) {
        return contenders(name, start, kvs);
    }
    let unrelated = |kv: &KeyValue| {
        let key = String::from_utf8_lossy(&kv.key);
        let owner = format!("key `{key}`, which is not a lock entry ({})", defect(kv));
        foreign(&key, None, owner)
    };
    Ok(kvs.iter().map(|kv| contender(start, kv).unwrap_or_else(|| unrelated(kv))).collect())
}

/// Stands for contenders that were counted but not read, so that the positions behind them are right.
pub(crate) fn unread(count: usize) -> Vec<Contender> {
    if count == 0 { Vec::new() } else { vec![foreign("", None, String::new()); count] }
}

/// Another program's key, which takes the whole lock.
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

fn contender(start: &str, kv: &KeyValue) -> Option<Contender> {
    let key = std::str::from_utf8(&kv.key).ok()?;
    let kind = KeyKind::read(key.strip_prefix(start)?)?;
    if kind.lease() != kv.lease {
        return None;
    }
    let token = Some(Token::new(u64::try_from(kv.create_revision).ok()?)?);
    let KeyKind::Claim(_, first) = kind else {
        return Some(foreign(key, token, format!("another client (key `{key}`)")));
    };
    let note = Record::read(&kv.value)?;
    let heir = note.heir();
    Some(Contender {
        key: called(key, heir),
        id: Some(heir.unwrap_or(first)),
        capacity: note.capacity,
        weight: note.weight,
        token,
        ttl: Some(Duration::from_millis(note.ttl_ms)),
        since: Some(note.since_us),
        revoked: note.revoked,
        meta: Meta { owner: note.owner, payload: note.payload },
    })
}

/// Why a key is not a contender.
fn defect(kv: &KeyValue) -> &'static str {
    if kv.lease == 0 { "it has no lease" } else { "it is not named after its lease" }
}

/// Something is among the contenders that is none. Nothing has been touched.
fn odd(name: &Name, kv: &KeyValue) -> Error {
    let key = String::from_utf8_lossy(&kv.key);
    let why = defect(kv);
    Error::new(
        ErrorKind::Refused,
        "lock",
        format!(
            "key `{key}` is under the prefix of lock `{name}` but is not a lock entry ({why}), and was left unchanged; \
             choose another lock name, or another `prefix` in the engine URL"
        ),
    )
}
