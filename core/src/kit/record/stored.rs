//! What a store keeps for each lock.

use std::time::Duration;

use crate::ledger::Entry;
use crate::{Claim, ClaimId, Meta, Moment, Token};

/// The id of a foreign holder.
const FOREIGN: ClaimId = ClaimId(0);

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
    /// Rises with each renewal.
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
    /// that to `u64::MAX`, or every refused try would write an observation.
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

    /// The first claim of an empty queue, before it has its token.
    pub(super) fn first(claim: &Claim, since: u64) -> Self {
        Self {
            id: claim.id,
            weight: claim.weight,
            beat: 0,
            life: whole_millis(claim.ttl.max(claim.at_least)),
            at_least: claim.at_least,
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
            at_least: entry.at_least,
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
