//! Lists the holders and waiters of locks.

use super::engine::Shared;
use super::{Read, Store};
use crate::url::format_duration;
use crate::{Name, Page, Query, Result};

/// Returns a page of queues. A store need not keep its records sorted, so this reads all matching records unless the query
/// names one lock.
pub(super) async fn page<S: Store>(shared: &Shared<S>, query: Query) -> Result<Page> {
    let context = &shared.context;
    if let Some(name) = query.first() {
        let current = context.store.read(Read::look(&name)).await?;
        let view = shared.queue(&name).view(context, &current.record);
        return Ok(Page { queues: view.into_iter().collect(), next: Some(name), incomplete: None });
    }
    let records = context.store.list(&query).await?;
    let mut queues: Vec<_> =
        records.iter().filter_map(|(name, record)| shared.queue(name).view(context, record)).collect();
    queues.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    let has_more = queues.len() > query.limit;
    queues.truncate(query.limit);
    let next = queues.last().filter(|_| has_more).map(|queue| queue.name.clone());
    Ok(Page { queues, next, incomplete: None })
}

/// If a claim looks dead, returns a message that names its owner and says how to take the lock over.
pub(super) async fn explain_busy<S: Store>(shared: &Shared<S>, name: &Name) -> Option<String> {
    let context = &shared.context;
    let dead = shared.queue(name).first_dead(context).await?;
    let try_again = match context.options.takeover_margin.of(&dead) {
        _ if context.store.server_clock().is_none() => String::new(),
        Some(margin) => format!(", or try again after that TTL and another {}", format_duration(margin)),
        None => ", or put `takeover_margin=5s` into the engine URL so that a later try takes over".into(),
    };
    let owner = crate::escape::printable(&dead.meta.owner);
    Some(format!("the claim of {owner} looks dead; wait for longer than its TTL{try_again}"))
}
