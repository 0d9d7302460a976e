//! Detects repeated requests. A caller repeats a request by sending the same *key*, its secret for one claim. This module finds
//! the claim that the earlier request has made, at this replica or at another.

use std::sync::Arc;

use leasehold::QueueView;
use leasehold::remote::wire::{Code, Problem};
use leasehold_core::kit::forward::is_same_lock;
use leasehold_core::{Claim, Standing};

use super::key::OwnClaim;
use crate::service::Service;
use crate::state::claim_id::is_at_other_home;
use crate::state::claims::Shape;

impl Service {
    /// Whether an earlier request with the same key may have sent this claim to the engine. If so, and this request names no owner,
    /// `claim` gets the owner of the earlier request. Nothing else changes.
    ///
    /// # Errors
    /// If the claim has ended, has another owner, mode or weight, or is bound to another replica.
    pub(crate) async fn is_repeated(
        self: &Arc<Self>,
        own: &OwnClaim<'_>,
        claim: &mut Claim,
        names_owner: bool,
    ) -> Result<bool, Problem> {
        let check = |first: Shape, claim: &mut Claim| {
            if !names_owner {
                claim.meta.owner = Arc::clone(&first.owner);
            }
            first.check_repeat(&Shape::of(claim))
        };
        if self.claims.has_ended(claim.id) {
            return Err(gone());
        }
        if let Some(first) = self.claims.shape(claim.id) {
            check(first, claim)?;
            let was_sent = self.claims.was_sent(claim.id);
            if was_sent || self.waiters.has(claim.id) {
                return Ok(was_sent);
            }
        }
        if !own.home.is_empty() {
            return self.check_home(own).await.map(|()| false);
        }
        // Probes first and reads the queue only if the claim exists, because the cost of a read grows with the queue's length.
        if matches!(self.probe(&own.claim).await?, Standing::Gone) {
            return Ok(false);
        }
        let Some(queue) = self.queue_of(own).await? else { return Ok(false) };
        let Some(found) = queue.claims.iter().find(|found| found.id == claim.id) else { return Ok(false) };
        // The replica that got the first request may have queued a mutex as a writer, or a writer as a mutex.
        let is_converted = found.weight == queue.capacity && is_same_lock(claim, queue.capacity);
        let (capacity, weight) =
            if is_converted { (claim.capacity, claim.weight) } else { (queue.capacity, found.weight) };
        check(Shape { capacity, weight, owner: Arc::clone(&found.meta.owner) }, claim).map(|()| true)
    }

    /// Fails if the caller's secret key already has a claim that only another replica can serve. That is checked here only if the
    /// request has no `home` field, which would name the claim's replica.
    pub(crate) async fn check_home(self: &Arc<Self>, own: &OwnClaim<'_>) -> Result<(), Problem> {
        if own.home.is_empty() || own.is_home_given || self.claims.was_sent(own.claim.id) {
            return Ok(());
        }
        let claims = self.queue_of(own).await?.map(|queue| queue.claims).unwrap_or_default();
        if !claims.iter().any(|claim| is_at_other_home(own.claim.id, claim.id)) {
            return Ok(());
        }
        let detail = "this key has a claim that is bound to another replica; try the other replicas, \
                      and send the `home` of an answer with every later request";
        Err(Problem::new(Code::WrongReplica, detail))
    }

    /// The length of the lock's queue if this claim would have to wait in it, and otherwise `None`.
    pub(crate) async fn claims_ahead(
        self: &Arc<Self>,
        own: &OwnClaim<'_>,
        claim: &Claim,
    ) -> Result<Option<usize>, Problem> {
        let is_busy = |queue: &QueueView| {
            let taken: u64 = queue.claims.iter().map(|claim| u64::from(claim.weight)).sum();
            let is_full = taken + u64::from(claim.weight) > u64::from(claim.capacity);
            (queue.capacity == claim.capacity && is_full) || is_same_lock(claim, queue.capacity)
        };
        Ok(self.queue_of(own).await?.filter(is_busy).map(|queue| queue.claims.len()))
    }

    /// Reads the lock's queue. Under the limit on concurrent reads, this read has weight 1 instead of `FULL_READ`, because every
    /// acquisition may need it on an engine whose claims are bound to one replica.
    pub(super) async fn queue_of(self: &Arc<Self>, own: &OwnClaim<'_>) -> Result<Option<QueueView>, Problem> {
        let read = self.read_lock(&own.principal, &own.claim.name, 1).await;
        let (page, _turn) = read.map_err(|problem| problem.with_outcome(leasehold::Outcome::NotApplied))?;
        Ok(page.queue(&own.claim.name))
    }
}

/// The error for a key whose claim has ended.
pub(crate) fn gone() -> Problem {
    Problem::new(
        Code::Gone,
        "the claim with this key has expired, or was released or removed; start again with a new key",
    )
}
