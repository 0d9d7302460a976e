//! Lists the locks of all routes and engines as one sequence of pages.

use futures_util::future::try_join_all;
use leasehold_core::{Engine, ListingHandle, Page, Query, Result};

use crate::routing::sources::{Listed, Sources};
use crate::routing::table::Table;

/// Returns one page of locks, merged from all engines that may have matching names. Fails if any of those engines fails.
pub(crate) async fn page(table: &Table, query: Query, handle: Option<&ListingHandle>) -> Result<Page> {
    if let Some(name) = query.first()
        && let Ok(home) = table.home(&name)
    {
        home.follow_cut_over().await?;
        let queue = home.engine.inspect(query, None).await?.queue(&name);
        return Ok(Page { queues: queue.into_iter().collect(), next: Some(name), incomplete: None });
    }
    let homes = table.homes_below(&query.prefix);
    for home in &homes {
        home.follow_cut_over().await?;
    }
    let sources = Sources::find(Listed::Locks, &homes, handle).await?;
    let pages: Vec<_> = sources.iter().map(|(tier, handle)| tier.inspect(query.clone(), handle)).collect();
    let pages = try_join_all(pages).await?;
    // The merged page ends at the lowest name at which an engine's page ends, because that engine's later names have not been
    // read.
    let mut next = pages.iter().filter_map(|page| page.next.clone()).min();
    let incomplete = pages.iter().find_map(|page| page.incomplete);
    let mut queues = Vec::new();
    for (page, (tier, _)) in pages.into_iter().zip(sources.iter()) {
        queues.extend(page.queues.into_iter().filter(|queue| {
            next.as_ref().is_none_or(|next| queue.name <= *next)
                && queue.name.primary() != crate::OWN_NAME
                && table.home(&queue.name).is_ok_and(|home| sources.is_source(home, tier))
        }));
    }
    queues.sort_by(|a, b| a.name.cmp(&b.name));
    if queues.len() > query.limit {
        queues.truncate(query.limit);
        next = queues.last().map(|queue| queue.name.clone());
    }
    Ok(Page { queues, next, incomplete })
}
