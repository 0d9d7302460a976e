//! A snapshot of all locks, and a cache for the result of a scan.

use std::sync::Arc;
use std::time::Duration;

use leasehold::{ClaimView, Env, Moment, QueueView, Result};
use tokio::sync::Mutex;

/// After a scan, the engine rests for this many times as long as the scan took.
const REST: u32 = 4;

/// All locks, in the order of their names, including companions.
pub(crate) struct Snapshot {
    /// When the scan began.
    pub(crate) began: Moment,
    pub(crate) queues: Vec<QueueView>,
    /// Whether there are more locks than a scan reads, and the later names are missing.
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

    /// The latest result if it is younger than `max_age` or the engine is resting, and otherwise that of `scan`. Errors are cached too.
    pub(crate) async fn get(
        &self,
        env: &Env,
        max_age: Duration,
        scan: impl Future<Output = Result<T>>,
    ) -> Result<Arc<T>> {
        let mut latest = self.0.lock().await;
        let began = env.now();
        let is_fresh =
            |scan: &&Scan<T>| began.since(scan.ended) < max_age.max(scan.ended.since(scan.began) * REST);
        if let Some(scan) = latest.as_ref().filter(is_fresh) {
            return scan.result.clone();
        }
        let result = scan.await.map(Arc::new);
        // A failed scan earns no rest, so that recovery shows at once.
        let ended = env.now();
        *latest =
            Some(Scan { began: if result.is_ok() { began } else { ended }, ended, result: result.clone() });
        result
    }
}

/// Whether a claim is held. The lock of another program's client is held, and has no token.
pub(crate) fn is_held(claim: &ClaimView) -> bool {
    claim.token.is_some() || claim.is_foreign()
}
