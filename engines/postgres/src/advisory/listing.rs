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

/// What sessions that are not ours hold in this database. Of a session the client's address tells where it is.
/// A prepared transaction holds locks without a process.
const LOOK: &str = "
    SELECT l.classid, l.objid, l.objsubid, l.mode = 'ShareLock',
           concat_ws(' ', nullif(a.application_name, ''), coalesce('pid ' || l.pid, 'prepared transaction'),
                     host(a.client_addr)), coalesce(l.pid, 0)
      FROM pg_locks l LEFT JOIN pg_stat_activity a ON a.pid = l.pid
     WHERE l.locktype = 'advisory' AND l.granted AND coalesce(l.pid, 0) <> ALL ($1)
       AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())";

/// A page of queues.
pub(super) async fn page(sessions: &Arc<Sessions<AdvisoryServer>>, query: &Query) -> Result<Page> {
    let server = sessions.server();
    let side = sessions.side().await?;
    let pids: Vec<i32> = sessions.all().iter().map(|session| session.pid()).collect();
    let parameters: [(&(dyn ToSql + Sync), Type); 1] = [(&pids, Type::INT4_ARRAY)];
    // A proxy may have moved the connection to a server that has none of the locks.
    let asked = try_join(side.client().query_typed(LOOK, &parameters).err_into(), side.beat());
    let rows = server.in_time(asked).await.ok_or_else(|| server.late("inspect"))?;
    let fail = |e| error::request("inspect", &server.context.address, e);
    let mut others: HashMap<Key, Vec<ClaimView>> = HashMap::new();
    let (rows, ()) = rows.map_err(|e| side.error("inspect", e))?;
    for row in rows {
        let (key, claim) = other(&row).map_err(fail)?;
        if key != Key::One(tokens::RAISING) {
            others.entry(key).or_default().push(claim);
        }
    }
    let mut queues = Vec::new();
    for (key, mut queue) in sessions.view(&query.prefix) {
        let before = others.remove(&key).unwrap_or_default();
        queue.claims.splice(0..0, before.into_iter().map(|claim| of(claim, queue.capacity)));
        queues.push(queue);
    }
    // Whoever asks for one lock tells its name.
    if let Ok(name) = Name::new(&query.prefix)
        && let Some(claims) = others.remove(&server.key(&name))
    {
        queues.push(foreign(name, claims));
    }
    for (key, claims) in others {
        let name = Name::new(&key.to_string()).ok().filter(|name| name.as_str().starts_with(&query.prefix));
        queues.extend(name.map(|name| foreign(name, claims)));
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

/// A queue of which nothing is known but who holds.
fn foreign(name: Name, claims: Vec<ClaimView>) -> QueueView {
    let capacity =
        claims.iter().map(|claim| if claim.weight == 1 { CAPACITY_MAX } else { 1 }).max().unwrap_or(1);
    QueueView { name, capacity, claims: claims.into_iter().map(|claim| of(claim, capacity)).collect() }
}

/// A claim that has all of the capacity or shares it.
fn of(claim: ClaimView, capacity: u32) -> ClaimView {
    ClaimView { weight: claim.weight.min(capacity), ..claim }
}

fn other(row: &Row) -> PgResult<(Key, ClaimView)> {
    let claim = ClaimView {
        // Who it is and since when, only its client knows.
        id: ClaimId::of_session(row.try_get::<_, i32>(5)?.unsigned_abs().into()),
        weight: if row.try_get(3)? { 1 } else { CAPACITY_MAX },
        token: None,
        age: Duration::ZERO,
        ttl_left: Duration::ZERO,
        revoked: false,
        meta: Meta { owner: row.try_get::<_, String>(4)?.into(), payload: None },
    };
    Ok((key_of(row)?, claim))
}
