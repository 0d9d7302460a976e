//! `GET /dashboard/overview`: all that the page shows about locks, from one snapshot. It is not part of the API.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::response::IntoResponse;
use leasehold::remote::wire::{self, millis};
use leasehold::{Name, QueueView};
use serde::{Deserialize, Serialize};

use super::HEADERS;
use super::history::{Observation, Series};
use crate::api::extract::{Caller, Params};
use crate::api::reply::Failure;
use crate::api::view::{is_held, wire_lock};
use crate::service::Service;

/// How many locks a page has.
const PAGE: usize = 50;
/// The most holders, and the most waiters, in the details of a lock.
const DETAILS_CLAIMS_MAX: usize = 200;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Filter {
    prefix: String,
    /// The `next` of the previous page.
    after: String,
    /// Lists only the locks that have waiters.
    contended: bool,
    /// The lock whose details are wanted.
    lock: String,
}

#[derive(Serialize)]
struct Overview {
    #[serde(flatten)]
    page: Page,
    /// The details. Null if that lock is free or not the caller's to read.
    lock: Option<Lock>,
    history: Series,
    /// How old the snapshot is. The ages and times left of claims are already corrected for this.
    age_ms: u64,
    truncated: bool,
}

#[derive(Default, Serialize)]
struct Page {
    /// Of all locks under the prefix.
    totals: Totals,
    /// How many locks the earlier pages have.
    skipped: usize,
    locks: Vec<Lock>,
    next: Option<String>,
}

#[derive(Default, Serialize)]
struct Totals {
    locks: usize,
    holders: usize,
    waiters: usize,
    contended: usize,
}

/// A lock with its first claims, and figures about all of them.
#[derive(Serialize)]
struct Lock {
    #[serde(flatten)]
    listed: wire::Lock,
    holder_count: usize,
    waiter_count: usize,
    weight_held: u64,
}

pub(super) async fn overview(
    State(service): State<Arc<Service>>,
    Caller(principal): Caller,
    Params(filter): Params<Filter>,
) -> Result<impl IntoResponse, Failure> {
    let observation = service.observe().await?;
    let now = service.env.now();
    let age_ms = millis(now.since(observation.snapshot.began));
    let wanted = |name: &Name| name.as_str().starts_with(&filter.prefix) && principal.covers(name.as_str());
    let opened = observation.queues().find(|queue| queue.name.as_str() == filter.lock);
    let opened = opened.filter(|queue| principal.covers(queue.name.as_str()));
    let overview = Overview {
        page: page(&observation, &filter, &wanted, age_ms),
        lock: opened.map(|queue| describe(&observation, queue, DETAILS_CLAIMS_MAX, age_ms)),
        history: service.history.series(now, &wanted),
        age_ms,
        truncated: observation.snapshot.truncated,
    };
    Ok((HEADERS, Json(overview)))
}

fn page(observation: &Observation, filter: &Filter, wanted: &dyn Fn(&Name) -> bool, age_ms: u64) -> Page {
    let mut page = Page::default();
    for queue in observation.queues().filter(|queue| wanted(&queue.name)) {
        let waiters = observation.waiters(queue);
        page.totals.locks += 1;
        page.totals.holders += queue.claims.iter().filter(|claim| is_held(claim)).count();
        page.totals.waiters += waiters;
        page.totals.contended += usize::from(waiters > 0);
        if filter.contended && waiters == 0 {
            continue;
        }
        if queue.name.as_str() <= filter.after.as_str() {
            page.skipped += 1;
        } else if page.locks.len() < PAGE {
            page.locks.push(describe(observation, queue, 1, age_ms));
        } else if page.next.is_none() {
            page.next = page.locks.last().map(|last| last.listed.name.clone());
        }
    }
    page
}

/// Lists at most `claims_max` holders and as many waiters.
fn describe(observation: &Observation, queue: &QueueView, claims_max: usize, age_ms: u64) -> Lock {
    let claims = |held| queue.claims.iter().filter(move |claim| is_held(claim) == held);
    let first = claims(true).take(claims_max).chain(claims(false).take(claims_max)).cloned().collect();
    let mut listed =
        wire_lock(&QueueView { name: queue.name.clone(), capacity: queue.capacity, claims: first });
    for claim in listed.holders.iter_mut().chain(&mut listed.waiters) {
        claim.age_ms = claim.age_ms.map(|age| age.saturating_add(age_ms));
        claim.ttl_left_ms = claim.ttl_left_ms.map(|left| left.saturating_sub(age_ms));
    }
    Lock {
        listed,
        holder_count: claims(true).count(),
        waiter_count: observation.waiters(queue),
        weight_held: claims(true).map(|claim| u64::from(claim.weight)).sum(),
    }
}
