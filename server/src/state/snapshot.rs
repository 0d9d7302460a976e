//! A snapshot of all locks, and a cache for the result of a scan.

use std::sync::Arc;
use std::time::Duration;

use leasehold::{Env, Moment, QueueView, Result};
use leasehold_core::kit::listing::census::Census;
use tokio::sync::Mutex;

/// After a scan, the next one starts no sooner than this many times the scan's duration, so that slow scans cannot keep the
/// engine busy.
const SPACING: u32 = 4;

/// All locks, sorted by name. This includes companions, the locks that leasehold takes for its own purposes.
pub(crate) struct Snapshot {
    /// When the scan began.
    pub(crate) began: Moment,
    pub(crate) queues: Vec<QueueView>,
    pub(crate) census: Census,
    /// Whether locks may be missing, because the scan stopped at its limit or the engine reported it as incomplete.
    pub(crate) truncated: bool,
}

/// The latest result of a scan of the engine.
pub(crate) struct Cache<T>(Mutex<Option<Scan<T>>>);

struct Scan<T> {
    began: Moment,
    ended: Moment,
    result: Result<Arc<T>>,
}

impl<T> Cache<T> {
    pub(crate) fn new() -> Self {
        Self(Mutex::default())
    }

    /// Returns the cached result if it is younger than `max_age`, or if the pause after the last scan ([`SPACING`]) is not
    /// over. Otherwise runs `scan`. Errors are cached too.
    pub(crate) async fn get(
        &self,
        env: &Env,
        max_age: Duration,
        scan: impl Future<Output = Result<T>>,
    ) -> Result<Arc<T>> {
        let mut latest = self.0.lock().await;
        let began = env.now();
        let is_fresh =
            |scan: &&Scan<T>| began.since(scan.ended) < max_age.max(scan.ended.since(scan.began) * SPACING);
        if let Some(scan) = latest.as_ref().filter(is_fresh) {
            return scan.result.clone();
        }
        let result = scan.await.map(Arc::new);
        // A failed scan is recorded as having taken no time. No extra pause follows it, so a recovery shows at once.
        let ended = env.now();
        *latest =
            Some(Scan { began: if result.is_ok() { began } else { ended }, ended, result: result.clone() });
        result
    }
}
