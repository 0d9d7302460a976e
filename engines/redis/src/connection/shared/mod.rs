//! The state that outlives each session. The requests and the background tasks share it.
//!
//! `claims` remembers the claims that the server should have, and `pause` keeps locks busy after a restart or a failover that has lost some.

pub(crate) mod claims;
pub(crate) mod pause;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use leasehold_core::kit::handoff::{Handoff, QueuePosition, WaitRequest};
use leasehold_core::kit::hedge::Hedge;
use leasehold_core::kit::inbox::Inbox;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{ClaimId, Env, Error, Moment, Token};
use redis::Cmd;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::config::{Config, Target};
use crate::connection::foreign::ForeignWaiters;
use crate::connection::session::KeyRules;
use crate::connection::shared::claims::Claims;
use crate::schema::keys::InboxName;
use crate::schema::script::{Scripts, Topology};
use crate::wire::origin::Origin;
use crate::wire::sentinel::{Master, Reports};

/// The state that the requests share with the tasks that reconnect and that listen to Sentinels.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) config: Config,
    pub(crate) env: Env,
    /// The connection's runtime. Work that must outlive its caller runs here, because the caller's runtime
    /// may end first.
    pub(crate) runtime: Handle,
    /// Whether this engine is one node of a quorum.
    pub(crate) as_node: bool,
    /// Whether queues are stored without a TTL, because the server may evict the keys that have one.
    pub(super) persistent: AtomicBool,
    pub(crate) claims: Claims,
    /// Locked during a check for a restart, so that each check sees the result of the previous one.
    pub(super) runs: tokio::sync::Mutex<Runs>,
    /// How many signs of a pause have arrived since the server last had none.
    pub(super) pause_signs: AtomicU64,
    /// When the pause ends, as last read, in nanoseconds on the engine's clock. It is 0 if there was none.
    pub(super) pause_end: AtomicU64,
    /// Whether the master of the latest join or renewal had replicas that a grant must wait for.
    pub(super) is_replicated: AtomicBool,
    /// Until when no master of a cluster counts as having a replica, in nanoseconds on the engine's clock.
    pub(super) alone_until: AtomicU64,
    /// Whether the server has shown since the last reconnect that this client cannot wait for its replicas.
    pub(super) cannot_wait: AtomicBool,
    /// Makes the engine's clients renew all their claims.
    pub(crate) alarm: watch::Sender<()>,
    /// Passes notifications to this client's waiters.
    pub(crate) inbox: Inbox,
    pub(crate) inbox_name: InboxName,
    /// Repeats overdue renewals on a new connection.
    pub(crate) hedge: Hedge,
    /// The claims that wait behind other libraries' locks, if the server sends keyspace events.
    pub(crate) foreign: ForeignWaiters,
    pub(crate) key_rules: Arc<KeyRules>,
    /// The order of this client's claims in each queue.
    pub(crate) handoff: Handoff,
    /// Whether local handoff is allowed. It is off in a cluster. It is also turned off by the
    /// first request that proposes a token, because that shows that this engine is a node of a quorum.
    pub(super) handoff_enabled: AtomicBool,
    /// The newest master that a Sentinel has named.
    pub(crate) master: watch::Sender<Option<Master>>,
    /// The latest report of each Sentinel.
    pub(crate) reports: watch::Sender<Reports>,
    /// Makes each Sentinel report at once, and list the replicas.
    pub(super) inquiry: watch::Sender<()>,
    /// In a cluster, the slots in which the inbox must be subscribed.
    pub(super) subscribed: Mutex<BTreeSet<usize>>,
    /// The error of the last attempt to connect, if that failed.
    pub(super) last_error: Mutex<Option<Error>>,
    /// The `CLIENT KILL` commands for the connections opened so far. The next connection runs them, because the server
    /// may still read requests from a connection that this client considers lost.
    pub(super) pending_kills: Mutex<Vec<Cmd>>,
}

/// What is known about the server's processes.
#[derive(Debug, Default)]
pub(super) struct Runs {
    /// The `run_id` of the server, or of each master of a cluster.
    pub(super) ids: BTreeSet<String>,
    /// The latest time at which the newest process may have started, unless all are older than this engine.
    pub(super) restarted: Option<Moment>,
}

impl Shared {
    /// Whether queues are stored without a TTL.
    pub(crate) fn is_persistent(&self) -> bool {
        self.persistent.load(Ordering::Relaxed)
    }

    /// The scripts for this server.
    pub(crate) fn scripts(&self) -> &'static Scripts {
        let topology = match self.config.target {
            Target::Cluster(_) if self.env.now().as_nanos() < self.alone_until.load(Ordering::Relaxed) => {
                Topology::ClusterWithoutReplicas
            }
            Target::Cluster(_) => Topology::Cluster,
            _ => Topology::Server,
        };
        Scripts::of(topology, self.is_persistent(), self.is_paused())
    }

    pub(super) fn last_error(&self) -> Option<Error> {
        self.last_error.lock().unpoisoned().clone()
    }

    pub(super) fn set_last_error(&self, last_error: Option<Error>) {
        *self.last_error.lock().unpoisoned() = last_error;
    }

    /// The commands that kill the earlier connections.
    pub(crate) fn pending_kills(&self) -> Vec<Cmd> {
        self.lock_kills().clone()
    }

    /// Removes the first `count` commands, once the server has answered them. They are still at the front, because only
    /// one task connects at a time.
    pub(crate) fn forget_kills(&self, count: usize) {
        self.lock_kills().drain(..count);
    }

    pub(crate) fn add_kill(&self, kill: Option<Cmd>) {
        self.lock_kills().extend(kill);
    }

    fn lock_kills(&self) -> MutexGuard<'_, Vec<Cmd>> {
        self.pending_kills.lock().unpoisoned()
    }

    /// Records a master that a Sentinel has named, unless it belongs to an earlier generation than the known one.
    pub(crate) fn announce(&self, master: Master) {
        self.master.send_if_modified(|known| {
            let is_new =
                known.as_ref().is_none_or(|known| *known != master && known.generation <= master.generation);
            if is_new {
                *known = Some(master);
            }
            is_new
        });
    }

    /// The [generation](Master::generation) of the known master.
    pub(crate) fn generation(&self) -> u64 {
        self.master.borrow().as_ref().map_or(0, |master| master.generation)
    }

    pub(crate) fn handoff_enabled(&self) -> bool {
        self.handoff_enabled.load(Ordering::Relaxed)
    }

    /// Whether a request must wait for replicas, if its script has reported this about its master.
    pub(crate) fn waits_for_replicas(&self, origin: Option<&Arc<Origin>>) -> bool {
        match (self.config.wait_replicas, origin) {
            (Some(count), _) => count > 0,
            // A node of a quorum never fails over.
            (None, Some(origin)) if !self.as_node && !self.cannot_wait.load(Ordering::Relaxed) => {
                !self.config.target.is_plain() || origin.facts.replicas() > 0
            }
            (None, _) => false,
        }
    }

    pub(crate) fn stop_waiting(&self) {
        self.cannot_wait.store(true, Ordering::Relaxed);
    }

    /// Records what a join or a renewal has reported about its master.
    pub(crate) fn note_origin(&self, origin: Option<&Arc<Origin>>) {
        let waits = self.waits_for_replicas(origin);
        // A cluster's other masters may still have replicas.
        if waits == self.grants_at_once() && (waits || !matches!(self.config.target, Target::Cluster(_))) {
            self.is_replicated.store(waits, Ordering::Relaxed);
        }
    }

    /// Whether a waiter may start as soon as it is notified. Otherwise it polls, and that request waits for the replicas.
    pub(crate) fn grants_at_once(&self) -> bool {
        !self.is_replicated.load(Ordering::Relaxed)
    }

    /// Turns local handoff off if a request proposes a token.
    pub(crate) fn note_proposal(&self, raise: Option<Token>) {
        if raise.is_some() && self.handoff_enabled() {
            self.handoff_enabled.store(false, Ordering::Relaxed);
        }
    }

    /// Records a reply in which the claim is still waiting, at this position. If a local handoff has granted it the
    /// lock meanwhile, the reply is out of date, and this returns the claim's token.
    pub(crate) fn record_waiting(
        &self,
        request: WaitRequest,
        id: ClaimId,
        position: Option<QueuePosition>,
    ) -> Option<Token> {
        self.handoff_enabled().then(|| self.handoff.waits_after(request, id, position, self.env.now()))?
    }

    /// Records that a claim is being released. If its successor belongs to this client and can get the lock by local
    /// handoff, returns the successor and its token.
    pub(crate) fn record_release(&self, id: ClaimId) -> Option<(ClaimId, Token)> {
        if self.handoff_enabled() && (!self.grants_at_once() || self.may_be_paused()) {
            self.handoff.gone(id);
            return None;
        }
        self.handoff_enabled().then(|| self.handoff.goes(id, self.env.now()))?
    }
}
