//! Deletes the queues that are stored without a TTL and whose claims have all expired. The next request for the lock does
//! that too, but a name may never be used again.
//!
//! The clients of a lock space share one `SCAN`. Its position is on the server, so that short processes make progress.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::Result;
use leasehold_core::claim::{ClaimId, Manner};
use redis::{Value, cmd};

use super::layout::layout;
use super::scan;
use crate::connection::session::Session;
use crate::schema::keys::LockKey;
use crate::state::Inner;
use crate::wire::{self, escaped};

/// The hash with the position of each lock space's sweep. Its tag is not the tag of any slot.
const KEY: &str = "leasehold:{swp}";
/// The shortest time between two turns of one client. The server allows one turn a second among all clients.
const INTERVAL: Duration = Duration::from_secs(10);
/// The most `SCAN` requests in a turn that find nothing to delete. The others are not limited, so that the sweep keeps up with any
/// rate of new names.
const STEPS: usize = 4;

/// Starts a turn in the background, if the server needs sweeps and one is due.
pub(crate) fn start_if_due(inner: &Arc<Inner>) {
    let shared = &inner.connection.shared;
    if !shared.is_persistent() {
        return;
    }
    let now = shared.env.now();
    let next = |due| (due <= now.as_nanos()).then(|| (now + INTERVAL).as_nanos());
    if inner.next_sweep.fetch_update(Ordering::Relaxed, Ordering::Relaxed, next).is_ok() {
        let inner = Arc::clone(inner);
        // Errors are ignored, because a later turn tries again.
        shared.runtime.spawn(async move { drop(turn(&inner).await) });
    }
}

async fn turn(inner: &Inner) -> Result<()> {
    let (session, prefix) = (&inner.connection.current_session()?, &inner.config().prefix);
    let position = async |new: Option<String>| {
        let script = &inner.scripts().sweep;
        session.run(script, cmd("EVALSHA").arg(&script.sha).arg(1).arg(KEY).arg(prefix).arg(new)).await
    };
    let Ok(Value::BulkString(stored)) = position(None).await else { return Ok(()) };
    let stored = String::from_utf8_lossy(&stored);
    let (nth, cursor) = stored.split_once(' ').unwrap_or(("0", "0"));
    let (mut nth, mut cursor) = (nth.parse().unwrap_or(0_usize), cursor.to_owned());
    let masters = Vec::from_iter(layout(inner, session).await?.masters);
    let pattern = [b"leasehold:{???}:", &escaped(prefix)[..], b"*"].concat();
    let mut idle_steps = 0;
    while idle_steps < STEPS {
        let node = masters.get(nth).and_then(Option::as_ref);
        // After an error the scan continues with the next node, because the cursor may be another server's.
        let scanned = scan(inner, session, node, cursor.as_bytes(), &pattern, "hash").await;
        let (next, queues) = scanned.unwrap_or_else(|_| (b"0".to_vec(), Vec::new()));
        let deleted = join_all(queues.iter().map(|queue| remove_expired(inner, session, queue))).await;
        idle_steps += usize::from(!deleted.contains(&true));
        cursor = String::from_utf8_lossy(&next).into_owned();
        if cursor == "0" {
            nth = if nth < masters.len().saturating_sub(1) { nth + 1 } else { 0 };
        }
        let _ = position(Some(format!("{nth} {cursor}"))).await;
        if (nth, &*cursor) == (0, "0") {
            break;
        }
    }
    Ok(())
}

/// Removes a queue's expired claims, and the queue with the last of them. Every script does that first, so this ends a claim
/// that does not exist. Returns whether the queue is gone.
async fn remove_expired(inner: &Inner, session: &Session, queue: &[u8]) -> bool {
    let Some(Ok(key)) = queue.get(b"leasehold:{xyz}:".len()..).map(str::from_utf8) else { return false };
    let is_missing =
        async |key: &[u8]| matches!(session.send(cmd("EXISTS").arg(key)).await, Ok(Value::Int(0)));
    // A queue whose plain key exists is in use, and that is cheaper to ask.
    if !is_missing(key.as_bytes()).await {
        return false;
    }
    let leave = wire::Leave::new(LockKey::new("", key), ClaimId(0), Manner::Evict, None);
    let _ = session.run_one(inner.scripts(), &leave).await;
    is_missing(queue).await
}
