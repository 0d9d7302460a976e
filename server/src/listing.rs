//! A cached listing of all locks. Its users share one scan of the engine.

use std::sync::Arc;
use std::time::Duration;

use leasehold::{Moment, Query, QueueView, Result};
use tokio::sync::Mutex;

use crate::service::Service;

/// The most locks in a snapshot.
const LOCKS_MAX: usize = 200_000;
const PAGE: usize = 1000;
/// After a scan, the engine rests for this many times as long as the scan took.
const REST: u32 = 4;

/// All locks, in the order of their names, including companions.
pub(crate) struct Snapshot {
    /// When the scan began.
    pub(crate) began: Moment,
    pub(crate) queues: Vec<QueueView>,
    /// Whether there are more than [`LOCKS_MAX`] locks, and the later names are missing.
    pub(crate) truncated: bool,
}

#[derive(Default)]
pub(crate) struct Listing(Mutex<Option<Scan>>);

struct Scan {
    began: Moment,
    ended: Moment,
    result: Result<Arc<Snapshot>>,
}

impl Service {
    /// The latest snapshot if it is younger than `max_age` or the engine is resting, and otherwise a new one. Errors are cached too.
    pub(crate) async fn snapshot(&self, max_age: Duration) -> Result<Arc<Snapshot>> {
        let mut latest = self.listing.0.lock().await;
        let began = self.env.now();
        let is_fresh =
            |scan: &&Scan| began.since(scan.ended) < max_age.max(scan.ended.since(scan.began) * REST);
        if let Some(scan) = latest.as_ref().filter(is_fresh) {
            return scan.result.clone();
        }
        let result = self.scan(began).await.map(Arc::new);
        // A failed scan earns no rest, so that recovery shows at once.
        let ended = self.env.now();
        *latest =
            Some(Scan { began: if result.is_ok() { began } else { ended }, ended, result: result.clone() });
        result
    }

    async fn scan(&self, began: Moment) -> Result<Snapshot> {
        let (mut queues, mut after) = (Vec::new(), None);
        loop {
            let query = Query { prefix: String::new(), after, limit: PAGE };
            let page = self.inspect(query).await?;
            queues.extend(page.queues);
            after = page.next;
            if after.is_none() || queues.len() >= LOCKS_MAX {
                return Ok(Snapshot { began, queues, truncated: after.is_some() });
            }
        }
    }
}
