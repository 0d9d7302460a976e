//! `inspect`: reads the holders and waiters of locks, including those of other programs. `layout` repeats a read while a
//! cluster's slots move, and `sweep` deletes the queues of crashed clients.

mod layout;
pub(crate) mod sweep;

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use leasehold_core::engine::{ListingHandle, Page, Query, QueueView};
use leasehold_core::kit::listing::kept_names;
use leasehold_core::{Error, ErrorKind, Name, Result};
use redis::{Value, cmd};

use crate::connection::session::Session;
use crate::connection::setup;
use crate::error;
use crate::schema::encoding::StoredLock;
use crate::state::{INSPECT_PERMITS, Inner};
use crate::wire::{self, escaped, unexpected};
use layout::{Layout, between_moves};

/// How many keys the server examines for one `SCAN` request.
const SCAN_COUNT: u32 = 1000;
/// A page ends as soon as its queues have this many claims in total, which bounds its memory.
const PAGE_CLAIMS: usize = 4096;
/// A queue with more bytes than this is read while no other is. The server closes a subscribed connection, which fails
/// all requests in flight, when its unsent replies exceed 32 MB.
const SMALL_QUEUE: usize = 64 * 1024;

/// Returns one page of the queues that match the query.
pub(crate) async fn inspect(inner: &Arc<Inner>, query: &Query, handle: &ListingHandle) -> Result<Page> {
    let session = &inner.connection.confirmed_session().await?;
    let scan = async {
        let scans =
            between_moves(inner, session, handle, |layout| names(inner, session, query, layout)).await?;
        Ok(scans.into_iter().flatten().collect::<BTreeSet<_>>().into_iter().collect())
    };
    let (names, next) = kept_names(handle, inner, query, query.limit.min(PAGE_CLAIMS), scan).await?;
    let is_exact = query.first().is_some();
    let read = |layout: Layout| read_queues(inner, session, &names, is_exact, layout.is_moving);
    let page = if is_exact || names.is_empty() {
        read(Layout::default()).await?
    } else {
        between_moves(inner, session, handle, read).await?.pop().unwrap_or_default()
    };
    Ok(Page { next: page.next.or(next), incomplete: inner.incomplete(handle), ..page })
}

/// Reads the queues of these locks. The page has a `next` only if it ends early.
async fn read_queues(
    inner: &Inner,
    session: &Session,
    names: &[Name],
    is_exact: bool,
    is_moving: bool,
) -> Result<Page> {
    let reads = stream::iter(names.to_vec())
        .map(|name| async move { read_queue(inner, session, &name, is_exact).await });
    let mut queues = reads.buffered(INSPECT_PERMITS.into());
    let (mut page, mut claims) = (Page::default(), 0);
    while let Some(queue) = queues.next().await {
        // A lock cannot be read while its keys are on two nodes.
        if is_moving && queue.as_ref().is_err_and(Error::is_transient) {
            continue;
        }
        let Some(queue) = queue? else { continue };
        claims += queue.claims.len();
        page.queues.push(queue);
        if claims >= PAGE_CLAIMS {
            page.next = page.queues.last().map(|q| q.name.clone());
            break;
        }
    }
    Ok(page)
}

/// Scans all masters for the names of the locks that match the query.
async fn names(inner: &Inner, session: &Session, query: &Query, layout: Layout) -> Result<BTreeSet<Name>> {
    let prefix = &inner.config().prefix;
    let lock_keys = [&escaped(&[prefix, query.prefix.as_str()].concat())[..], b"*"].concat();
    let queues = [b"leasehold:{???}:", &lock_keys[..]].concat();
    let mut names = BTreeSet::new();
    for node in layout.masters {
        // Scans strings before hashes, so that no lock is missed. A held lock moves from a string to a hash when a
        // waiter arrives, and never back.
        for (pattern, kind, name_at) in [
            (&lock_keys, "string", prefix.len()),
            (&queues, "hash", b"leasehold:{xyz}:".len() + prefix.len()),
        ] {
            let mut cursor = b"0".to_vec();
            loop {
                let (next, keys) = scan(inner, session, node.as_ref(), &cursor, pattern, kind).await?;
                let keys =
                    if kind == "string" { only_uncontended(inner, session, keys).await? } else { keys };
                for key in keys {
                    if let Some(name) = key.get(name_at..)
                        && let Ok(name) = std::str::from_utf8(name)
                        && let Ok(name) = Name::new(name)
                        && query.after.as_ref().is_none_or(|after| name > *after)
                    {
                        names.insert(name);
                    }
                }
                if next == b"0" {
                    break;
                }
                cursor = next;
            }
        }
        check_master(inner, session, node.as_ref()).await?;
    }
    Ok(names)
}

/// Fails if the server has become a replica, because a replica also answers `SCAN`, but may lack some locks.
async fn check_master(inner: &Inner, session: &Session, node: Option<&(String, u16)>) -> Result<()> {
    let hello = session.send_to(&setup::hello(), node).await;
    if setup::is_replica(&hello.map_err(|error| error::failed(inner.config(), "inspect", error))?) {
        session.broken.notify_one();
        return Err(incomplete(inner, "the server has become a replica and may not have all locks; retry"));
    }
    Ok(())
}

fn incomplete(inner: &Inner, why: impl Into<String>) -> Error {
    Error::new(ErrorKind::Unavailable, "inspect", why).with("server", &inner.config().target)
}

/// Runs one `SCAN` on a node. Returns the next cursor and the keys found.
async fn scan(
    inner: &Inner,
    session: &Session,
    node: Option<&(String, u16)>,
    cursor: &[u8],
    pattern: &[u8],
    kind: &str,
) -> Result<(Vec<u8>, Vec<Vec<u8>>)> {
    let mut scan = cmd("SCAN");
    scan.arg(cursor).arg("MATCH").arg(pattern).arg("COUNT").arg(SCAN_COUNT).arg("TYPE").arg(kind);
    let failed = |error| error::failed(inner.config(), "inspect", error);
    let answer = session.send_to(&scan, node).await.map_err(failed)?;
    redis::from_redis_value(answer).map_err(|error| failed(error.into()))
}

/// Keeps only the keys that hold an uncontended claim.
async fn only_uncontended(inner: &Inner, session: &Session, keys: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>> {
    let flags = try_join_all(keys.iter().map(|key| session.is_uncontended(key))).await;
    let flags = flags.map_err(|error| error::failed(inner.config(), "inspect", error))?;
    Ok(keys.into_iter().zip(flags).filter_map(|(key, is_claim)| is_claim.then_some(key)).collect())
}

/// Reads one lock's queue. If another library holds the lock, that holder is shown at the head. If it has no waiters,
/// it is shown only if the query names the lock exactly (`exact`), because the key may not be a lock at all.
async fn read_queue(inner: &Inner, session: &Session, name: &Name, exact: bool) -> Result<Option<QueueView>> {
    let lock_key = inner.lock_key(name.as_str());
    let script = &inner.scripts().view;
    let read = async |permits: u16, bytes_max| {
        let _permits = inner.inspections.acquire_many(permits.into()).await;
        match session.run(script, &wire::view(script, &lock_key, bytes_max)).await {
            Ok(value) => Ok(value),
            Err(error) => Err(inner.explain("inspect", session, &lock_key, error).await),
        }
    };
    let answer = match read(1, Some(SMALL_QUEUE)).await? {
        Value::Nil => read(INSPECT_PERMITS, None).await?,
        answer => answer,
    };
    let stored = StoredLock::from(&answer).ok_or_else(|| unexpected("inspect", &answer))?;
    let queue = if stored.is_uncontended() { stored.uncontended_claim() } else { stored.queued_claims() };
    let (capacity, mut claims) = queue.ok_or_else(|| unexpected("inspect", &answer))?;
    if let Some(other) = stored.foreign(&lock_key, capacity) {
        // Another client has overwritten the key, so any leasehold holder has lost the lock.
        claims.retain(|claim| claim.token.is_none());
        if exact || !claims.is_empty() {
            claims.insert(0, other);
        }
    }
    if claims.is_empty() {
        return Ok(None);
    }
    Ok(Some(QueueView { name: name.clone(), capacity, claims }))
}
