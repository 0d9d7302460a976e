//! `inspect`: reads the holders and waiters of locks in one read transaction.

use std::time::Duration;

use leasehold_core::engine::{ClaimView, Page, Query, QueueView};
use leasehold_core::{Name, Result};

use crate::connection::boot;
use crate::connection::context::Context;
use crate::connection::pause::{self, Gaps};
use crate::connection::store::Store;
use crate::error;
use crate::queue::stored::StoredQueue;
use crate::schema::Sql;

const PAGE_QUEUES_MAX: usize = 1024;
/// Once a page has this many claims, no further queue is added to it. This bounds the page's memory.
const PAGE_CLAIMS: usize = 2048;

pub(crate) fn page(store: &Store, context: &Context, query: &Query) -> Result<Page> {
    let fail = |e| error::sqlite("inspect", &context.paths.path, e);
    let sql = &store.sql;
    sql.begin_read().map_err(fail)?;
    let page = match sql.meta().map_err(fail) {
        Ok(meta) if meta.boot == context.boot => read(sql, context, query).and_then(|page| {
            let paused = Gaps::read(sql, context).map_err(fail)?.pause(context);
            Ok(with_pause(page, query, paused))
        }),
        Ok(_) => Err(boot::superseded(context)),
        Err(e) => Err(e),
    };
    sql.roll_back();
    page
}

/// During a pause, shows it as the holder of each listed lock that has no other, and of a free lock that is asked for by name.
fn with_pause(mut page: Page, query: &Query, paused: Option<Duration>) -> Page {
    let Some(left) = paused else { return page };
    if page.queues.is_empty() {
        page.queues.extend(query.first().map(|name| QueueView { name, capacity: 1, claims: Vec::new() }));
    }
    for queue in page.queues.iter_mut().filter(|queue| !queue.claims.iter().any(ClaimView::is_held)) {
        queue.claims.insert(0, pause::view(queue.capacity, left));
    }
    page
}

fn read(sql: &Sql, context: &Context, query: &Query) -> Result<Page> {
    if let Some(name) = query.first() {
        return Ok(Page {
            queues: view(sql, context, &name)?.into_iter().collect(),
            next: Some(name),
            incomplete: None,
        });
    }
    let limit = query.limit.min(PAGE_QUEUES_MAX);
    let mut page = Page::default();
    let mut last = query.after.as_ref().map(|name| name.as_str().to_owned());
    if last.as_deref().is_some_and(|after| after < query.prefix.as_str()) {
        last = None;
    }
    let mut claims = 0;
    while let Some(queue) = next(sql, context, query, &mut last)? {
        if page.queues.len() == limit {
            page.next = page.queues.last().map(|q| q.name.clone());
            break;
        }
        claims += queue.claims.len();
        page.queues.push(queue);
        if claims >= PAGE_CLAIMS {
            page.next = page.queues.last().map(|q| q.name.clone());
            break;
        }
    }
    Ok(page)
}

/// Returns the next queue after the name `last` that matches the query's prefix and has an unexpired claim. Sets `last`
/// to its name.
fn next(sql: &Sql, context: &Context, query: &Query, last: &mut Option<String>) -> Result<Option<QueueView>> {
    let fail = |e| error::sqlite("inspect", &context.paths.path, e);
    loop {
        let name = match last {
            Some(last) => sql.name_from(last, true),
            None => sql.name_from(&query.prefix, false),
        };
        let Some(name) = name.map_err(fail)?.filter(|name| name.starts_with(&query.prefix)) else {
            return Ok(None);
        };
        let checked = Name::new(&name)?;
        *last = Some(name);
        if let Some(view) = view(sql, context, &checked)? {
            return Ok(Some(view));
        }
    }
}

/// Reads one lock's queue. Returns `None` if it has no unexpired claim.
fn view(sql: &Sql, context: &Context, name: &Name) -> Result<Option<QueueView>> {
    let stored =
        StoredQueue::load(sql, name).map_err(|e| error::sqlite("inspect", &context.paths.path, e))?;
    Ok(stored.queue.view(context.env.now(), name))
}
