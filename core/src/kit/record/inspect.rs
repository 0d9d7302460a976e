//! Lists the holders and waiters of locks.

use super::engine::Shared;
use super::expiry::looks_dead;
use super::{Read, Store};
use crate::{Name, Page, Query, Result};

/// A page of queues. A store need not keep records in order, so all that match are read unless the query names one lock.
pub(super) async fn page<S: Store>(shared: &Shared<S>, query: &Query) -> Result<Page> {
    let context = &shared.context;
    if let Some(name) = query.first() {
        let current = context.store.read(Read::look(&name)).await?;
        let view = shared.queue(&name).view(context, &current.record);
        return Ok(Page { queues: view.into_iter().collect(), next: Some(name) });
    }
    let records = context.store.list(query).await?;
    let mut queues: Vec<_> =
        records.iter().filter_map(|(name, record)| shared.queue(name).view(context, record)).collect();
    queues.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    let has_more = queues.len() > query.limit;
    queues.truncate(query.limit);
    let next = queues.last().filter(|_| has_more).map(|queue| queue.name.clone());
    Ok(Page { queues, next })
}

/// Names a claim that looks dead, and the ways past it: a client that does not wait never sees a claim expire.
pub(super) async fn explain_busy<S: Store>(shared: &Shared<S>, name: &Name) -> Option<String> {
    let context = &shared.context;
    let current = context.store.read(Read::look(name)).await.ok()?;
    let (clock, now) = (context.store.server_clock()?, context.env.now());
    let dead = current.record.claims.iter().find(|claim| looks_dead(claim, clock, now))?;
    Some(format!(
        "the claim of {} looks dead. A client takes over if it waits for that claim's TTL; with `takeover_margin=5s` in the \
         engine URL, a later try does so without waiting",
        dead.meta.owner
    ))
}
