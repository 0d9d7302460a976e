//! The state that one client's surveys of all engines share.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use crate::agreement::notice;
use crate::agreement::ttl::LockTtls;
use crate::connection::tier::Tier;
use crate::support::host::Signal;

/// How long a client's first lock waits for the engines that do not hold that lock. It also limits how long `close` waits for
/// any engine.
pub(super) const GRACE: Duration = Duration::from_secs(1);

/// The state that all watches of one client share.
#[derive(Default)]
pub(super) struct Shared {
    pub(super) tiers: Vec<Tier>,
    /// Set by the first `join`. A client that only inspects or checks announces nothing.
    pub(super) announcing: AtomicBool,
    /// Set once this client has admitted its first claim.
    pub(super) has_locked: AtomicBool,
    /// Set once any watch has found an earlier client to compare routes with. Until then, claims skip the comparison.
    pub(super) rivals_seen: AtomicBool,
    /// See [`Notice::since`](notice::Notice::since).
    pub(super) since: AtomicU64,
    pub(super) lock_ttls: LockTtls,
    pub(super) closed: Signal,
}

impl Shared {
    pub(super) fn identities(&self) -> notice::Identities {
        self.tiers
            .iter()
            .filter_map(|tier| Some((tier.name().to_string(), notice::identity(tier)?)))
            .collect()
    }
}
