//! The state of an open engine, and the helpers with which all operations run scripts and convert their errors.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard};

use leasehold_core::ListingHandle;
use leasehold_core::claim::{self, ClaimId};
use leasehold_core::engine::EngineInfo;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Error, ErrorKind, Result};
use redis::{RedisError, Value};
use tokio::sync::Semaphore;

use crate::config::Config;
use crate::connection::reconnect::SharedConnection;
use crate::connection::replicas::{Replicas, Written};
use crate::connection::session::Session;
use crate::connection::setup::acl;
use crate::error;
use crate::error::acl::{Denial, Missing};
use crate::schema::keys::LockKey;
use crate::schema::script::Scripts;
use crate::schema::slot_set::SlotSet;

/// The number of permits in [`Inner::inspections`], and so the number of small queues that are read concurrently.
pub(crate) const INSPECT_PERMITS: u16 = 100;
/// How often a listing reads keys that keep moving between servers, before it returns what it has found.
pub(crate) const READS_MAX: usize = 3;

/// The state that all clones of a `Redis` engine share.
#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) connection: SharedConnection,
    pub(crate) replicas: Replicas,
    pub(crate) info: EngineInfo,
    /// The server's `run_id`.
    pub(crate) run_id: Option<String>,
    /// Whether the server sends keyspace events, which tell a waiter that another library's lock has been removed.
    pub(crate) keyspace_events: bool,
    /// The hash slots in which the last join had to wait. The next join in such a slot skips the script's fast path,
    /// which would probably fail.
    pub(crate) contended_slots: SlotSet,
    /// Limits the total size of the replies in flight for listings of locks and job records. A small read takes one
    /// permit, and a large read takes all of them.
    pub(crate) inspections: Semaphore,

    /// When the next sweep is due, in nanoseconds on the engine's clock.
    pub(crate) next_sweep: AtomicU64,
    /// The claims on the cluster's fast path; `None` outside a cluster.
    pub(crate) fast_path: Option<FastPathClaims>,
}

impl Inner {
    pub(crate) fn config(&self) -> &Config {
        &self.connection.shared.config
    }

    pub(crate) fn scripts(&self) -> &'static Scripts {
        self.connection.shared.scripts()
    }

    pub(crate) fn lock_key(&self, name: &str) -> LockKey {
        LockKey::new(&self.config().prefix, name)
    }

    /// Waits until the replicas have a request that has run, if its master has any that count.
    pub(crate) async fn replicate(&self, session: &Arc<Session>, written: Written<'_>) -> Result<()> {
        let shared = &self.connection.shared;
        if !shared.waits_for_replicas(written.origin) {
            return Ok(());
        }
        Box::pin(self.replicas.confirm(shared, session, written)).await.map(drop)
    }

    /// Converts the error of a request. If the lock's key has the wrong type, an ACL denies a command without naming
    /// it, or the error is unexpected, this first asks the server for the details that the message needs.
    pub(crate) async fn explain(
        &self,
        operation: &'static str,
        session: &Session,
        lock_key: &LockKey,
        error: RedisError,
    ) -> Error {
        let config = self.config();
        if error::has_code(&error, "WRONGTYPE")
            && let Ok(Value::SimpleString(kind)) = session.send(redis::cmd("TYPE").arg(&lock_key.key)).await
        {
            return error::wrong_type(operation, &config.target.to_string(), &lock_key.key, &kind);
        }
        let reason = error::reason(&error).unwrap_or_default();
        if let Some(denial) = Denial::of(&reason).filter(|denial| denial.missing == Missing::UnnamedCommand) {
            let rights = acl::missing_commands(session, lock_key).await;
            return denial.error_naming(operation, &rights).with("server", &config.target).with_source(error);
        }
        let failed = error::failed(config, operation, error.clone());
        if failed.kind() == ErrorKind::Unexpected
            && let Some(missing) = acl::missing_features(session, &acl::commands(session)).await
        {
            let lacks = Error::new(ErrorKind::Unsupported, operation, format!("{missing}; {}", acl::ENABLE));
            return lacks.with_outcome(failed.outcome()).with("server", &config.target).with_source(error);
        }
        failed
    }
}

/// The claims that may still be uncontended, which means that they are stored entirely in their lock's key.
#[derive(Debug, Default)]
pub(crate) struct FastPathClaims(Mutex<BTreeSet<ClaimId>>);

impl FastPathClaims {
    pub(crate) fn lock(&self) -> MutexGuard<'_, BTreeSet<ClaimId>> {
        self.0.lock().unpoisoned()
    }

    /// Takes a claim off the fast path if a later leave in this batch is for the same lock. The lock is then contended,
    /// so the fast script would do nothing, and the later leave would overtake this claim's retry with the full script.
    pub(crate) fn remove_followed(&self, batch: &[claim::Leave]) {
        let (mut claims, mut later) = (self.lock(), BTreeSet::new());
        for leave in batch.iter().rev().filter(|leave| !later.insert(&leave.claim.name)) {
            claims.remove(&leave.claim.id);
        }
    }
}

/// The reason for an incomplete listing.
struct Incomplete(&'static str);

impl Inner {
    /// Records that a scan may have missed keys. It is kept with the listing, whose later pages use the same scan.
    pub(crate) fn note_moving_keys(&self, handle: &ListingHandle) {
        let why = "the Redis Cluster is moving keys between its nodes; try again when `redis-cli --cluster check` shows no open \
                   slots, or end an interrupted move with `redis-cli --cluster fix`";
        handle.keep(&self.connection.shared, Incomplete(why), 0);
    }

    /// Why the listing may be incomplete.
    pub(crate) fn incomplete(&self, handle: &ListingHandle) -> Option<&'static str> {
        handle.recall(&self.connection.shared).map(|kept: Arc<Incomplete>| kept.0)
    }
}
