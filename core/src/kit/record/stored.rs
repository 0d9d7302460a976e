//! What a store keeps for each lock.

use std::time::Duration;

use crate::ledger::Entry;
use crate::{Claim, ClaimId, Meta, Moment, Token};

/// The id of a foreign holder.
const FOREIGN: ClaimId = ClaimId(0);
/// A stored beat below this value is a counter, and not a time. As a time, this value is in 2001.
const TIMED_BEAT_MIN: u64 = 1_000_000_000_000;
/// The minimum hold with which a reservation that can be renewed is stored. This value distinguishes it from a released claim.
pub(super) const RESERVED_HOLD: Duration = Duration::from_millis(1);

/// The stored state of one lock. The default value stands for a lock that has no record yet.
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
    /// A number that increases with each renewal, to at least the current time in milliseconds since 1970. That time is only
    /// a hint, and never expires the claim.
    pub beat: u64,
    /// The claim has expired once a client has seen the same beat for this long. It is in whole milliseconds.
    pub life: Duration,
    /// The claim's minimum hold.
    pub at_least: Duration,
    /// Its token, once it is held.
    pub token: Option<Token>,
    /// Whether it can no longer be renewed.
    pub revoked: bool,
    /// Whether its owner has released it, so that it is revoked, and remains only for its minimum hold. Such a claim expires
    /// by the server's clock. A reservation that can still be renewed is stored like that too.
    pub released: bool,
    /// The mark by which the writer of the last renewal lets the server's clock expire the claim: this many seconds after
    /// [`seen`](Self::seen) plus [`life`](Self::life). A client that does not know this field drops it, which is safe.
    pub margin: Option<u32>,
    /// When the claim joined, in milliseconds since 1970 on its owner's wall clock. No deadline is computed from this. It
    /// distinguishes a claim that has joined again from the expired claim with the same id.
    pub since: u64,
    /// A time on the [server's clock](super::ServerClock), in seconds since 1970, by which the owner had sent the current
    /// beat. It is invalid once the beat changes, so a client that does not know this field must drop it when it writes the
    /// queue.
    pub seen: Option<u64>,
    /// Its owner and payload.
    pub meta: Meta,
}

impl StoredClaim {
    /// A claim that stands for a hold by another program's lock client. That client changes `version` at least once per
    /// `life`.
    ///
    /// A store puts this claim first in the queue when it reads a record, and never encodes it. If a record that is being
    /// written no longer has the claim, the hold has expired or was evicted, and the write takes the lock over. A store that
    /// cannot save the claim's [`seen`](Self::seen) sets it to `u64::MAX`, because every refused try would otherwise write
    /// an observation time. A store that knows when the hold was last renewed puts that time into [`since`](Self::since).
    pub fn foreign(owner: &str, version: &str, life: Duration) -> Self {
        Self {
            id: FOREIGN,
            // A foreign holder takes the whole capacity, whatever that is.
            weight: u32::MAX,
            beat: version.bytes().fold(0, |sum: u64, byte| sum.wrapping_mul(31).wrapping_add(byte.into())),
            life,
            at_least: Duration::ZERO,
            // Any token marks it as held.
            token: Token::new(1),
            revoked: false,
            released: false,
            margin: None,
            since: u64::MAX,
            seen: None,
            meta: Meta { owner: owner.into(), payload: None },
        }
    }

    /// Whether this is a [foreign](Self::foreign) holder.
    pub fn is_foreign(&self) -> bool {
        self.id == FOREIGN
    }

    /// Whether this is a reservation that can be renewed. It is stored as a released claim, so that clients of every release expire it
    /// by the server's clock, without watching it.
    pub(super) fn is_reserved(&self) -> bool {
        self.released && self.at_least == RESERVED_HOLD && self.meta.is_reservation()
    }

    /// Keeps the claim from being renewed. A reservation still expires by the server's clock.
    pub fn revoke(&mut self) {
        if self.is_reserved() {
            (self.released, self.at_least, self.margin) = (false, Duration::ZERO, Some(0));
        }
        self.revoked = true;
    }

    /// Roughly when the claim was last renewed, in milliseconds since 1970, if its writer has stored that.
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
            released: false,
            margin: None,
            since,
            seen: None,
            meta: claim.meta.clone(),
        }
    }

    /// Converts a ledger entry to a stored claim whose lifetime starts at `now`.
    pub(super) fn of(entry: &Entry, beat: u64, now: Moment, since: u64) -> Self {
        Self {
            id: entry.id,
            weight: entry.weight,
            beat,
            life: whole_millis(entry.deadline.since(now)),
            at_least: whole_millis(entry.at_least),
            token: entry.token,
            revoked: entry.revoked,
            released: false,
            margin: None,
            since,
            seen: None,
            meta: entry.meta.clone(),
        }
    }
}

/// Rounds up to whole milliseconds.
fn whole_millis(span: Duration) -> Duration {
    Duration::from_millis(u64::try_from(span.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX))
}
