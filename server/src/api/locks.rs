//! `GET /v1/locks`.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use leasehold::remote::wire::{PAGE_MAX, Problem};
use leasehold::{Name, Page, Query, QueueView, Result};
use serde::Deserialize;

use super::extract::{Caller, Params};
use super::reply::Failure;
use super::{render, view};
use crate::access::Right;
use crate::load::FULL_READ;
use crate::service::Service;
use crate::terms::invalid;

const PAGE_DEFAULT: usize = 100;
/// A page of this size continues with no further prefix.
const PAGE_BYTES: usize = 1 << 20;

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub(super) struct List {
    /// Lists only the names that start with this.
    prefix: Option<String>,
    /// The `next` of the previous page.
    after: Option<String>,
    /// The most locks in the page. The default is 100.
    limit: Option<usize>,
    /// Includes the locks that leasehold takes for itself, such as `NAME#leasehold-leader`.
    companions: Option<bool>,
}

/// List locks
///
/// Lists the locks that have a holder or a waiter, among the names that the caller may read. Needs the right `read`.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/locks", tag = "read", params(List),
    responses((status = 200, description = "A page of locks.", body = leasehold::remote::wire::Locks)),
))]
pub(super) async fn list(
    State(service): State<Arc<Service>>,
    Caller(principal): Caller,
    Params(request): Params<List>,
) -> Result<Response, Failure> {
    let limit = request.limit.unwrap_or(PAGE_DEFAULT);
    if !(1..=PAGE_MAX).contains(&limit) {
        let detail = format!("`limit` is {limit}; use 1 to {PAGE_MAX}, and follow `next` for more");
        return Err(invalid(detail).into());
    }
    let (prefix, after) = (optional_name("prefix", request.prefix)?, optional_name("after", request.after)?);
    let prefix = prefix.as_ref().map_or("", Name::as_str);
    let ranges = ranges(&principal.prefixes, prefix);
    if ranges.is_empty() {
        // An empty page would say that these locks are free.
        principal.authorize(Right::Read, prefix)?;
    }
    let ranges: Vec<String> = ranges.into_iter().map(Into::into).collect();
    // `leasehold://` clients read one lock with this route, and must not wait for the engines of other lanes.
    let only = Query { prefix: prefix.into(), after: after.clone(), limit }.first();
    let turn = service.read_turn(&principal.name, only.as_ref(), FULL_READ).await?;
    let read = async move { service.in_time("inspect", read_page(&service, &ranges, after, limit)).await? };
    let (page, turn) = turn.run(read).await?;
    let mut page = page?;
    page.queues.retain(|queue| request.companions.unwrap_or_default() || !queue.name.is_companion());
    Ok(render::locks(page, turn))
}

/// An empty parameter counts as absent.
fn optional_name(parameter: &str, text: Option<String>) -> Result<Option<Name>, Problem> {
    let name = text.filter(|text| !text.is_empty()).map(|text| Name::new(&text)).transpose();
    name.map_err(|error| invalid(format!("`{parameter}` is invalid: {error}")))
}

/// The prefixes of the names that are both allowed and wanted. They are sorted, and none starts with another.
fn ranges<'a>(allowed: &'a [String], wanted: &'a str) -> Vec<&'a str> {
    if allowed.iter().any(|allowed| wanted.starts_with(allowed)) {
        return vec![wanted];
    }
    let mut ranges: Vec<&str> =
        allowed.iter().map(String::as_str).filter(|allowed| allowed.starts_with(wanted)).collect();
    ranges.sort_unstable();
    ranges.dedup_by(|later, earlier| later.starts_with(*earlier));
    ranges
}

/// Asks the engine for each range in turn, so that neither the work nor the cursor depends on other names.
async fn read_page(service: &Service, ranges: &[String], after: Option<Name>, limit: usize) -> Result<Page> {
    let mut queues: Vec<QueueView> = Vec::new();
    for range in ranges.iter().map(String::as_str) {
        let after = after.clone().filter(|after| after.as_str() >= range);
        if after.as_ref().is_some_and(|after| !after.as_str().starts_with(range)) {
            continue;
        }
        if queues.len() >= limit || view::size(&queues) >= PAGE_BYTES {
            return Ok(Page { next: queues.last().map(|queue| queue.name.clone()), queues });
        }
        let query = Query { prefix: range.to_owned(), after, limit: limit - queues.len() };
        let page = service.inspect(query).await?;
        queues.extend(page.queues);
        if page.next.is_some() {
            return Ok(Page { queues, next: page.next });
        }
    }
    Ok(Page { queues, next: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_the_intersection_of_the_allowed_prefixes_and_the_wanted_one() {
        let allowed = ["shop/eu/", "jobs/", "shop/", "jobs/", "ship"].map(String::from);
        assert_eq!(ranges(&allowed, ""), ["jobs/", "ship", "shop/"]);
        assert_eq!(ranges(&allowed, "sh"), ["ship", "shop/"]);
        assert_eq!(ranges(&allowed, "shop/e"), ["shop/e"]);
        assert!(ranges(&allowed, "shoe").is_empty());
    }
}
