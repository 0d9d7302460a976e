//! Shows which members of a pool are in use. Engines store no pools, so every lock `NAME/MEMBER` counts as a member.

use std::time::Duration;

use leasehold::{ClaimView, Client, Name};

use crate::exit::Failure;
use crate::output::note;
use crate::view::{View, look_tier};

const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// The members that have a claim, and the callers that wait for any member.
#[derive(Debug, Default, serde::Serialize)]
pub(crate) struct PoolView {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) members: Vec<View>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) pool_waiting: Vec<ClaimView>,
}

/// Lists the pool `name`. `own` is the result of inspecting the lock `name`, which is `None` if that lock is free. If that
/// lock is in use, the pool is not listed, because a listing can scan the whole engine. If the name was refused, the pool is
/// still listed, because routes and access rights may cover only the members.
pub(crate) async fn look_pool<T>(client: &Client, name: &Name, own: &Result<Option<T>, Failure>) -> PoolView {
    if own.as_ref().map_or_else(|failure| failure.is_passing, Option::is_some) {
        return PoolView::default();
    }
    let clock = client.clock();
    let pool = clock.in_time(clock.now() + LIST_TIMEOUT, list(client, name)).await.flatten();
    // Engines whose locks belong to database sessions (`own_queues`) may list a lock only under a hash of its name, so an empty
    // listing does not prove that the pool is unused.
    let is_unknown = pool.as_ref().is_none_or(|pool| pool.members.is_empty() && client.info().own_queues);
    if is_unknown && own.is_ok() {
        note(format_args!("if `{name}` is a pool, check its members with `leasehold show {name}/MEMBER`"));
    }
    pool.unwrap_or_default()
}

async fn list(client: &Client, name: &Name) -> Option<PoolView> {
    if client.info().scans_are_billed {
        return None;
    }
    let views = look_tier(client, None, &format!("{name}/")).await.ok()?;
    let (pools, members): (Vec<_>, _) = views.into_iter().partition(View::is_pool);
    let own = pools.into_iter().find(|pool| pool.name == *name);
    Some(PoolView { members, pool_waiting: own.map(|pool| pool.waiting).unwrap_or_default() })
}
