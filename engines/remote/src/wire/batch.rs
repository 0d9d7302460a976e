//! The engine's own requests: `/v1/batch/join`, `/v1/batch/refresh`, `/v1/batch/leave` and `/v1/watch`.

use serde::{Deserialize, Serialize};

use super::Problem;

/// A response header of `/v1/batch/leave`, if claims were already missing: the address that the request came from, and the positions of
/// those claims in the batch, separated by spaces. If the address is not the client's own, a proxy may have sent the request twice.
pub const MISSING_HEADER: &str = "leasehold-missing";

/// Requests that are applied in order for each lock, and fail separately.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Batch<T> {
    /// At most 64 requests.
    pub claims: Vec<T>,
}

/// The answer to a batch.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Results {
    /// One result for each request, in the same order.
    pub results: Vec<State>,
}

/// Queues a claim. Repeated, it renews the claim.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Join {
    /// The lock's name.
    pub name: String,
    /// The claim's secret key.
    pub key: String,
    /// The replica that the claim is bound to, if any.
    #[serde(default)]
    pub home: String,
    /// The lock's capacity: 1 for a mutex, 2147483647 for a reader/writer lock, or a semaphore's permits.
    pub capacity: u32,
    /// How much of the capacity the claim takes.
    pub weight: u32,
    /// How long a hold lasts after each request.
    pub ttl_ms: u64,
    /// The minimum hold.
    #[serde(default)]
    pub at_least_ms: u64,
    /// The label that listings show.
    pub owner: String,
    /// Text for other clients.
    #[serde(default)]
    pub payload: Option<String>,
    /// Whether the storage checks the token.
    #[serde(default)]
    pub fenced: bool,
}

/// Renews a held or waiting claim.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Refresh {
    /// The lock's name.
    pub name: String,
    /// The claim's secret key.
    pub key: String,
    /// The replica that the claim is bound to, if any.
    #[serde(default)]
    pub home: String,
    /// How long a hold lasts after this request.
    pub ttl_ms: u64,
}

/// Ends one of the principal's own claims.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Leave {
    /// The lock's name.
    pub name: String,
    /// The claim's secret key.
    pub key: String,
    /// The replica that the claim is bound to, if any.
    #[serde(default)]
    pub home: String,
    /// How it ends.
    pub manner: Manner,
}

/// How a claim ends: `release` honours a minimum hold, `revoke` lets the claim expire, and `evict` removes it at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Manner {
    /// Now, or when its minimum hold ends.
    Release,
    /// When its TTL ends.
    Revoke,
    /// At once.
    Evict,
}

impl From<Manner> for leasehold_core::Manner {
    fn from(manner: Manner) -> Self {
        match manner {
            Manner::Release => Self::Release,
            Manner::Revoke => Self::Revoke,
            Manner::Evict => Self::Evict,
        }
    }
}

/// The engine's answer for one claim. Durations count from the receipt of the request, and have no margin for clock drift.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(tag = "state", rename_all = "kebab-case")]
pub enum State {
    /// The claim is held.
    Held {
        /// Its public id, as listings show it.
        id: String,
        /// Its fencing token.
        token: u64,
        /// How long the engine keeps it.
        ttl_ms: u64,
    },
    /// The claim waits.
    Queued {
        /// Its public id, as listings show it.
        id: String,
        /// How many claims are ahead of it.
        ahead: u32,
        /// How long the engine keeps its place.
        ttl_ms: u64,
        /// When a claim ahead of it can expire, which no hint reports.
        look_again_ms: u64,
    },
    /// The lock is in use with another capacity.
    Capacity {
        /// That capacity.
        current: u32,
    },
    /// The lock's queue is full.
    QueueFull {
        /// How many claims it takes.
        max: u32,
    },
    /// The claim is not there. This is also the result of leaving.
    Gone,
    /// The request failed, or a try found the lock busy.
    Error {
        /// Why.
        error: Problem,
    },
}

/// Waits for a hint about a waiting claim. It renews nothing. Send one at a time, because only the latest is notified.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Watch {
    /// The lock's name.
    pub name: String,
    /// The claim's secret key.
    pub key: String,
    /// The replica that the claim is bound to, if any.
    #[serde(default)]
    pub home: String,
    /// How long to wait, at most 25000.
    pub wait_ms: u64,
}

/// A hint. Hints may be late, repeated or missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(tag = "hint", rename_all = "kebab-case")]
pub enum Hint {
    /// The wait has ended without a hint.
    None,
    /// Something has changed: refresh the claim.
    Look,
    /// The claim is held, until the deadline of its last refresh.
    Held {
        /// Its fencing token.
        token: u64,
    },
}
