//! The causes of an engine's errors reach the service's clients.

use std::future::ready;
use std::sync::Arc;

use leasehold::{Engine, Error, ErrorKind, Page, Query, Result};
use leasehold_core::ListingHandle;
use leasehold_core::kit::Work;
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_core::mark::Mark;
use leasehold_testkit::TempDir;

use crate::spy::Spy;
use crate::support::{Service, within};

/// An engine whose listings fail with `error`.
#[derive(Debug)]
struct Failing {
    engine: Arc<Spy>,
    error: Error,
    /// Whether it answers the read of a single lock.
    answers_reads: bool,
}

impl Wrapper for Failing {
    fn inner(&self) -> &dyn Engine {
        &*self.engine
    }

    fn inspect(&self, query: Query, handle: Option<&ListingHandle>) -> Work<Result<Page>> {
        if self.answers_reads && query.first().is_some() {
            return Engine::inspect(&*self.engine, query, handle);
        }
        Box::pin(ready(Err(self.error.clone())))
    }
}

async fn failing(error: Error, answers_reads: bool) -> (Service, TempDir) {
    let (engine, directory) = Spy::start().await;
    (Service::over(Arc::new(Failing { engine, error, answers_reads }), |_| {}).await, directory)
}

/// The `causes` of a failed listing, and the error that the library makes of it.
async fn list(service: &Service) -> (String, Error) {
    let problem = service.http.get("/v1/locks").await.expect(503);
    let engine = within(leasehold::open(&format!("leasehold://{}", service.address))).await.unwrap();
    let error = within(engine.inspect(Query { limit: 9, ..Query::default() }, None)).await.unwrap_err();
    (problem["causes"].to_string(), error)
}

#[tokio::test]
async fn all_clients_learn_whether_only_the_listing_has_failed() {
    for answers_reads in [true, false] {
        let error = Error::new(ErrorKind::Unavailable, "inspect", "no answer");
        let (service, _directory) = failing(error, answers_reads).await;
        let (causes, error) = list(&service).await;
        assert_eq!(causes.contains("only-listing-failed"), answers_reads, "{causes}");
        assert_eq!(error.has_mark(Mark::OnlyListingFailed), answers_reads, "{error}");
        let overview = service.http.get("/dashboard/overview").await;
        assert_eq!(
            (overview.status, overview.headers.contains_key("leasehold-failed")),
            (503, answers_reads)
        );
    }
}

#[tokio::test]
async fn all_clients_learn_of_slow_dns_even_if_the_service_changes_the_errors_kind() {
    for kind in [ErrorKind::Unavailable, ErrorKind::Denied] {
        let error = Error::new(kind, "connect", "no answer").with_mark(Mark::SlowDns);
        let (service, _directory) = failing(error, false).await;
        let (causes, error) = list(&service).await;
        assert!(causes.contains("slow-dns"), "{causes}");
        assert!(error.has_mark(Mark::SlowDns), "{error}");
    }
}
