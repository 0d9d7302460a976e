//! `GET /v1/locks`.

use std::sync::Arc;

use crate::service::listing::Items;
use axum::extract::State;
use axum::response::Response;
use futures_util::TryFutureExt;
use leasehold::{ListingHandle, Name, QueueView, Result};
use serde::Deserialize;

use crate::http::extract::{Caller, Params};
use crate::http::paging::{Listed, Paging};
use crate::http::reply::Failure;
use crate::http::{render, view};
use crate::service::Service;
use crate::state::load::FULL_READ;

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub(super) struct List {
    /// Lists only the names that start with this.
    prefix: Option<String>,
    /// The `next` of the previous page.
    after: Option<String>,
    /// The `listing` of the previous page. It is optional, and spares some engines a new scan of all their keys for each page.
    listing: Option<String>,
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
    let paging = Paging::new(&principal, request.prefix, request.after, request.listing, request.limit)?;
    // Concurrent reads are limited separately for each *lane*, a set of lock names that depend on the same servers. A query for
    // exactly one lock counts against that lock's lane, because `leasehold://` clients read single locks with this route, and
    // must not wait for the engines of other lanes.
    let turn = service.read_turn(&principal.name, paging.query.first().as_ref(), FULL_READ).await?;
    let read = async move {
        let (service, id) = (&*service, paging.listing);
        let read = |handle: Option<ListingHandle>| async move {
            paging
                .read(|query| {
                    service.inspect_with(query, handle.as_ref()).map_ok(|page| Items {
                        items: page.queues,
                        next: page.next,
                        incomplete: page.incomplete.is_some(),
                    })
                })
                .await
        };
        service.read_page(Arc::clone(&principal.name), id, read).await
    };
    let (page, turn) = turn.run(read).await?;
    let (mut queues, next, progress) = page?;
    queues.retain(|queue| request.companions.unwrap_or_default() || !queue.name.is_companion());
    Ok(render::locks(queues, next, progress, turn))
}

impl Listed for QueueView {
    fn name(&self) -> &Name {
        &self.name
    }

    fn size(items: &[Self]) -> usize {
        view::size(items)
    }
}
