//! The stored form of a claim: the value of its key, as JSON.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::claim::{Claim, ClaimId};
use serde::{Deserialize, Serialize};

/// The JSON value of a contender's key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) weight: u32,
    pub(crate) capacity: u32,
    pub(crate) ttl_ms: u64,
    pub(crate) since_us: u64,
    pub(crate) owner: Arc<str>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) payload: Option<Arc<str>>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) revoked: bool,
    /// The claim's id, if the key is reused and therefore named after an earlier claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    claim: Option<String>,
}

impl Record {
    pub(crate) fn of(claim: &Claim, reused_by: Option<ClaimId>, session: Duration, now_us: u64) -> Self {
        Self {
            weight: claim.weight,
            capacity: claim.capacity,
            ttl_ms: u64::try_from(session.as_millis()).unwrap_or(u64::MAX),
            since_us: now_us,
            owner: Arc::clone(&claim.meta.owner),
            payload: claim.meta.payload.clone(),
            revoked: false,
            claim: reused_by.map(|claim| claim.to_string()),
        }
    }

    pub(crate) fn read(value: &[u8]) -> Option<Self> {
        serde_json::from_slice(value).ok()
    }

    pub(crate) fn reused_by(&self) -> Option<ClaimId> {
        self.claim.as_deref()?.parse().ok()
    }

    pub(crate) fn write(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers and texts make JSON")
    }
}
