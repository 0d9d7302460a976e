//! `inspect`: lists this client's claims, and the locks that other sessions hold, as far as the server reveals them.

use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashSet;
use leasehold_core::engine::{ClaimView, Page, Query, QueueView};
use leasehold_core::kit::session_lock::{Server as _, Sessions};
use leasehold_core::{ClaimId, Error, ErrorKind, Meta, Name, Result};

use crate::getlock::keys::Key;
use crate::getlock::server::GetLockServer;

/// A page of queues.
pub(super) async fn page(sessions: &Arc<Sessions<GetLockServer>>, query: Query) -> Result<Page> {
    let server = sessions.server();
    let mut queues = sessions.view(&query.prefix);
    let listing = async { sessions.side().await?.held_keys(&query.prefix).await };
    let taken = server.in_time(listing).await.unwrap_or_else(|| Err(server.late("inspect")))?;
    // If the server does not list its locks, only the lock whose name is exactly the requested one can be shown. The page
    // then points to a next page for the other names, and asking for that page fails.
    let unlisted_after = match (&taken, query.first()) {
        (Some(_), _) => None,
        (None, Some(name)) => {
            queues.retain(|(_, queue)| queue.name == name);
            Some(name)
        }
        (None, None) => {
            let message = "the server does not list `GET_LOCK` locks to this user; on MariaDB run `INSTALL SONAME \
                           'metadata_lock_info'`, on MySQL enable and grant `performance_schema.metadata_locks`, or ask for \
                           one lock by its name";
            return Err(Error::new(ErrorKind::Unsupported, "inspect", message).with("database", &server.name));
        }
    };
    let named =
        taken.into_iter().flatten().filter_map(|key| Name::new(key.as_str()).ok().map(|name| (key, name)));
    // Also look up the prefix itself as a lock name. The server's list does not show the original name of a lock whose key
    // is hashed, but a caller that asks for one lock supplies that name.
    let requested = Name::new(&query.prefix).ok().map(|name| (Key::of(name.as_str()), name));
    let mut known: HashSet<Key> = queues.iter().map(|(key, _)| key.clone()).collect();
    for (key, name) in requested.into_iter().chain(named) {
        if name.as_str().starts_with(&query.prefix) && known.insert(key.clone()) {
            queues.push((key, QueueView { name, capacity: 1, claims: Vec::new() }));
        }
    }
    queues.retain(|(_, queue)| query.after.as_ref().is_none_or(|after| queue.name > *after));
    queues.sort_unstable_by(|(_, one), (_, other)| one.name.cmp(&other.name));
    let not_held_here = |queue: &QueueView| queue.claims.first().is_none_or(|first| first.token.is_none());
    let requested: Vec<Key> =
        queues.iter().filter(|(_, queue)| not_held_here(queue)).map(|(key, _)| key.clone()).collect();
    if !requested.is_empty() {
        let request = async { sessions.side().await?.holders_of(&requested).await };
        let found = server.in_time(request).await;
        let found = found.unwrap_or_else(|| Err(server.late("inspect")))?;
        // Compare with the ids of this client's current sessions only, because a restarted server reuses connection ids.
        let ours: Vec<u64> = sessions.all().iter().map(|connection| connection.id()).collect();
        let waiting = queues.iter_mut().filter(|(_, queue)| not_held_here(queue));
        for ((_, queue), holder) in waiting.zip(found) {
            if let Some(session) = holder.filter(|session| !ours.contains(session)) {
                queue.claims.insert(0, foreign(session));
            }
        }
    }
    let mut page = Page { next: unlisted_after, ..Page::default() };
    for (_, queue) in queues.into_iter().filter(|(_, queue)| !queue.claims.is_empty()) {
        if page.queues.len() == query.limit {
            page.next = page.queues.last().map(|queue| queue.name.clone());
            break;
        }
        page.queues.push(queue);
    }
    Ok(page)
}

fn foreign(session: u64) -> ClaimView {
    ClaimView {
        // Only the holder's own client knows its claim id, its owner and its age.
        id: ClaimId::of_session(session),
        weight: 1,
        token: None,
        age: Duration::ZERO,
        ttl_left: Duration::ZERO,
        revoked: false,
        minimum_hold: false,
        is_overdue: false,
        meta: Meta { owner: format!("connection {session}").into(), payload: None },
    }
}
