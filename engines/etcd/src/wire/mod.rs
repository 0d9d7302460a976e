//! Requests and replies as plain data, without I/O.
//!
//! - This file builds the requests that read and change queues.
//! - `messages` declares etcd's protobuf messages.
//! - `view` decodes the keys in a reply into a lock's queue.
//!
//! etcd applies each transaction atomically. A parameter `created` is the create revision of `key`. Comparing it makes
//! a delayed or repeated transaction harmless to a later claim that reuses the key.

pub(crate) mod messages;
pub(crate) mod view;

use self::messages::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, Request, RequestOp, Response,
    Target, TxnRequest, TxnResponse,
};
use crate::schema::keys::Span;

const ASCENDING: i32 = 1;
const DESCENDING: i32 = 2;
const BY_CREATE_REVISION: i32 = 2;
const EQUAL: i32 = 0;
const GREATER: i32 = 1;
const LESS: i32 = 2;
const CREATE_REVISION: i32 = 1;
const CHANGE_REVISION: i32 = 2;
const VALUE: i32 = 3;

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
    only_if(created_at(key, 0), vec![op(Request::Put(put)), op(Request::Range(tail))])
}

/// Creates a contender's key if the queue is empty. In either case, it then reads the whole queue in reverse order.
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

/// Reads several individual keys at one revision. The reads are serializable, so the member answers from its local
/// data.
pub(crate) fn several(keys: &[&str]) -> TxnRequest {
    let read = |key: &&str| op(Request::Range(RangeRequest { serializable: true, ..one(key) }));
    TxnRequest { success: keys.iter().map(read).collect(), ..TxnRequest::default() }
}

/// Deletes a contender, and notifies its session.
pub(crate) fn evict(key: &str, created: i64, notification: &str, lease: i64) -> TxnRequest {
    only_if(created_at(key, created), vec![op(Request::Delete(delete(key))), notify(notification, lease)])
}

/// Replaces a contender's value if it was last modified at the revision `modified`, and notifies its session. The key
/// keeps its lease and create revision, and so its position and token.
pub(crate) fn change(key: &str, modified: i64, value: Vec<u8>, notification: &str, lease: i64) -> TxnRequest {
    let put = PutRequest { key: key.into(), value, ignore_lease: true, ..PutRequest::default() };
    only_if(
        compare(key, CHANGE_REVISION, Target::Changed(modified)),
        vec![op(Request::Put(put)), notify(notification, lease)],
    )
}

/// Rewrites a contender's key with the same value, which triggers the watches on it.
pub(crate) fn touch(key: &str, created: i64) -> TxnRequest {
    let put = PutRequest { key: key.into(), ignore_value: true, ignore_lease: true, ..PutRequest::default() };
    only_if(created_at(key, created), vec![op(Request::Put(put))])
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

/// A transaction that runs the operations `success` if the condition holds, and otherwise does nothing.
fn only_if(condition: Compare, success: Vec<RequestOp>) -> TxnRequest {
    TxnRequest { compare: vec![condition], success, failure: Vec::new() }
}

fn notify(notification: &str, lease: i64) -> RequestOp {
    op(Request::Put(PutRequest { key: notification.into(), lease, ..PutRequest::default() }))
}

/// The condition that `key` was created at `revision`. With revision 0, the condition is that the key does not exist.
fn created_at(key: &str, revision: i64) -> Compare {
    compare(key, CREATE_REVISION, Target::Created(revision))
}

/// The condition that all keys in `span` were created at `revision`. With revision 0, the condition is that the range
/// is empty.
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
