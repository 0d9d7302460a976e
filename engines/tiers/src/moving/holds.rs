//! At the cut-over, copies to the new engine the holds that only the old engine has. Those are minimum holds, and claims made
//! through the lock service, that began before the phase `both`. A reservation is copied with its id and token, so that it can still be
//! extended and ended. One that both engines have is extended on the new one if a client has extended it only on the old one.

use std::collections::{BTreeMap, BTreeSet};
use std::slice;
use std::time::Duration;

use leasehold_core::url::format_duration;
use leasehold_core::{
    Claim, ClaimId, Engine, ErrorKind, Leave, ListingHandle, Manner, Meta, Query, Refresh, Result, Standing,
    Token,
};

use crate::config::shard;
use crate::connection::tier::{OWN_TTL, Tier};
use crate::moving::plan::{Plan, names};
use crate::schema::tag::Tag;
use crate::support::batch::only;

/// How long a claim in the phase `both` may take to reach the new engine after the old one has granted it. A hold is copied only
/// if it is still missing after this time.
const TRANSIT_TIME: Duration = Duration::from_millis(250);
const PAGE_SIZE: usize = 1000;

/// A copy of a hold for the new engine. Its minimum hold is the time that the original has left.
pub(super) struct Hold<'a> {
    new: &'a Tier,
    claim: Claim,
    /// Whether the new engine has the claim already, as a reservation that ends too early.
    is_present: bool,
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
        match holds.iter().find(|hold| !hold.fits()) {
            Some(hold) => Err(hold.obstacle(self)),
            None => Ok(holds),
        }
    }

    async fn missing<'a>(&self, targets: &[&'a Tier]) -> Result<Vec<Hold<'a>>> {
        let (mut present, mut holds, to) = (BTreeMap::new(), Vec::new(), names(&self.to));
        for new in targets {
            present.extend(
                self.list(new, false)
                    .await?
                    .into_iter()
                    .map(|(claim, _)| ((new.name(), claim.id), claim.ttl)),
            );
        }
        for old in &self.from {
            for (claim, token) in self.list(old, true).await? {
                let Some(token) = token else { continue };
                let home = shard(&to, claim.name.primary());
                let Some(&new) = targets.iter().find(|new| Some(&**new.name()) == home) else { continue };
                // The copy's id is derived from the original's, so that a repeated cut-over recognizes the copy.
                let is_reservation = claim.meta.is_reservation();
                let id = if is_reservation { claim.id } else { ClaimId(claim.id.0 ^ u128::from(u64::MAX)) };
                let left = [claim.id, id].iter().find_map(|&id| present.get(&(new.name(), id)));
                if old.is_known_same(new) || left.is_some_and(|left| !is_reservation || *left >= claim.ttl) {
                    continue;
                }
                let ttl = OWN_TTL.min(claim.at_least).max(new.info().ttl_min).min(new.info().ttl_max);
                let claim = if is_reservation { Tag::Token(token).attach(&claim) } else { claim };
                holds.push(Hold { new, claim: Claim { id, ttl, ..claim }, is_present: left.is_some() });
            }
        }
        Ok(holds)
    }

    /// The route's claims on one engine, and the token of each that is held.
    async fn list(&self, tier: &Tier, is_old: bool) -> Result<Vec<(Claim, Option<Token>)>> {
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
                    // Another payload may be a leader's address. It is dropped, because the copy is not a leader.
                    let payload =
                        view.meta.payload.clone().filter(|_| view.meta.is_reservation() && !view.revoked);
                    let claim = Claim {
                        name: queue.name.clone(),
                        id: view.id,
                        capacity: queue.capacity,
                        weight: view.weight,
                        ttl: view.ttl_left,
                        at_least: view.ttl_left,
                        raise: None,
                        meta: Meta { payload, ..view.meta },
                    };
                    claims.push((claim, view.token));
                }
            }
            let Some(next) = page.next else { return Ok(claims) };
            query.after = Some(next);
        }
    }
}

impl Hold<'_> {
    /// Whether the new engine can keep the lock for as long as the old one does.
    fn fits(&self) -> bool {
        let (info, left) = (self.new.info(), self.claim.at_least);
        info.at_least
            && !left.is_zero()
            && (left <= info.reservation_max || !self.claim.meta.is_reservation())
    }

    pub(super) async fn copy(&self, plan: &Plan) -> Result<()> {
        if self.claim.meta.is_reservation() {
            return self.copy_reservation(plan).await;
        }
        let engine = &self.new.connect().await?.engine;
        let joined = only(engine.join(slice::from_ref(&self.claim))).await;
        let is_held = matches!(joined.map_err(|error| self.new.label(error))?, Standing::Held { .. });
        let leave =
            Leave { claim: self.claim.key(), manner: if is_held { Manner::Release } else { Manner::Evict } };
        // The result is ignored, because the minimum hold keeps the lock taken whether or not this `leave` arrives.
        engine.leave(&[leave]).await;
        if is_held { Ok(()) } else { Err(self.obstacle(plan)) }
    }

    async fn copy_reservation(&self, plan: &Plan) -> Result<()> {
        let (engine, label) = (&self.new.connect().await?.engine, |error| self.new.label(error));
        if !self.is_present {
            only(engine.try_claim(&[Claim { at_least: Duration::ZERO, ..self.claim.clone() }]))
                .await
                .map_err(label)?;
        }
        let refresh = Refresh { claim: self.claim.key(), ttl: self.claim.at_least, raise: None };
        match only(engine.refresh(&[refresh])).await.map_err(label)? {
            Standing::Held { .. } => Ok(()),
            // It has been ended since the listing.
            Standing::Gone if self.is_present => Ok(()),
            _ => Err(self.obstacle(plan)),
        }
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
