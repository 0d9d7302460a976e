//! Waits for the contenders that block a waiter.

use hashbrown::HashSet;
use leasehold_core::kit::ordered::store::Key;
use leasehold_core::{ClaimId, Name};

use crate::keys::key_of;
use crate::messages::{KeyValue, RangeRequest, WatchCreateRequest};
use crate::store::{Inner, PAUSE};
use crate::watch::WatchEvent;
use crate::wire;

/// The watch filter that leaves only deletions.
const NO_PUT: i32 = 0;

impl Inner {
    /// Returns when a contender may have left since the revision `stamp`. One of this client's needs no watch.
    pub(crate) async fn gone(&self, contender: &Key, stamp: u64) {
        match self.who(contender).and_then(|(key, _, claim)| self.claims.wait(key, claim)) {
            Some(waiting) => waiting.end().await,
            // Only deletions count, because a granted permit rewrites its key.
            None => {
                let remains =
                    |kvs: &[KeyValue]| kvs.iter().any(|kv| kv.create_revision.unsigned_abs() <= stamp);
                self.next_event(wire::one(key_of(contender).0), vec![NO_PUT], stamp, remains).await;
            }
        }
    }

    /// The same for any of several contenders ahead of `own`, with one watch for all deletions in the queue.
    pub(crate) async fn any_gone(&self, name: &Name, contenders: &[Key], own: &Key, stamp: u64) {
        let made = self.who(own).and_then(|(_, _, claim)| self.claims.created(claim));
        let ahead = RangeRequest {
            max_create_revision: made.unwrap_or(0),
            ..wire::line(self.connection.keys.line(name))
        };
        let all_remain = |kvs: &[KeyValue]| {
            let old = kvs.iter().filter(|kv| kv.create_revision.unsigned_abs() <= stamp);
            let old: HashSet<&[u8]> = old.map(|kv| &kv.key[..]).collect();
            contenders.iter().all(|contender| old.contains(key_of(contender).0.as_bytes()))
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
        if let Some((made, _)) = self.claims.standing(key, claim) {
            drop(self.connection.ask("lock", wire::touch(key, made)).await);
        }
    }

    /// Waits for an event on `keys`. The watch starts now, because etcd serves one that starts in the past only ten times a second.
    /// If `stamp` is older, the keys are read, and `unchanged` decides whether an event was missed.
    async fn next_event(
        &self,
        keys: RangeRequest,
        filters: Vec<i32>,
        stamp: u64,
        unchanged: impl FnOnce(&[KeyValue]) -> bool,
    ) {
        let (key, range_end) = (keys.key.clone(), keys.range_end.clone());
        let what = WatchCreateRequest { key, range_end, filters, ..WatchCreateRequest::default() };
        let Some((mut watching, since)) = self.connection.watch_from_now(what).await else {
            return self.connection.pause(PAUSE).await;
        };
        self.connection.see(since);
        if since > stamp && !self.read(keys, since).await.is_ok_and(|answer| unchanged(&answer.kvs)) {
            return;
        }
        if let Some(WatchEvent::Happened(at)) = watching.next().await {
            self.connection.see(at);
        }
    }
}
