//! A cached listing of all locks. Its users share one scan of the engine.

use std::sync::Arc;
use std::time::Duration;

use leasehold::{Env, Meta, Moment, Query, QueueView, Result};
use tokio::sync::Mutex;

use super::{Service, unanswered};

/// The most locks in a snapshot.
const LOCKS_MAX: usize = 200_000;
const PAGE: usize = 1000;
/// How many bytes of owners and payloads a snapshot keeps in full. Later ones are cut to [`SHORT_TEXT_BYTES`].
const TEXT_BYTES_MAX: usize = 4 << 20;
const SHORT_TEXT_BYTES: usize = 64;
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

impl Service {
    /// A snapshot, which is usually younger than `max_age`.
    pub(crate) async fn snapshot(&self, max_age: Duration) -> Result<Arc<Snapshot>> {
        self.listing.get(&self.env, max_age, self.scan()).await
    }

    /// Awaits a scan within the engine's timeout. It runs in a task, so that a slow one still completes and serves a later request.
    pub(crate) async fn detached<T: Send + 'static>(
        &self,
        scan: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        self.in_time("inspect", tokio::spawn(scan)).await?.unwrap_or_else(|_| Err(unanswered("inspect")))
    }

    async fn scan(&self) -> Result<Snapshot> {
        let (began, mut queues, mut after) = (self.env.now(), Vec::new(), None);
        let mut room = TEXT_BYTES_MAX;
        loop {
            let query = Query { prefix: String::new(), after, limit: PAGE };
            let mut page = self.inspect(query).await?;
            for Meta { owner, payload } in
                page.queues.iter_mut().flat_map(|queue| &mut queue.claims).map(|claim| &mut claim.meta)
            {
                payload.iter_mut().chain([owner]).for_each(|text| fit(text, &mut room));
            }
            queues.extend(page.queues);
            after = page.next;
            if after.is_none() || queues.len() >= LOCKS_MAX {
                return Ok(Snapshot { began, queues, truncated: after.is_some() });
            }
        }
    }
}

/// Takes a long text's size from `room`, or shortens the text if there is too little.
fn fit(text: &mut Arc<str>, room: &mut usize) {
    if text.len() <= SHORT_TEXT_BYTES {
        return;
    }
    match room.checked_sub(text.len()) {
        Some(left) => *room = left,
        None => {
            let start = text.char_indices().take_while(|(at, _)| *at < SHORT_TEXT_BYTES).map(|(_, c)| c);
            *text = start.chain(['…']).collect::<String>().into();
        }
    }
}
