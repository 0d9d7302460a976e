//! Waits for the contenders that block a waiter.
//!
//! A wake-up grants nothing: the waiter then rechecks its position. Spurious or missed events affect only latency.

use hashbrown::HashSet;
use leasehold_core::kit::ordered::store::Key;
use leasehold_core::{ClaimId, Name};

use super::state::{Inner, WATCH_RETRY_DELAY};
use crate::connection::watch::WatchEvent;
use crate::schema::keys::split_id;
use crate::wire;
use crate::wire::messages::{KeyValue, RangeRequest, WatchCreateRequest};

/// The watch filter that omits puts, so that only deletions are reported.
const NO_PUT: i32 = 0;

impl Inner {
    /// Waits until a contender may have left since the revision `stamp`. A local contender needs no watch.
    pub(crate) async fn gone(&self, contender: &Key, stamp: u64) {
        match self.parse_contender(contender).and_then(|(key, _, claim)| self.claims.wait(key, claim)) {
            Some(waiting) => waiting.end().await,
            // Watch only for deletions: a permit rewrites its key when it is granted, but stays in the queue.
            None => {
                let remains =
                    |kvs: &[KeyValue]| kvs.iter().any(|kv| kv.create_revision.unsigned_abs() <= stamp);
                self.next_event(wire::one(split_id(contender).0), vec![NO_PUT], stamp, remains).await;
            }
        }
    }

    /// Waits until any of the `contenders` ahead of `own` may have left, with one watch for all deletions in the queue.
    pub(crate) async fn any_gone(&self, name: &Name, contenders: &[Key], own: &Key, stamp: u64) {
        let created = self.parse_contender(own).and_then(|(_, _, claim)| self.claims.created(claim));
        let ahead = RangeRequest {
            max_create_revision: created.unwrap_or(0),
            ..wire::queue(self.connection.keys.queue(name))
        };
        let all_remain = |kvs: &[KeyValue]| {
            let old = kvs.iter().filter(|kv| kv.create_revision.unsigned_abs() <= stamp);
            let old: HashSet<&[u8]> = old.map(|kv| &kv.key[..]).collect();
            contenders.iter().all(|contender| old.contains(split_id(contender).0.as_bytes()))
        };
        self.next_event(ahead, vec![NO_PUT], stamp, all_remain).await;
    }

    /// Returns when a key may have been written or deleted since the revision `stamp`.
    pub(crate) async fn changed(&self, key: &str, stamp: u64) {
        let unchanged = |kvs: &[KeyValue]| kvs.iter().any(|kv| kv.mod_revision.unsigned_abs() <= stamp);
        self.next_event(wire::one(key), Vec::new(), stamp, unchanged).await;
    }

    /// Rewrites the key of a granted permit, which wakes the next waiter.
    pub(crate) async fn announce(&self, key: &str, claim: ClaimId) {
        if let Some((created, _)) = self.claims.status(key, claim) {
            drop(self.connection.call("lock", wire::touch(key, created)).await);
        }
    }

    /// Waits for an event on `keys` after the revision `stamp`. The watch starts at the current revision, because etcd
    /// serves watches from past revisions only every 100 ms. If that leaves a gap after `stamp`, the keys are read, and
    /// `unchanged` decides whether an event was missed.
    async fn next_event(
        &self,
        keys: RangeRequest,
        filters: Vec<i32>,
        stamp: u64,
        unchanged: impl FnOnce(&[KeyValue]) -> bool,
    ) {
        let (key, range_end) = (keys.key.clone(), keys.range_end.clone());
        let spec = WatchCreateRequest { key, range_end, filters, ..WatchCreateRequest::default() };
        let Some((mut watching, since)) = self.connection.watch_from_now(spec).await else {
            return self.connection.pause(WATCH_RETRY_DELAY).await;
        };
        self.connection.observe_revision(since);
        if since > stamp && !self.read(keys, since).await.is_ok_and(|answer| unchanged(&answer.kvs)) {
            return;
        }
        if let Some(WatchEvent::Changed(at)) = watching.next().await {
            self.connection.observe_revision(at);
        }
    }
}
