//! Decides from the records of a move's engines how far it has got.

use leasehold_core::Result;

use crate::connection::tier::Tier;
use crate::moving::history;
use crate::moving::offsets::Sample;
use crate::moving::plan::Plan;
use crate::moving::snapshot::Seen;
use crate::schema::entry::State;

/// The progress of a move.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum MoveStage {
    /// No client has used the new engines for this move.
    NotStarted,
    /// The new engines know of the move, and tokens still come from the old ones.
    Pending,
    /// The cut-over has reached only some of the engines, or an old engine has lost its record of it.
    Interrupted,
    /// The cut-over is complete.
    Done,
}

/// The records of some or all engines of a move.
pub(crate) struct View<'a> {
    plan: &'a Plan,
    pub(super) from: Vec<Seen<'a>>,
    pub(super) to: Vec<Seen<'a>>,
}

impl<'a> View<'a> {
    /// A move is marked in the new engines, retired in the old ones and then done in the new ones. This order of reads never shows
    /// one of those steps without the one before it.
    pub(crate) async fn read(plan: &'a Plan, from: &'a [Tier], to: &'a [Tier]) -> Result<Self> {
        let mut view = Self { plan, from: Seen::read_all(from).await?, to: Seen::read_all(to).await? };
        if view.to.iter().any(|new| new.record.arrival(plan) == Some(State::Done)) {
            view.from = Seen::read_all(from).await?;
            view.to = Seen::read_all(to).await?;
        }
        Ok(view)
    }

    /// The stage of each new engine, which is the earliest that it has with any old one.
    pub(crate) async fn stages(&self, sample: Sample) -> Result<Vec<(&Seen<'a>, MoveStage)>> {
        let mut stages = Vec::new();
        for new in &self.to {
            let mut earliest = MoveStage::Done;
            for old in &self.from {
                let mut stage = self.plan.stage(old, new)?;
                // An offset that is too low for this old engine is from another move, and came with a clone or a backup.
                if stage == MoveStage::Interrupted
                    && new.record.is_done(self.plan)
                    && self.plan.is_above_floor(old, new, sample).await?
                {
                    stage = MoveStage::NotStarted;
                }
                earliest = earliest.min(stage);
            }
            stages.push((new, earliest));
        }
        Ok(stages)
    }
}

impl Plan {
    /// The stage between one old and one new engine. Fails if the route does not live on the old engine, and has not left it for the
    /// new one.
    pub(super) fn stage(&self, old: &Seen<'_>, new: &Seen<'_>) -> Result<MoveStage> {
        if self.is_rename() {
            return Ok(MoveStage::Done);
        }
        let left = old.record.objector(&self.scope, &self.from, old.tier);
        let is_own = new.record.entry(&self.scope).is_some_and(|entry| entry.scope.is_route_of(&self.scope));
        Ok(match (new.record.arrival(self), left) {
            (Some(State::Done), Some(_)) => MoveStage::Done,
            (Some(State::Pending), Some(entry))
                if entry.status() != Some(State::Pending) && entry.leads_to(self, new.tier) =>
            {
                MoveStage::Interrupted
            }
            (_, Some(entry)) => return Err(history::refusal(&self.scope, entry, old.tier)),
            (Some(State::Pending), None) if is_own => MoveStage::Pending,
            (Some(State::Done), None) if is_own => {
                // A shard that stays is never retired.
                let stays = old.record.arrival(self) == Some(State::Pending);
                if stays || !old.tier.can_store() { MoveStage::Done } else { MoveStage::Interrupted }
            }
            _ => MoveStage::NotStarted,
        })
    }

    /// Like [`stage`](Self::stage), from the records as they were last read; `None` if one has not been read.
    pub(crate) fn known_stage(&self, old: &Tier, new: &Tier) -> Result<Option<MoveStage>> {
        Seen::known(old).zip(Seen::known(new)).map(|(old, new)| self.stage(&old, &new)).transpose()
    }
}
