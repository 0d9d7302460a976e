//! A cached listing of all locks. Its users share one scan of the engine.

use std::sync::Arc;
use std::time::Duration;

use leasehold::{Meta, Query, Result};

use super::{Service, unanswered};
use crate::state::history::{INTERVAL, Observation};
use crate::state::snapshot::Snapshot;

/// The most locks in a snapshot.
const LOCKS_MAX: usize = 200_000;
const PAGE: usize = 1000;
/// How many bytes of owners and payloads a snapshot keeps in full. Later ones are cut to [`SHORT_TEXT_BYTES`].
const TEXT_BYTES_MAX: usize = 4 << 20;
const SHORT_TEXT_BYTES: usize = 64;
/// How long one scan serves all open dashboards.
const SNAPSHOT_AGE: Duration = Duration::from_millis(800);
/// After a background scan, the sampler rests for this many times as long as the scan took.
const REST: u32 = 100;

impl Service {
    /// A snapshot, which is usually younger than `max_age`.
    pub(crate) async fn snapshot(&self, max_age: Duration) -> Result<Arc<Snapshot>> {
        self.listing.get(&self.env, max_age, self.scan()).await
    }

    /// Awaits a scan within the engine's timeout. It runs in a task, so that a slow one still completes and serves a later request.
    pub(super) async fn detached<T: Send + 'static>(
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

    /// Reads all locks, and adds them to the history.
    pub(crate) async fn observe(&self) -> Result<Observation> {
        let snapshot = self.snapshot(if self.scans_are_billed() { INTERVAL } else { SNAPSHOT_AGE }).await?;
        let observation = Observation { snapshot, backlogs: self.waiters.backlogs() };
        self.history.record(&observation);
        Ok(observation)
    }

    /// Samples contention in the background while requests are open, as those of waiters are. An open dashboard adds its own samples.
    pub(crate) async fn sample_contention(&self) {
        let mut pause = INTERVAL;
        loop {
            self.env.clock.sleep_until(self.env.now() + pause).await;
            let began = self.env.now();
            if self.load.open() > 0 && !self.scans_are_billed() {
                // A failure leaves a gap. It needs the rest too, because the scan may have timed out.
                drop(self.observe().await);
            }
            pause = (self.env.now().since(began) * REST).max(INTERVAL);
        }
    }

    /// A listing reads every tier, including those that no route uses.
    pub(super) fn scans_are_billed(&self) -> bool {
        match self.engine.router() {
            Some(router) => router.tiers().iter().any(|tier| tier.engine.info().scans_are_billed),
            None => self.engine.info().scans_are_billed,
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
