//! Ends the bound claims that no client has confirmed.
//!
//! An engine with sessions keeps a hold for its session's TTL, so it cannot grant a short first lease. But only this replica answers
//! for a bound claim, so it knows the latest deadline that a client can have. It never ends a portable claim in this way: another
//! replica may have answered for that.

use std::sync::Arc;

use leasehold::{ClaimId, ClaimRef, Leave, Manner, Moment};

use super::{Claims, Ending, Lapse, Record};
use crate::sync::lock;

impl Claims {
    /// Makes a bound claim provisional before its `join` is sent, so that a grant that no client learns of does not last.
    pub(crate) fn await_answer(&self, principal: &Arc<str>, claim: ClaimRef, until: Moment) {
        let mut table = lock(&self.table);
        let record = table.record(principal, claim.id);
        record.single_use = true;
        record.lapse = Some(Lapse { name: claim.name, at: until });
    }

    /// With `first_until`, the claim stays provisional until then, unless it was confirmed before. Without it, the claim is confirmed.
    pub(crate) fn promise(&self, claim: &ClaimRef, first_until: Option<Moment>) -> bool {
        let mut table = lock(&self.table);
        let is_spent = table.spent.contains_key(&claim.id);
        let Some(record) = table.records.get_mut(&claim.id).filter(|_| !is_spent) else { return !is_spent };
        let earlier = record.lapse.take().map(|lapse| lapse.at);
        let at = match (first_until, record.answered) {
            (Some(until), false) => Some(until),
            (Some(until), true) => earlier.map(|earlier| earlier.max(until)),
            (None, _) => None,
        };
        (record.lapse, record.answered) = (at.map(|at| Lapse { name: claim.name.clone(), at }), true);
        true
    }

    /// The provisional claims whose time is up. No promise is made for them afterwards.
    pub(crate) fn take_lapsed(&self, now: Moment) -> Vec<Leave> {
        let table = &mut *lock(&self.table);
        let lapsed = |(id, record): (&ClaimId, &mut Record)| {
            let Lapse { name, .. } = record.lapse.take_if(|lapse| lapse.at < now)?;
            // A client that got the answer may have begun its work, so its minimum hold applies.
            let manner = if record.answered { Manner::Release } else { Manner::Evict };
            Some(Leave { claim: ClaimRef { name, id: *id }, manner })
        };
        let leaves: Vec<_> = table.records.iter_mut().filter_map(lapsed).collect();
        table.spent.extend(leaves.iter().map(|leave| (leave.claim.id, (now, Ending::Removed))));
        leaves
    }
}
