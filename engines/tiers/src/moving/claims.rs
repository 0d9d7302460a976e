//! The state that the engine of the phase `both` keeps for each claim.

use std::collections::HashMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use leasehold_core::{Claim, ClaimId, Moment};

use crate::support::host::Signal;

/// How long a claim is remembered beyond its TTL. A margin is needed because an engine starts the TTL only when the request
/// reaches it.
const EXPIRY_MARGIN: Duration = Duration::from_secs(60);

/// The claims that have joined through this engine, each with the time by which it has certainly expired.
#[derive(Default)]
pub(super) struct Claims {
    by_id: HashMap<ClaimId, (Arc<Tracked>, Moment)>,
    /// When `by_id` reaches this size, expired claims are removed. They can accumulate in a lock service, which sends no `leave`
    /// for a claim whose owner has died.
    sweep_at: usize,
}

impl Claims {
    /// Finds or adds the claim of a `join`.
    pub(super) fn join(&mut self, claim: &Claim, now: Moment) -> Option<Arc<Tracked>> {
        if self.by_id.len() >= self.sweep_at {
            self.by_id.retain(|_, (_, until)| *until > now);
            self.sweep_at = 2 * self.by_id.len();
        }
        self.by_id.entry(claim.id).or_insert_with(|| (Arc::new(Tracked::new(claim)), now));
        self.refresh(claim.id, claim.ttl, now)
    }

    pub(super) fn refresh(&mut self, id: ClaimId, ttl: Duration, now: Moment) -> Option<Arc<Tracked>> {
        let (tracked, until) = self.by_id.get_mut(&id)?;
        *until = (*until).max(now + ttl + EXPIRY_MARGIN);
        Some(Arc::clone(tracked))
    }

    pub(super) fn get(&self, id: &ClaimId) -> Option<&Tracked> {
        self.by_id.get(id).map(|(tracked, _)| &**tracked)
    }

    pub(super) fn remove(&mut self, id: &ClaimId) -> Option<Arc<Tracked>> {
        self.by_id.remove(id).map(|(tracked, _)| tracked)
    }
}

pub(super) struct Tracked {
    pub(super) claim: Claim,
    /// Set when the new engine has answered the claim's `join`.
    pub(super) joined_new: Signal,
    /// Whether this client knew of the cut-over when it first sent the claim to the new engine. If not, the old engine's token
    /// was appended to the claim's owner label as a *tag*.
    pub(super) after_cut_over: OnceLock<bool>,
    /// Whether the claim is granted, which is decided only once. It becomes true when both engines hold the claim. It becomes
    /// false if the new engine refuses the claim, or if a cut-over has made the token in its tag wrong.
    pub(super) granted: OnceLock<bool>,
    /// Set when the claim has ended, by a `leave` or by a refused try.
    pub(super) left: AtomicBool,
}

impl Tracked {
    fn new(claim: &Claim) -> Self {
        Self {
            claim: claim.clone(),
            joined_new: Signal::default(),
            after_cut_over: OnceLock::new(),
            granted: OnceLock::new(),
            left: AtomicBool::new(false),
        }
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::{Meta, Name};

    use super::*;

    #[test]
    fn expired_claims_are_forgotten_and_renewed_ones_kept() {
        let (name, ttl, at_least) = (Name::new("m").unwrap(), EXPIRY_MARGIN, Duration::ZERO);
        let renewed = Claim {
            name,
            id: ClaimId(0),
            capacity: 1,
            weight: 1,
            ttl,
            at_least,
            raise: None,
            meta: Meta::default(),
        };
        let mut claims = Claims::default();
        claims.join(&renewed, Moment::BOOT);
        for nth in 1..100 {
            let now = Moment::BOOT + ttl * nth;
            claims.join(&Claim { id: ClaimId(nth.into()), ..renewed.clone() }, now);
            assert!(claims.refresh(renewed.id, ttl, now).is_some());
        }
        assert!(claims.by_id.len() < 10, "{}", claims.by_id.len());
    }
}
