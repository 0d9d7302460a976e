//! Decides when a claim has expired, from how long this client has seen it unchanged.
//!
//! Writes also store in the record when a claim's beat was first seen, by the server's clock. If the claim has a
//! [margin](super::TakeoverMargin), a client also counts from that stored time, and so continues the observation of a client
//! that has exited.

use std::time::Duration;

use hashbrown::HashMap;

use super::{Record, ServerClock, StoredClaim};
use crate::ledger::Entry;
use crate::{ClaimId, Moment, Token};

/// If a holder's renewal has been due for this long, the holder is assumed to be dead or disconnected, so waiters stop
/// postponing their writes for it.
const DUE_MAX: Duration = Duration::from_secs(5);

/// The expiry times of one lock's claims.
#[derive(Debug, Default)]
pub(super) struct Expiry {
    claims: HashMap<ClaimId, Observation>,
    /// When the record was last observed.
    pub(super) observed: Option<Moment>,
}

#[derive(Clone, Copy, Debug)]
struct Observation {
    beat: u64,
    since: u64,
    token: Option<Token>,
    /// When the record was last seen without this beat.
    absent: Option<Moment>,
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
    /// Updates the expiry times from a record that the store had at or before `now`.
    pub(super) fn observe(&mut self, record: &Record, now: Moment) {
        *self = self.with(record, now);
    }

    /// The expiry times as they would be after [`observe`](Self::observe).
    pub(super) fn with(&self, record: &Record, now: Moment) -> Self {
        let observe = |claim: &StoredClaim| {
            // A claim that expires and joins again has the same id, and may repeat its beats. It can be told apart by its
            // join time or, if a late copy of its first write has restored it, by its token.
            let before = self.claims.get(&claim.id).filter(|before| before.since == claim.since);
            let unchanged = before.filter(|before| {
                before.beat == claim.beat && before.token.is_none_or(|_| before.token == claim.token)
            });
            let first = unchanged.map_or(now, |before| before.first);
            let observation = Observation {
                beat: claim.beat,
                since: claim.since,
                token: claim.token,
                absent: unchanged.map_or(self.observed, |before| before.absent),
                first,
                held: before.and_then(|before| before.held).or_else(|| claim.token.map(|_| now)),
                deadline: first + claim.life,
                own: before.is_some_and(|before| before.own),
            };
            (claim.id, observation)
        };
        Self { claims: record.claims.iter().map(observe).collect(), observed: Some(now) }
    }

    /// Converts an observed claim to an entry of the ledger's queue. If the observation times stored in the record may
    /// expire the claim, `takeover` is the server's clock and the margin to add.
    pub(super) fn entry(
        &self,
        claim: &StoredClaim,
        capacity: u32,
        joined: Moment,
        takeover: Option<(ServerClock, Duration)>,
    ) -> Entry {
        let seen = self.claims.get(&claim.id);
        let stored = takeover
            // Other clients renew a reservation too, so this client may have seen its beat late even if it has made it.
            .filter(|_| claim.is_reserved() || !seen.is_some_and(|seen| seen.own))
            .and_then(|(clock, margin)| stored_deadline(claim, clock, margin));
        let at_least = if claim.is_reserved() { Duration::ZERO } else { claim.at_least };
        let held = seen.and_then(|seen| seen.held).filter(|_| !at_least.is_zero());
        Entry {
            id: claim.id,
            capacity,
            weight: claim.weight.min(capacity),
            at_least,
            meta: claim.meta.clone(),
            joined,
            deadline: seen.map_or(Moment::NEVER, |seen| seen.deadline).min(stored.unwrap_or(Moment::NEVER)),
            keep_until: held.map_or(Moment::BOOT, |held| held + at_least),
            token: claim.token,
            revoked: claim.revoked && !claim.is_reserved(),
        }
    }

    /// Whether the timestamps in the record suggest that an observed claim has expired. A caller may then start to watch the
    /// claim, but this alone never expires it. `hint_millis` is the current time on the clock that [renewal
    /// timestamps](StoredClaim::renewed) use.
    pub(super) fn looks_dead(&self, claim: &StoredClaim, hint_millis: u64, now: Moment) -> bool {
        let Some(seen) = self.claims.get(&claim.id) else { return false };
        // If this client has itself seen the claim being renewed recently, ignore the timestamp, which may come from a wrong
        // clock.
        let is_renewed = seen.absent.is_some_and(|absent| now < absent + claim.life);
        let ends_unwatched = claim.released && claim.seen.is_some();
        !seen.own && !is_renewed && !ends_unwatched && is_overdue(claim, Duration::from_millis(hint_millis))
    }

    /// Whether the stored times suggest that an observed claim holds the lock, and that its client is trying to renew it.
    pub(super) fn is_holder_due(&self, claim: &StoredClaim, hint_millis: u64) -> bool {
        // A claim that has just been granted still has the timestamp of its last renewal as a waiter, which must be ignored.
        let is_holders_hint =
            self.claims.get(&claim.id).is_some_and(|seen| seen.held.is_some_and(|held| held <= seen.first));
        let age = claim.renewed().map(|renewed| Duration::from_millis(hint_millis.saturating_sub(renewed)));
        let due = claim.life / 3..claim.life.min(claim.life / 3 + DUE_MAX);
        is_holders_hint && !claim.revoked && age.is_some_and(|age| due.contains(&age))
    }

    /// Whether this client has seen a waiter being granted the lock, and has seen no renewal of that claim since.
    pub(super) fn any_unconfirmed_grant(&self) -> bool {
        self.claims.values().any(|seen| seen.held.is_some_and(|held| held > seen.first))
    }

    /// Marks an observed claim as this client's.
    pub(super) fn mark_own(&mut self, id: ClaimId) {
        if let Some(seen) = self.claims.get_mut(&id) {
            seen.own = true;
        }
    }

    /// Whether this client has a claim in the record.
    pub(super) fn any_own(&self) -> bool {
        self.claims.values().any(|seen| seen.own)
    }

    /// Whether one of this client's claims holds the lock.
    pub(super) fn any_own_held(&self) -> bool {
        self.claims.values().any(|seen| seen.own && seen.token.is_some())
    }

    /// Whether any claim has not expired yet.
    pub(super) fn any_alive(&self, now: Moment) -> bool {
        self.claims.values().any(|seen| seen.deadline > now)
    }
}

/// When a claim expires, counted from the observation time that is stored in the record.
fn stored_deadline(claim: &StoredClaim, clock: ServerClock, margin: Duration) -> Option<Moment> {
    Some(clock.after(claim.seen?, claim.life.saturating_add(margin)))
}

/// Whether a claim's lifetime has passed at `time` (since 1970), counted from either its renewal timestamp or its stored
/// observation time.
fn is_overdue(claim: &StoredClaim, time: Duration) -> bool {
    let renewed = claim.renewed().map(Duration::from_millis).or_else(|| {
        // The stored beat of this claim is a counter, and not a time. A live claim is renewed at least once
        // per lifetime, so the counter gives the latest possible time of its last renewal.
        let beats = u32::try_from(claim.beat).ok().filter(|_| !claim.revoked)?;
        Duration::from_millis(claim.since).checked_add(claim.life.max(claim.at_least).checked_mul(beats)?)
    });
    let times = [renewed, claim.seen.map(Duration::from_secs)];
    times.into_iter().flatten().any(|from| from.saturating_add(claim.life) <= time)
}
