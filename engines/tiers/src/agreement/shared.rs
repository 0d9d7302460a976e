//! The state that one client shares between its engines.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use crate::agreement::notice;
use crate::agreement::ttl::Cover;
use crate::connection::tier::Tier;
use crate::support::host::Signal;

/// How long a client's first lock waits for the engines that are not its own, and `close` for any engine.
pub(super) const GRACE: Duration = Duration::from_secs(1);

/// What the watches of one client have in common.
#[derive(Default)]
pub(super) struct Shared {
    pub(super) tiers: Vec<Tier>,
    /// Set by the first `join`. A client that only inspects or checks announces nothing.
    pub(super) announcing: AtomicBool,
    /// Set once a claim has been let through.
    pub(super) has_locked: AtomicBool,
    /// Set once any watch has seen other routes, so that clients which agree skip the comparison.
    pub(super) rivals_seen: AtomicBool,
    /// See [`Notice::since`](notice::Notice::since).
    pub(super) since: AtomicU64,
    pub(super) cover: Cover,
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
