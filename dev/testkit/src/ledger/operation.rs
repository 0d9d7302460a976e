//! The operations of the engine contract.
//!
//! To add one, add a variant to [`Operation`], list it in [`Operation::MIX`], and complete the matches in this file.

use std::time::Duration;

use leasehold_core::engine::Batch;
use leasehold_core::ledger::{HandOver, Queue};
use leasehold_core::{Claim, Engine, Leave, Manner, Mint, Moment, Refresh, Result, Standing};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Join,
    Try,
    Refresh,
    Leave,
}

/// Which claims an operation is sent for. The workload chooses them, and the oracle orders them, by this.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Subject {
    /// A new claim, or sometimes a live one again.
    Arriving,
    /// A new claim, or sometimes a live one, which this may remove.
    Trying,
    /// A claim of an earlier step, which is usually live.
    Known,
    /// Usually the holder.
    Leaving,
}

/// The arguments for one claim of a request. Each operation reads those that it needs.
#[derive(Clone, Copy)]
pub(super) struct Item {
    /// The index of its lock.
    pub(super) lock: usize,
    /// The number of the claim among those of its lock.
    pub(super) number: u32,
    pub(super) weight: u32,
    pub(super) capacity: u32,
    pub(super) ttl: Duration,
    pub(super) at_least: Duration,
    pub(super) manner: Manner,
}

impl Operation {
    /// Random requests draw their operation from this list.
    pub(super) const MIX: &[Self] = &[
        Self::Join,
        Self::Join,
        Self::Join,
        Self::Try,
        Self::Refresh,
        Self::Refresh,
        Self::Leave,
        Self::Leave,
    ];

    pub(super) fn subject(self) -> Subject {
        match self {
            Self::Join => Subject::Arriving,
            Self::Try => Subject::Trying,
            Self::Refresh => Subject::Known,
            Self::Leave => Subject::Leaving,
        }
    }

    /// Sends one batch to an engine. A leave is answered with `Gone`.
    pub(super) async fn send(self, engine: &dyn Engine, batch: &[(Item, Claim)]) -> Batch<Result<Standing>> {
        let batch = batch.iter();
        let claims = || batch.clone().map(|(_, claim)| claim.clone()).collect::<Vec<_>>();
        match self {
            Self::Join => engine.join(&claims()).await,
            Self::Try => engine.try_claim(&claims()).await,
            Self::Refresh => {
                let asks =
                    batch.map(|(_, claim)| Refresh { claim: claim.key(), ttl: claim.ttl, raise: None });
                engine.refresh(&asks.collect::<Vec<_>>()).await
            }
            Self::Leave => {
                let asks = batch.map(|(item, claim)| Leave { claim: claim.key(), manner: item.manner });
                let answers = engine.leave(&asks.collect::<Vec<_>>()).await;
                answers.into_iter().map(|left| left.map(|_| Standing::Gone)).collect()
            }
        }
    }

    /// Applies one item to the ledger's queue, and returns the answer that the engine must give.
    pub(super) fn apply(
        self,
        (item, claim): &(Item, Claim),
        now: Moment,
        queue: &mut Queue,
        mint: &mut Mint,
        granted: &mut Vec<HandOver>,
    ) -> Standing {
        match self {
            Self::Join => queue.join(now, claim, mint, granted),
            Self::Try => queue.try_claim(now, claim, mint, granted),
            Self::Refresh => queue.refresh(now, claim.id, (claim.ttl, None), mint, granted),
            Self::Leave => {
                queue.leave(now, claim.id, item.manner, mint, granted);
                Standing::Gone
            }
        }
    }

    /// One item, as a failure prints it.
    pub(super) fn describe(self, item: &Item) -> String {
        let Item { lock, number, weight, capacity, ttl, at_least, manner } = item;
        let arguments = match self {
            Self::Join | Self::Try => format!("{weight} of {capacity}, ttl {ttl:?}, at least {at_least:?}"),
            Self::Refresh => format!("ttl {ttl:?}"),
            Self::Leave => format!("{manner:?}"),
        };
        format!("{self:?} claim {number} of lock {lock} ({arguments})")
    }
}
