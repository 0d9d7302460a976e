//! Spares a busy cluster without replicas the cost of `INFO replication` in each script, which is a tenth of its rate.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use crate::connection::replicas::ACK_WITHIN;
use crate::connection::session::Session;
use crate::connection::setup::Server;
use crate::connection::shared::Shared;

/// A check costs about as much as this many scripts save.
const JOINS_PER_CHECK: u64 = 64;
/// The time until the next check, if a master has a replica or has not answered.
const AFTER_FAILURE: Duration = Duration::from_secs(5);

/// When to ask all masters whether they have replicas.
#[derive(Debug, Default)]
pub(crate) struct Absence {
    joins: AtomicU64,
    /// In nanoseconds on the engine's clock.
    next_check: AtomicU64,
}

impl Absence {
    /// Counts a join in a cluster, and starts a check in the background if one is due. If no master has a replica, the scripts
    /// look for none during [`ACK_WITHIN`]. A replica that attaches meanwhile is not yet live.
    pub(crate) fn count_join(self: &Arc<Self>, shared: &Arc<Shared>, session: &Arc<Session>) {
        if !shared.grants_at_once()
            || self.joins.fetch_add(1, Relaxed) % JOINS_PER_CHECK != JOINS_PER_CHECK - 1
        {
            return;
        }
        let now = shared.env.now();
        let next = |due| (due <= now.as_nanos()).then(|| (now + AFTER_FAILURE).as_nanos());
        if self.next_check.fetch_update(Relaxed, Relaxed, next).is_err() {
            return;
        }
        let (absence, state, session) = (Arc::clone(self), Arc::clone(shared), Arc::clone(session));
        shared.runtime.spawn(async move {
            let (masters, _) = Server::read_all(&session).await;
            if masters.iter().all(|master| master.facts.get("repl_backlog_active") == "0") {
                state.alone_until.store((now + ACK_WITHIN).as_nanos(), Relaxed);
                absence.next_check.store((now + ACK_WITHIN / 2).as_nanos(), Relaxed);
            }
        });
    }
}
