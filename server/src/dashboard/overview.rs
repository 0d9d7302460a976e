//! `GET /dashboard/overview`: all that the page shows about locks and jobs. It is not part of the API.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::response::IntoResponse;
use leasehold::Name;
use leasehold::remote::wire::millis;
use leasehold_core::mark::Mark;
use serde::{Deserialize, Serialize};

use super::{HEADERS, jobs, locks};
use crate::http::extract::{Caller, Params};
use crate::http::reply::Failure;
use crate::service::Service;
use crate::state::history::Series;

/// The header that tells the page that the engine is not down.
const ONLY_LISTING_FAILED: (&str, &str) = ("leasehold-failed", "listing");

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Filter {
    /// Lists only the locks whose names start with this.
    pub(super) prefix: String,
    pub(super) sort: Sort,
    /// Lists only the locks that have waiters.
    pub(super) contended: bool,
    /// Lists only the jobs that have this in their name, or in the host of a recorded run.
    pub(super) search: String,
    /// Lists only the jobs that are overdue or have failed.
    pub(super) trouble: bool,
    /// How many rows of each table to leave out before the page.
    pub(super) skip: usize,
    /// The lock or pool whose details are wanted.
    lock: String,
    /// The job whose details are wanted.
    pub(super) job: String,
}

/// The order of the locks. Those with the same number of waiters are sorted by name.
#[derive(Default, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Sort {
    #[default]
    Waiters,
    Name,
}

#[derive(Serialize)]
struct Overview {
    #[serde(flatten)]
    locks: locks::Table,
    #[serde(flatten)]
    details: locks::Details,
    history: Series,
    #[serde(flatten)]
    jobs: jobs::Section,
    /// The age of the cached listing that this data comes from. Each claim's age and remaining TTL are already corrected for it.
    age_ms: u64,
    truncated: bool,
}

pub(super) async fn overview(
    State(service): State<Arc<Service>>,
    Caller(principal): Caller,
    Params(filter): Params<Filter>,
) -> Result<impl IntoResponse, impl IntoResponse> {
    let (observation, records) = tokio::join!(service.observe(), service.job_records(&principal));
    let observation = match observation {
        Ok(observation) => observation,
        Err(error) => {
            let header = error.has_mark(Mark::OnlyListingFailed).then_some([ONLY_LISTING_FAILED]);
            return Err((header, Failure::from(error)));
        }
    };
    let jobs = jobs::section(&service, &principal, records, &observation.snapshot, &filter).await;
    let now = service.env.now();
    let age_ms = millis(now.since(observation.snapshot.began));
    let wanted = |name: &Name| name.as_str().starts_with(&filter.prefix) && principal.covers(name.as_str());
    let view = locks::View { service: &service, principal: &principal, observation: &observation };
    let overview = Overview {
        details: view.details(&filter.lock).await,
        locks: view.table(&filter, &wanted),
        history: service.history.series(now, &wanted),
        jobs,
        age_ms,
        truncated: observation.snapshot.truncated,
    };
    Ok((HEADERS, Json(overview)))
}
