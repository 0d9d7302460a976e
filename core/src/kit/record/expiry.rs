//! Decides when a claim has expired, from how long this client has seen it unchanged.
//!
//! By default only the local clock is read. Writes also store in the record when a claim was first seen, by the server's clock.
//! With `takeover_margin`, a client counts from there too, and so continues the observation of a client that has left.

use std::time::Duration;

use hashbrown::HashMap;

use super::{Record, ServerClock, StoredClaim};
use crate::ledger::Entry;
use crate::{ClaimId, Moment, Token};

/// The expiry times of one lock's claims.
#[derive(Debug, Default)]
pub(super) struct Expiry(HashMap<ClaimId, Observation>);

#[derive(Clone, Copy, Debug)]
struct Observation {
    beat: u64,
    since: u64,
    token: Option<Token>,
    /// When this beat was first seen.
    first: Moment,
    /// When the claim was first seen held.
    held: Option<Moment>,
    /// When the claim expires unless its beat changes.
    deadline: Moment,
    /// Whether the claim is this client's.
    own: bool,
}

impl Expiry {
    /// Observes a record that the store had at or before `now`.
    pub(super) fn observe(&mut self, record: &Record, now: Moment) {
        *self = self.with(record, now);
    }

    /// The expiry times after [`observe`](Self::observe).
    pub(super) fn with(&self, record: &Record, now: Moment) -> Self {
        let observe = |claim: &StoredClaim| {
            // A claim that expires and joins again repeats its id and its beats. It then has another time of joining or, if a
            // late copy of the first write has restored it, another token.
            let before = self.0.get(&claim.id).filter(|before| before.since == claim.since);
            let unchanged = before.filter(|before| {
                before.beat == claim.beat && before.token.is_none_or(|_| before.token == claim.token)
            });
            let first = unchanged.map_or(now, |before| before.first);
            let observation = Observation {
                beat: claim.beat,
                since: claim.since,
                token: claim.token,
                first,
                held: before.and_then(|before| before.held).or_else(|| claim.token.map(|_| now)),
                deadline: first + claim.life,
                own: before.is_some_and(|before| before.own),
            };
            (claim.id, observation)
        };
        Self(record.claims.iter().map(observe).collect())
    }

    /// An observed claim as the queue rule needs it. `takeover` is the server's clock and the margin, if stored observations
    /// count.
    pub(super) fn entry(
        &self,
        claim: &StoredClaim,
        capacity: u32,
        joined: Moment,
        takeover: Option<(ServerClock, Duration)>,
    ) -> Entry {
        let seen = self.0.get(&claim.id);
        let stored = takeover
            .filter(|_| !seen.is_some_and(|seen| seen.own))
            .and_then(|(clock, margin)| stored_deadline(claim, clock, margin));
        let held = seen.and_then(|seen| seen.held).filter(|_| !claim.at_least.is_zero());
        Entry {
            id: claim.id,
            capacity,
            weight: claim.weight.min(capacity),
            at_least: claim.at_least,
            meta: claim.meta.clone(),
            joined,
            deadline: seen.map_or(Moment::NEVER, |seen| seen.deadline).min(stored.unwrap_or(Moment::NEVER)),
            keep_until: held.map_or(Moment::BOOT, |held| held + claim.at_least),
            token: claim.token,
            revoked: claim.revoked,
        }
    }

    /// Marks an observed claim as this client's.
    pub(super) fn mark_own(&mut self, id: ClaimId) {
        if let Some(seen) = self.0.get_mut(&id) {
            seen.own = true;
        }
    }

    /// Whether this client has a claim in the record.
    pub(super) fn any_own(&self) -> bool {
        self.0.values().any(|seen| seen.own)
    }

    /// Whether one of this client's claims holds.
    pub(super) fn any_own_held(&self) -> bool {
        self.0.values().any(|seen| seen.own && seen.token.is_some())
    }

    /// Whether any claim has yet to expire.
    pub(super) fn any_alive(&self, now: Moment) -> bool {
        self.0.values().any(|seen| seen.deadline > now)
    }
}

/// When a claim expires according to the observation in the record.
fn stored_deadline(claim: &StoredClaim, clock: ServerClock, margin: Duration) -> Option<Moment> {
    Some(clock.after(claim.seen?, claim.life.saturating_add(margin)))
}

/// Whether wall clocks suggest that a claim has expired. This is only shown, and decides nothing.
pub(super) fn looks_dead(claim: &StoredClaim, clock: ServerClock, now: Moment) -> bool {
    // A live claim has had a beat at least once in each lifetime since it joined.
    let beats = u32::try_from(claim.beat.saturating_add(1)).unwrap_or(u32::MAX);
    let covered = claim.life.max(claim.at_least).saturating_mul(beats);
    let has_too_few_beats = !claim.revoked && clock.after(claim.since.div_ceil(1000), covered) <= now;
    has_too_few_beats || stored_deadline(claim, clock, Duration::ZERO).is_some_and(|deadline| deadline <= now)
}
