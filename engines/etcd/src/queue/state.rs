//! The state that all operations of one engine share.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use hashbrown::HashMap;
use leasehold_core::engine::EngineInfo;
use leasehold_core::kit::batcher::Batcher;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Claim, ClaimId, Result};

use super::batch::{self, Done, Item};
use super::claims::LocalClaims;
use crate::connection::client::SharedConnection;
use crate::schema::keys::{KeyKind, split_id};

/// The delay before a failed watch is retried.
pub(crate) const WATCH_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The most concurrent reads in a sweep (the periodic check of a session's keys). A sweep reads a key only if this
/// client is unsure which claim owns it.
pub(crate) const SWEEP_READS_MAX: usize = 64;

/// The state of one engine. The other files of this module implement the operations as its methods.
#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) connection: Arc<SharedConnection>,
    pub(crate) info: EngineInfo,
    /// Joins and releases are batched separately, so that a release never waits for a join.
    pub(crate) enters: Batcher<Item, Result<Done>>,
    pub(crate) exits: Batcher<Item, Result<Done>>,
    pub(crate) claims: LocalClaims,
    /// This client's sessions, by lease id.
    sessions: Mutex<HashMap<i64, SessionState>>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct SessionState {
    pub(crate) ttl: Duration,
    /// The revision up to which `watch_session` has reported changes. Its next watch starts after this revision.
    pub(crate) reported_up_to: u64,
}

impl Inner {
    pub(crate) fn new(connection: Arc<SharedConnection>, info: EngineInfo) -> Arc<Self> {
        let (enters, exits) =
            (batch::batcher(Arc::clone(&connection)), batch::batcher(Arc::clone(&connection)));
        let (claims, sessions) = (LocalClaims::default(), Mutex::default());
        Arc::new(Self { connection, info, enters, exits, claims, sessions })
    }

    pub(crate) fn sessions(&self) -> MutexGuard<'_, HashMap<i64, SessionState>> {
        self.sessions.lock().unpoisoned()
    }

    /// Drops the local state of a session that has ended.
    pub(crate) fn forget(&self, lease: i64) {
        self.sessions().remove(&lease);
        self.claims.forget(|key| self.is_contender_of(key, lease));
    }

    pub(crate) fn is_contender_of(&self, key: &str, lease: i64) -> bool {
        matches!(self.connection.keys.read(key), Some((_, KeyKind::Claim(of, _))) if of == lease)
    }

    /// Splits a contender id into its key, lease and claim. `None` unless it belongs to a leasehold client.
    pub(crate) fn parse_contender<'a>(&self, contender: &'a str) -> Option<(&'a str, i64, ClaimId)> {
        let (key, reused_by) = split_id(contender);
        match self.connection.keys.read(key)? {
            (_, KeyKind::Claim(lease, first)) => Some((key, lease, reused_by.unwrap_or(first))),
            (_, KeyKind::Foreign(_)) => None,
        }
    }
}

/// Whether the claim takes the whole lock, so that any other key blocks it.
pub(crate) fn is_exclusive(claim: &Claim) -> bool {
    claim.weight == claim.capacity
}
