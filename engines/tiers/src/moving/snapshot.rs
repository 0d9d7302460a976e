//! An engine's move record as it was read at one time, and writes that depend on it.

use std::sync::Arc;

use futures_util::future::try_join_all;
use leasehold_core::Result;

use crate::connection::tier::Tier;
use crate::moving::plan::Plan;
use crate::schema::entry::{Entry, State};
use crate::schema::record::Record;

/// An engine, and its move record as it was read at one time.
#[derive(Clone)]
pub(crate) struct Snapshot<'a> {
    pub(super) tier: &'a Tier,
    pub(super) record: Arc<Record>,
}

impl<'a> Snapshot<'a> {
    pub(super) fn known(tier: &'a Tier) -> Option<Self> {
        Some(Self { tier, record: tier.known_record()? })
    }

    pub(super) async fn read_all(tiers: &'a [Tier]) -> Result<Vec<Self>> {
        try_join_all(tiers.iter().map(async |tier| Ok(Self { tier, record: tier.read_record().await? })))
            .await
    }

    /// Stores the move's entry with this state, unless another client has changed the route's entry since this snapshot was
    /// read. That condition keeps a stalled client from undoing a later step. Returns whether the stored entry has this state
    /// afterwards.
    pub(super) async fn write(&self, plan: &Plan, state: State, offset: u64, floor: u64) -> Result<bool> {
        let seen = self.record.entry(&plan.scope);
        let change = |record: &mut Record| {
            if record.entry(&plan.scope) == seen {
                record.put(Entry { offset, floor, ..Entry::new(plan, state) });
            }
        };
        self.tier.update_record(change).await?;
        Ok(self.tier.record().await?.entry(&plan.scope).is_some_and(|entry| entry.state == state))
    }
}
