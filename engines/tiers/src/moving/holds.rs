//! At the cut-over, copies to the new engine the holds that only the old engine has. Those are minimum holds, and claims made
//! through the lock service, that began before the phase `both`.

use std::collections::BTreeSet;
use std::slice;
use std::time::Duration;

use leasehold_core::url::format_duration;
use leasehold_core::{
    Claim, ClaimId, Engine, ErrorKind, Leave, ListingHandle, Manner, Meta, Query, Result, Standing,
};

use crate::config::shard;
use crate::connection::tier::{OWN_TTL, Tier};
use crate::moving::plan::{Plan, names};
use crate::support::batch::only;

/// How long a claim in the phase `both` may take to reach the new engine after the old one has granted it. A hold is copied only
/// if it is still missing after this time.
const TRANSIT_TIME: Duration = Duration::from_millis(250);
const PAGE_SIZE: usize = 1000;

/// A copy of a hold for the new engine. Its minimum hold is the time that the original has left.
pub(super) struct Hold<'a> {
    new: &'a Tier,
    claim: Claim,
}

impl Plan {
    /// Returns the holds that exist on the old engines but not on `targets`, which are new engines of this move. Fails if one of
    /// them cannot be copied.
    pub(super) async fn holds<'a>(&self, targets: &[&'a Tier]) -> Result<Vec<Hold<'a>>> {
        let first: BTreeSet<_> = self.missing(targets).await?.iter().map(|hold| hold.claim.id).collect();
        if first.is_empty() {
            return Ok(Vec::new());
        }
        let clock = &self.from[0].host().env.clock;
        clock.sleep_until(clock.now() + TRANSIT_TIME).await;
        let mut holds = self.missing(targets).await?;
        holds.retain(|hold| first.contains(&hold.claim.id));
        match holds.iter().find(|hold| hold.claim.at_least.is_zero() || !hold.new.info().at_least) {
            Some(hold) => Err(hold.obstacle(self)),
            None => Ok(holds),
        }
    }

    async fn missing<'a>(&self, targets: &[&'a Tier]) -> Result<Vec<Hold<'a>>> {
        let (mut present, mut holds, to) = (BTreeSet::new(), Vec::new(), names(&self.to));
        for new in targets {
            present.extend(self.list(new, false).await?.into_iter().map(|(claim, _)| (new.name(), claim.id)));
        }
        for old in &self.from {
            for (claim, _) in self.list(old, true).await?.into_iter().filter(|(_, is_held)| *is_held) {
                let home = shard(&to, claim.name.primary());
                let Some(&new) = targets.iter().find(|new| Some(&**new.name()) == home) else { continue };
                // The copy's id is derived from the original's, so that a repeated cut-over recognizes the copy.
                let id = ClaimId(claim.id.0 ^ u128::from(u64::MAX));
                if !old.is_known_same(new)
                    && [claim.id, id].iter().all(|&id| !present.contains(&(new.name(), id)))
                {
                    let ttl = OWN_TTL.min(claim.at_least).max(new.info().ttl_min).min(new.info().ttl_max);
                    holds.push(Hold { new, claim: Claim { id, ttl, ..claim } });
                }
            }
        }
        Ok(holds)
    }

    /// The route's claims on one engine, and whether each is held.
    async fn list(&self, tier: &Tier, is_old: bool) -> Result<Vec<(Claim, bool)>> {
        let mut query =
            Query { prefix: self.scope.pattern.prefix().to_owned(), after: None, limit: PAGE_SIZE };
        let (handle, mut claims) = (ListingHandle::new(), Vec::new());
        loop {
            let page = tier.inspect(query.clone(), Some(&handle)).await?;
            self.require_complete(tier, page.incomplete.filter(|_| is_old))?;
            let queues = page.queues.into_iter();
            for queue in queues
                .filter(|queue| queue.name.primary() != crate::OWN_NAME && self.scope.matches(&queue.name))
            {
                for view in queue.claims.into_iter().filter(|view| !view.is_foreign()) {
                    let claim = Claim {
                        name: queue.name.clone(),
                        id: view.id,
                        capacity: queue.capacity,
                        weight: view.weight,
                        ttl: view.ttl_left,
                        at_least: view.ttl_left,
                        raise: None,
                        // The payload may be a leader's address. It is dropped, because the copy is not a leader.
                        meta: Meta { payload: None, ..view.meta },
                    };
                    claims.push((claim, view.token.is_some()));
                }
            }
            let Some(next) = page.next else { return Ok(claims) };
            query.after = Some(next);
        }
    }
}

impl Hold<'_> {
    pub(super) async fn copy(&self, plan: &Plan) -> Result<()> {
        let engine = &self.new.connect().await?.engine;
        let joined = only(engine.join(slice::from_ref(&self.claim))).await;
        let is_held = matches!(joined.map_err(|error| self.new.label(error))?, Standing::Held { .. });
        let leave =
            Leave { claim: self.claim.key(), manner: if is_held { Manner::Release } else { Manner::Evict } };
        // The result is ignored, because the minimum hold keeps the lock taken whether or not this `leave` arrives.
        engine.leave(&[leave]).await;
        if is_held { Ok(()) } else { Err(self.obstacle(plan)) }
    }

    fn obstacle(&self, plan: &Plan) -> leasehold_core::Error {
        let Claim { name, meta, at_least, .. } = &self.claim;
        let left = format_duration(Duration::from_secs(at_least.as_secs() + 1));
        let why = format!(
            "cannot be cut over yet, because `{}` holds `{name}` on the old engine alone, and the new engine cannot take that hold \
             over; stay in the phase `both` until it ends, in about {left}",
            meta.owner.escape_debug()
        );
        plan.refusal(ErrorKind::Unavailable, self.new, &why)
    }
}
