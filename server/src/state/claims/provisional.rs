//! Tracks *provisional* claims: claims that are *bound* to this replica, so that no other replica can serve them, and that no
//! client has confirmed yet. This replica removes such a claim when its time is up, so that a client that has disappeared does
//! not block the lock for a whole TTL.
//!
//! The engine cannot do this itself. An engine with sessions keeps a hold for its session's TTL, so it cannot grant a short first
//! lease. The removal is safe because only this replica replies to requests for a bound claim, so it knows the latest deadline
//! that any client can have. A *portable* claim, which any replica can serve, is never removed in this way, because another
//! replica may have promised it a later deadline.

use std::sync::Arc;

use leasehold::{ClaimId, ClaimRef, Manner, Moment};
use leasehold_core::Leave;
use leasehold_core::sync::Unpoisoned;

use super::{Claims, Ending, Lapse, Record};

impl Claims {
    /// Makes a bound claim provisional until `until`. Call it before sending the claim's `join`, so that the claim is removed if
    /// the engine grants it but no client learns of the grant.
    pub(crate) fn mark_provisional(&self, principal: &Arc<str>, claim: ClaimRef, until: Moment) {
        let mut table = self.table.lock().unpoisoned();
        let record = table.record(principal, claim.id);
        record.single_use = true;
        record.lapse = Some(Lapse { name: claim.name, at: until });
    }

    /// Records that a client is about to be given a deadline for the claim. Returns `false` if the claim has a tombstone because
    /// it has recently ended. The caller must then give no deadline.
    ///
    /// If the client asked for a short first lease, `first_until` is the end of that lease. The claim then stays provisional
    /// until that time, unless an earlier call has confirmed it. If `first_until` is `None`, this call confirms the claim, so
    /// that it is no longer provisional.
    pub(crate) fn promise(&self, claim: &ClaimRef, first_until: Option<Moment>) -> bool {
        let mut table = self.table.lock().unpoisoned();
        let has_ended = table.tombstones.contains_key(&claim.id);
        let Some(record) = table.records.get_mut(&claim.id).filter(|_| !has_ended) else { return !has_ended };
        let earlier = record.lapse.take().map(|lapse| lapse.at);
        let at = match (first_until, record.answered) {
            (Some(until), false) => Some(until),
            (Some(until), true) => earlier.map(|earlier| earlier.max(until)),
            (None, _) => None,
        };
        (record.lapse, record.answered) = (at.map(|at| Lapse { name: claim.name.clone(), at }), true);
        true
    }

    /// Returns a `leave` for each provisional claim whose time is up. Each of them gets a tombstone, so that [`Self::promise`]
    /// fails for it from now on.
    pub(crate) fn take_lapsed(&self, now: Moment) -> Vec<Leave> {
        let table = &mut *self.table.lock().unpoisoned();
        let lapsed = |(id, record): (&ClaimId, &mut Record)| {
            let Lapse { name, .. } = record.lapse.take_if(|lapse| lapse.at < now)?;
            // If a client was given a deadline, it may have begun its work, so the claim keeps its minimum hold.
            let manner = if record.answered { Manner::Release } else { Manner::Evict };
            Some(Leave { claim: ClaimRef { name, id: *id }, manner })
        };
        let leaves: Vec<_> = table.records.iter_mut().filter_map(lapsed).collect();
        table.tombstones.extend(leaves.iter().map(|leave| (leave.claim.id, (now, Ending::Removed))));
        leaves
    }
}
