//! The two steps of a move that change stored records: marking the move as pending, and the cut-over. Any number of clients may
//! run either step concurrently, and a client may die in the middle of one.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use leasehold_core::{ErrorKind, Result};

use crate::connection::tier::Tier;
use crate::moving::holds::Hold;
use crate::moving::offsets::Sample;
use crate::moving::plan::Plan;
use crate::moving::snapshot::Snapshot;
use crate::moving::view::{MoveStage, View};
use crate::schema::entry::State;
use crate::schema::identity::Identity;
use crate::schema::record::Record;

/// How long a client in the phase `new` waits for the old engine's record, once the new engine has been cut over.
const OLD_ENGINE_TIMEOUT: Duration = Duration::from_secs(1);

/// What a cut-over has yet to store: an upper bound on the old engines' tokens (`ceiling`, which is stored as the entry's
/// `floor`), the token offset of each new engine, and the copies of the holds that only the old engines have.
pub(crate) struct Remainder<'a> {
    ceiling: u64,
    offsets: Vec<(&'a Snapshot<'a>, u64)>,
    holds: Vec<Hold<'a>>,
}

impl Plan {
    /// Reads the stage of the move between one old and one new engine. This writes nothing.
    pub(crate) async fn read_stage(&self, old: &Tier, new: &Tier) -> Result<MoveStage> {
        let view = View::read(self, slice::from_ref(old), slice::from_ref(new)).await?;
        Ok(view.stages(Sample::Estimate).await?[0].1)
    }

    /// Records in all new engines that the move has begun, so that a client which skips the cut-over is refused. If that has
    /// already been recorded, only `old` and `new` need to be reachable.
    pub(crate) async fn begin(&self, old: &Tier, new: &Tier) -> Result<()> {
        identify(slice::from_ref(old), slice::from_ref(new)).await?;
        match self.read_stage(old, new).await? {
            MoveStage::NotStarted => self.mark().await,
            MoveStage::Pending if !self.is_marked(&*new.record().await?) => {
                // The entry is from an earlier attempt at this move, or it has no identities. A failure to update it is
                // ignored, because the cut-over replaces it anyway.
                drop(self.mark().await);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Refuses the phase `both` if the new engine has been cut over but the old engine has no record of that, because clients
    /// could then take tokens from either engine.
    pub(crate) fn check_confirmed(&self, old: &Tier, new: &Tier) -> Result<()> {
        let is_done = new.known_record().is_some_and(|record| record.is_done(self));
        if is_done && self.known_stage(old, new)? == Some(MoveStage::Interrupted) {
            let why = "has been cut over, but this engine has lost its record of that, or is not the engine that the route left; \
                       stop the clients that use only this engine, and run `leasehold move --cut-over`";
            return Err(self.refusal(ErrorKind::Refused, old, why));
        }
        Ok(())
    }

    fn is_marked(&self, record: &Record) -> bool {
        record
            .entry(&self.scope)
            .is_some_and(|entry| entry.scope == self.scope && !entry.identities.is_empty())
    }

    async fn mark(&self) -> Result<()> {
        self.to.iter().try_for_each(|new| self.check_storage(new))?;
        identify(&self.from, &self.to).await?;
        loop {
            let (view, mut is_complete) = (View::read(self, &self.from, &self.to).await?, true);
            for (new, stage) in view.stages(Sample::Probe).await? {
                if stage == MoveStage::NotStarted
                    || stage == MoveStage::Pending && !self.is_marked(&new.record)
                {
                    is_complete &= new.write(self, State::Pending, 0, 0).await?;
                }
            }
            if is_complete {
                return Ok(());
            }
        }
    }

    /// Performs the cut-over unless `new` has already been cut over. If it has, this succeeds even if no other engine is
    /// reachable.
    pub(crate) async fn finish(self: &Arc<Self>, old: &Tier, new: &Tier) -> Result<()> {
        if !new.read_record().await?.is_done(self) {
            return self.cut_over().await;
        }
        let (clock, is_unconfirmed) = (&new.host().env.clock, || self.check_confirmed(old, new).is_err());
        if is_unconfirmed()
            && let Some(Ok(_)) = clock.in_time(clock.now() + OLD_ENGINE_TIMEOUT, old.read_record()).await
            && is_unconfirmed()
        {
            return self
                .cut_over()
                .await
                .or_else(|error| if error.kind() == ErrorKind::Denied { Ok(()) } else { Err(error) });
        }
        // The client that performed the cut-over may have died before it reached every shard. The other shards are checked in
        // the background, so that a shard that is down does not delay locks on this one.
        let is_unknown = |shard: &&Tier| shard.known_record().is_none_or(|record| !record.is_done(self));
        for shard in self.to.iter().filter(is_unknown) {
            let (plan, shard) = (Arc::clone(self), shard.clone());
            new.host().connector.spawn(Box::pin(async move {
                if shard.read_record().await.is_ok_and(|record| !record.is_done(&plan)) {
                    drop(plan.cut_over().await);
                }
            }));
        }
        Ok(())
    }

    /// Performs the cut-over: marks the old engines as retired, copies their job records, and stores in each new engine an offset
    /// that lifts its tokens above those of the old engines.
    pub(crate) async fn cut_over(&self) -> Result<()> {
        loop {
            self.mark().await?;
            let view = View::read(self, &self.from, &self.to).await?;
            let stages = view.stages(Sample::Probe).await?;
            if stages.iter().all(|(_, stage)| *stage == MoveStage::Done) {
                let without_jobs = view.to.iter().filter(|new| new.record.is_done_by_first_release(self));
                return self.copy_jobs(without_jobs.map(|new| new.tier).collect()).await;
            }
            if stages.iter().all(|(_, stage)| *stage != MoveStage::NotStarted) {
                let remainder = self.remainder(&view, &stages, Sample::Probe).await?;
                if self.store(&view, remainder).await? {
                    return Ok(());
                }
            }
        }
    }

    /// Computes what the cut-over has yet to store, and fails if any of it is impossible.
    pub(crate) async fn remainder<'a>(
        &self,
        view: &View<'_>,
        stages: &[(&'a Snapshot<'a>, MoveStage)],
        sample: Sample,
    ) -> Result<Remainder<'a>> {
        let (ceiling, mut offsets) = (self.ceiling(&view.from, sample).await?, Vec::new());
        for &(new, stage) in stages {
            if stage == MoveStage::NotStarted || stage != MoveStage::Done && !new.record.is_done(self) {
                offsets.push((new, self.offset(new.tier, ceiling, sample).await?));
            }
        }
        let targets: Vec<_> = offsets.iter().map(|(new, _)| new.tier).collect();
        self.check_jobs(&targets).await?;
        // With `Sample::Estimate`, this does not look for holds to copy, because an estimate may run before clients are in the
        // phase `both`, when every hold is still on the old engine alone.
        let holds = match sample {
            Sample::Probe => self.holds(&targets).await?,
            Sample::Estimate => Vec::new(),
        };
        Ok(Remainder { ceiling, offsets, holds })
    }

    /// Performs the writes of the cut-over. Returns false if another client has changed a record meanwhile, and the caller must
    /// start again.
    async fn store(&self, view: &View<'_>, remainder: Remainder<'_>) -> Result<bool> {
        try_join_all(remainder.holds.iter().map(|hold| hold.copy(self))).await?;
        // The old engines are retired before the new ones are marked as done. Otherwise a crash could leave a stale `done` entry
        // on an old engine, and a later move back to that engine would skip its cut-over.
        for old in &view.from {
            let stays = self.to.iter().any(|new| new.is_known_same(old.tier));
            if !stays && old.tier.can_store() && !old.write(self, State::Retired, 0, 0).await? {
                return Ok(false);
            }
        }
        self.copy_jobs(remainder.offsets.iter().map(|(new, _)| new.tier).collect()).await?;
        for (new, offset) in remainder.offsets {
            if !new.write(self, State::Done, offset, remainder.ceiling).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Stores an identity in every engine that has none. A new engine that is a clone of an old one gets a fresh identity.
async fn identify(from: &[Tier], to: &[Tier]) -> Result<()> {
    try_join_all(from.iter().chain(to).map(|tier| tier.identify(true))).await?;
    for old in from {
        for new in to {
            let shared = old.identity().filter(|identity| new.identity().as_ref() == Some(identity));
            if !old.is_same(new).await?
                && let Some(shared) = shared
            {
                new.update_record(|record| {
                    record.replace_identity(&shared, Identity::random(&new.host().env))
                })
                .await?;
            }
        }
    }
    Ok(())
}
