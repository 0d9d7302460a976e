//! Scans all locks of the engine. The metrics, the dashboard and the sweep of claims share one cached scan. A client's listing
//! has its own, which is kept between its pages.

use std::sync::Arc;
use std::time::Duration;

use leasehold::{ListingHandle, Meta, Name, Query, Result};
use leasehold_core::kit::listing::census::Census;

use super::{Service, unanswered};
use crate::state::history::{INTERVAL, Observation};
use crate::state::snapshot::Snapshot;

/// A scan stops after this many locks.
const LOCKS_MAX: usize = 200_000;
const PAGE: usize = 1000;
/// The budget, in bytes, for the long owner labels and payloads in a snapshot. Texts that no longer fit are cut to
/// [`SHORT_TEXT_BYTES`].
const TEXT_BYTES_MAX: usize = 4 << 20;
const SHORT_TEXT_BYTES: usize = 64;
/// How long all open dashboards reuse one scan.
const SNAPSHOT_AGE: Duration = Duration::from_millis(800);
/// After a background scan, `sample_contention` pauses for this many times as long as the scan took.
const PAUSE_FACTOR: u32 = 100;

/// A page of locks or of job records.
pub(crate) struct Items<T> {
    pub(crate) items: Vec<T>,
    pub(crate) next: Option<Name>,
    pub(crate) incomplete: bool,
}

/// The fields that a page has besides its items and its `next`.
#[derive(serde::Serialize)]
pub(crate) struct Progress {
    /// The listing's id, unless this is its last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) listing: Option<String>,
    /// Whether the engine has reported that the listing may lack some items.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) incomplete: bool,
}

impl Service {
    /// Returns a snapshot of all locks. It is younger than `max_age`, unless scans are slow and the
    /// [cache](crate::state::snapshot::Cache::get) is spacing them out.
    pub(crate) async fn snapshot(&self, max_age: Duration) -> Result<Arc<Snapshot>> {
        self.listing.get(&self.env, max_age, self.scan()).await
    }

    /// Reads a page of the client's listing `id`. Without an id, the page starts a new listing, but keeps nothing, because most
    /// callers read no further.
    pub(crate) async fn read_page<T, F: Future<Output = Result<Items<T>>>>(
        &self,
        principal: Arc<str>,
        id: Option<u128>,
        read: impl FnOnce(Option<ListingHandle>) -> F,
    ) -> Result<(Vec<T>, Option<Name>, Progress)> {
        let key = (principal, id.unwrap_or_else(|| self.env.rng.next()));
        let (text, handle) = (format!("{:032x}", key.1), id.map(|_| self.listings.take(&key)));
        let page = read(handle.clone()).await;
        if let Some(handle) = handle.filter(|_| !matches!(page, Ok(Items { next: None, .. }))) {
            self.listings.put(key, handle, self.env.now());
        }
        let Items { items, next, incomplete } = page?;
        let listing = next.is_some().then_some(text);
        Ok((items, next, Progress { listing, incomplete }))
    }

    /// Awaits a scan for at most the engine timeout. The scan runs in its own task, so that a slow scan still completes and fills
    /// the cache for a later request.
    pub(super) async fn detached<T: Send + 'static>(
        &self,
        scan: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        self.in_time("inspect", tokio::spawn(scan)).await?.unwrap_or_else(|_| Err(unanswered("inspect")))
    }

    async fn scan(&self) -> Result<Snapshot> {
        let (began, mut queues, mut after) = (self.env.now(), Vec::new(), None);
        let (handle, mut budget, mut incomplete) = (ListingHandle::new(), TEXT_BYTES_MAX, false);
        loop {
            let query = Query { prefix: String::new(), after, limit: PAGE };
            let mut page = self.inspect_with(query, Some(&handle)).await?;
            for Meta { owner, payload } in
                page.queues.iter_mut().flat_map(|queue| &mut queue.claims).map(|claim| &mut claim.meta)
            {
                payload.iter_mut().chain([owner]).for_each(|text| fit_text(text, &mut budget));
            }
            queues.extend(page.queues);
            incomplete |= page.incomplete.is_some();
            after = page.next;
            if after.is_none() || queues.len() >= LOCKS_MAX {
                let census = Census::new(&queues, self.env.now().since(began));
                return Ok(Snapshot { began, queues, census, truncated: incomplete || after.is_some() });
            }
        }
    }

    /// Reads all locks, and adds a sample of their waiters to the history for the dashboard's chart.
    pub(crate) async fn observe(&self) -> Result<Observation> {
        let snapshot = self.snapshot(if self.scans_are_billed() { INTERVAL } else { SNAPSHOT_AGE }).await?;
        let observation = Observation { snapshot, backlogs: self.waiters.backlogs() };
        self.history.record(&observation);
        Ok(observation)
    }

    /// Samples contention in the background. It scans only while requests are open, which is the case whenever a client waits for
    /// a lock. An open dashboard adds its own samples.
    pub(crate) async fn sample_contention(&self) {
        let mut pause = INTERVAL;
        loop {
            self.env.clock.sleep_until(self.env.now() + pause).await;
            let began = self.env.now();
            if self.load.open() > 0 && !self.scans_are_billed() {
                // A failed scan leaves a gap in the history. The pause below is computed after a failed scan too, because that
                // scan may have timed out and so have been slow.
                drop(self.observe().await);
            }
            pause = (self.env.now().since(began) * PAUSE_FACTOR).max(INTERVAL);
        }
    }

    /// Whether the provider of any engine charges for a scan. Every configured engine counts, because a listing also reads the
    /// engines that no route uses.
    pub(super) fn scans_are_billed(&self) -> bool {
        match self.engine.router() {
            Some(router) => router.tiers().iter().any(|tier| tier.engine.info().scans_are_billed),
            None => self.engine.info().scans_are_billed,
        }
    }
}

/// Deducts the size of a long text from `budget`, or shortens the text if it exceeds what is left.
fn fit_text(text: &mut Arc<str>, budget: &mut usize) {
    if text.len() <= SHORT_TEXT_BYTES {
        return;
    }
    match budget.checked_sub(text.len()) {
        Some(left) => *budget = left,
        None => {
            let start = text.char_indices().take_while(|(at, _)| *at < SHORT_TEXT_BYTES).map(|(_, c)| c);
            *text = start.chain(['…']).collect::<String>().into();
        }
    }
}
