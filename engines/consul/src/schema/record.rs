//! The stored form of a claim: the value of a key, as human-readable JSON.

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{Claim, ClaimId, Error, ErrorKind, Meta};
use serde::{Deserialize, Deserializer, Serialize};

/// The size limit of a stored claim. One transaction writes up to 13 claims, encoded in base64, and Consul accepts 512
/// KB by default.
pub(crate) const RECORD_BYTES_MAX: usize = 24 * 1024;

/// The error for a claim that is too large for the transactions that would write it.
pub(crate) fn record_too_large() -> Error {
    let message = format!(
        "a claim's owner and payload may take {} KB as JSON in Consul; use a shorter owner",
        RECORD_BYTES_MAX / 1024
    );
    Error::new(ErrorKind::InvalidInput, "lock", message)
}

/// A stored claim: the value of the lock key if the claim owns that key, or else of its queue key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    #[serde(deserialize_with = "claim_id")]
    pub(crate) claim: ClaimId,
    pub(crate) weight: u32,
    pub(crate) capacity: u32,
    /// The time to live of its session.
    pub(crate) ttl_ms: u64,
    /// When it joined, in microseconds since 1970 by its client's clock. It is shown in listings, and orders the claims that joined
    /// in one transaction.
    pub(crate) since: u64,
    pub(crate) owner: Arc<str>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) payload: Option<Arc<str>>,
    /// In a queue key: the claim has been admitted as a holder.
    #[serde(default, skip_serializing_if = "is_false")]
    pub(crate) held: bool,
    /// The claim's token, if that differs from the modify index of its key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<u64>,
    /// The Raft index at which the claim joined, if its key was written later than that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) joined: Option<u64>,
    /// In the lock key: another program has used the key, so a release unlocks it instead of deleting it.
    #[serde(default, skip_serializing_if = "is_false")]
    pub(crate) keep: bool,
    /// The claim has been revoked, and is no longer renewed.
    #[serde(default, skip_serializing_if = "is_false")]
    pub(crate) revoked: bool,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde wants it so")]
fn is_false(value: &bool) -> bool {
    !value
}

fn claim_id<'de, D: Deserializer<'de>>(from: D) -> Result<ClaimId, D::Error> {
    let text = String::deserialize(from)?;
    ClaimId::from_str(&text).map_err(serde::de::Error::custom)
}

impl Record {
    pub(crate) fn of(claim: &Claim, since: u64) -> Self {
        Self {
            claim: claim.id,
            weight: claim.weight,
            capacity: claim.capacity,
            ttl_ms: u64::try_from(claim.ttl.as_millis()).unwrap_or(u64::MAX),
            since,
            owner: Arc::clone(&claim.meta.owner),
            payload: claim.meta.payload.clone(),
            held: false,
            token: None,
            joined: None,
            keep: false,
            revoked: false,
        }
    }

    /// Parses a key's value; `None` if it is not a valid leasehold claim.
    pub(crate) fn read(value: &str) -> Option<Self> {
        let record: Self = serde_json::from_str(value).ok()?;
        (1..=record.capacity).contains(&record.weight).then_some(record)
    }

    pub(crate) fn write(&self) -> String {
        serde_json::to_string(self).expect("a plain struct is always JSON")
    }

    /// Whether the claim takes the whole capacity, so that no other claim can hold at the same time.
    pub(crate) fn is_exclusive(&self) -> bool {
        self.weight == self.capacity
    }

    pub(crate) fn ttl(&self) -> Duration {
        Duration::from_millis(self.ttl_ms)
    }

    pub(crate) fn meta(&self) -> Meta {
        Meta { owner: Arc::clone(&self.owner), payload: self.payload.clone() }
    }
}
