//! An engine that records the reads of a service, and can leave its requests unanswered. It hides routes and job records.

use std::future::pending;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use leasehold::job::JobStore;
use leasehold::route::Router;
use leasehold::{Engine, ListingHandle, Page, Query, Result};
use leasehold_core::engine::Left;
use leasehold_core::kit::Work;
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_core::{Leave, Reply};
use leasehold_testkit::TempDir;

#[derive(Debug)]
pub(crate) struct Spy {
    engine: Arc<dyn Engine>,
    queries: Mutex<Vec<Query>>,
    pub(crate) leaves: AtomicUsize,
    pub(crate) hang_reads: AtomicBool,
    pub(crate) hang_leaves: AtomicBool,
    /// Whether it reports its listings as incomplete.
    pub(crate) is_resharding: AtomicBool,
}

impl Spy {
    /// A spy on a new SQLite file in the returned directory.
    pub(crate) async fn start() -> (Arc<Self>, TempDir) {
        let directory = leasehold_testkit::scratch().unwrap();
        let url = format!("sqlite:{}/service.db", directory.path().display());
        (Self::over(leasehold_server::open(&url).await.unwrap()), directory)
    }

    pub(crate) fn over(engine: Arc<dyn Engine>) -> Arc<Self> {
        Arc::new(Self {
            engine,
            queries: Mutex::default(),
            leaves: AtomicUsize::new(0),
            hang_reads: AtomicBool::new(false),
            hang_leaves: AtomicBool::new(false),
            is_resharding: AtomicBool::new(false),
        })
    }

    /// The prefixes of the reads so far. The service's own scans are left out; they are recognized by their page size.
    pub(crate) fn reads(&self) -> Vec<String> {
        let queries = self.queries.lock().unwrap();
        queries.iter().filter(|query| query.limit < 1000).map(|query| query.prefix.clone()).collect()
    }

    /// How many pages the service's own scans have read.
    pub(crate) fn scans(&self) -> usize {
        self.queries.lock().unwrap().iter().filter(|query| query.limit >= 1000).count()
    }
}

impl Wrapper for Spy {
    fn inner(&self) -> &dyn Engine {
        &*self.engine
    }

    fn leave(&self, claims: &[Leave]) -> Reply<Left> {
        self.leaves.fetch_add(1, Ordering::SeqCst);
        if self.hang_leaves.load(Ordering::SeqCst) {
            Reply::later(pending())
        } else {
            self.engine.leave(claims)
        }
    }

    fn inspect(&self, query: Query, handle: Option<&ListingHandle>) -> Work<Result<Page>> {
        self.queries.lock().unwrap().push(query.clone());
        if self.hang_reads.load(Ordering::SeqCst) {
            return Box::pin(pending());
        }
        let incomplete = self.is_resharding.load(Ordering::SeqCst).then_some("keys are moving");
        let page = self.engine.inspect(query, handle);
        Box::pin(async move { Ok(Page { incomplete, ..page.await? }) })
    }

    fn router(&self) -> Option<&dyn Router> {
        None
    }

    fn jobs(&self) -> Option<Arc<dyn JobStore>> {
        None
    }
}
