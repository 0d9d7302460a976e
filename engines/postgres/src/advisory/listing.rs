//! `inspect`: reads this client's claims by name, and the locks of other sessions by key.

use std::sync::Arc;
use std::time::Duration;

use futures_util::TryFutureExt;
use futures_util::future::try_join;
use hashbrown::HashMap;
use leasehold_core::claim::CAPACITY_MAX;
use leasehold_core::engine::{ClaimView, Page, Query, QueueView};
use leasehold_core::kit::session_lock::{Server as _, Sessions};
use leasehold_core::{ClaimId, Meta, Name, Result};
use tokio_postgres::Row;
use tokio_postgres::types::{ToSql, Type};

use crate::advisory::connection::key_of;
use crate::advisory::keys::Key;
use crate::advisory::server::AdvisoryServer;
use crate::error::{self, PgResult};
use crate::schema::tokens;

/// Lists the advisory locks in this database that are held by sessions other than this client's (`$1`). The owner's label
/// includes the session's client address, to show where the holder runs. A prepared transaction holds locks without a
/// process id.
const FOREIGN_LOCKS: &str = "
    SELECT l.classid, l.objid, l.objsubid, l.mode = 'ShareLock',
           concat_ws(' ', nullif(a.application_name, ''), coalesce('pid ' || l.pid, 'prepared transaction'),
                     host(a.client_addr)), coalesce(l.pid, 0)
      FROM pg_locks l LEFT JOIN pg_stat_activity a ON a.pid = l.pid
     WHERE l.locktype = 'advisory' AND l.granted AND coalesce(l.pid, 0) <> ALL ($1)
       AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())";

/// Reads one page of the queues that match `query`.
pub(super) async fn page(sessions: &Arc<Sessions<AdvisoryServer>>, query: Query) -> Result<Page> {
    let server = sessions.server();
    let side = sessions.side().await?;
    let pids: Vec<i32> = sessions.all().iter().map(|session| session.pid()).collect();
    let parameters: [(&(dyn ToSql + Sync), Type); 1] = [(&pids, Type::INT4_ARRAY)];
    // The heartbeat checks that this is still the same session, because a proxy may have moved the connection to a server
    // that has none of the locks.
    let both = try_join(side.client().query_typed(FOREIGN_LOCKS, &parameters).err_into(), side.heartbeat());
    let rows = server.in_time(both).await.ok_or_else(|| server.late("inspect"))?;
    let fail = |e| error::request("inspect", &server.context.address, e);
    let mut others: HashMap<Key, Vec<ClaimView>> = HashMap::new();
    let (rows, ()) = rows.map_err(|e| side.error("inspect", e))?;
    for row in rows {
        let (key, claim) = foreign_claim(&row).map_err(fail)?;
        if key != Key::One(tokens::RAISING) {
            others.entry(key).or_default().push(claim);
        }
    }
    let mut queues = Vec::new();
    for (key, mut queue) in sessions.view(&query.prefix) {
        let before = others.remove(&key).unwrap_or_default();
        queue.claims.splice(0..0, before.into_iter().map(|claim| capped(claim, queue.capacity)));
        queues.push(queue);
    }
    // The server knows only keys. If the prefix is the name of a lock that another session holds, list that lock under its
    // name.
    if let Ok(name) = Name::new(&query.prefix)
        && let Some(claims) = others.remove(&server.key(&name))
    {
        queues.push(foreign_queue(name, claims));
    }
    for (key, claims) in others {
        let name = Name::new(&key.to_string()).ok().filter(|name| name.as_str().starts_with(&query.prefix));
        queues.extend(name.map(|name| foreign_queue(name, claims)));
    }
    queues.retain(|queue| query.after.as_ref().is_none_or(|after| queue.name > *after));
    queues.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    let mut page = Page::default();
    if queues.len() > query.limit {
        queues.truncate(query.limit);
        page.next = queues.last().map(|queue| queue.name.clone());
    }
    page.queues = queues;
    Ok(page)
}

/// The queue of a lock that only other sessions use. Only its holders are known.
fn foreign_queue(name: Name, claims: Vec<ClaimView>) -> QueueView {
    let capacity =
        claims.iter().map(|claim| if claim.weight == 1 { CAPACITY_MAX } else { 1 }).max().unwrap_or(1);
    QueueView { name, capacity, claims: claims.into_iter().map(|claim| capped(claim, capacity)).collect() }
}

/// Limits a claim's weight to the lock's capacity, so that an exclusive holder has all of it.
fn capped(claim: ClaimView, capacity: u32) -> ClaimView {
    ClaimView { weight: claim.weight.min(capacity), ..claim }
}

/// Decodes a row of [`FOREIGN_LOCKS`].
fn foreign_claim(row: &Row) -> PgResult<(Key, ClaimView)> {
    let claim = ClaimView {
        // Only the holder's own client knows its claim id, token and age, so the process id stands in for the claim id.
        id: ClaimId::of_session(row.try_get::<_, i32>(5)?.unsigned_abs().into()),
        weight: if row.try_get(3)? { 1 } else { CAPACITY_MAX },
        token: None,
        age: Duration::ZERO,
        ttl_left: Duration::ZERO,
        revoked: false,
        minimum_hold: false,
        is_overdue: false,
        meta: Meta { owner: row.try_get::<_, String>(4)?.into(), payload: None },
    };
    Ok((key_of(row)?, claim))
}
