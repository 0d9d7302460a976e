//! What a store keeps for each lock.

use std::time::Duration;

use crate::ledger::Entry;
use crate::{Claim, ClaimId, Meta, Moment, Token};

/// The id of a foreign holder.
const FOREIGN: ClaimId = ClaimId(0);
/// A smaller beat is a count from an earlier release, and not a time. As a time, this is in 2001.
const TIMED_BEAT_MIN: u64 = 1_000_000_000_000;
/// A released claim's `at_least` is this much short of whole milliseconds. Stores construct [`StoredClaim`] with literals, so it cannot
/// gain a field, and a store that does not know the mark removes it by rounding up.
const RELEASED_MARK: Duration = Duration::from_nanos(1);

/// One lock. The default is a lock that has no record yet.
///
/// A record stays when its last claim leaves, to keep the token.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Record {
    /// A random text that every write replaces. Empty if leasehold has not written the record.
    pub revision: String,
    /// The last token issued, or 0.
    pub token: u64,
    /// The lock's capacity. It need not be stored, and may be read as 0, while there is no claim other than a foreign one.
    pub capacity: u32,
    /// The queue, in order.
    pub claims: Vec<StoredClaim>,
}

/// A record with the [version](super::Store::Version) that a conditional write of it needs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Versioned<V> {
    /// The record.
    pub record: Record,
    /// Its version in the store.
    pub version: V,
}

/// One claim in a record. A store that rounds its durations must round up.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredClaim {
    /// The claim's id.
    pub id: ClaimId,
    /// How much of the capacity it takes.
    pub weight: u32,
    /// Rises with each renewal, to at least the time in milliseconds since 1970. That time is a hint, and never expires the claim.
    pub beat: u64,
    /// The claim has expired once a client has seen the same beat for this long. It is in whole milliseconds.
    pub life: Duration,
    /// The shortest duration of its hold.
    pub at_least: Duration,
    /// Its token, once it is held.
    pub token: Option<Token>,
    /// Whether it can no longer be renewed.
    pub revoked: bool,
    /// When it joined, in milliseconds since 1970 on its owner's wall clock. No deadline is computed from it, but it tells
    /// a claim that has joined again from the expired one with the same id.
    pub since: u64,
    /// A time on the [server's clock](super::ServerClock), in seconds since 1970, by which the owner had sent this beat. It must
    /// not outlast the beat, so a client that does not know the field has to drop it when it writes the queue.
    pub seen: Option<u64>,
    /// Its owner and payload.
    pub meta: Meta,
}

impl StoredClaim {
    /// The hold of another program's lock client, which changes `version` at least once in each `life`.
    ///
    /// A store puts it first in the queue when it reads a record, and never encodes it. If a record to write no longer has it,
    /// the hold has expired or was evicted, and the write takes the lock over. A store that cannot keep its [`seen`](Self::seen) sets
    /// that to `u64::MAX`, or every refused try would write an observation. A store that knows when the hold was last renewed puts
    /// that into [`since`](Self::since).
    pub fn foreign(owner: &str, version: &str, life: Duration) -> Self {
        Self {
            id: FOREIGN,
            // It takes the whole capacity, whatever that is.
            weight: u32::MAX,
            beat: version.bytes().fold(0, |sum: u64, byte| sum.wrapping_mul(31).wrapping_add(byte.into())),
            life,
            at_least: Duration::ZERO,
            // Any token marks it as held.
            token: Token::new(1),
            revoked: false,
            since: u64::MAX,
            seen: None,
            meta: Meta { owner: owner.into(), payload: None },
        }
    }

    /// Whether this is a [foreign](Self::foreign) holder.
    pub fn is_foreign(&self) -> bool {
        self.id == FOREIGN
    }

    /// Whether its owner has released it, so that only its minimum hold remains. Such a claim ends by the server's clock. A store
    /// keeps this as an optional field, and restores it with [`with_released`](Self::with_released).
    pub fn is_released(&self) -> bool {
        self.revoked && whole_millis(self.at_least).checked_sub(RELEASED_MARK) == Some(self.at_least)
    }

    /// Sets [`is_released`](Self::is_released) of a revoked claim with a minimum hold.
    #[must_use]
    pub fn with_released(self, is_released: bool) -> Self {
        let mark = if is_released && self.revoked { RELEASED_MARK } else { Duration::ZERO };
        Self { at_least: whole_millis(self.at_least).saturating_sub(mark), ..self }
    }

    /// About when it was last renewed, in milliseconds since 1970, if its writer has stored that.
    pub(super) fn renewed(&self) -> Option<u64> {
        match self.is_foreign() {
            true => Some(self.since).filter(|&since| since != u64::MAX),
            false => Some(self.beat).filter(|&beat| beat >= TIMED_BEAT_MIN),
        }
    }

    /// The first claim of an empty queue, before it has its token.
    pub(super) fn first(claim: &Claim, beat: u64, since: u64) -> Self {
        Self {
            id: claim.id,
            weight: claim.weight,
            beat,
            life: whole_millis(claim.ttl.max(claim.at_least)),
            at_least: whole_millis(claim.at_least),
            token: None,
            revoked: false,
            since,
            seen: None,
            meta: claim.meta.clone(),
        }
    }

    /// An entry whose lifetime starts now.
    pub(super) fn of(entry: &Entry, beat: u64, now: Moment, since: u64) -> Self {
        Self {
            id: entry.id,
            weight: entry.weight,
            beat,
            life: whole_millis(entry.deadline.since(now)),
            at_least: whole_millis(entry.at_least),
            token: entry.token,
            revoked: entry.revoked,
            since,
            seen: None,
            meta: entry.meta.clone(),
        }
    }
}

/// Rounds up.
fn whole_millis(span: Duration) -> Duration {
    Duration::from_millis(u64::try_from(span.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX))
}
