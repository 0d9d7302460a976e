//! Job records, which the service keeps in its engine.

use leasehold_core::job::{self, JobStore, LISTING_KEY, Records};
use leasehold_core::{Error, ErrorKind, ListingHandle, Name, Query, Result};

use crate::connection::call::{Call, encode};
use crate::connection::replica::ResponseBody;
use crate::error::JOB;
use crate::service::Service;
use crate::{error, wire};

/// If the service is at one of its limits, the error becomes `Unavailable` so that the caller retries: the condition is temporary,
/// and must not leave the end of a run unrecorded.
fn limit_as_unavailable(error: Error) -> Error {
    match error.kind() {
        ErrorKind::QueueFull => error.with_kind(ErrorKind::Unavailable),
        _ => error,
    }
}

impl Service {
    async fn job_request<T: ResponseBody>(&self, call: Call) -> Result<T> {
        self.any.request(&call).await.map_err(limit_as_unavailable)
    }

    async fn job(&self, name: &Name, warning: bool) -> Result<wire::JobRecord> {
        let path = format!("/v1/job?name={}&warning={warning}", encode(name.as_str()));
        self.job_request(Call::get(JOB, path)).await
    }
}

impl JobStore for Service {
    fn read<'a>(&'a self, name: &'a Name) -> job::Call<'a, Option<String>> {
        Box::pin(async { Ok(self.job(name, false).await?.record) })
    }

    fn swap<'a>(
        &'a self,
        name: &'a Name,
        expected: Option<&'a str>,
        new: Option<&'a str>,
    ) -> job::Call<'a, bool> {
        let swap = wire::JobSwap {
            name: name.to_string(),
            expected: expected.map(Into::into),
            new: new.map(Into::into),
        };
        let call = Call::post(JOB, "/v1/job/swap", &swap);
        Box::pin(async { Ok(self.job_request::<wire::JobSwapped>(call).await?.swapped) })
    }

    fn list<'a>(&'a self, query: &'a Query, handle: Option<&'a ListingHandle>) -> job::Call<'a, Records> {
        Box::pin(async move {
            let handle = &handle.cloned().unwrap_or_default();
            let page = self.read_page(JOB, "/v1/jobs?", query, (handle, &*LISTING_KEY));
            let (page, incomplete) = page.await.map_err(limit_as_unavailable)?;
            records(page, incomplete).ok_or_else(|| error::malformed(JOB, "an invalid listing"))
        })
    }

    fn warning<'a>(&'a self, name: &'a Name) -> job::Call<'a, Option<String>> {
        Box::pin(async { Ok(self.job(name, true).await?.warning) })
    }
}

fn records(page: wire::JobRecords, incomplete: Option<&'static str>) -> Option<Records> {
    let records = page.jobs.into_iter().map(|job| Some((Name::new(&job.name).ok()?, job.record?)));
    let next = page.next.as_deref().map(Name::new).transpose().ok()?;
    Some(Records { records: records.collect::<Option<_>>()?, next, incomplete })
}
