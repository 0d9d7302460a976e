//! Computes the offset that lifts a new engine's tokens above those of the old engines.

use leasehold_core::engine::TokensRise;
use leasehold_core::{Engine, EngineInfo, ErrorKind, Guarantee, Result, TOKEN_END};

use crate::connection::tier::Tier;
use crate::moving::plan::Plan;
use crate::moving::snapshot::Snapshot;

/// The offset is computed from one sampled token of each engine, and this is the safety margin around such a sample. It covers
/// the differences between the tokens of different lock names on one engine, and the tokens that are issued during the cut-over.
/// For tokens that count microseconds, it is 203 days. A move adds at most twice this margin to the tokens, so their range allows
/// about 200 moves.
const MARGIN: u64 = 1 << 44;

/// How an engine's current token is found.
#[derive(Clone, Copy)]
pub(crate) enum Sample {
    /// Takes a lock with a new name, and uses its token.
    Probe,
    /// Estimates the token from the kind of engine, without writing to it.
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

/// Removes from `info` the guarantees about tokens that no longer hold once a stored offset is added to the tokens.
pub(crate) fn weaken(info: &mut EngineInfo) {
    info.orders_foreign = false;
    if info.tokens_rise != TokensRise::Consensus {
        // Tokens that start from a clock normally survive data loss, but the stored offset would be lost with the data.
        info.tokens_rise = TokensRise::WithData;
    }
}

impl Plan {
    /// An upper bound on the tokens that the old engines issue for any name until the cut-over is complete.
    pub(super) async fn ceiling(&self, from: &[Snapshot<'_>], sample: Sample) -> Result<u64> {
        let mut ceiling = 0;
        for old in from {
            ceiling = ceiling.max(self.ceiling_of(old.tier, sample.token(old.tier).await?));
        }
        Ok(ceiling)
    }

    fn ceiling_of(&self, old: &Tier, token: u64) -> u64 {
        let offset = old.known_record().map_or(0, |record| record.highest_offset_before(self, old));
        token.max(estimate(old)).saturating_add(MARGIN).saturating_add(offset)
    }

    /// The offset that lifts this engine's future tokens for any name above `ceiling`.
    pub(super) async fn offset(&self, new: &Tier, ceiling: u64, sample: Sample) -> Result<u64> {
        self.check_storage(new)?;
        self.offset_at(new, ceiling, sample.token(new).await?, &self.require)
    }

    fn offset_at(&self, new: &Tier, ceiling: u64, token: u64, require: &[Guarantee]) -> Result<u64> {
        // If the engine has a counter for each name, those counters may have started at any time in the past, so the sample says
        // nothing about the lowest of them.
        let lowest = if new.info().tokens_rise == TokensRise::WithData && !new.has_one_counter() {
            0
        } else {
            token.saturating_sub(MARGIN)
        };
        let offset = ceiling.saturating_sub(lowest);
        if token.saturating_add(offset) >= TOKEN_END - MARGIN {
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

    /// Fails if the cut-over between these engines is certain to be refused, judging by estimated tokens. It does no I/O.
    pub(crate) fn precheck(&self, old: &Tier, new: &Tier, require: &[Guarantee]) -> Result<()> {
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

    /// Whether the old engine's tokens are above the *floor* that the new engine stored at its last cut-over: its upper bound on
    /// all tokens from before that move. If so, that cut-over's offset is too low for this old engine.
    pub(super) async fn is_above_floor(
        &self,
        old: &Snapshot<'_>,
        new: &Snapshot<'_>,
        sample: Sample,
    ) -> Result<bool> {
        let token = sample.token(old.tier).await?;
        let floor = new.record.entry(&self.scope).map_or(0, |entry| entry.floor);
        Ok(token.saturating_add(old.record.highest_offset_before(self, old.tier)) > floor)
    }
}

/// Estimates an engine's current token. A single counter starts at 1. Any other engine may have counters that start at the wall
/// time in microseconds.
fn estimate(tier: &Tier) -> u64 {
    if tier.has_one_counter() { 1 } else { tier.host().env.clock.wall_micros() }
}
