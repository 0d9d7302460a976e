//! `GET /v1/job`, `POST /v1/job/swap` and `GET /v1/jobs`: the engine's job records, which the service passes on unchanged.

use std::sync::Arc;

use crate::service::listing::Items;
use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use leasehold::job::RECORD_BYTES_MAX;
use leasehold::remote::wire::{JobRecord, JobRecords, JobSwap, JobSwapped};
use leasehold::{ListingHandle, Name, Result};
use serde::{Deserialize, Serialize};

use super::admission::keep_until_written;
use crate::http::extract::{Body, Caller, Params};
use crate::http::paging::{Listed, Paging};
use crate::http::reply::Failure;
use crate::queue::terms::invalid;
use crate::service::Service;
use crate::service::listing::Progress;
use crate::tokens::right::Right;

/// The maximum number of records in one page of `/v1/jobs`.
const PAGE: usize = 32;

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub(super) struct Read {
    /// The job's name.
    name: String,
    /// Also checks whether the server can lose the record.
    warning: Option<bool>,
}

/// Read a job's record
///
/// Needs the right `lock` or `read`.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/job", tag = "engine", params(Read), operation_id = "read_job",
    responses((status = 200, description = "The record, if there is one.", body = JobRecord)),
))]
pub(super) async fn read(
    State(service): State<Arc<Service>>,
    Caller(principal): Caller,
    Params(request): Params<Read>,
) -> Result<Response, Failure> {
    let right = if principal.require(Right::Lock).is_ok() { Right::Lock } else { Right::Read };
    let name = service.check_name(&principal, right, &request.name)?;
    let (store, turn) = (service.job_store()?, service.read_turn(&principal.name, Some(&name), 1).await?);
    let read = async move {
        let warning = if request.warning == Some(true) { store.warning(&name).await? } else { None };
        Ok(JobRecord { record: store.read(&name).await?, name: request.name, warning })
    };
    let (record, turn) = turn.run(async move { service.job_request(read).await }).await?;
    Ok(keep_until_written(Json(record?).into_response(), turn).await?)
}

/// Change a job's record
///
/// Creates, replaces or removes the record if it is the expected one. Needs the right `lock`.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/job/swap", tag = "engine", request_body = JobSwap, operation_id = "swap_job",
    responses((status = 200, description = "Whether the record was changed.", body = JobSwapped)),
))]
pub(super) async fn swap(
    State(service): State<Arc<Service>>,
    Caller(principal): Caller,
    Body(JobSwap { name, expected, new }): Body<JobSwap>,
) -> Result<Json<JobSwapped>, Failure> {
    let name = service.check_name(&principal, Right::Lock, &name)?;
    let is_valid = |record: &String| {
        (1..=RECORD_BYTES_MAX).contains(&record.len()) && !record.contains(char::is_control)
    };
    if !expected.iter().chain(&new).all(is_valid) {
        let detail = format!(
            "a job record is 1 to {RECORD_BYTES_MAX} bytes without control characters; use null for none"
        );
        return Err(invalid(detail).into());
    }
    let (store, turn) = (service.job_store()?, service.read_turn(&principal.name, Some(&name), 1).await?);
    let swap =
        async move { service.job_request(store.swap(&name, expected.as_deref(), new.as_deref())).await };
    Ok(Json(JobSwapped { swapped: turn.run(swap).await?.0? }))
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub(super) struct List {
    /// Lists only the names that start with this.
    prefix: Option<String>,
    /// The `next` of the previous page.
    after: Option<String>,
    /// The `listing` of the previous page. It is optional, and spares some engines a new read of all names for each page.
    listing: Option<String>,
    /// The most jobs in the page, which never has more than 32.
    limit: Option<usize>,
}

#[derive(Serialize)]
struct ListedPage {
    #[serde(flatten)]
    page: JobRecords,
    #[serde(flatten)]
    progress: Progress,
}

impl Listed for (Name, String) {
    fn name(&self) -> &Name {
        &self.0
    }

    fn size(items: &[Self]) -> usize {
        items.iter().map(|(_, record)| record.len()).sum()
    }
}

/// List job records
///
/// Lists the jobs among the names that the caller may read. Needs the right `read`.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/jobs", tag = "engine", params(List), operation_id = "list_jobs",
    responses((status = 200, description = "A page of job records.", body = JobRecords)),
))]
pub(super) async fn list(
    State(service): State<Arc<Service>>,
    Caller(principal): Caller,
    Params(request): Params<List>,
) -> Result<Response, Failure> {
    let mut paging = Paging::new(&principal, request.prefix, request.after, request.listing, request.limit)?;
    paging.query.limit = paging.query.limit.min(PAGE);
    let (store, turn) = (service.job_store()?, service.job_listing_turn(&principal.name).await?);
    let read = async move {
        let (service, store, id) = (&*service, &*store, paging.listing);
        let read = |handle: Option<ListingHandle>| async move {
            let handle = handle.as_ref();
            let page = paging.read(|query| async move {
                let page = store.list(&query, handle).await?;
                Ok(Items { items: page.records, next: page.next, incomplete: page.incomplete.is_some() })
            });
            service.job_listing(page).await
        };
        service.read_page(Arc::clone(&principal.name), id, read).await
    };
    let (page, turn) = turn.run(read).await?;
    let (records, next, progress) = page?;
    let job = |(name, record): (Name, String)| JobRecord {
        name: name.to_string(),
        record: Some(record),
        warning: None,
    };
    let page =
        JobRecords { jobs: records.into_iter().map(job).collect(), next: next.map(|name| name.to_string()) };
    Ok(keep_until_written(Json(ListedPage { page, progress }).into_response(), turn).await?)
}
