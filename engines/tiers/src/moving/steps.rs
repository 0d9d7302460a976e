//! The two steps of a move that change stored records. Any number of clients may run either at once, or die halfway.

use std::sync::Arc;

use leasehold_core::engine::TokensRise;
use leasehold_core::{Engine, Error, ErrorKind, Result, TOKEN_END};

use crate::moving::Plan;
use crate::moving::record::State;
use crate::tier::Tier;

/// How far one engine's tokens for different names, and those issued during a cut-over, may be from a probe's. As microseconds, this
/// is 203 days. A move adds at most twice as much to the tokens, so their range allows about 200 moves.
const SPREAD: u64 = 1 << 44;

impl Plan {
    /// Records in the new engines that the move has begun, so that a client which skips the cut-over is refused.
    pub(crate) async fn mark_pending(&self, home: &Tier) -> Result<()> {
        if home.read_record().await?.state(self).is_some() {
            return Ok(());
        }
        self.refuse_if_over(home).await?;
        for tier in self.targets(home) {
            tier.update_record(|record| {
                record.begin(self);
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// An old engine is retired only after the move is marked in the new ones. If `home` has another move's mark now, the route has
    /// moved on since, and repeating this move would give it a second home.
    async fn refuse_if_over(&self, home: &Tier) -> Result<()> {
        for tier in &self.from {
            if tier.read_record().await?.entry(&self.scope).is_some_and(|entry| entry.state == State::Retired)
                && let record = home.read_record().await?
                && record.entry(&self.scope).is_some()
                && record.state(self).is_none()
            {
                let message = format!(
                    "the route `{}` has already left this engine and moved again, so this configuration is out of date; use the current one",
                    self.scope.pattern
                );
                return Err(tier.blame(Error::new(ErrorKind::Refused, "move a route", message)));
            }
        }
        Ok(())
    }

    /// Stores in each new engine an offset that lifts its tokens above all that the old engines issue for these names.
    pub(crate) async fn cut_over(self: &Arc<Self>, home: &Tier) -> Result<()> {
        if !self.is_done(home).await? {
            return self.store_offsets(home).await;
        }
        // A client may have died before it reached every shard. One that is down must not hold up this home.
        for shard in self.to.iter().filter(|shard| !shard.is(home)) {
            let (plan, shard) = (Arc::clone(self), shard.clone());
            home.host().connector.spawn(Box::pin(async move {
                if plan.is_done(&shard).await.is_ok_and(|done| !done) {
                    drop(plan.store_offsets(&shard).await);
                }
            }));
        }
        Ok(())
    }

    async fn is_done(&self, tier: &Tier) -> Result<bool> {
        Ok(tier.read_record().await?.state(self) == Some(State::Done))
    }

    async fn store_offsets(&self, home: &Tier) -> Result<()> {
        // An engine that cannot store the offset must fail before an old one is retired.
        self.mark_pending(home).await?;
        let mut ceiling = 0;
        for tier in &self.from {
            let offset = tier.read_record().await?.highest_offset_before(self);
            ceiling = ceiling.max(highest_token(tier).await?.saturating_add(offset));
        }
        let mut offsets = Vec::new();
        for tier in self.targets(home) {
            offsets.push((tier, offset_for(tier, ceiling).await?));
        }
        // The old engines come first. A stale `done` there would make a later move back skip its cut-over.
        for tier in self.from.iter().filter(|old| !self.to.iter().any(|new| new.is(old))) {
            self.retire(tier).await?;
        }
        for (tier, offset) in offsets {
            tier.update_record(|record| {
                let entry = record.begin(self);
                if entry.state != State::Done {
                    (entry.state, entry.offset, entry.floor) =
                        (State::Done, entry.offset.max(offset), ceiling);
                }
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    async fn retire(&self, tier: &Tier) -> Result<()> {
        let retired = tier.update_record(|record| {
            record.begin(self).state = State::Retired;
            Ok(())
        });
        match retired.await {
            Err(error) if error.kind() == ErrorKind::Unsupported => Ok(()),
            result => result,
        }
    }

    /// The new engines, with `home` last, so that this client repeats a step that failed halfway.
    fn targets<'a>(&'a self, home: &'a Tier) -> impl Iterator<Item = &'a Tier> {
        self.to.iter().filter(|tier| !tier.is(home)).chain([home])
    }
}

/// A bound on the tokens that this engine issues for any name until the cut-over is complete.
async fn highest_token(tier: &Tier) -> Result<u64> {
    let token = probe(tier).await?;
    // Other engines may have several counters that start at the clock.
    let clock = if has_one_counter(tier) { 0 } else { tier.host().env.clock.wall_micros() };
    Ok(token.max(clock).saturating_add(SPREAD))
}

/// The offset that lifts this engine's future tokens for any name above `ceiling`.
async fn offset_for(tier: &Tier, ceiling: u64) -> Result<u64> {
    let token = probe(tier).await?;
    // A counter for each name may have started at any time in the past.
    let lowest =
        if tier.info().tokens_rise == TokensRise::WithData { 0 } else { token.saturating_sub(SPREAD) };
    let offset = ceiling.saturating_sub(lowest);
    if token.saturating_add(offset) < TOKEN_END - SPREAD {
        return Ok(offset);
    }
    let message =
        "this move would take the route's tokens too close to 2^53; use new lock names on the new engine";
    Err(tier.blame(Error::new(ErrorKind::Refused, "move a route", message)))
}

fn has_one_counter(tier: &Tier) -> bool {
    tier.info().tokens_rise == TokensRise::Consensus
}

/// The token of a lock that has never been used.
async fn probe(tier: &Tier) -> Result<u64> {
    Ok(tier.probe().await?.token().get())
}
