//! Derives the stage of a move from the move records of its engines.

use leasehold_core::Result;

use crate::connection::tier::Tier;
use crate::moving::history;
use crate::moving::offsets::Sample;
use crate::moving::plan::Plan;
use crate::moving::snapshot::Snapshot;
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
    pub(super) from: Vec<Snapshot<'a>>,
    pub(super) to: Vec<Snapshot<'a>>,
}

impl<'a> View<'a> {
    /// Reads the records of these engines. A move writes `pending` to the new engines, then `retired` to the old ones, and then
    /// `done` to the new ones. The reads are ordered, and repeated after a `done`, so that the view never shows one of those
    /// writes without the one before it.
    pub(crate) async fn read(plan: &'a Plan, from: &'a [Tier], to: &'a [Tier]) -> Result<Self> {
        let mut view =
            Self { plan, from: Snapshot::read_all(from).await?, to: Snapshot::read_all(to).await? };
        if view.to.iter().any(|new| new.record.target_state(plan) == Some(State::Done)) {
            view.from = Snapshot::read_all(from).await?;
            view.to = Snapshot::read_all(to).await?;
        }
        Ok(view)
    }

    /// The stage of each new engine. A stage is determined for a pair of one old and one new engine, so with several old engines,
    /// the earliest of those stages counts.
    pub(crate) async fn stages(&self, sample: Sample) -> Result<Vec<(&Snapshot<'a>, MoveStage)>> {
        let mut stages = Vec::new();
        for new in &self.to {
            let mut earliest = MoveStage::Done;
            for old in &self.from {
                let mut stage = self.plan.stage(old, new)?;
                // If the stored offset is too low for this old engine, the `done` entry belongs to another move, and came to the
                // new engine with a clone or a backup. This move has then not started.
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
    /// The stage of the move between one old and one new engine. Fails if the old engine's record contradicts the plan: the
    /// route neither lives on the old engine, nor has moved from there to the new one.
    pub(super) fn stage(&self, old: &Snapshot<'_>, new: &Snapshot<'_>) -> Result<MoveStage> {
        if self.is_rename() {
            return Ok(MoveStage::Done);
        }
        let left = old.record.conflicting_entry(&self.scope, &self.from, old.tier);
        let is_own = new.record.entry(&self.scope).is_some_and(|entry| entry.scope.is_route_of(&self.scope));
        Ok(match (new.record.target_state(self), left) {
            (Some(State::Done), Some(_)) => MoveStage::Done,
            (Some(State::Pending), Some(entry))
                if entry.status() != Some(State::Pending) && entry.leads_to(self, new.tier) =>
            {
                MoveStage::Interrupted
            }
            (_, Some(entry)) => return Err(history::refusal(&self.scope, entry, old.tier)),
            (Some(State::Pending), None) if is_own => MoveStage::Pending,
            (Some(State::Done), None) if is_own => {
                // The new engine is done, but the old one is not marked as retired. That is expected if the old engine is also a
                // new shard, or if it cannot store a record.
                let stays = old.record.target_state(self) == Some(State::Pending);
                if stays || !old.tier.can_store() { MoveStage::Done } else { MoveStage::Interrupted }
            }
            _ => MoveStage::NotStarted,
        })
    }

    /// Like [`stage`](Self::stage), but from the cached records. `None` if either record has not been read yet.
    pub(crate) fn known_stage(&self, old: &Tier, new: &Tier) -> Result<Option<MoveStage>> {
        Snapshot::known(old).zip(Snapshot::known(new)).map(|(old, new)| self.stage(&old, &new)).transpose()
    }
}
