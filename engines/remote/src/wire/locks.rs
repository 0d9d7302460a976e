//! Listings (`/v1/locks`), and removal by id (`/v1/remove`).

use serde::{Deserialize, Serialize};

/// A page of locks, in the order of their names.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Locks {
    /// The locks that have a holder or a waiter. A page may be short or empty without being the last.
    pub locks: Vec<Lock>,
    /// The `after` of the next page; null on the last page.
    pub next: Option<String>,
}

/// A lock with its holders and waiters.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Lock {
    /// The lock's name.
    pub name: String,
    /// 1 for a mutex, 2147483647 for a reader/writer lock, or a semaphore's permits. Null if the lock is free.
    pub capacity: Option<u32>,
    /// The holders, in the order of the queue.
    pub holders: Vec<Claim>,
    /// The waiters that have joined the engine's queue, in order.
    pub waiters: Vec<Claim>,
}

/// A holder or a waiter.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Claim {
    /// The claim's public id. It cannot renew or release the claim.
    pub id: String,
    /// How much of the capacity it takes.
    pub weight: u32,
    /// A holder's fencing token. Null for a waiter, and for the lock of another program's client.
    pub token: Option<u64>,
    /// How long ago it joined; null if unknown.
    pub age_ms: Option<u64>,
    /// How long it lasts without a renewal; null if unknown.
    pub ttl_left_ms: Option<u64>,
    /// Whether it can no longer be renewed.
    pub revoked: bool,
    /// The owner's label.
    pub owner: String,
    /// The owner's text for other clients.
    pub payload: Option<String>,
}

/// Ends any principal's claim, held or waiting.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Remove {
    /// The lock's name.
    pub name: String,
    /// The claim's public id.
    pub id: String,
    /// Removes the claim at once. Otherwise it is revoked, and ends with its TTL.
    #[serde(default)]
    pub force: bool,
}
