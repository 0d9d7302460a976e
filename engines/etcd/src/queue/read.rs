//! Reads queues for waiters.
//!
//! A new key always sorts behind all existing ones, so the set of contenders ahead of a claim can only shrink. A stale
//! snapshot that contains the claim's key may therefore delay its grant, but never grants it early. This is why waiters
//! may use serializable reads, which a member answers from its local data.

use leasehold_core::kit::ordered::store::{Key, Queue};
use leasehold_core::{ClaimId, ClaimRef, Name, Result};

use super::state::Inner;
use crate::schema::keys::split_id;
use crate::wire::messages::{KeyValue, RangeRequest, RangeResponse, Response, revision};
use crate::wire::{self, view};

impl Inner {
    /// Reads the queue, up to the create revision `last` if given. The result is at least as recent as every revision
    /// that this client has observed.
    pub(crate) async fn read_queue(&self, name: &Name, last: Option<i64>) -> Result<Queue> {
        let all = wire::queue(self.connection.keys.queue(name));
        let request = RangeRequest { max_create_revision: last.unwrap_or(0), ..all };
        let answer = self.read(request, self.connection.latest_revision()).await?;
        self.queue(name, &answer.kvs, self.connection.observe_revision(revision(answer.header)))
    }

    /// Decodes keys that start at the head of a queue, and records the predecessors of local claims.
    pub(crate) fn queue(&self, name: &Name, kvs: &[KeyValue], stamp: u64) -> Result<Queue> {
        let contenders = view::contenders(name, &self.connection.keys.lock(name), kvs)?;
        self.claims.observe(0, kvs);
        Ok(Queue { contenders, stamp })
    }

    /// Reads the queue up to `claim`. Skips the scan if the predecessor's release proves that `claim` is the head.
    pub(crate) async fn queue_up_to(&self, claim: &ClaimRef) -> Result<Queue> {
        let head = match self.claims.take_handoff(claim.id) {
            None => self.head_by_marker(claim.id).await?,
            head => head,
        };
        match head {
            Some((kv, stamp)) => self.queue(&claim.name, &[kv], stamp),
            None => self.read_queue(&claim.name, self.claims.created(claim.id)).await,
        }
    }

    /// Returns the claim's key and the revision of the read, if the [marker key](crate::schema::keys::Keys::marker) of its
    /// predecessor's session proves that the claim is at the head of the queue.
    ///
    /// The marker shows that the claim's direct predecessor was deleted while it was the head. No key was between the
    /// two, and none can be inserted there, so none is ahead now. The same read confirms that the claim's key exists.
    async fn head_by_marker(&self, claim: ClaimId) -> Result<Option<(KeyValue, u64)>> {
        let (Some((key, ahead)), Some(created)) =
            (self.claims.predecessor(claim), self.claims.created(claim))
        else {
            return Ok(None);
        };
        let (found, stamp) = self.read_keys(&[&self.connection.keys.marker(ahead.lease), &*key]).await?;
        let Ok([marker, own]) = <[KeyValue; 2]>::try_from(found) else { return Ok(None) };
        let released = marker.value == wire::marker_value(&ahead.key, ahead.create_revision);
        Ok((released && own.create_revision == created).then_some((own, stamp)))
    }

    pub(crate) async fn contains(&self, name: &Name, contenders: &[Key]) -> Result<bool> {
        let keys: Vec<&str> = contenders.iter().map(|contender| split_id(contender).0).collect();
        let found =
            view::contenders(name, &self.connection.keys.lock(name), &self.read_keys(&keys).await?.0)?;
        Ok(found.iter().map(|found| &found.key).eq(contenders))
    }

    /// Reads `keys` at one revision, and returns those that exist, in order, with that revision. Returns no keys if the
    /// member lags behind this client, which makes callers fall back to reading the queue.
    async fn read_keys(&self, keys: &[&str]) -> Result<(Vec<KeyValue>, u64)> {
        let at_least = self.connection.latest_revision();
        let answer = self.connection.call("look", wire::several(keys)).await?;
        let at = revision(answer.header);
        self.connection.observe_revision(at);
        let found = answer.responses.into_iter().flat_map(|read| match read.response {
            Some(Response::Range(range)) if at >= at_least => range.kvs,
            _ => Vec::new(),
        });
        Ok((found.collect(), at))
    }

    /// Reads at the revision `at_least` or later: from the member's local data if that is recent enough, and otherwise
    /// linearizably. An older snapshot could lack the caller's own key, or a deletion that a watch has reported.
    ///
    /// A gRPC proxy caches serializable reads indefinitely, so every revision that the client observes must raise
    /// `at_least`.
    pub(crate) async fn read(&self, request: RangeRequest, at_least: u64) -> Result<RangeResponse> {
        let own =
            self.connection.call("look", RangeRequest { serializable: true, ..request.clone() }).await?;
        if revision(own.header) >= at_least {
            return Ok(own);
        }
        self.connection.call("look", request).await
    }
}
