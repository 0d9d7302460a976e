//! Computes the offset that lifts a new engine's tokens above those of the old engines.

use leasehold_core::engine::TokensRise;
use leasehold_core::{Engine, EngineInfo, ErrorKind, Guarantee, Result, TOKEN_END};

use crate::connection::tier::Tier;
use crate::moving::plan::Plan;
use crate::moving::snapshot::Seen;

/// How far one engine's tokens for different names, and those issued during a cut-over, may be from a probe's. As microseconds, this
/// is 203 days. A move adds at most twice as much to the tokens, so their range allows about 200 moves.
const SPREAD: u64 = 1 << 44;

/// How an engine's current token is found.
#[derive(Clone, Copy)]
pub(crate) enum Sample {
    /// By a lock.
    Probe,
    /// From the kind of engine, which changes nothing there.
    Estimate,
}

impl Sample {
    async fn token(self, tier: &Tier) -> Result<u64> {
        match self {
            Self::Probe => Ok(tier.probe().await?.token().get()),
            Self::Estimate => Ok(estimate(tier)),
        }
    }
}

/// Removes the guarantees that tokens lose when they have an offset.
pub(crate) fn weaken(info: &mut EngineInfo) {
    info.orders_foreign = false;
    if info.tokens_rise != TokensRise::Consensus {
        // A clock does not restore a lost offset.
        info.tokens_rise = TokensRise::WithData;
    }
}

impl Plan {
    /// A bound on the tokens that the old engines issue for any name until the cut-over is complete.
    pub(super) async fn ceiling(&self, from: &[Seen<'_>], sample: Sample) -> Result<u64> {
        let mut ceiling = 0;
        for old in from {
            ceiling = ceiling.max(self.ceiling_of(old.tier, sample.token(old.tier).await?));
        }
        Ok(ceiling)
    }

    fn ceiling_of(&self, old: &Tier, token: u64) -> u64 {
        let offset = old.known_record().map_or(0, |record| record.highest_offset_before(self, old));
        token.max(estimate(old)).saturating_add(SPREAD).saturating_add(offset)
    }

    /// The offset that lifts this engine's future tokens for any name above `ceiling`.
    pub(super) async fn offset(&self, new: &Tier, ceiling: u64, sample: Sample) -> Result<u64> {
        self.check_storage(new)?;
        self.offset_at(new, ceiling, sample.token(new).await?, &self.require)
    }

    fn offset_at(&self, new: &Tier, ceiling: u64, token: u64, require: &[Guarantee]) -> Result<u64> {
        // A counter for each name may have started at any time in the past.
        let lowest = if new.info().tokens_rise == TokensRise::WithData && !new.has_one_counter() {
            0
        } else {
            token.saturating_sub(SPREAD)
        };
        let offset = ceiling.saturating_sub(lowest);
        if token.saturating_add(offset) >= TOKEN_END - SPREAD {
            let why = "cannot move, because its tokens would come too close to 2^53; use new lock names on the new engine";
            return Err(self.refusal(ErrorKind::Refused, new, why));
        }
        let mut info = new.info().clone();
        if offset > 0 {
            weaken(&mut info);
        }
        if let Some(lack) = require.iter().find_map(|&guarantee| info.lacks(guarantee)) {
            let why = format!(
                "would not meet its requirements once its tokens have a stored offset, because {lack}; remove that requirement, or the `move`"
            );
            return Err(self.refusal(ErrorKind::Unsupported, new, &why));
        }
        Ok(offset)
    }

    /// Fails if the cut-over between these engines is bound to be refused. It does no I/O.
    pub(crate) fn foresee(&self, old: &Tier, new: &Tier, require: &[Guarantee]) -> Result<()> {
        if self.is_rename() || new.known_record().is_none_or(|record| record.is_done(self)) {
            return Ok(());
        }
        self.offset_at(new, self.ceiling_of(old, estimate(old)), estimate(new), require).map(drop)
    }

    pub(crate) fn check_storage(&self, new: &Tier) -> Result<()> {
        if new.can_store() {
            return Ok(());
        }
        let why = format!(
            "cannot move to `{}`, which cannot store a token offset; choose another engine",
            new.name()
        );
        Err(self.refusal(ErrorKind::Unsupported, new, &why))
    }

    /// Whether the old engine's tokens are above the bound of the new engine's last cut-over.
    pub(super) async fn is_above_floor(
        &self,
        old: &Seen<'_>,
        new: &Seen<'_>,
        sample: Sample,
    ) -> Result<bool> {
        let token = sample.token(old.tier).await?;
        let floor = new.record.entry(&self.scope).map_or(0, |entry| entry.floor);
        Ok(token.saturating_add(old.record.highest_offset_before(self, old.tier)) > floor)
    }
}

/// Engines without a single counter may have several that start at the clock.
fn estimate(tier: &Tier) -> u64 {
    if tier.has_one_counter() { 1 } else { tier.host().env.clock.wall_micros() }
}
