//! A cached listing of all locks. Its users share one scan of the engine.

use std::sync::Arc;
use std::time::Duration;

use leasehold::{Meta, Moment, Query, QueueView, Result};
use tokio::sync::Mutex;

use crate::service::Service;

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
