//! The state that one client's surveys of all engines share.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use crate::agreement::notice;
use crate::agreement::ttl::LockTtls;
use crate::connection::tier::Tier;
use crate::support::host::Signal;

/// How long a client's first lock waits to read the other clients' routes on the engines that do not hold that lock. It also
/// limits how long `close` waits for any engine.
pub(super) const GRACE: Duration = Duration::from_secs(1);

/// The state that all watches of one client share. A `Watch` announces and reads routes on one engine.
#[derive(Default)]
pub(super) struct Shared {
    pub(super) tiers: Vec<Tier>,
    /// Whether this client announces its routes. The first `join` sets it, so a client that only lists locks or checks routes
    /// announces nothing.
    pub(super) announcing: AtomicBool,
    /// Set once this client has admitted its first claim.
    pub(super) has_locked: AtomicBool,
    /// Set once any watch has found an earlier client to compare routes with. Until then, claims skip the comparison.
    pub(super) rivals_seen: AtomicBool,
    /// The wall time that decides whether this client came before another one. See [`Notice::since`](notice::Notice::since).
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
